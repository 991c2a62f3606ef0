"""Each invariant can fail: a world in which it is broken, and what the checks say of it."""

from __future__ import annotations

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.decision import bounds, events
from flask_hsmx_cluster.core.decision.active import Active
from flask_hsmx_cluster.core.decision.model import ArbiterUse, HandoverReason, Term, Timing

from . import invariants
from .arbiter import ArbiterWorld
from .faults import KINDS, NEEDS_ARBITER, Fault, inject
from .hours import run_seeds
from .invariants import NAMES, Checks
from .run import COMPARED_EVERY, Case, judged, run
from .shrink import shrink
from .single_fault import STATED
from .single_fault import single_fault as may_cost
from .world import ADDRESS, World, active


def holds_on(world: World, name: str, seconds: float = 60.0) -> None:
    """A kernel that takes the address, whoever is active, and does not let go."""
    machine = world.machines[name]
    machine.drops = lambda: None  # type: ignore[method-assign]
    machine.leases(ADDRESS, seconds)


def cut(world: World, checks: Checks, on: bool) -> None:
    for wire in world.wires.values():
        wire.cut = on
    world.watch()


def two_holders(world: World, _checks: Checks) -> None:
    holds_on(world, "b")
    world.run(0.2)


def two_after_parting(world: World, checks: Checks) -> None:
    cut(world, checks, True)
    holds_on(world, "b")
    world.run(0.2)
    assert not checks.violations, "they cannot hear each other"
    cut(world, checks, False)
    world.run(1)


def two_unattended(world: World, checks: Checks) -> None:
    """The dead agent's kernel forgets the lease; the other one could not see it when it claimed."""
    holds_on(world, "a")
    machine = world.machines["a"]
    machine.leased_for_s = world.timing.lease_s
    world.isolated = True
    world.kill("a")
    world.run(world.timing.lease_s + 1.5)
    world.isolated = False
    assert active(world) == ["b"], world.log
    world.run(1)


def two_required(world: World, checks: Checks) -> None:
    cut(world, checks, True)
    holds_on(world, "b")
    world.run(0.2)


def two_arbitrated(world: World, checks: Checks) -> None:
    """They are parted, and one does not do as it is told."""
    checks.begun(part(world))
    holds_on(world, "b")
    world.run(invariants.two_arbitrated_s(world.timing) - 0.1)
    assert not checks.violations
    world.run(0.2)


def one_arbitrated(world: World, checks: Checks) -> None:
    """They are parted, and whoever may serve cannot."""
    checks.begun(part(world))
    for machine in world.machines.values():
        machine.refuses = True
    world.run(invariants.one_arbitrated_s(world.timing, False) + 0.1)


def part(world: World) -> Fault:
    fault = Fault(0, "parting", lasts=1000)
    inject(world, fault)
    return fault


def single_fault(world: World, checks: Checks) -> None:
    world.reset_measurements()
    world.watch()
    world.machines["b"].refuses = True
    world.power_off("a")
    world.run(4)
    checks.single(Fault(0, "power_off", "a", lasts=4), "a")


def moved_for_nothing(world: World, checks: Checks) -> None:
    before = checks.moves()
    world.fail_over("a", HandoverReason.STOP)
    world.run(1)
    checks.at_passive(Fault(0, "kill", "b"), "a", checks.moves() - before)


def served_again(world: World, checks: Checks) -> None:
    """Nobody's kernel takes the address for a while, although nothing else is wrong any more."""
    ended = world.now
    for machine in world.machines.values():
        machine.refuses = True
    world.run(8)
    for machine in world.machines.values():
        machine.refuses = False
    world.run(3)
    checks.whole()
    assert not checks.violations
    checks.served_again(ended)


def one_holder(world: World, checks: Checks) -> None:
    world.kill("a")
    world.kill("b")
    world.run(5)
    checks.whole()


def guests_served(world: World, checks: Checks) -> None:
    for name in world.lan_up:
        world.lan_up[name] = False
    world.run(10)
    checks.guests_are_served(world.now - 8)


