"""The kinds of faults, how each is injected and repaired, and how a seed's faults are drawn."""

import random
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from typing import Any

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import MIN_RESTART_S, RESTART_S, Cause, CauseKind, Timing
from tests.support.repeats import SEED_SHIFT

from . import operators
from .arbiter import ROUND_TRIP_S, ArbiterWorld
from .kernel import max_expiry_delay_s
from .wires import Wire
from .world import ALL_PATHS, World


@dataclass(frozen=True)
class Fault:
    """One injected fault.

    :param at: s after the pair was formed.
    :param kind: a key of :data:`KINDS`.
    :param who: the affected gateway.
    :param lasts: the duration, s.
    :param how: a number whose meaning depends on the kind.
    :param which: the affected path, or a variant of the fault.
    """

    at: float
    kind: str
    who: str = "a"
    lasts: float = 0.0
    how: float = 0.0
    which: str = ""

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


@dataclass(frozen=True)
class FaultKind:
    """One kind of fault.

    :param begin: injects the fault.
    :param end: repairs the fault.
    :param draw: draws a fault's random ``lasts``, ``how`` and ``which``.
    :param weight: the relative frequency of this kind.
    """

    begin: Callable[[World, Fault], None]
    end: Callable[[World, Fault], None]
    draw: Callable[[random.Random], dict[str, Any]]
    weight: int = 2


def _do_nothing(_world: World, _fault: Fault) -> None:
    """Do nothing, for a fault that needs no repair."""


def _make_duration_drawer(
    least: float, max_s: float, **more: Callable[[random.Random], Any]
) -> Callable[[random.Random], dict[str, Any]]:
    def draw(dice: random.Random) -> dict[str, Any]:
        drawn = {name: draw_value(dice) for name, draw_value in more.items()}
        drawn = {
            name: round(draw_value, 4) if isinstance(draw_value, float) else draw_value
            for name, draw_value in drawn.items()
        }
        return {"lasts": round(dice.uniform(least, max_s), 3), **drawn}

    return draw


# Machines and agents --------------------------------------------------------------------------------------


def _power_off(world: World, fault: Fault) -> None:
    if world.machines[fault.who].powered:
        world.power_off(fault.who, switched=fault.which == "switch")


def _power_on(world: World, fault: Fault) -> None:
    if not world.machines[fault.who].powered:
        world.power_on(fault.who)
        if not world.machines[fault.who].member:
            world.kill(fault.who)


def _kill_agent(world: World, fault: Fault) -> None:
    world.kill(fault.who)


def _kill_with_late_lease_expiry(world: World, fault: Fault) -> None:
    """Kill the agent, and delay the expiry of its lease by the share ``how`` of the longest delay."""
    machine = world.machines[fault.who]
    world.kill(fault.who)
    if machine.holds_address():
        machine.delay_lease_expiry(fault.how * max_expiry_delay_s(machine.leased_for_s))


def restart_dead_agent(world: World, fault: Fault) -> None:
    """Start an agent that has ended, as the service manager does."""
    machine = world.machines[fault.who]
    leaves = machine.core is not None and machine.core.restart.within_s > 0
    if machine.stopping or leaves:
        world.at(0.1, restart_dead_agent, world, fault)
        return
    machine.trap = None
    if machine.powered and machine.member and machine.runtime is None:
        world.start(fault.who, machine_boot=False)


def _restart_lone_agent(world: World, fault: Fault) -> None:
    """Power the peer off, and end the agent as ``which`` says. The peer is back after ``lasts``.

    The agent ends when it has been alone for the share ``how`` of that time, and starts again 3 s later at most.
    """
    end_agent = {"kill": _kill_agent, "stop": operators.stop_agent, "reload": operators.restart_agent}[fault.which]
    alone_s = fault.how * fault.lasts
    _power_off(world, Fault(fault.at, "power_off", world.other(fault.who).name))
    world.at(alone_s, end_agent, world, replace(fault, how=RESTART_S))
    world.at(min(alone_s + 3, fault.lasts), restart_dead_agent, world, fault)


def _power_on_peer(world: World, fault: Fault) -> None:
    _power_on(world, Fault(fault.at, "power_off", world.other(fault.who).name))


