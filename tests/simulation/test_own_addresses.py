"""A port loses its own address, and the kernel's route to the guests with it."""

import pytest

from .faults import Fault, inject
from .world import World


@pytest.mark.parametrize("which", ["", "flush"])
def test_guests_are_served_after_a_port_loses_its_own_address(world: World, which: str) -> None:
    for name in "ab":
        inject(world, Fault(0, "own_address_lost", name, 60, which=which))
    world.run(15)
    assert world.serving() == ["a"], world.log
    assert world.none_longest == 0, world.log
    for machine in world.machines.values():
        assert [alarm.key for alarm in machine.reachability.alarms] == ["own_address_lan0"]
    world.fail_over("a")
    world.run(15)
    assert world.serving() == ["b"], world.log
    assert world.none_longest < 0.02, world.log
    assert len(world.terms) == 2, world.log