def no_flapping(world: World, checks: Checks) -> None:
    before = checks.moves()
    world.fail_over("a")
    world.run(1)
    checks.nothing_moved(before)


def term_twice(world: World, _checks: Checks) -> None:
    """A decision core that has forgotten which counters it has used."""
    for counter in (7, 8, 7):
        world._do(world.machines["b"], [events.Claim(Term(counter, "b" * 32), False)])


def term_back(world: World, _checks: Checks) -> None:
    for counter in (9, 8):
        world._do(world.machines["b"], [events.Claim(Term(counter, "b" * 32), False)])


def acknowledged_lost(world: World, checks: Checks) -> None:
    for machine in world.machines.values():
        machine.database.rows.clear()
    checks.whole()


def confirmed_missing(world: World, _checks: Checks) -> None:
    world.machines["b"].database.rows.clear()
    world.power_off("a")
    world.run(3)


def not_converged(world: World, checks: Checks) -> None:
    world.kill("b")
    world.run(3)
    checks.whole()


def services_twice(world: World, _checks: Checks) -> None:
    """What followed the role goes on without its agent's sign of life."""
    followers = world.machines["a"].followers
    followers._watch = lambda: None  # type: ignore[method-assign]
    followers.end = lambda: None  # type: ignore[method-assign]
    world.kill("a")
    world.run(3 * world.timing.lease_s)
    followers._switch(False)


#: How each of them is broken. The two that compare runs have tests of their own, which see that other seeds differ.
BROKEN: tuple[Callable[[World, Checks], None], ...] = (
    two_holders,
    two_after_parting,
    two_unattended,
    two_required,
    two_arbitrated,
    one_arbitrated,
    single_fault,
    moved_for_nothing,
    served_again,
    one_holder,
    guests_served,
    no_flapping,
    term_twice,
    term_back,
    acknowledged_lost,
    confirmed_missing,
    not_converged,
    services_twice,
)

#: Those of a pair with an arbiter.
ARBITRATED = {
    "two_required": ArbiterUse.REQUIRED,
    "two_arbitrated": ArbiterUse.ASKED,
    "one_arbitrated": ArbiterUse.ASKED,
}


@pytest.mark.parametrize("break_it", BROKEN, ids=lambda one: one.__name__)
def test_each_invariant_detects_its_violation(break_it: Callable[[World, Checks], None]) -> None:
    name = break_it.__name__
    data = name in ("acknowledged_lost", "confirmed_missing")
    world = World(seed=1, data=data, services=name == "services_twice", replicates=data)
    if name in ARBITRATED:
        world = ArbiterWorld(ARBITRATED[name], seed=1)
    world.form()
    checks = Checks(world, world.now)
    world.run(2)
    assert active(world) == ["a"]
    assert not checks.violations
    break_it(world, checks)
    assert name in [violation.name for violation in checks.violations], (checks.violations, world.log)


@pytest.mark.parametrize(
    "faults",
    [
        [Fault(0, "boot_both", "a", lasts=1.0)],
        [Fault(0, "boot_both", "a", lasts=1.0, how=1.5)],
        [Fault(0, "leave_and_join", "b", lasts=1.0), Fault(0.5, "freeze", "a", lasts=1.5)],
    ],
    ids=["booted together", "one booted later", "joined later"],
)
def test_split_brain_is_checked_again_once_both_gateways_are_back(faults: list[Fault]) -> None:
    """Whether they can hear each other changes after the fault has ended, too."""
    world = World(seed=1, services=True)
    world.form()
    checks = Checks(world, world.now)
    for fault in faults:
        world.at(fault.at, inject, world, fault)
    world.run(12)
    assert len(world.serving()) == 1, world.log
    assert not checks.violations, world.log
    passive = world.other(*world.serving())
    passive.followers.on, passive.followers._switch = True, lambda _on: None  # type: ignore[method-assign]
    holds_on(world, passive.name, 3)
    world.run(4.2)
    checks.whole()
    assert {violation.name for violation in checks.violations} == {"two_holders", "services_twice"}