def _crash_between_effects(world: World, fault: Fault) -> None:
    machine = world.machines[fault.who]
    if machine.runtime is not None and not machine.standing_still:
        machine.crash_at_effect(int(fault.how))


def _freeze_agent(world: World, fault: Fault) -> None:
    world.freeze(fault.who)


def _thaw_agent(world: World, fault: Fault) -> None:
    world.thaw(fault.who)


def _freeze_between_effects(world: World, fault: Fault) -> None:
    """Freeze the agent in the middle of a turn, between two effects."""
    machine = world.machines[fault.who]
    if machine.runtime is not None and not machine.standing_still:
        machine.run_before_effect(int(fault.how), lambda: machine.stand_still(fault.lasts))


def _clear_trap(world: World, fault: Fault) -> None:
    world.machines[fault.who].trap = None


def _pause_machine(world: World, fault: Fault) -> None:
    if world.machines[fault.who].powered:
        world.machines[fault.who].pause()


def _resume_machine(world: World, fault: Fault) -> None:
    machine = world.machines[fault.who]
    if machine.paused:
        machine.resume(fault.lasts if fault.which == "clock" else 0.0)


def _boot_both(world: World, fault: Fault) -> None:
    for name in world.machines:
        _power_off(world, Fault(fault.at, "power_off", name))


def _power_on_both(world: World, fault: Fault) -> None:
    world.at(fault.how, _power_on, world, Fault(fault.at, "power_off", world.other(fault.who).name))
    _power_on(world, fault)


# Wires and the LAN ----------------------------------------------------------------------------------------

CUTS = {
    "sync": ("sync",),
    "backup": ("backup",),
    "service": ("service",),
    "ethernet": ("lan0 (Ethernet)",),
    "cables": ("sync", "backup"),
    "all": tuple(sorted(ALL_PATHS)),
}


def _cut_path(world: World, fault: Fault) -> None:
    for path in CUTS[fault.which]:
        for name in world.machines if fault.how else (fault.who,):
            world.wires[path, name].cut = True


def _restore_path(world: World, fault: Fault) -> None:
    for path in CUTS[fault.which]:
        for name in world.machines:
            world.wires[path, name].cut = False


def _isolate(world: World, fault: Fault) -> None:
    world.isolated = True
    _cut_path(world, Fault(fault.at, "cut", how=1, which="cables"))


def _end_isolation(world: World, fault: Fault) -> None:
    world.isolated = False
    _restore_path(world, Fault(fault.at, "cut", which="cables"))


#: Suffix of a cut's name: only what the affected gateway sends is lost.
ONE_WAY = " one way"


def _draw_wires(dice: random.Random) -> str:
    """Draw the wires and the direction that a fault affects; half of the time all wires in both directions."""
    return "" if dice.random() < 0.5 else dice.choice(list(CUTS)) + dice.choice(["", ONE_WAY])


def list_affected_wires(world: World, fault: Fault) -> list[Wire]:
    """Return the wires that a fault affects; all wires if it names none."""
    paths = CUTS[fault.which.removesuffix(ONE_WAY) or "all"]
    names = (fault.who,) if fault.which.endswith(ONE_WAY) else tuple(world.machines)
    return [world.wires[path, name] for path in paths for name in names]


def _make_wire_fault(
    name: str, of_lan: bool = False
) -> tuple[Callable[[World, Fault], None], Callable[[World, Fault], None]]:
    """Return the functions that set and reset a property of wires.

    :param of_lan: a fault of all wires also affects the guests' frames.
    """

    def set_value(world: World, fault: Fault, value: float) -> None:
        for wire in list_affected_wires(world, fault):
            setattr(wire, name, value)
        if of_lan and not fault.which:
            world.loss = value

    return (lambda world, fault: set_value(world, fault, fault.how), lambda world, fault: set_value(world, fault, 0.0))


def _unplug_cable(world: World, fault: Fault) -> None:
    world.set_carrier(fault.who, "lan0", False)


def _plug_cable(world: World, fault: Fault) -> None:
    world.set_carrier(fault.who, "lan0", True)


def _break_lan(world: World, fault: Fault) -> None:
    world.lan_up[fault.who] = False
    world.watch()


def _restore_lan(world: World, fault: Fault) -> None:
    world.lan_up[fault.who] = True
    world.watch()


