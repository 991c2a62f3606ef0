"""Each invariant detects a world that violates it."""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.active import Active
from flask_hsmx_cluster.core.decision.model import ArbiterUse, HandoverReason, Term

from . import invariants
from .arbiter import ArbiterWorld
from .faults import KINDS, Fault, inject
from .hours import run_seeds
from .invariants import NAMES, Checks
from .run import COMPARED_EVERY, Case, run, run_and_check_determinism
from .shrink import shrink
from .world import ADDRESS, World, active


def make_kernel_keep_address(world: World, name: str, seconds: float = 60.0) -> None:
    """Make a kernel add the address and never remove it, whichever gateway is active."""
    machine = world.machines[name]
    machine.drop_address = lambda: None  # type: ignore[method-assign]
    machine.lease_address(ADDRESS, seconds)


def cut(world: World, checks: Checks, on: bool) -> None:
    for wire in world.wires.values():
        wire.cut = on
    world.watch()


def violate_two_holders(world: World, _checks: Checks) -> None:
    make_kernel_keep_address(world, "b")
    world.run(0.2)


def violate_two_after_parting(world: World, checks: Checks) -> None:
    cut(world, checks, True)
    make_kernel_keep_address(world, "b")
    world.run(0.2)
    assert not checks.violations, "they cannot hear each other"
    cut(world, checks, False)
    world.run(1)


def violate_two_unattended(world: World, checks: Checks) -> None:
    """Make a dead agent's kernel keep the address beyond its lease, unseen by the claiming peer."""
    make_kernel_keep_address(world, "a")
    machine = world.machines["a"]
    machine.leased_for_s = world.timing.lease_s
    world.isolated = True
    world.kill("a")
    world.run(world.timing.lease_s + 1.5)
    world.isolated = False
    assert active(world) == ["b"], world.log
    world.run(1)


def violate_two_required(world: World, checks: Checks) -> None:
    cut(world, checks, True)
    make_kernel_keep_address(world, "b")
    world.run(0.2)


def violate_two_arbitrated(world: World, checks: Checks) -> None:
    """Partition the gateways, and make one ignore the arbiter's reply."""
    checks.on_fault_started(start_partition(world))
    make_kernel_keep_address(world, "b")
    world.run(invariants.max_split_brain_with_arbiter_s(world.timing) - 0.1)
    assert not checks.violations
    world.run(0.2)


def violate_one_arbitrated(world: World, checks: Checks) -> None:
    """Partition the gateways, and keep the one with the grant from serving."""
    checks.on_fault_started(start_partition(world))
    for machine in world.machines.values():
        machine.refuses = True
    world.run(invariants.max_arbitration_s(world.timing, False) + 0.1)


def start_partition(world: World) -> Fault:
    fault = Fault(0, "parting", lasts=1000)
    inject(world, fault)
    return fault


def violate_two_after_one_fault(world: World, checks: Checks) -> None:
    """Let both have the address too briefly for the other invariants."""
    world.reset_measurements()
    world.watch()
    make_kernel_keep_address(world, "b")
    world.run(0.03)
    vars(world.machines["b"]).pop("drop_address")
    world.machines["b"].drop_address()
    world.run(1)
    checks.check_single_fault(Fault(0, "pause", "a"))
    assert not checks.violations, world.log
    checks.check_single_fault(Fault(0, "kill", "a"))


def violate_one_holder(world: World, checks: Checks) -> None:
    world.kill("a")
    world.kill("b")
    world.run(5)
    checks.check_converged()


def violate_guests_served(world: World, checks: Checks) -> None:
    for name in world.lan_up:
        world.lan_up[name] = False
    world.run(10)
    checks.check_guests_served(world.now - 8)


def violate_no_flapping(world: World, checks: Checks) -> None:
    before = checks.count_failovers()
    world.fail_over("a")
    world.run(1)
    checks.check_no_failover(before)


def violate_term_twice(world: World, _checks: Checks) -> None:
    """Make a decision core forget which term counters it has used."""
    for counter in (7, 8, 7):
        world._perform_effects(world.machines["b"], [events.Claim(Term(counter, "b" * 32), False)])


def violate_term_back(world: World, _checks: Checks) -> None:
    for counter in (9, 8):
        world._perform_effects(world.machines["b"], [events.Claim(Term(counter, "b" * 32), False)])


def violate_acknowledged_lost(world: World, checks: Checks) -> None:
    for machine in world.machines.values():
        machine.database.rows.clear()
    checks.check_converged()


def violate_confirmed_missing(world: World, _checks: Checks) -> None:
    world.machines["b"].database.rows.clear()
    world.power_off("a")
    world.run(3)


def violate_not_converged(world: World, checks: Checks) -> None:
    world.kill("b")
    world.run(3)
    checks.check_converged()


def violate_services_twice(world: World, _checks: Checks) -> None:
    """Keep the active-only services running after their agent has fallen silent."""
    followers = world.machines["a"].followers
    followers._watch = lambda: None  # type: ignore[method-assign]
    followers.end = lambda: None  # type: ignore[method-assign]
    world.kill("a")
    world.run(3 * world.timing.lease_s)
    followers._switch(False)


#: One function per invariant that violates it. The two invariants that compare runs have their own tests.
BROKEN: tuple[Callable[[World, Checks], None], ...] = (
    violate_two_holders,
    violate_two_after_parting,
    violate_two_unattended,
    violate_two_required,
    violate_two_arbitrated,
    violate_one_arbitrated,
    violate_two_after_one_fault,
    violate_one_holder,
    violate_guests_served,
    violate_no_flapping,
    violate_term_twice,
    violate_term_back,
    violate_acknowledged_lost,
    violate_confirmed_missing,
    violate_not_converged,
    violate_services_twice,
)

