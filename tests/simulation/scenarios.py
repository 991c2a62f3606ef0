"""Steps that the scenarios of several files share."""

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.bounds import Fault as Stated
from flask_hsmx_cluster.core.decision.bounds import Site, bound
from flask_hsmx_cluster.core.decision.model import ArbiterUse, HandoverReason, Timing

from .arbiter import ArbiterWorld
from .world import TIMING, World, active

#: A dead network with a carrier causes a failover within this time, s.
DEAD_LAN_S = bound(Stated.DEAD_LAN, Site(Timing())).none_s
#: Longest split-brain that a fault other than total isolation may cause, s.
MAX_BOTH_S = 0.05


def form_cluster(use: ArbiterUse, seed: int = 0, data: bool = False, timing: Timing = TIMING) -> ArbiterWorld:
    world = ArbiterWorld(use, seed, timing, data=data)
    world.form()
    assert active(world) == ["a"]
    world.reset_measurements()
    world.asked.clear()
    world.questions = 0
    return world


def max_per_second(times: list[float]) -> int:
    """Return the largest number of these sorted times that lie within one second."""
    return max((sum(start <= at < start + 1.0 for at in times) for start in times), default=0)


def hear_clone(world: World, name: str, seconds: float) -> None:
    """Run the world while a gateway receives proof of its clone five times a second."""
    for _ in range(round(seconds / 0.2)):
        world._send_event(world.machines[name], events.CloneHeard("lan0 (Ethernet)"))
        world.run(0.2)


def run_with_follower(world: World, seconds: float, follows: bool = True) -> None:
    """Run the world while the active gateway polls its follower four times a second."""
    for _ in range(round(seconds * 4)):
        for name in active(world):
            world.follow(name, follows and world.other(name).core is not None)
        world.run(0.25)


def list_event_kinds(world: World, name: str) -> list[str]:
    return [note.kind for note in world.machines[name].notes]


def drop_inbound_lan_frames(world: World) -> None:
    """Drop all frames to A on the guests' network. A's own frames still arrive."""
    world.lan.deaf = {"a"}
    world.watch()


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