def _break_native_vlan(world: World, fault: Fault) -> None:
    """A trunk loses its untagged network, and still carries the tagged ones."""
    world.lan.tagged_only.add(fault.who)
    _break_lan(world, fault)


def _restore_native_vlan(world: World, fault: Fault) -> None:
    world.lan.tagged_only.discard(fault.who)
    _restore_lan(world, fault)


def _move_to_wrong_vlan(world: World, fault: Fault) -> None:
    world.lan.move_to_other_vlan(world.machines[fault.who])
    world.watch()


def _block_lan_input(world: World, fault: Fault) -> None:
    world.lan.deaf.add(fault.who)
    world.watch()


def _unblock_lan_input(world: World, fault: Fault) -> None:
    world.lan.deaf.discard(fault.who)
    world.watch()


def _break_reference(world: World, _fault: Fault) -> None:
    world.lan.answered = set()


def _restore_reference(world: World, _fault: Fault) -> None:
    world.lan.answered = set(world.machines)


def _bounce_port(world: World, fault: Fault) -> None:
    """The port goes down and up, and the switch forwards nothing for a while (spanning tree)."""
    _unplug_cable(world, fault)
    _break_lan(world, fault)
    world.at(0.5, _plug_cable, world, fault)


def _end_port_bounce(world: World, fault: Fault) -> None:
    _plug_cable(world, fault)
    _restore_lan(world, fault)


def _start_address_conflict(world: World, fault: Fault) -> None:
    """A guest uses the virtual IP: by accident with a MAC of its own, or in the gateway's name."""
    until = world.now + fault.lasts
    mac = world.machines[fault.who].mac if fault.which == "forged" else b"\xee" * 6
    if fault.which == "forged":
        world.lan.forged_until = until

    def repeat_claim() -> None:
        for machine in world.machines.values():
            if machine.mac != mac and world.lan.reaches_guests(machine):
                world.inject_address_conflict(machine.name, mac)
        if world.now < until:
            world.at(0.2, repeat_claim)

    repeat_claim()


# Kernels, disks, databases, services ----------------------------------------------------------------------


def _make_attribute_fault(
    path: str, bad: Any, good: Any
) -> tuple[Callable[[World, Fault], None], Callable[[World, Fault], None]]:
    """Return the functions that set and reset an attribute of one gateway.

    :param path: the attribute's dotted name, starting at the machine.
    """
    *parents, name = path.split(".")

    def set_value(world: World, fault: Fault, value: Any) -> None:
        target: Any = world.machines[fault.who]
        for step in parents:
            target = getattr(target, step)
        setattr(target, name, value)

    return (
        lambda world, fault: set_value(world, fault, fault.how if bad is None else bad),
        lambda world, fault: set_value(world, fault, good),
    )


def _remove_own_address(world: World, fault: Fault) -> None:
    """Remove the port's own address. A flush also removes the shared address."""
    machine = world.machines[fault.who]
    machine.set_own_address(False)
    if fault.which == "flush":
        machine.flush()


def _restore_own_address(world: World, fault: Fault) -> None:
    world.machines[fault.who].set_own_address(True)


def _crash_database(world: World, fault: Fault) -> None:
    database = world.machines[fault.who].database
    database.crash()
    database.broken = True


def _fail_health_check(world: World, fault: Fault) -> None:
    _report_health(world, fault.who, True)


def _pass_health_check(world: World, fault: Fault) -> None:
    """Report the health check as passing, repeatedly, because a frozen agent loses reports."""
    for after_s in (0.0, 6.0, 12.0):
        world.at(after_s, _report_health, world, fault.who, False)


def _report_health(world: World, who: str, bad: bool) -> None:
    world.machines[who].send_event(events.HealthReport(Cause(CauseKind.SERVICE, 0), bad))


def _step_wall_clock(world: World, fault: Fault) -> None:
    world.machines[fault.who].clocks.wall_offset_s += fault.how * world.wall_factor


# An arbiter ------------------------------------------------------------------------------------------------


def _make_arbiter_fault(act: Callable[[ArbiterWorld, Fault], None]) -> Callable[[World, Fault], None]:
    """Wrap an arbiter fault, so that it applies only in a world with an arbiter."""

    def apply_if_arbiter(world: World, fault: Fault) -> None:
        assert isinstance(world, ArbiterWorld)
        act(world, fault)

    return apply_if_arbiter


