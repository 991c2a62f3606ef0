"""The fixture for most scenarios: a formed pair of gateways."""

import pytest

from .world import World, active


@pytest.fixture
def world() -> World:
    world = World(seed=1)
    world.form()
    assert world.holders() == ["a"], world.log
    assert active(world) == ["a"], world.log
    world.reset_measurements()
    return world
