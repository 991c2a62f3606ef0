"""The stated bounds hold in the simulation."""

from collections.abc import Callable

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.bounds import Bound, Fault, Site, bound, delays_after_return
from flask_hsmx_cluster.core.decision.model import ArbiterUse, Cause, CauseKind, HandoverReason, Timing

from .arbiter import ArbiterWorld
from .restarts import RestartableWorld
from .scenarios import drop_inbound_lan_frames
from .world import ALL_PATHS, World, active
from .world import PREFERRED_DELAY_S as DELAY_S

TIMINGS = {
    "10ms": Timing(interval_s=0.01),
    "100ms": Timing(),
    "250ms": Timing(interval_s=0.25),
    "1s": Timing(interval_s=1.0, lease_s=4.0),
}
SEEDS = range(2)
#: The spans of a term in which a fault strikes, s: its repeated announcements, its follow-ups, and its routine repeat.
MOMENTS = {"early": (0, 2), "first_minute": (2, 60), "later": (80, 100)}


def cut_power(world: World) -> None:
    world.power_off("a", switched=True)


def reboot_quickly(world: World) -> None:
    cut_power(world)
    world.run(world.dice.random() * (world.timing.suspect_s + 0.05))
    world.power_on("a")


def cut_power_after_a_stall(world: World) -> None:
    core = world.machines["b"].core
    assert core is not None
    core.stalls.longest_s = world.timing.lease_s
    core.stalls.at = world.now
    cut_power(world)


def reboot_as_the_wait_for_a_stall_ends(world: World) -> None:
    cut_power_after_a_stall(world)
    world.run(world.timing.lease_s - world.dice.random() * 2 * world.timing.interval_s)
    world.power_on("a")


def kill_agent(world: World) -> None:
    world.kill("a")


def freeze_agent(world: World) -> None:
    world.freeze("a")


def start_agent_as_its_lease_ends(world: World) -> None:
    world.kill("a")
    world.run(world.machines["a"].lease_until - world.now + world.dice.uniform(-0.3, 0.1))
    world.start("a", machine_boot=False)


def cut_power_and_carrier(world: World) -> None:
    """Cut the power, and drop the carriers after the last messages have arrived.

    A message after the carrier loss would make it look like a power loss behind a switch.
    """
    world.cut = ALL_PATHS
    world.run(0.006)
    world.power_off("a")


def pause(world: World) -> None:
    world.pause("a", world.timing.suspect_s + world.dice.random() * 1.5 * world.timing.lease_s)


def thaw_too_late(world: World) -> None:
    """Resume the frozen agent just when its lease has expired and the peer is already probing."""
    core = world.machines["a"].core
    assert core is not None
    assert core.renewed_at is not None
    world.freeze("a")
    world.run(core.renewed_at + world.timing.lease_s - world.now + world.dice.random() * 0.6)
    world.thaw("a")


def request_failover(world: World) -> None:
    world._send_event(world.machines["a"], events.FailoverRequested(HandoverReason.REQUEST))


def kill_the_database(world: World) -> None:
    world.machines["a"].database.broken = True
    world._send_event(world.machines["a"], events.HealthReport(Cause(CauseKind.DATABASE), True))


def cut_cables(world: World) -> None:
    world.cut = {"sync", "backup"}


def cut_one_direction(world: World) -> None:
    world.cut = {"sync:a", "backup:a"}


def isolate_and_heal(world: World) -> None:
    world.cut = {"sync", "backup"}
    world.isolated = True
    world.run(3 * world.timing.lease_s)
    assert active(world) == ["a", "b"]
    world.reset_measurements()
    world.cut = set()
    world.isolated = False


def silence_and_heal(world: World) -> None:
    world.cut = ALL_PATHS
    world.run(4 * world.timing.lease_s)
    assert active(world) == ["a", "b"]
    world.reset_measurements()
    world.cut = set()


def force_takeover(world: World) -> None:
    """Force a takeover on the waiting passive gateway while its peer is alive."""
    world.cut = ALL_PATHS
    world.run(2 * world.timing.absent_s)
    world._send_event(world.machines["b"], events.TakeOverRequested("Ada"))
    assert active(world) == ["a", "b"]


def force_takeover_and_heal(world: World) -> None:
    force_takeover(world)
    world.run(world.timing.interval_s)
    assert active(world) == ["a", "b"]
    world.reset_measurements()
    world.cut = set()


