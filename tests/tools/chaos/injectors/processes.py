"""Faults of processes: the agent, its children, those that end by themselves, the web app, the arbiter."""

from __future__ import annotations

import contextlib
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import Gateway, LabError
from tests.etcd import LabArbiter

from ..site import MONITOR, Site
from .base import FaultAction, Injectors, do_nothing, require_power, start_again
from .operators import add_alias, remove_alias

_KILL = signal.SIGKILL
_STOP = signal.SIGSTOP
_CONTINUE = signal.SIGCONT
_TERM = signal.SIGTERM
_REPLICATOR, _SERVICES, _FILES, _ARBITER = (
    f"flask_hsmx_cluster.{name}" for name in ("replication", "services", "files", "arbiter")
)
#: These end by themselves when they have sent a message, looked at a certificate, built frames.
_MESSAGES, _CERTIFICATES, _FRAMES = (f"flask_hsmx_cluster.{name}" for name in ("notify", "renewal", "linux.frames"))
_WEB = "gunicorn"


def _signal_agent(number: signal.Signals) -> FaultAction:
    def send(site: Site, gateway: Gateway, _: float) -> None:
        require_power(site, gateway)
        if gateway.agent is not None and gateway.agent.poll() is None:
            gateway.signal_agent(number)

    return send


def _thaw(site: Site, gateway: Gateway, _: float) -> None:
    if gateway.agent is not None and gateway not in site.paused:
        site.signal([gateway.agent.pid], _CONTINUE)


def _stop_agent(site: Site, gateway: Gateway, amount: float) -> None:
    _signal_agent(_TERM)(site, gateway, amount)
    site.start_again(gateway, "agent")


def _restart_agent(site: Site, gateway: Gateway, _: float) -> None:
    """Ask it for that; what takes its time is the start of the new one."""
    require_power(site, gateway)
    gateway.call("restart")
    if gateway.agent is not None:
        gateway.agent.wait(15)


def _kill(pattern: str) -> tuple[FaultAction, FaultAction]:
    """Its parent starts it again."""
    return _signal_processes(pattern, _KILL), do_nothing


def _freeze(pattern: str) -> tuple[FaultAction, FaultAction]:
    return _signal_processes(pattern, _STOP), _signal_processes(pattern, _CONTINUE)


def _signal_processes(pattern: str, number: signal.Signals) -> FaultAction:
    def send(site: Site, gateway: Gateway, _: float) -> None:
        if number is _CONTINUE:
            if gateway not in site.paused:
                site.signal(site.pids(gateway, pattern), number)
            return
        pids = site.pids(gateway, pattern)
        if not pids:
            raise LabError(f"{pattern} does not run on {gateway.node_name}")
        site.signal(pids, number)

    return send


def _kill_any_process(site: Site, gateway: Gateway, amount: float) -> str:
    """Kill one of all that run on a gateway."""
    require_power(site, gateway)
    processes = gateway.namespace.processes()
    pid = sorted(processes)[int(amount * (len(processes) - 1))]
    site.signal([pid], _KILL)
    return processes[pid]


def _kill_short_lived_process(pattern: str, ask: Callable[[Gateway], object]) -> FaultAction:
    """Have an agent start a process that ends by itself, and kill it before that."""

    def kill(site: Site, gateway: Gateway, _: float) -> None:
        require_power(site, gateway)
        killed = False
        with ThreadPoolExecutor(1) as pool:
            pending = pool.submit(ask, gateway)
            while not pending.done():
                pids = [pid for each in site.lab.gateways for pid in site.pids(each, pattern)]
                site.signal(pids, _KILL)
                killed = killed or bool(pids)
                time.sleep(0.002)
        with contextlib.suppress(ClusterError):  # which says that it was killed
            pending.result()
        if not killed:
            raise LabError(f"{pattern} did not run on {gateway.node_name}")

    return kill


def _etcd(site: Site) -> LabArbiter:
    if site.arbiter is None:
        raise LabError("this pair has no arbiter")
    return site.arbiter


INJECTORS: Injectors = {
    "kill_agent": (_signal_agent(_KILL), start_again("agent")),
    "freeze_agent": (_signal_agent(_STOP), _thaw),
    "stop_agent": (_stop_agent, do_nothing),
    "restart_agent": (_restart_agent, start_again("agent")),
    "kill_replicator": _kill(_REPLICATOR),
    "freeze_replicator": _freeze(_REPLICATOR),
    "kill_services": _kill(_SERVICES),
    "freeze_services": _freeze(_SERVICES),
    "kill_files": _kill(_FILES),
    "freeze_files": _freeze(_FILES),
    "kill_messages": (
        _kill_short_lived_process(_MESSAGES, lambda gateway: gateway.call("notify_test", name=MONITOR.name)),
        do_nothing,
    ),
    "kill_certificates": (
        _kill_short_lived_process(_CERTIFICATES, lambda gateway: gateway.call("renewal_look")),
        do_nothing,
    ),
    "kill_frames": (_kill_short_lived_process(_FRAMES, add_alias), remove_alias),
    "kill_any": (_kill_any_process, start_again("database", "agent", "web", "https", "sshd")),
    "kill_web": (_signal_processes(_WEB, _KILL), start_again("web")),
    "freeze_web": _freeze(_WEB),
    "kill_arbiter": _kill(_ARBITER),
    "kill_etcd": (lambda site, gateway, _: _etcd(site).kill(), lambda site, gateway, _: _etcd(site).start()),
    "cut_etcd": (
        lambda site, gateway, _: _etcd(site).keep_away(gateway),
        lambda site, gateway, _: _etcd(site).keep_away(gateway, False),
    ),
}
