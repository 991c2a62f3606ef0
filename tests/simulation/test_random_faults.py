"""Random overlapping faults cause no long split-brain, and end with one active gateway."""

import pytest

from tests.support.repeats import make_seed_params

from .scenarios import MAX_BOTH_S, inject_random_fault, repair_all_faults
from .world import World, active


@pytest.mark.parametrize("seed", make_seed_params(15, range(100)))
def test_random_faults_end_with_one_active_gateway(seed: int) -> None:
    world = World(seed)
    world.form()
    world.loss = world.dice.choice([0.0, 0.0, 0.05])
    for _ in range(12):
        inject_random_fault(world)
        world.run(world.dice.choice([0.03, 0.3, 1.0, 3.0]))
        assert world.both <= MAX_BOTH_S, "\n".join(world.log[-30:])
    repair_all_faults(world)
    world.run(12)
    assert len(active(world)) == 1, "\n".join(world.log[-30:])
    assert world.serving() == active(world), "\n".join(world.log[-30:])
    assert len(set(world.terms)) == len(world.terms), "no term is used twice"
    for machine in world.machines.values():
        assert machine.terms == sorted(machine.terms), "a gateway's terms only grow"
    assert world.both <= MAX_BOTH_S