def _start_partition(world: ArbiterWorld, fault: Fault) -> None:
    world.isolate(carriers=fault.which == "carriers")
    world.watch()


def _end_partition(world: ArbiterWorld, _fault: Fault) -> None:
    world.heal()
    world.watch()


def _stop_arbiter(world: ArbiterWorld, fault: Fault) -> None:
    world.away = fault.which == ""
    world.refuses = fault.which == "refuses"


def _start_arbiter(world: ArbiterWorld, _fault: Fault) -> None:
    world.away = world.refuses = False


def _cut_arbiter_link(world: ArbiterWorld, fault: Fault) -> None:
    world.reaches[fault.who] = False


def _restore_arbiter_link(world: ArbiterWorld, fault: Fault) -> None:
    world.reaches[fault.who] = True


def _slow_down_arbiter(world: ArbiterWorld, fault: Fault) -> None:
    world.delay_s = fault.how


def _restore_arbiter_speed(world: ArbiterWorld, _fault: Fault) -> None:
    world.delay_s = ROUND_TRIP_S


def _kill_arbiter_worker(world: ArbiterWorld, fault: Fault) -> None:
    world.links[fault.who].end()


def _restart_arbiter_worker(world: ArbiterWorld, fault: Fault) -> None:
    world.links[fault.who].runs = True


