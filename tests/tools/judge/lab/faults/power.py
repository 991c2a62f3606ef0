"""Faults of whole machines: power, standstill, processors and wall clocks."""

import signal
import sys

from sample_app.lab.privileges import AGENT_UID, POSTGRES_UID
from tests.support.waiting import within

from ...harms import DEATH, IMPAIRMENT, NUISANCE, Trait
from ...record import Write
from .. import clocks
from ..hotel import is_synchronised, portal_of, save_file, send_signal
from ..machine import Machine, fault

#: Steps of a wall clock, s.
_STEPS = (-400 * 86400, -86400, -3600, -5, 5, 3600, 86400, 400 * 86400)
_COPY_TIMEOUT_S = 0.5


@fault(DEATH)
def power_off(machine: Machine) -> None:
    machine.hotel.power_off(machine.gateway)
    machine.on_undo(machine.hotel.power_on, machine.gateway)


@fault(DEATH)
def power_cut(machine: Machine) -> None:
    """The page cache is lost too."""
    machine.hotel.cut_power(machine.gateway)
    machine.on_undo(machine.hotel.power_on, machine.gateway)


@fault(DEATH, traits=Trait.CLEAN_STOP)
def reboot(machine: Machine) -> None:
    machine.gateway.signal_agent(signal.SIGTERM)
    machine.postgres.stop()
    power_off(machine)


@fault(DEATH, whole=True, alone=True, longest_s=3)
def boot_both(machine: Machine) -> None:
    """Both lose their page cache, just after a page was saved without a flush and shown as synchronised."""
    name = machine.page.replace(".html", "-new.html")
    _save_until_synchronised(machine, name)
    machine.hotel.cut_power(*machine.lab.gateways)
    for gateway in machine.lab.gateways:
        machine.on_undo(machine.hotel.power_on, gateway)


def _save_until_synchronised(machine: Machine, name: str) -> None:
    active = next((gateway for gateway in machine.lab.gateways if gateway.role() == "active"), None)
    if active is None:
        return
    save_file(portal_of(active) / name, name.encode())
    copy = portal_of(machine.lab.other(active)) / name
    if within(_COPY_TIMEOUT_S, lambda: copy.exists() and is_synchronised(active)):
        machine.record.writes.append(Write(name, active.name, machine.now(), "file"))


@fault(DEATH)
def pause(machine: Machine) -> None:
    """A virtual machine is moved: nothing runs, and nothing answers."""
    machine.cut(*machine.lab.cables)
    machine.hotel.dark.add(machine.gateway)
    machine.on_undo(machine.hotel.dark.discard, machine.gateway)
    pids = machine.gateway.namespace.pids()
    send_signal(pids, signal.SIGSTOP)
    machine.on_undo(send_signal, pids, signal.SIGCONT)


@fault(IMPAIRMENT, whole=True, alone=True)
def starved(machine: Machine) -> None:
    for _ in range(machine.choose(range(2, 9))):
        machine.start(sys.executable, "-c", "while True: pass")


@fault(NUISANCE, needs="clocks")
def clock_agent(machine: Machine) -> None:
    _step_clock(machine, AGENT_UID)


@fault(NUISANCE, needs="clocks")
def clock_database(machine: Machine) -> None:
    _step_clock(machine, POSTGRES_UID)


def _step_clock(machine: Machine, uid: int) -> None:
    clocks.step(machine.gateway, uid, machine.choose(_STEPS))
    machine.on_undo(clocks.step, machine.gateway, uid, 0)
