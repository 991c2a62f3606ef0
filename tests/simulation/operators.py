"""What operators do: the same verbs as the agent's, in its order."""

from __future__ import annotations

from typing import TYPE_CHECKING

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason, MessageType, Phase, Role

from .disk import NodeStore
from .world import ADDRESS, World

if TYPE_CHECKING:
    from .faults import Fault

OTHER_ADDRESS = "10.0.0.111"
#: Who has a gateway take over that waits.
SOMEBODY = "somebody"
#: An agent that stops gives a hand-over this long, s.
STOP_WAITS_S = 2.0


def fail_over(world: World, _fault: Fault) -> None:
    """Ask whoever is active."""
    for machine in world.machines.values():
        if machine.core is not None and machine.core.role is Role.ACTIVE and not machine.frozen:
            machine.tell(events.FailoverRequested(HandoverReason.REQUEST))
            return


def take_over(world: World, fault: Fault) -> None:
    """Somebody watches, and has the first gateway that waits for the other one take the role at once."""
    until = world.now + fault.lasts

    def look() -> None:
        for machine in world.machines.values():
            if machine.core is not None and machine.core.phase in (Phase.HOLDING, Phase.WAITING):
                machine.tell(events.TakeOverRequested(SOMEBODY))
                return
        if world.now < until:
            world.at(0.1, look)

    look()


def restart_agent(world: World, fault: Fault) -> None:
    """Ask an agent to be restarted; where it refuses it goes on."""
    machine = world.machines[fault.who]
    if machine.core is not None and not (machine.frozen or machine.paused or machine.standing_still):
        machine.tell(events.RestartRequested(fault.how))


def begin_maintenance(world: World, fault: Fault) -> None:
    """Refused while the other one is in it; an active gateway hands over first, and stays out of it if it cannot."""
    machine = world.machines[fault.who]
    core = machine.core
    if core is None or machine.frozen or machine.maintenance or (core.peer is not None and core.peer.maintenance):
        return
    if core.role is Role.ACTIVE:
        before = len(machine.handovers)
        machine.ends_maintenance_at = world.now + fault.lasts
        machine.tell(events.FailoverRequested(HandoverReason.MAINTENANCE))
        world.at(1.0, _maintained_after, world, fault, before)
    else:
        _maintain(world, fault.who, True)


def _maintained_after(world: World, fault: Fault, before: int) -> None:
    machine = world.machines[fault.who]
    if len(machine.handovers) > before and machine.handovers[-1].ok and world.now < machine.ends_maintenance_at:
        _maintain(world, fault.who, True)


def _maintain(world: World, who: str, on: bool) -> None:
    machine = world.machines[who]
    machine.maintenance = on
    machine.tell(events.MaintenanceSet(on))


def end_maintenance(world: World, fault: Fault) -> None:
    """The operator ends it, or its time is over."""
    if fault.lasts < 1.0:  # its hand-over may be under way still
        world.at(1.0 - fault.lasts, _maintain, world, fault.who, False)
    _maintain(world, fault.who, False)


def change_settings(world: World, fault: Fault) -> None:
    """Another virtual IP, and another heartbeat, are in force on one gateway first."""
    revision = max(world.settings[name][0] for name in world.settings) + 1
    address = OTHER_ADDRESS if world.settings[fault.who][1] == ADDRESS else ADDRESS
    world.machines[world.other(fault.who).name].tell(events.SettingsExpected())
    _apply_settings(world, fault.who, revision, address)


def change_the_other(world: World, fault: Fault) -> None:
    revision, address = max(world.settings.values())
    for name in world.settings:
        if world.settings[name] != (revision, address):
            _apply_settings(world, name, revision, address)


def _apply_settings(world: World, name: str, revision: int, address: str) -> None:
    machine = world.machines[name]
    world.settings[name] = (revision, address)
    if machine.runtime is None:
        return
    if machine.frozen or machine.paused or machine.standing_still:
        world.at(0.1, _apply_settings, world, name, revision, address)
    else:
        world.replan(name)


def stop_agent(world: World, fault: Fault) -> None:
    """Hand over if active, say goodbye, end."""
    machine = world.machines[fault.who]
    if machine.runtime is None or machine.frozen or machine.paused:
        return
    runtime = machine.runtime
    machine.stopping = True
    if runtime.core.role is Role.ACTIVE:
        machine.tell(events.FailoverRequested(HandoverReason.STOP))
    _send_shutdown_notice(world, fault.who, runtime, world.now + STOP_WAITS_S)


def _send_shutdown_notice(world: World, who: str, runtime: object, until: float) -> None:
    machine = world.machines[who]
    if machine.runtime is None or machine.runtime is not runtime:
        machine.stopping = False
        return
    if machine.paused or (machine.runtime.core.active.handover is not None and world.now < until):
        world.at(0.01, _send_shutdown_notice, world, who, runtime, until)
        return
    if not machine.standing_still and not machine.paused and not machine.frozen:
        machine.perform([events.Send(MessageType.BYE)])
    machine.stopping = False
    world.kill(who)


def leave(world: World, fault: Fault) -> None:
    """A gateway leaves the cluster: it gives up what is shared, and the other one is alone in it."""
    machine = world.machines[fault.who]
    other = machine.peer
    if machine.runtime is None or other.runtime is None or not (machine.member and other.member):
        return
    if any(machine.frozen or machine.paused or machine.standing_still for machine in world.machines.values()):
        return
    machine.perform([events.Release()])
    world.kill(fault.who)
    machine.database.term = None
    machine.member = False
    world.replan(other.name)


def join(world: World, fault: Fault) -> None:
    """It joins anew, with a key of its own, as one that has just started."""
    machine = world.machines[fault.who]
    if machine.member:
        return
    busy = any(machine.frozen or machine.paused or machine.standing_still for machine in world.machines.values())
    if busy or not machine.powered or not machine.peer.powered or machine.peer.runtime is None:
        world.at(0.5, join, world, fault)
        return
    reserved = machine.writer.store.reserved
    machine.writer.store = NodeStore(reserved=reserved)
    world.key = world.draw() * 4
    machine.member = True
    world.replan(machine.peer.name, new_key=True)
    world.start(fault.who, machine_boot=False)