def cut_lan_without_answers(world: World) -> None:
    world.lan.ignores_questions = True
    world.lan_up["a"] = False


def deafen_lan_without_answers(world: World) -> None:
    world.lan.ignores_questions = True
    drop_inbound_lan_frames(world)


def restart(world: RestartableWorld) -> None:
    world.restart("a", takes_s=world.dice.random() * 4)


def trigger_failback(world: RestartableWorld) -> None:
    """Make the passive gateway the preferred one, so that a failback follows soon."""
    world.preferred = "b"
    for name in "ab":
        world.replan(name)
    world.follow("a", True)
    world.run(DELAY_S - 1)


def kill_passive(world: World) -> None:
    world.kill("b")


#: each fault, the function that injects it, and its duration in leases
FAULTS: list[tuple[Fault, Callable[[RestartableWorld], None], float]] = [
    (Fault.POWER_OFF, cut_power, 1.5),
    (Fault.POWER_OFF_DIRECT, cut_power_and_carrier, 1.0),
    (Fault.POWER_BLINK, reboot_quickly, 2.0),
    (Fault.POWER_OFF_AFTER_STALL, cut_power_after_a_stall, 2.0),
    (Fault.AGENT_DEAD, kill_agent, 2.0),
    (Fault.POWER_OFF_AFTER_STALL, reboot_as_the_wait_for_a_stall_ends, 2.0),
    (Fault.AGENT_DEAD, freeze_agent, 2.0),
    (Fault.AGENT_DEAD, start_agent_as_its_lease_ends, 2.0),
    (Fault.AGENT_THAWED, thaw_too_late, 3.0),
    (Fault.PAUSE, pause, 1.0),
    (Fault.LAN_CABLE, lambda world: world.set_carrier("a", "lan0", False), 1.0),
    (Fault.DEAD_LAN, lambda world: world.lan_up.update(a=False), 4.0),
    (Fault.DEAD_LAN, cut_lan_without_answers, 4.0),
    (Fault.DEAF_LAN, drop_inbound_lan_frames, 7.5),
    (Fault.DEAF_LAN, deafen_lan_without_answers, 7.5),
    (Fault.REQUEST, request_failover, 1.0),
    (Fault.RESTART, restart, 1.0),
    (Fault.RETURN, trigger_failback, 2.0),
    (Fault.DATABASE, kill_the_database, 11.0),
    (Fault.CABLES, cut_cables, 4.0),
    (Fault.CABLES, cut_one_direction, 4.0),
    (Fault.PASSIVE, kill_passive, 2.0),
    (Fault.PASSIVE, lambda world: world.power_off("b"), 2.0),
    (Fault.HEALED, isolate_and_heal, 1.0),
    (Fault.HEALED, silence_and_heal, 1.0),
    (Fault.HEALED, force_takeover_and_heal, 1.0),
]
NAMES = [f"{fault.value}-{getattr(make, '__name__', '').strip('<>')}" for fault, make, _ in FAULTS]
MOVED = {
    Fault.CABLES: "a",
    Fault.PASSIVE: "a",
    Fault.RESTART: "a",
    Fault.AGENT_THAWED: None,
    Fault.PAUSE: None,
    Fault.HEALED: None,
}


def create_settled_pair(heartbeats: str, seed: int, data: bool, moment: str) -> RestartableWorld:
    """Return a settled pair at some moment of its first term. If it shares data, it is in sync."""
    world = RestartableWorld(seed, TIMINGS[heartbeats], data=data, services=data, replicates=data)
    world.form()
    world.run(world.dice.uniform(*MOMENTS[moment]) + 3 * world.timing.interval_s)
    assert active(world) == ["a"]
    assert world.core("a").commit_mode.is_peer_in_sync() == data
    assert not world.core("b").newest.behind
    world.reset_measurements()
    return world


def find_longest_outage_s(documented: Bound, site: Site, make: Callable[[World], None]) -> float:
    """Return the documented time, less its allowance for a return if the gateway stays away."""
    if make not in (cut_power_after_a_stall, kill_agent, freeze_agent):
        return documented.none_s
    allowance = delays_after_return(site, has_rebooted=make is cut_power_after_a_stall)
    return documented.none_s - sum(step.seconds for step in allowance)


#: Quick heartbeats are costly to simulate, so they meet only the early moments by default.
PAIRS = [
    pytest.param(heartbeats, data, moment, marks=[pytest.mark.thorough] * (heartbeats == "10ms" and moment != "early"))
    for heartbeats, data in [("10ms", False), ("100ms", True), ("250ms", False), ("1s", False), ("1s", True)]
    for moment in MOMENTS
]


