"""Term reservations on a full disk, and the active term in shared memory."""

from flask_hsmx_cluster.core.decision.model import Term

from .machine import CLUSTER
from .world import World, active


def test_term_reservation_is_retried_once_a_full_disk_has_room(world: World) -> None:
    """The peer's term has jumped above all terms that this gateway has reserved."""
    store = world.machines["b"].writer.store
    world.fail_over("a")
    world.run(1)
    store.full = True
    core = world.machines["a"].core
    assert core is not None
    core.terms.observe(Term(100_000, "a"))
    world.fail_over("b")
    world.run(3)
    assert active(world) == ["a"], world.log
    assert store.reserved < 100_000, world.log
    store.full = False
    world.run(10)
    assert store.reserved > 100_000, world.log


def test_term_numbers_reserved_on_disk_stay_valid_after_a_settings_change(world: World) -> None:
    """The settings change replaces the runtime that requested the reservation."""
    machine = world.machines["b"]
    machine.writer.store.full = True
    assert machine.core is not None
    machine.core.terms.observe(Term(50, "b" * 32))
    world.run(1)
    world.replan("b")
    machine.writer.store.full = False
    world.run(10)
    assert machine.core.terms.is_reserved(Term(55, "b" * 32)), world.log


def test_restarted_agent_resumes_its_last_term_on_a_full_disk(world: World) -> None:
    """The term is not stored on the disk, which would still hold an earlier term of this boot."""
    machine = world.machines["b"]
    world.fail_over("a")
    world.run(1)
    machine.writer.store.full = True
    world.fail_over("b")
    world.run(1)
    world.fail_over("a")
    world.run(1)
    assert machine.core is not None
    last = machine.core.term
    world.kill("b")
    world.run(0.3)
    machine.start_agent()
    world.run(2)
    assert active(world) == ["b"], world.log
    assert machine.core.term == last, world.log
    assert world.none_longest < 0.1, world.log


def test_agent_killed_right_after_a_claim_resumes_that_term() -> None:
    """The agent released its previous term a moment before, faster than a disk could record it."""
    world = World(seed=1)
    world.form()
    machine = world.machines["a"]
    first = machine.terms[-1]
    world.fail_over("a")
    while active(world) != ["b"]:
        world.run(0.001)
    world.fail_over("b")
    while active(world) != ["a"]:
        world.run(0.001)
    assert machine.core is not None
    assert machine.core.term.counter > first.counter
    last = machine.core.term
    world.kill("a")
    world.run(0.3)
    machine.start_agent()
    world.run(2)
    assert active(world) == ["a"], world.log
    assert machine.core.term == last, world.log


def test_term_whose_lease_expired_is_neither_resumed_nor_reused(world: World) -> None:
    """The disk has stored no term since, and the peer that knew the term is gone too."""
    machine = world.machines["b"]
    world.fail_over("a")
    world.run(1)
    machine.writer.store.full = True
    assert machine.core is not None
    machine.core.terms.observe(Term(500, "b"))
    world.fail_over("b")
    world.run(1)
    world.fail_over("a")
    world.run(1)
    last = machine.core.term.counter
    assert active(world) == ["b"]
    assert last > 500
    machine.writer.store.full = False
    world.kill("b")
    world.power_off("a")
    world.run(world.timing.lease_s + 2)
    machine.start_agent()
    world.run(70)
    assert active(world) == ["b"], world.log
    assert machine.core.term.counter > last, world.log


def test_restarted_agent_forgets_a_term_whose_lease_expired(world: World) -> None:
    machine = world.machines["b"]
    world.fail_over("a")
    world.run(1)
    world.kill("b")
    world.run(20)
    assert active(world) == ["a"]
    assert machine.term_memory.recall("b" * 32, CLUSTER) is not None
    machine.start_agent()
    world.run(5)
    assert active(world) == ["a"]
    assert machine.term_memory.recall("b" * 32, CLUSTER) is None
