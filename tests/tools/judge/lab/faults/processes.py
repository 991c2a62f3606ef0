"""Faults of processes: the agent, its workers, the web app, PostgreSQL and the arbiter."""

import contextlib
import shutil
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from flask_hsmx_cluster.errors import ClusterError
from sample_app.lab import wait_for_roles
from sample_app.lab.namespace import run

from ...harms import DEAD_APP, DEAD_DATABASE, DEATH, IMPAIRMENT, INVISIBLE_TO_BUYERS, NUISANCE, SILENT, Trait
from ..hotel import MONITOR, send_signal
from ..machine import Machine, Refused, fault
from .operators import settings

# The agent


@fault(DEATH)
def kill_agent(machine: Machine) -> None:
    _end_agent(machine, signal.SIGKILL)


@fault(DEATH, traits=Trait.CLEAN_STOP)
def stop_agent(machine: Machine) -> None:
    _end_agent(machine, signal.SIGTERM)


@fault(DEATH)
def freeze_agent(machine: Machine) -> None:
    machine.lab.faults.freeze_agent(machine.gateway)
    machine.on_undo(machine.lab.faults.thaw_agent, machine.gateway)


@fault(NUISANCE, alone=True, longest_s=4)
def restart_agent(machine: Machine) -> None:
    assert machine.gateway.agent is not None
    machine.gateway.call("restart")
    machine.gateway.agent.wait(15)
    machine.on_undo(machine.start_programs)


# Its workers, which it starts again itself


@fault(IMPAIRMENT, longest_s=3)
def kill_replicator(machine: Machine) -> None:
    _kill(machine, "flask_hsmx_cluster.replication")


@fault(INVISIBLE_TO_BUYERS, longest_s=5)
def freeze_replicator(machine: Machine) -> None:
    _freeze(machine, "flask_hsmx_cluster.replication")


@fault(NUISANCE, longest_s=3)
def kill_services(machine: Machine) -> None:
    _kill(machine, "flask_hsmx_cluster.services")


@fault(NUISANCE, alone=True, longest_s=5)
def freeze_services(machine: Machine) -> None:
    _freeze(machine, "flask_hsmx_cluster.services")


@fault(NUISANCE, longest_s=3)
def kill_files(machine: Machine) -> None:
    _kill(machine, "flask_hsmx_cluster.files")


@fault(NUISANCE)
def freeze_files(machine: Machine) -> None:
    _freeze(machine, "flask_hsmx_cluster.files")


@fault(NUISANCE, longest_s=1)
def kill_messages(machine: Machine) -> None:
    _kill_during(machine, "flask_hsmx_cluster.notify", lambda: machine.gateway.call("notify_test", name=MONITOR.name))


@fault(NUISANCE, needs="sample", longest_s=1)
def kill_certificates(machine: Machine) -> None:
    _kill_during(machine, "flask_hsmx_cluster.renewal", lambda: machine.gateway.call("renewal_look"))


@fault(NUISANCE, role="active", alone=True, longest_s=2)
def kill_frames(machine: Machine) -> None:
    _kill_during(machine, "linux.frames", lambda: settings(machine))


# Other programs


@fault(SILENT, alone=True, longest_s=4)
def kill_any(machine: Machine) -> None:
    send_signal([machine.choose(sorted(machine.gateway.namespace.pids()))], signal.SIGKILL)
    machine.on_undo(machine.start_programs)


@fault(INVISIBLE_TO_BUYERS, longest_s=5)
def kill_web(machine: Machine) -> None:
    _kill(machine, "gunicorn")
    machine.on_undo(machine.start_programs)


@fault(DEAD_APP, alone=True)
def dead_app(machine: Machine) -> None:
    """Nothing starts it again."""
    kill_web(machine)


@fault(INVISIBLE_TO_BUYERS, longest_s=5)
def freeze_web(machine: Machine) -> None:
    _freeze(machine, "gunicorn")


# PostgreSQL


@fault(DEAD_DATABASE)
def kill_postmaster(machine: Machine) -> None:
    machine.postgres.kill_postmaster()
    machine.on_undo(machine.start_programs)


@fault(DEAD_DATABASE)
def stop_database(machine: Machine) -> None:
    machine.postgres.stop(machine.choose(["fast", "immediate"]))
    machine.on_undo(machine.start_programs)


@fault(DEAD_DATABASE)
def freeze_database(machine: Machine) -> None:
    machine.postgres.freeze()
    machine.on_undo(machine.postgres.thaw)


@fault(DEAD_DATABASE, longest_s=3)
def kill_backend(machine: Machine) -> None:
    """PostgreSQL ends all sessions, and recovers."""
    send_signal([machine.choose(_find(machine, "postgres: "))], signal.SIGKILL)
    machine.on_undo(machine.start_programs)


@fault(DEAD_DATABASE, alone=True, longest_s=5)
def restore_database(machine: Machine) -> None:
    """A snapshot is taken, and later replaces what was written since."""
    server = machine.postgres
    snapshot = machine.gateway.directory / "snapshot"

    def restore() -> None:
        server.kill()
        shutil.rmtree(server.data)
        snapshot.rename(server.data)
        machine.start_programs()

    server.freeze()
    try:
        run(["cp", "-a", str(server.data), str(snapshot)])
    finally:
        server.thaw()
    machine.on_undo(restore)
    wait_for_roles(machine.lab)  # what one gateway alone has confirmed would rightly be gone with its disk


# The arbiter


@fault(NUISANCE, needs="arbiter", alone=True, longest_s=3)
def kill_arbiter(machine: Machine) -> None:
    _kill(machine, "flask_hsmx_cluster.arbiter")


@fault(NUISANCE, needs="arbiter", whole=True, alone=True)
def kill_etcd(machine: Machine) -> None:
    assert machine.hotel.arbiter is not None
    machine.hotel.arbiter.kill()
    machine.on_undo(machine.hotel.arbiter.start)


@fault(NUISANCE, needs="arbiter", alone=True)
def cut_etcd(machine: Machine) -> None:
    assert machine.hotel.arbiter is not None
    machine.hotel.arbiter.keep_away(machine.gateway)
    machine.on_undo(machine.hotel.arbiter.keep_away, machine.gateway, False)


def _end_agent(machine: Machine, number: signal.Signals) -> None:
    machine.gateway.signal_agent(number)
    machine.on_undo(machine.start_programs)


def _find(machine: Machine, pattern: str) -> list[int]:
    pids = sorted(pid for pid, line in machine.gateway.namespace.processes().items() if pattern in line)
    if not pids:
        raise Refused(f"{pattern} does not run")
    return pids


def _kill(machine: Machine, pattern: str) -> None:
    send_signal(_find(machine, pattern), signal.SIGKILL)


def _freeze(machine: Machine, pattern: str) -> None:
    send_signal(_find(machine, pattern), signal.SIGSTOP)
    machine.on_undo(lambda: send_signal(machine.gateway.namespace.pids(), signal.SIGCONT))


def _kill_during(machine: Machine, pattern: str, request: Callable[[], object]) -> None:
    """Kill the short-lived process that a request makes the agent start."""
    with ThreadPoolExecutor(1) as pool:
        pending = pool.submit(request)
        while not pending.done():
            with contextlib.suppress(Refused):
                _kill(machine, pattern)
            time.sleep(0.002)
    with contextlib.suppress(ClusterError):  # which says that it was killed
        pending.result()