KINDS: dict[str, FaultKind] = {
    "power_off": FaultKind(
        _power_off, _power_on, _make_duration_drawer(0.5, 10, which=lambda d: d.choice(["", "switch"])), 4
    ),
    "boot_both": FaultKind(
        _boot_both, _power_on_both, _make_duration_drawer(0.5, 4, how=lambda d: d.choice([0.0, 0.05, d.uniform(0, 3)]))
    ),
    "kill": FaultKind(_kill_agent, restart_dead_agent, _make_duration_drawer(0.05, 6), 4),
    "late_lease": FaultKind(
        _kill_with_late_lease_expiry,
        restart_dead_agent,
        _make_duration_drawer(2, 12, how=lambda d: d.uniform(0.5, 1)),
        3,
    ),
    "crash_between": FaultKind(
        _crash_between_effects, restart_dead_agent, _make_duration_drawer(0.5, 4, how=lambda d: d.randint(1, 40)), 6
    ),
    "freeze": FaultKind(_freeze_agent, _thaw_agent, _make_duration_drawer(0.05, 6), 3),
    "freeze_between": FaultKind(
        _freeze_between_effects, _clear_trap, _make_duration_drawer(0.2, 5, how=lambda d: d.randint(1, 40)), 6
    ),
    "pause": FaultKind(
        _pause_machine, _resume_machine, _make_duration_drawer(0.05, 5, which=lambda d: d.choice(["", "clock"])), 3
    ),
    "cut": FaultKind(
        _cut_path,
        _restore_path,
        _make_duration_drawer(0.1, 8, how=lambda d: d.randrange(2), which=lambda d: d.choice(list(CUTS))),
        6,
    ),
    "isolation": FaultKind(_isolate, _end_isolation, _make_duration_drawer(0.1, 8), 2),
    "loss": FaultKind(
        *_make_wire_fault("loss", of_lan=True),
        _make_duration_drawer(1, 10, how=lambda d: d.choice([0.05, 0.2, 0.3]), which=_draw_wires),
    ),
    "jitter": FaultKind(
        *_make_wire_fault("jitter_s"),
        _make_duration_drawer(1, 10, how=lambda d: d.choice([0.01, 0.05]), which=_draw_wires),
    ),
    "late": FaultKind(
        *_make_wire_fault("late_s"),
        _make_duration_drawer(1, 10, how=lambda d: d.choice([0.005, 0.03]), which=_draw_wires),
    ),
    "duplicates": FaultKind(
        *_make_wire_fault("twice"),
        _make_duration_drawer(1, 10, how=lambda d: d.uniform(0.05, 0.5), which=_draw_wires),
        1,
    ),
    "reordering": FaultKind(
        *_make_wire_fault("held_back"),
        _make_duration_drawer(1, 10, how=lambda d: d.uniform(0.05, 0.3), which=_draw_wires),
        1,
    ),
    "corruption": FaultKind(
        *_make_wire_fault("damaged"),
        _make_duration_drawer(1, 10, how=lambda d: d.uniform(0.05, 0.3), which=_draw_wires),
        1,
    ),
    "lan_cable": FaultKind(_unplug_cable, _plug_cable, _make_duration_drawer(0.1, 8), 3),
    "lan_dead": FaultKind(_break_lan, _restore_lan, _make_duration_drawer(0.5, 8), 3),
    "native_vlan_dead": FaultKind(_break_native_vlan, _restore_native_vlan, _make_duration_drawer(0.5, 14), 3),
    "wrong_vlan": FaultKind(_move_to_wrong_vlan, _restore_lan, _make_duration_drawer(0.5, 14), 2),
    "lan_deaf": FaultKind(_block_lan_input, _unblock_lan_input, _make_duration_drawer(0.5, 14), 1),
    "bounce": FaultKind(_bounce_port, _end_port_bounce, _make_duration_drawer(1, 8)),
    "reference_dead": FaultKind(_break_reference, _restore_reference, _make_duration_drawer(5, 20), 1),
    "guest_has_address": FaultKind(
        _start_address_conflict, _do_nothing, _make_duration_drawer(0.5, 6, which=lambda d: d.choice(["", "forged"]))
    ),
    "own_address_lost": FaultKind(
        _remove_own_address,
        _restore_own_address,
        _make_duration_drawer(0.5, 20, which=lambda d: d.choice(["", "flush"])),
        3,
    ),
    "kernel_refuses": FaultKind(*_make_attribute_fault("refuses", True, False), _make_duration_drawer(0.5, 6), 1),
    "kernel_refuses_one": FaultKind(
        *_make_attribute_fault("refuses_one", True, False), _make_duration_drawer(0.1, 20), 1
    ),
    "disk_slow": FaultKind(
        *_make_attribute_fault("writer.delay_s", None, 0.01),
        _make_duration_drawer(1, 8, how=lambda d: d.uniform(0.2, 3)),
        1,
    ),
    "disk_full": FaultKind(*_make_attribute_fault("writer.store.full", True, False), _make_duration_drawer(1, 8), 1),
    "database_silent": FaultKind(
        *_make_attribute_fault("database.silent", True, False), _make_duration_drawer(0.2, 6), 1
    ),
    "database_crash": FaultKind(
        _crash_database, _make_attribute_fault("database.broken", True, False)[1], _make_duration_drawer(0.2, 15)
    ),
    "database_slow": FaultKind(
        *_make_attribute_fault("database.delay_s", None, 0.015),
        _make_duration_drawer(0.2, 6, how=lambda d: d.uniform(0.05, 1)),
        1,
    ),
    "replicator_deaf": FaultKind(
        *_make_attribute_fault("database.deaf", True, False), _make_duration_drawer(0.2, 4), 1
    ),
    "services_hang": FaultKind(*_make_attribute_fault("followers.hang", True, False), _make_duration_drawer(0.5, 6), 1),
    "check_fails": FaultKind(_fail_health_check, _pass_health_check, _make_duration_drawer(0.5, 6)),
    "wall_step": FaultKind(
        _step_wall_clock,
        _do_nothing,
        _make_duration_drawer(0, 0, how=lambda d: d.choice([-86400.0, -5.0, 3.0, 7200.0])),
    ),
    "fail_over": FaultKind(operators.fail_over, _do_nothing, _make_duration_drawer(0, 0), 6),
    "take_over": FaultKind(operators.take_over, _do_nothing, _make_duration_drawer(0.5, 8)),
    "maintenance": FaultKind(operators.begin_maintenance, operators.end_maintenance, _make_duration_drawer(0.5, 8)),
    "settings": FaultKind(operators.change_settings, operators.change_peer_settings, _make_duration_drawer(0.0, 3)),
    "leave_and_join": FaultKind(operators.leave_cluster, operators.join_cluster, _make_duration_drawer(0.5, 5), 1),
    "agent_stop": FaultKind(operators.stop_agent, restart_dead_agent, _make_duration_drawer(0.1, 4)),
    "agent_restart": FaultKind(
        operators.restart_agent,
        restart_dead_agent,
        _make_duration_drawer(0.3, 7, how=lambda d: d.uniform(MIN_RESTART_S, 6)),
        3,
    ),
    "lone_restart": FaultKind(
        _restart_lone_agent,
        _power_on_peer,
        _make_duration_drawer(
            7, 30, how=lambda d: d.uniform(0.4, 0.99), which=lambda d: d.choice(["kill", "stop", "reload"])
        ),
        3,
    ),
    "parting": FaultKind(
        _make_arbiter_fault(_start_partition),
        _make_arbiter_fault(_end_partition),
        _make_duration_drawer(0.1, 40, which=lambda d: d.choice(["", "carriers"])),
        35,
    ),
    "arbiter_away": FaultKind(
        _make_arbiter_fault(_stop_arbiter),
        _make_arbiter_fault(_start_arbiter),
        _make_duration_drawer(0.1, 20, which=lambda d: d.choice(["", "refuses"])),
        8,
    ),
    "arbiter_cut": FaultKind(
        _make_arbiter_fault(_cut_arbiter_link),
        _make_arbiter_fault(_restore_arbiter_link),
        _make_duration_drawer(0.1, 20),
        12,
    ),
    "arbiter_slow": FaultKind(
        _make_arbiter_fault(_slow_down_arbiter),
        _make_arbiter_fault(_restore_arbiter_speed),
        _make_duration_drawer(0.5, 20, how=lambda d: d.choice([0.05, 0.3, 0.5, 0.9, 0.99, 1.1, 2.0])),
        6,
    ),
    "arbiter_process": FaultKind(
        _make_arbiter_fault(_kill_arbiter_worker),
        _make_arbiter_fault(_restart_arbiter_worker),
        _make_duration_drawer(0.05, 2),
        4,
    ),
}
#: The number of faults in an episode, and the longest delay of the others after the first, s.
COUNTS = [1, 1, 2, 2, 3, 4]
APART_S = [0.02, 0.3, 2.0, 6.0]
NEEDS_ARBITER = {"parting", "arbiter_away", "arbiter_cut", "arbiter_slow", "arbiter_process"}
NEEDS_DATA = {"database_silent", "database_crash", "database_slow", "replicator_deaf"}
NEEDS_SERVICES = {"services_hang"}