def test_term_reused_by_one_gateway_is_a_violation() -> None:
    """Not even by two that follow each other, where the disk has forgotten what it reserved."""
    world = World(seed=1)
    world.form()
    checks = Checks(world, world.now)
    for name in "ab":
        world.power_off(name)
        world.machines[name].writer.store.reserved = 0
    world.run(1)
    world.power_on("a")
    world.run(12)
    assert len(world.terms) == 2
    assert len(set(world.terms)) == 1
    assert "term_twice" in [violation.name for violation in checks.violations]


def test_brief_split_brain_is_a_violation_where_none_is_allowed() -> None:
    world = World(seed=1)
    world.form()
    checks = Checks(world, world.now)
    world.reset_measurements()
    world.watch()
    holds_on(world, "b")
    world.run(0.03)
    vars(world.machines["b"]).pop("drops")
    world.machines["b"].drops()
    world.run(1)
    assert 0 < world.both < 0.04, world.log
    assert not checks.violations, world.log
    checks.single(Fault(0, "pause", "a"), "a")
    assert not checks.violations, "two for a heartbeat"
    checks.single(Fault(0, "pause", "b"), "a")
    checks.single(Fault(0, "kill", "a"), "a")
    assert ["both answered for 0.0" in violation.text for violation in checks.violations] == [True, True], (
        checks.violations
    )


def test_handover_after_contact_returns_is_not_judged_as_a_partition() -> None:
    """They hand the role over then, and at some moment neither has the address."""
    world = ArbiterWorld(ArbiterUse.ASKED, seed=1)
    world.form()
    checks = Checks(world, world.now)
    for fault in (part(world), part(world)):
        checks.begun(fault)
    world.run(1)
    KINDS["parting"].end(world, fault)
    for machine in world.machines.values():
        machine.refuses = True
    world.run(invariants.one_arbitrated_s(world.timing, False) + 0.1)
    assert not world.serving()
    assert "one_arbitrated" not in [violation.name for violation in checks.violations]


def test_gap_during_a_failback_is_no_violation() -> None:
    """Nobody has the address for some milliseconds then, and its writes are confirmed by both a little later."""
    world = World(seed=1, data=True, services=True, replicates=True)
    world.preferred = "b"
    world.form()
    checks = Checks(world, world.now)
    looked = 0
    for _ in range(int(60 / 0.01)):
        world.run(0.01)
        if not checks.returning():
            checks.whole()
            looked += 1
    assert active(world) == ["b"], world.log
    assert checks.returns() == 1, world.log
    assert looked > 5000, world.log
    assert not checks.violations, world.log


@pytest.mark.parametrize("lasts", [0.1, 1, 12])
def test_power_loss_after_a_stall_has_a_longer_bound(lasts: float) -> None:
    """The machine stood still for 3 s; its silence proves nothing then before a lease is over."""
    faults = (Fault(2, "pause", "a", lasts=3), Fault(60, "power_off", "b", lasts=lasts))
    site = bounds.Site(Timing(), data=True)
    usual, later = (may_cost(faults[1], site, stalled=stalled) for stalled in (False, True))
    assert usual
    assert later
    assert later.none_s > bounds.bound(bounds.Fault.POWER_OFF_AFTER_STALL, site).none_s - 1e-9
    assert later.none_s > usual.none_s
    assert later.two_s == usual.two_s == 0
    for who in "ab":  # whichever is active then
        case = Case(1, 2.0, data=False, services=False, faults=(faults[0], replace(faults[1], who=who)))
        assert not run(case).violations


