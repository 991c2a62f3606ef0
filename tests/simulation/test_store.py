"""Terms on a disk that refuses them for a while, and the active term in memory."""

from __future__ import annotations

from flask_hsmx_cluster.core.decision.model import Term

from .machine import CLUSTER
from .world import World, active


def test_terms_that_a_full_disk_refused_are_written_once_it_has_room(world: World) -> None:
    """The other gateway's term has jumped above all that this one has in stock."""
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


def test_term_reservation_counts_after_a_settings_change(world: World) -> None:
    """The runtime that asked for them is gone by then."""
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
    """Nothing of it waits for a full disk, where an earlier term of the same boot would be found."""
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
    """It had released a term a moment before, and no disk is as fast as that."""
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


def test_expired_term_is_neither_resumed_nor_reused(world: World) -> None:
    """Its disk has taken no term since, and the gateway that knew of it is gone, too."""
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


def test_a_term_that_ended_with_its_lease_is_forgotten_when_the_agent_comes_back(world: World) -> None:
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
