"""Random overlapping faults cause no long split-brain, and end with one active gateway."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason
from tests.support.repeats import make_seed_params

from .world import World, active

#: Longest split-brain that a fault other than total isolation may cause, s.
MAX_BOTH_S = 0.05


def inject_random_fault(world: World) -> None:
    name = world.dice.choice("ab")
    machine = world.machines[name]
    match world.dice.randrange(9):
        case 0:
            if machine.powered and world.other(name).powered:
                world.power_off(name)
        case 1:
            if not machine.powered:
                world.power_on(name)
        case 2:
            if machine.powered:
                world.kill(name)
        case 3:
            if machine.powered and machine.core is None:
                world.start(name, machine_boot=False)
        case 4:
            world.freeze(name)
        case 5:
            world.thaw(name)
        case 6:
            cable = world.dice.choice(["sync", "backup"])
            world.cut.symmetric_difference_update({cable})
        case 7:
            world.set_carrier(name, "lan0", not machine.carrier["lan0"])
        case _:
            if machine.core is not None and not machine.frozen:
                world._send_event(machine, events.FailoverRequested(HandoverReason.REQUEST))


def repair_all_faults(world: World) -> None:
    world.cut.clear()
    world.loss = 0.0
    for name, machine in world.machines.items():
        if not machine.powered:
            world.power_on(name)
        elif machine.core is None:
            world.start(name, machine_boot=False)
        world.thaw(name)
        if not machine.carrier["lan0"]:
            world.set_carrier(name, "lan0", True)


@pytest.mark.parametrize("seed", make_seed_params(30, range(100)))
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
