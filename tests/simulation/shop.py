"""A pair whose guests buy, and the checks of its books."""

from dataclasses import replace

from flask_hsmx_cluster.core.decision.model import Timing

from .faults import Fault
from .world import World

WAIT_S = 8.0


def form(wait_s=WAIT_S, **options):
    world = World(5, replace(Timing(), stale_wait_s=wait_s), data=True, replicates=True, **options)
    world.form()
    world.run(4)
    return world


def plug_data_links(world, is_plugged):
    for name in "ab":
        for port in ("sync0", "backup0"):
            world.set_carrier(name, port, is_plugged)


def form_with_b_behind(wait_s=WAIT_S, **options):
    world = form(wait_s, **options)
    plug_data_links(world, False)
    world.run(3)
    assert world.machines["a"].database.rows - world.machines["b"].database.rows
    return world


def act(action, world, name):
    action(world, Fault(at=0.0, lasts=0.0, kind=action.__name__, who=name))


def list_writers(world):
    return [name for name, machine in world.machines.items() if machine.powered and machine.database.takes_writes()]


def assert_all_in_service(world, name):
    assert list_writers(world) == world.holders() == [name], world.log
    assert world.replication.acknowledged.keys() <= world.machines[name].database.rows