@pytest.mark.parametrize("fault", [Fault(2, "isolation", lasts=12), Fault(2, "cut", lasts=12, how=1, which="all")])
def test_split_brain_is_timed_from_the_end_of_the_partition(fault: Fault, monkeypatch: pytest.MonkeyPatch) -> None:
    case = Case(1, 0.1, data=False, services=False, faults=(fault,))
    outcome = run(case)
    assert not outcome.violations
    assert outcome.longest["two_parted"] > 1
    monkeypatch.setitem(bounds.BOUNDS, bounds.Fault.HEALED, lambda _site: bounds.Bound(bounds.Fault.HEALED, (), ()))
    assert [violation.name for violation in run(case).violations] == ["single_fault"]


def test_every_documented_fault_is_checked_against_its_bound() -> None:
    of_more = {bounds.Fault.SILENCED, bounds.Fault.HEALED, bounds.Fault.POWER_BLINK, bounds.Fault.POWER_OFF_AFTER_STALL}
    assert set(bounds.Fault) - {*STATED.values(), *of_more} == {
        bounds.Fault.POWER_OFF_DIRECT,  # a message that was under way makes it a power-off
        bounds.Fault.AGENT_DEAD,  # it is started again here, and that may be in the wrong moment
        bounds.Fault.BOOT_ALONE,  # every gateway that is gone comes back here
        bounds.Fault.RESTART,  # the new agent may be late here
        bounds.Fault.RETURN,  # no gateway is preferred here
        bounds.Fault.TAKE_OVER,  # no operator is wrong here
    }
    assert STATED.keys() == KINDS.keys() - NEEDS_ARBITER, "and each kind of fault has a bound"


def test_every_invariant_has_a_failing_example() -> None:
    assert {broken.__name__ for broken in BROKEN} | {"raised", "wall_clock", "reproducible"} == set(NAMES)


def test_exception_in_the_core_is_a_violation_and_shrinks(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Many hours go on, and name the seed."""
    hand_over = Active.begin_handover

    def raises(active: Active, motive: HandoverReason) -> None:
        if motive is HandoverReason.REQUEST:
            raise KeyError("a defect of the core")
        hand_over(active, motive)

    monkeypatch.setattr(Active, "begin_handover", raises)
    faults = (Fault(1, "cut", lasts=1, which="sync"), Fault(30, "fail_over"), Fault(31, "kill", lasts=1))
    shrunk = shrink(Case(1, 1.0, faults=faults))
    assert shrunk is not None
    assert shrunk[1] == "raised"
    assert [fault.kind for fault in shrunk[0].faults or ()] == ["fail_over"]
    monkeypatch.setattr(World, "form", lambda _world: 1 // 0)
    rows = run_seeds(120, 1.0, 1000, tmp_path / "state.jsonl", 1)
    assert [[violation["name"] for violation in row["violations"]] for row in rows] == [["raised"], ["raised"]]


def test_dependence_on_the_wall_clock_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A gateway that tells its wall clock's time sends other bytes when that clock is put elsewhere."""
    case = Case(1, 0.2, data=False, services=False, faults=(Fault(1.0, "wall_step", "a", how=3600.0),))
    assert run(case, 0.0).digest == run(case, 1.0).digest
    decided = World.performed

    def by_the_wall(world: World, machine: object, effects: list[events.Effect]) -> None:
        world.digest.update(str(machine.clocks.wall_offset_s).encode())  # type: ignore[attr-defined]
        decided(world, machine, effects)  # type: ignore[arg-type]

    monkeypatch.setattr(World, "performed", by_the_wall)
    assert run(case, 0.0).digest != run(case, 1.0).digest
    assert not judged(case).violations, "few seeds are run twice"
    case = replace(case, seed=COMPARED_EVERY)
    assert [violation.name for violation in judged(case).violations] == ["wall_clock"]


def test_unseeded_randomness_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn = World.draw
    monkeypatch.setattr(World, "draw", lambda world: drawn(world)[:4] + os.urandom(4))
    case = Case(COMPARED_EVERY, 0.1, data=False, services=False, faults=())
    assert [violation.name for violation in judged(case).violations] == ["reproducible"]
