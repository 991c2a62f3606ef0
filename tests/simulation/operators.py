"""Simulated operator commands, with the same steps and order as in the agent."""

from typing import TYPE_CHECKING

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason, MessageType, Phase, Role
from flask_hsmx_cluster.core.decision.newest_data import DELIVERY_TIMEOUT_S
from flask_hsmx_cluster.core.health.data_freshness import JUST_JOINED

from .disk import NodeStore
from .world import ADDRESS, World

if TYPE_CHECKING:
    from .faults import Fault

OTHER_ADDRESS = "10.0.0.111"
#: The name of the operator who forces takeovers.
SOMEBODY = "somebody"
#: Timeout for the handover of a stopping agent, s.
STOP_WAITS_S = 2.0


def fail_over(world: World, _fault: Fault) -> None:
    """Request a failover from the active gateway."""
    for machine in world.machines.values():
        if machine.core is not None and machine.core.role is Role.ACTIVE and not machine.frozen:
            machine.send_event(events.FailoverRequested(HandoverReason.REQUEST))
            return


def take_over(world: World, fault: Fault) -> None:
    """Force a takeover on the first gateway that is seen waiting for its peer."""
    until = world.now + fault.lasts

    def poll() -> None:
        for machine in world.machines.values():
            if machine.core is not None and machine.core.phase in (Phase.HOLDING, Phase.WAITING):
                machine.send_event(events.TakeOverRequested(SOMEBODY))
                return
        if world.now < until:
            world.at(0.1, poll)

    poll()


def restart_agent(world: World, fault: Fault) -> None:
    """Request a graceful restart. An agent that refuses keeps running."""
    machine = world.machines[fault.who]
    if machine.core is not None and not (machine.frozen or machine.paused or machine.standing_still):
        machine.send_event(events.RestartRequested(fault.how))


def begin_maintenance(world: World, fault: Fault) -> None:
    """Start maintenance, unless the peer is in maintenance or an active gateway cannot hand over."""
    machine = world.machines[fault.who]
    core = machine.core
    if core is None or machine.frozen or machine.maintenance or (core.peer is not None and core.peer.maintenance):
        return
    if core.role is Role.ACTIVE:
        before = len(machine.handovers)
        machine.ends_maintenance_at = world.now + fault.lasts
        machine.send_event(events.FailoverRequested(HandoverReason.MAINTENANCE))
        world.at(1.0, _enter_maintenance_after_handover, world, fault, before)
    else:
        _set_maintenance(world, fault.who, True)


def _enter_maintenance_after_handover(world: World, fault: Fault, before: int) -> None:
    machine = world.machines[fault.who]
    if len(machine.handovers) > before and machine.handovers[-1].ok and world.now < machine.ends_maintenance_at:
        _set_maintenance(world, fault.who, True)


def _set_maintenance(world: World, who: str, on: bool) -> None:
    machine = world.machines[who]
    machine.maintenance = on
    machine.send_event(events.MaintenanceSet(on))


def end_maintenance(world: World, fault: Fault) -> None:
    """End maintenance, as an operator or its timeout does."""
    if fault.lasts < 1.0:  # the gateway's handover may still be in progress
        world.at(1.0 - fault.lasts, _set_maintenance, world, fault.who, False)
    _set_maintenance(world, fault.who, False)


def change_settings(world: World, fault: Fault) -> None:
    """Apply a new virtual IP and heartbeat interval, on one gateway before the other."""
    revision = max(world.settings[name][0] for name in world.settings) + 1
    address = OTHER_ADDRESS if world.settings[fault.who][1] == ADDRESS else ADDRESS
    world.machines[world.other(fault.who).name].send_event(events.SettingsExpected())
    _apply_settings(world, fault.who, revision, address)


def change_peer_settings(world: World, fault: Fault) -> None:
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
    """Deliver the writes and hand over if the gateway is active, send the shutdown notice, and end the agent."""
    machine = world.machines[fault.who]
    if machine.runtime is None or machine.frozen or machine.paused:
        return
    machine.stopping = True
    _deliver_and_hand_over(world, fault.who, machine.runtime, world.now + DELIVERY_TIMEOUT_S)


def _deliver_and_hand_over(world: World, who: str, runtime: object, until: float) -> None:
    machine = world.machines[who]
    if machine.runtime is runtime and machine.runtime.core.role is Role.ACTIVE:
        if world.now < until and machine.runtime.core.newest.delays_stop(has_peer_files=True):
            world.at(0.05, _deliver_and_hand_over, world, who, runtime, until)
            return
        machine.send_event(events.FailoverRequested(HandoverReason.STOP))
    _send_shutdown_notice(world, who, runtime, world.now + STOP_WAITS_S)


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
        machine.writer.close()
    machine.stopping = False
    world.kill(who)


def leave_cluster(world: World, fault: Fault) -> None:
    """Remove a gateway from the cluster. It releases the shared addresses, and its peer remains alone."""
    machine = world.machines[fault.who]
    other = machine.peer
    if machine.runtime is None or other.runtime is None or not (machine.member and other.member):
        return
    if any(machine.frozen or machine.paused or machine.standing_still for machine in world.machines.values()):
        return
    machine.perform([events.Release()])
    world.kill(fault.who)
    machine.database.term = machine.database.follows = None
    machine.member = False
    world.replan(other.name)


def join_cluster(world: World, fault: Fault) -> None:
    """Let a gateway join again with a new key, as if it had just started."""
    machine = world.machines[fault.who]
    if machine.member:
        return
    busy = any(machine.frozen or machine.paused or machine.standing_still for machine in world.machines.values())
    if busy or not machine.powered or not machine.peer.powered or machine.peer.runtime is None:
        world.at(0.5, join_cluster, world, fault)
        return
    reserved = machine.writer.store.reserved
    machine.writer.store = NodeStore(reserved=reserved, known=JUST_JOINED)
    world.key = world.draw() * 4
    machine.member = True
    world.replan(machine.peer.name, new_key=True)
    world.start(fault.who, machine_boot=False)