#: The invariants that need an arbiter, and its mode.
ARBITRATED = {
    "two_required": ArbiterUse.REQUIRED,
    "two_arbitrated": ArbiterUse.ASKED,
    "one_arbitrated": ArbiterUse.ASKED,
}


@pytest.mark.parametrize("break_it", BROKEN, ids=lambda violate: violate.__name__)
def test_each_invariant_detects_its_violation(break_it: Callable[[World, Checks], None]) -> None:
    name = break_it.__name__.removeprefix("violate_")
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
def test_split_brain_invariant_applies_again_once_both_gateways_are_back(faults: list[Fault]) -> None:
    """Contact between the gateways can also change after the fault has ended."""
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
    make_kernel_keep_address(world, passive.name, 3)
    world.run(4.2)
    checks.check_converged()
    assert {violation.name for violation in checks.violations} == {"two_holders", "services_twice"}


def test_term_reused_by_one_gateway_is_a_violation() -> None:
    """Reuse also counts for two consecutive terms, if the disk has lost the reservation."""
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


def test_handover_after_contact_returns_is_not_judged_as_a_partition() -> None:
    """During that handover neither gateway has the address for a moment."""
    world = ArbiterWorld(ArbiterUse.ASKED, seed=1)
    world.form()
    checks = Checks(world, world.now)
    for fault in (start_partition(world), start_partition(world)):
        checks.on_fault_started(fault)
    world.run(1)
    KINDS["parting"].end(world, fault)
    for machine in world.machines.values():
        machine.refuses = True
    world.run(invariants.max_arbitration_s(world.timing, False) + 0.1)
    assert not world.serving()
    assert "one_arbitrated" not in [violation.name for violation in checks.violations]


def test_brief_outage_during_a_failback_violates_no_invariant() -> None:
    """A failback leaves the address unheld for milliseconds, and commits turn synchronous a little later."""
    world = World(seed=1, data=True, services=True, replicates=True)
    world.preferred = "b"
    world.form()
    checks = Checks(world, world.now)
    looked = 0
    for _ in range(int(60 / 0.01)):
        world.run(0.01)
        if not checks.is_failing_back():
            checks.check_converged()
            looked += 1
    assert active(world) == ["b"], world.log
    assert checks.count_failbacks() == 1, world.log
    assert looked > 5000, world.log
    assert not checks.violations, world.log


@pytest.mark.parametrize("fault", [Fault(2, "isolation", lasts=12), Fault(2, "cut", lasts=12, how=1, which="all")])
def test_split_brain_is_timed_from_the_end_of_the_partition(fault: Fault) -> None:
    case = Case(1, 0.1, data=False, services=False, faults=(fault,))
    outcome = run(case)
    assert not outcome.violations
    assert outcome.longest["two_parted"] > 1


def test_every_invariant_has_a_failing_example() -> None:
    assert {broken.__name__.removeprefix("violate_") for broken in BROKEN} | {
        "raised",
        "wall_clock",
        "reproducible",
    } == set(NAMES)


def test_exception_in_the_core_is_a_violation_and_its_fault_list_is_minimised(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A long run must continue after the exception, and report the seed."""
    hand_over = Active.begin_handover

    def raise_error(active: Active, motive: HandoverReason) -> None:
        if motive is HandoverReason.REQUEST:
            raise KeyError("a defect of the core")
        hand_over(active, motive)

    monkeypatch.setattr(Active, "begin_handover", raise_error)
    faults = (Fault(1, "cut", lasts=1, which="sync"), Fault(30, "fail_over"), Fault(31, "kill", lasts=1))
    shrunk = shrink(Case(1, 1.0, faults=faults))
    assert shrunk is not None
    assert shrunk[1] == "raised"
    assert [fault.kind for fault in shrunk[0].faults or ()] == ["fail_over"]
    monkeypatch.setattr(World, "form", lambda _world: 1 // 0)
    rows = run_seeds(120, 1.0, 1000, tmp_path / "state.jsonl", 1)
    assert [[violation["name"] for violation in row["violations"]] for row in rows] == [["raised"], ["raised"]]


def test_dependence_on_the_wall_clock_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A gateway that sends its wall-clock time sends different bytes when that clock is stepped."""
    case = Case(1, 0.2, data=False, services=False, faults=(Fault(1.0, "wall_step", "a", how=3600.0),))
    assert run(case, 0.0).digest == run(case, 1.0).digest
    decided = World.record_effects

    def send_wall_clock_time(world: World, machine: object, effects: list[events.Effect]) -> None:
        world.digest.update(str(machine.clocks.wall_offset_s).encode())  # type: ignore[attr-defined]
        decided(world, machine, effects)  # type: ignore[arg-type]

    monkeypatch.setattr(World, "record_effects", send_wall_clock_time)
    assert run(case, 0.0).digest != run(case, 1.0).digest
    assert not run_and_check_determinism(case).violations, "few seeds are run twice"
    case = replace(case, seed=COMPARED_EVERY)
    assert [violation.name for violation in run_and_check_determinism(case).violations] == ["wall_clock"]


def test_unseeded_randomness_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    drawn = World.draw
    monkeypatch.setattr(World, "draw", lambda world: drawn(world)[:4] + os.urandom(4))
    case = Case(COMPARED_EVERY, 0.1, data=False, services=False, faults=())
    assert [violation.name for violation in run_and_check_determinism(case).violations] == ["reproducible"]
