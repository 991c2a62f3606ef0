"""The faults that the simulator lacks. Each function causes one, yields, and repairs it."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind
from tests.simulation import faults, operators
from tests.simulation.machine import Machine
from tests.simulation.traffic import UPLINK, Internet
from tests.simulation.world import DIRECT_PORTS, World

from ..schedule import MODEM_BOOT_S
from .shop import Shop

#: systemd kills an agent that has not stopped after this time.
STOP_TIMEOUT_S = 90
#: PostgreSQL needs new space this long after its disk has filled, and crashes.
LAST_SPACE_S = 3.0
#: A slow portal fails its check after this time.
PORTAL_CHECK_S = 3.0


@dataclass(frozen=True)
class Scene:
    """A gateway as a fault strikes it."""

    world: World
    internet: Internet
    machine: Machine

    @property
    def shop(self) -> Shop:
        assert isinstance(self.world.replication, Shop)
        return self.world.replication

    def operate(self, command: Callable[[World, faults.Fault], None]) -> None:
        command(self.world, faults.Fault(0.0, "", self.machine.name))


Course = Callable[[Scene], Iterator[None]]
FAULTS: dict[str, Course] = {}


def fault(course: Course) -> Course:
    FAULTS[course.__name__] = course
    return course


# The way to the internet


@fault
def pull_wan(scene: Scene) -> Iterator[None]:
    scene.world.set_carrier(scene.machine.name, UPLINK, False)
    yield
    scene.world.set_carrier(scene.machine.name, UPLINK, True)


@fault
def forward_policy_drop(scene: Scene) -> Iterator[None]:
    return _list_in(scene.internet.blocked, scene.machine.name)


@fault
def answers_dropped(scene: Scene) -> Iterator[None]:
    return _list_in(scene.internet.unanswered, scene.machine.name)


@fault
def https_dropped(scene: Scene) -> Iterator[None]:
    return _list_in(scene.internet.partly_blocked, scene.machine.name)


@fault
def upload_shaping(scene: Scene) -> Iterator[None]:
    return _list_in(scene.internet.misleading, scene.machine.name)


@fault
def provider_down(scene: Scene) -> Iterator[None]:
    return _list_in(scene.internet.unanswered, *scene.world.machines)


@fault
def modem_restart(scene: Scene) -> Iterator[None]:
    world = scene.world
    for name in world.machines:
        world.set_carrier(name, UPLINK, False)
    world.run(MODEM_BOOT_S)
    for name in world.machines:
        world.at(0.0, world.set_carrier, name, UPLINK, True)
    yield from provider_down(scene)


@fault
def empty_night(scene: Scene) -> Iterator[None]:
    scene.internet.asleep = True
    scene.world.strangers = False
    yield
    scene.internet.asleep = False
    scene.world.strangers = True
    scene.world.watch()


@fault
def forged_guest(scene: Scene) -> Iterator[None]:
    scene.internet.forging = True
    yield
    scene.internet.forging = False


# Machines and cables


@fault
def reboot(scene: Scene) -> Iterator[None]:
    world = scene.world
    scene.operate(operators.stop_agent)
    deadline = world.now + STOP_TIMEOUT_S
    while scene.machine.stopping and world.now < deadline:
        world.run(0.1)
    world.power_off(scene.machine.name)
    yield
    world.power_on(scene.machine.name)


@fault
def hung_switch(scene: Scene) -> Iterator[None]:
    world = scene.world
    world.lan_up.update(dict.fromkeys(world.machines, False))
    world.watch()
    yield
    world.lan_up.update(dict.fromkeys(world.machines, True))
    world.watch()


@fault
def pull_links(scene: Scene) -> Iterator[None]:
    _set_links(scene.world, up=False)
    yield
    _set_links(scene.world, up=True)


@fault
def pull_all(scene: Scene) -> Iterator[None]:
    lan = faults.KINDS["lan_cable"]
    scene.operate(lan.begin)
    _set_links(scene.world, up=False)
    yield from pull_wan(scene)
    _set_links(scene.world, up=True)
    scene.operate(lan.end)


@fault
def only_disk_full(scene: Scene) -> Iterator[None]:
    """The node store and the database share it."""
    machine = scene.machine
    machine.writer.store.full = True
    machine.send_event(events.HealthReport(Cause(CauseKind.DISK), True))
    scene.world.run(LAST_SPACE_S)
    scene.operate(faults.KINDS["database_crash"].begin)
    yield
    machine.writer.store.full = machine.database.broken = False
    machine.send_event(events.HealthReport(Cause(CauseKind.DISK), False))


# Copies that fall behind


@fault
def tariffs_locked(scene: Scene) -> Iterator[None]:
    scene.shop.locked.add(scene.machine.name)
    yield
    scene.shop.locked.clear()


@fault
def peer_lags(scene: Scene) -> Iterator[None]:
    return _list_in(scene.shop.lagging, scene.machine.peer.name)


@fault
def slow_portal(scene: Scene) -> Iterator[None]:
    """The worst case: the peer does not keep up with the crowd, and the portal fails its check."""
    check = faults.KINDS["check_fails"]
    scene.world.at(PORTAL_CHECK_S, scene.operate, check.begin)
    yield from peer_lags(scene)
    scene.operate(check.end)


@fault
def join_without_copy(scene: Scene) -> Iterator[None]:
    """A new machine replaces the gateway, and a filter drops PostgreSQL's port."""
    shop = scene.shop
    shop.filtered = True
    scene.operate(operators.leave_cluster)
    scene.machine.database.crash()
    scene.machine.database.rows.clear()
    shop.acknowledged = dict.fromkeys(shop.acknowledged, False)
    scene.world.run(1.0)
    scene.operate(operators.join_cluster)
    yield
    shop.filtered = False


def _list_in(affected: set[str], *gateways: str) -> Iterator[None]:
    affected.update(gateways)
    yield
    affected.difference_update(gateways)


def _set_links(world: World, up: bool) -> None:
    world.cut = set() if up else {"sync", "backup"}  # a simulated boot brings the carriers back
    for name in world.machines:
        for port in DIRECT_PORTS:
            world.set_carrier(name, port, up)