@pytest.mark.parametrize("heartbeats, data, moment", PAIRS)
@pytest.mark.parametrize("fault, make, leases", FAULTS, ids=NAMES)
def test_outage_after_each_fault_stays_within_its_worst_case_time(
    fault: Fault, make: Callable[[RestartableWorld], None], leases: float, heartbeats: str, data: bool, moment: str
) -> None:
    site = Site(TIMINGS[heartbeats], data=data, services=data)
    documented = bound(fault, site)
    for seed in SEEDS if moment == "early" else [FAULTS.index((fault, make, leases))]:
        world = create_settled_pair(heartbeats, seed, data, moment)
        make(world)
        terms = len(world.terms)
        world.run(leases * world.timing.lease_s)
        longest_s = find_longest_outage_s(documented, site, make)
        if fault is Fault.HEALED and data and len(world.terms) == terms + 1:  # the role has gone to the newer data
            assert not world.replication.acknowledged.keys() - world.machines[active(world)[0]].database.rows
            longest_s = bound(Fault.RETURN, site).none_s
        assert world.none_longest <= longest_s + 0.001, (documented, world.log[-6:])
        assert world.both <= documented.two_s + 0.001, (documented, world.log[-6:])
        may_return = make in (reboot_as_the_wait_for_a_stall_ends, start_agent_as_its_lease_ends)
        expected = None if may_return else MOVED.get(fault, "b")
        assert len(world.holders()) == 1 if expected is None else world.holders() == [expected], world.log[-6:]


def drop_heartbeats(world: World) -> None:
    world.cut = ALL_PATHS


def isolate(world: World) -> None:
    world.cut = ALL_PATHS
    world.isolated = True


ASKS = (
    (Fault.POWER_OFF, cut_power),
    (Fault.POWER_OFF_DIRECT, cut_power_and_carrier),
    (Fault.POWER_BLINK, reboot_quickly),
    (Fault.POWER_OFF_AFTER_STALL, cut_power_after_a_stall),
    (Fault.AGENT_DEAD, kill_agent),
    (Fault.AGENT_THAWED, thaw_too_late),
    (Fault.PAUSE, pause),
    (Fault.SILENCED, drop_heartbeats),
    (Fault.ISOLATION, isolate),
    (Fault.TAKE_OVER, force_takeover),
)


@pytest.mark.parametrize("use", [ArbiterUse.ASKED, ArbiterUse.REQUIRED])
@pytest.mark.parametrize("fault, make", ASKS, ids=[fault.value for fault, _ in ASKS])
def test_outage_with_an_arbiter_stays_within_its_worst_case_time(
    fault: Fault, make: Callable[[World], None], use: ArbiterUse
) -> None:
    site = Site(Timing(), arbiter=use)
    documented = bound(fault, site)
    for seed in SEEDS:
        world = ArbiterWorld(use, seed)
        world.form()
        world.run(world.dice.random())
        world.reset_measurements()
        make(world)
        world.run(8)
        assert world.none_longest <= find_longest_outage_s(documented, site, make) + 0.001, (documented, world.log[-6:])
        assert world.both <= documented.two_s + 0.001, (documented, world.log[-6:])
        assert len(world.holders()) == 1, world.log[-6:]


@pytest.mark.parametrize("heartbeats", TIMINGS)
def test_gateway_that_boots_alone_serves_within_the_worst_case_time(heartbeats: str) -> None:
    for strangers in (True, False):
        world = World(3, TIMINGS[heartbeats], strangers=strangers)
        world.machines["b"].powered = False
        world.start("a")
        documented_s = bound(Fault.BOOT_ALONE, Site(world.timing)).none_s
        world.run(documented_s)
        assert world.holders() == ["a"], world.log


@pytest.mark.parametrize("heartbeats", TIMINGS)
def test_simultaneous_boot_serves_within_its_time_bound(heartbeats: str) -> None:
    for seed in SEEDS:
        world = World(seed, TIMINGS[heartbeats])
        world.start("a")
        world.run(world.dice.random() * 2)
        world.start("b")
        documented = bound(Fault.BOOT_TOGETHER, Site(world.timing))
        world.run(documented.none_s)
        assert len(world.holders()) == 1, world.log
        world.run(5)
        assert world.both <= documented.two_s, world.log
        assert len(active(world)) == 1, world.log
