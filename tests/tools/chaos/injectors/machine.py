"""Faults of whole machines: power, standstill, processors, wall clocks, the disk of the node store."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

from sample_app.lab import Gateway, LabError
from sample_app.lab.privileges import AGENT_UID, POSTGRES_UID
from tests.bench.data_lab import server_of

from .. import clocks
from ..site import Site
from .base import FaultAction, Injectors, end_programs, require_power, start

#: Steps of a wall clock, s.
_STEPS = (-400 * 86400, -86400, -3600, -5, 5, 3600, 86400, 400 * 86400)


def _power_off(site: Site, gateway: Gateway, _: float) -> None:
    if gateway not in site.off:
        site.lose_power(gateway)


def _power_on(site: Site, gateway: Gateway, _: float) -> None:
    if gateway in site.off:
        site.get_power(gateway)


def _on_both_gateways(do: FaultAction) -> FaultAction:
    def inject(site: Site, _: Gateway, amount: float) -> None:
        for gateway in site.lab.gateways:
            do(site, gateway, amount)

    return inject


def _shut_down(site: Site, gateway: Gateway, amount: float) -> None:
    require_power(site, gateway)
    if gateway.agent is not None:
        gateway.signal_agent(signal.SIGTERM)
    server_of(gateway).stop(timeout_s=15)
    _power_off(site, gateway, amount)


def _pause(site: Site, gateway: Gateway, _: float) -> None:
    """Let it stand still as a whole, as a virtual machine does that is moved: nothing runs, nothing answers."""
    require_power(site, gateway)
    site.pause(gateway)


def _resume(site: Site, gateway: Gateway, _: float) -> None:
    site.resume(gateway)


def _start_cpu_load(site: Site, _: Gateway, amount: float) -> None:
    # Each has a session of its own: where the kernel shares out processors by session, all together would be one.
    site.programs["starved"] = [start(sys.executable, "-c", "while True: pass") for _ in range(2 + round(amount * 6))]


def _end_cpu_load(site: Site, _: Gateway, _amount: float) -> None:
    end_programs(site, "starved")


def _step_clock(uid: int) -> FaultAction:
    return lambda site, gateway, amount: clocks.step(gateway, uid, _STEPS[int(amount * (len(_STEPS) - 0.001))])


def _reset_clock(uid: int) -> FaultAction:
    def back(site: Site, gateway: Gateway, _: float) -> None:
        if clocks.library() is not None:
            clocks.step(gateway, uid, 0)

    return back


def _fill_store(site: Site, gateway: Gateway, _: float) -> None:
    if not os.path.ismount(gateway.state):
        raise LabError("no disk of its own")
    with _filler_path(gateway).open("wb", buffering=0) as file:
        for size in (1 << 20, 4096, 1):  # to the last byte
            try:
                while True:
                    file.write(bytes(size))
            except OSError:
                continue


def _empty_store(site: Site, gateway: Gateway, _: float) -> None:
    _filler_path(gateway).unlink(missing_ok=True)
    site.start_again(gateway, "agent")


def _filler_path(gateway: Gateway) -> Path:
    return gateway.state / "filler"


INJECTORS: Injectors = {
    "power_off": (_power_off, _power_on),
    "reboot": (_shut_down, _power_on),
    "boot_both": (_on_both_gateways(_power_off), _on_both_gateways(_power_on)),
    "pause": (_pause, _resume),
    "starved": (_start_cpu_load, _end_cpu_load),
    "clock_agent": (_step_clock(AGENT_UID), _reset_clock(AGENT_UID)),
    "clock_database": (_step_clock(POSTGRES_UID), _reset_clock(POSTGRES_UID)),
    "store_full": (_fill_store, _empty_store),
}