def inject(world: World, fault: Fault) -> None:
    """Start a fault, and schedule its end."""
    kind = KINDS[fault.kind]
    kind.begin(world, fault)
    world.at(fault.lasts, kind.end, world, fault)


def settle_s(timing: Timing, data: bool) -> float:
    """Return the time after the last fault within which the pair must have converged, s.

    It covers a boot of both gateways, the 5 s health recovery, the stale-data wait and a rejoin.
    """
    return timing.boot_hold_s + 14 + 12 * timing.interval_s + (timing.stale_wait_s if data else 0.0)


def draw_faults(
    seed: int, seconds: float, timing: Timing, data: bool, services: bool, arbiter: bool = False
) -> list[Fault]:
    """Return a seed's faults: episodes of overlapping faults, each followed by time to converge.

    :param arbiter: the pair has an arbiter. More faults overlap then, because it exists for double faults.
    """
    dice = random.Random(f"faults {seed + SEED_SHIFT}")
    features = ((data, NEEDS_DATA), (services, NEEDS_SERVICES), (arbiter, NEEDS_ARBITER))
    missing = {name for is_there, names in features if not is_there for name in names}
    kinds = {name: kind for name, kind in KINDS.items() if name not in missing}
    counts, apart = ([1, 2, 3, 3, 4, 5], [0.02, 0.3, 2.0, 6.0, 20.0]) if arbiter else (COUNTS, APART_S)
    names = list(kinds)
    weights = [kind.weight for kind in kinds.values()]
    faults: list[Fault] = []
    at = dice.uniform(1, 5)
    while at < seconds:
        end = at
        for number in range(dice.choice(counts)):
            name = dice.choices(names, weights)[0]
            when = round(at + (dice.choice(apart) * dice.random() if number else 0), 4)
            fault = Fault(when, name, dice.choice("ab"), **kinds[name].draw(dice))
            faults.append(fault)
            end = max(end, when + fault.lasts)
        at = end + settle_s(timing, data) + dice.uniform(3, 25)
    return faults
