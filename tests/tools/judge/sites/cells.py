"""The sites and the faults, and the cells in which they meet.

A is the active gateway, and the direct cable works. Every port keeps its carrier, unless its switch restarts.
"""

import itertools
from collections.abc import Iterator
from enum import StrEnum, auto
from typing import NamedTuple

from tests.simulation.wiring import Place


class Habit(StrEnum):
    """What a site's guests do. Where none is sending at the fault, one begins later, so that a dead port shows."""

    BROADCASTING = auto()  #: each opens a connection every second, and broadcasts as often
    SURFING = auto()  #: the same without broadcasts, unless the gateway stops answering
    LONG_CACHES = auto()  #: the same, but their ARP entries never age
    UNHEARD = auto()  #: the same, and they came before B's last start
    CALL = auto()  #: one flow of UDP, which is a new connection once on each gateway
    OLD_CALL = auto()  #: one that is a new connection on neither
    STOPPED = auto()  #: one who has just stopped surfing, and still answers ARP
    SLEEPING = auto()  #: phones that have just stopped, and answer late
    DEPARTED = auto()  #: they have just left
    NONE = auto()

    @property
    def guests(self) -> int:
        return 1 if self in (Habit.CALL, Habit.OLD_CALL, Habit.STOPPED, Habit.NONE) else 4


class Vlans(StrEnum):
    """What a second VLAN on each gateway's cable holds."""

    ONE_VLAN = auto()  #: there is none
    EMPTY_VLAN = auto()
    VACATED_VLAN = auto()  #: its only guest has just left
    IDLE_VLAN = auto()  #: the idle hosts, as a VLAN for management does


class Idle(NamedTuple):
    """Printers on the gateways' switches, or hypervisors' addresses on their own bridges.

    :param beside: the gateway beside each of them.
    :param is_recent: they asked a time server just before the fault, rather than more than a minute before.
    """

    beside: str = ""
    is_recent: bool = False

    def __str__(self) -> str:
        return f"{'recent' if self.is_recent else 'old'}_host_at_{self.beside}" if self.beside else "no_idle_host"


class Direction(StrEnum):
    """Which frames a fault stops."""

    BOTH = auto()
    FROM = auto()  #: those that a gateway sends; on a cable, those that come from A's side
    TO = auto()


class Fault(NamedTuple):
    """What falls silent: the port of a gateway, a switch or cable, or (None) the way between the gateways alone."""

    part: str | Place | None
    direction: Direction = Direction.BOTH


class Course(StrEnum):
    LASTING = auto()
    REPAIR = auto()  #: what follows a lasting fault's repair
    PAUSE = auto()  #: the fault ends after 2 s
    # The others are a switch's outages.
    PAUSE_13_S = auto()
    PAUSE_60_S = auto()
    RESTART_A_FIRST = auto()
    RESTART_B_FIRST = auto()
    LATE_TRUNK = auto()


class Outage(NamedTuple):
    """A switch passes nothing for some time. All times are in seconds from its beginning.

    :param order: the gateways that are plugged into it lose their carriers in this order.
    :param carriers_s: when those carriers return.
    :param trunk_s: when spanning tree opens the trunk, if that is later.
    """

    silent_s: float
    order: str = ""
    carriers_s: float = 0.0
    trunk_s: float = 0.0


OUTAGES = {
    Course.PAUSE_13_S: Outage(13.0),
    Course.PAUSE_60_S: Outage(60.0),
    Course.RESTART_A_FIRST: Outage(30.0, "ab", 15.0),
    Course.RESTART_B_FIRST: Outage(30.0, "ba", 15.0),
    Course.LATE_TRUNK: Outage(10.0, "ab", 10.0, trunk_s=40.5),  # it just misses the announcement after 30 s
}


class Layout(NamedTuple):
    """A wiring: the switches of A and B, those of the guests, and what can fail there."""

    gateways: tuple[Place, Place]
    guests: tuple[Place, ...]
    faults: dict[str, Fault]


_PORTS = {
    "port_a": Fault("a"),
    "port_b": Fault("b"),
    **{f"port_{name}_mute": Fault(name, Direction.FROM) for name in "ab"},
    **{f"port_{name}_deaf": Fault(name, Direction.TO) for name in "ab"},
    "isolation": Fault(None),
}
_TRUNK = {
    **_PORTS,
    "trunk": Fault(Place.LEFT_CABLE),
    "trunk_from_a": Fault(Place.LEFT_CABLE, Direction.FROM),
    "trunk_to_a": Fault(Place.LEFT_CABLE, Direction.TO),
    "switch_a": Fault(Place.LEFT),
    "switch_b": Fault(Place.RIGHT),
}
_SWITCH = {**_PORTS, "switch": Fault(Place.MIDDLE)}
_HYPERVISORS = {**_SWITCH, "cable_a": Fault(Place.LEFT_CABLE), "cable_b": Fault(Place.RIGHT_CABLE)}
_APART = (Place.LEFT, Place.RIGHT)
LAYOUTS = {
    "one_switch": Layout((Place.MIDDLE, Place.MIDDLE), (Place.MIDDLE,), _SWITCH),
    "trunk_guests_at_a": Layout(_APART, (Place.LEFT,), _TRUNK),
    "trunk_guests_at_b": Layout(_APART, (Place.RIGHT,), _TRUNK),
    "trunk_guests_at_both": Layout(_APART, _APART, _TRUNK),
    "virtual_machines": Layout(_APART, (Place.MIDDLE,), _HYPERVISORS),
    "guests_behind_trunk": Layout((Place.LEFT, Place.LEFT), (Place.RIGHT,), {"switch": Fault(Place.LEFT)}),
}
_IDLE_HOSTS = {
    Vlans.ONE_VLAN: [Idle(), *map(Idle, ("a", "b", "ab")), *(Idle(beside, True) for beside in ("a", "b", "ab", "bb"))],
    Vlans.EMPTY_VLAN: [Idle(), Idle("ab")],
    Vlans.VACATED_VLAN: [Idle()],
    Vlans.IDLE_VLAN: [Idle("a"), Idle("b")],
}


class History(NamedTuple):
    """What a site's past depends on. Where its hosts are plugged in matters only after a fault."""

    vlans: Vlans
    idle_hosts: int
    are_recent: bool
    habit: Habit


class Cell(NamedTuple):
    """A site, a fault and its course. The name has the same parts, with slashes."""

    layout: str
    vlans: Vlans
    idle: Idle
    habit: Habit
    fault: str
    course: Course

    @property
    def name(self) -> str:
        return "/".join(map(str, self))

    @property
    def history(self) -> History:
        return History(self.vlans, len(self.idle.beside), self.idle.is_recent, self.habit)


def list_cells() -> Iterator[Cell]:
    for (name, layout), vlans, habit in itertools.product(LAYOUTS.items(), Vlans, Habit):
        for idle, fault, course in itertools.product(_IDLE_HOSTS[vlans], layout.faults, Course):
            cell = Cell(name, vlans, idle, habit, fault, course)
            if _is_worth_playing(cell, layout):
                yield cell


def _is_worth_playing(cell: Cell, layout: Layout) -> bool:
    fault = layout.faults[cell.fault]
    if (cell.idle.beside == "b" and layout.gateways != _APART) or cell.habit.guests < len(layout.guests):
        return False  # another cell is the same
    is_switch = fault.part in (Place.LEFT, Place.MIDDLE, Place.RIGHT)
    if cell.course in OUTAGES:
        return is_switch and cell.idle in (Idle(), Idle("a")) and _can_happen(OUTAGES[cell.course], fault, layout)
    if is_switch:
        return cell.course is Course.PAUSE  # a switch that dies for good loses its carriers, which is no silent fault
    if fault.direction is not Direction.BOTH:
        return cell.course is not Course.PAUSE and cell.vlans is Vlans.ONE_VLAN and cell.idle in (Idle(), Idle("a"))
    return cell.course is not Course.PAUSE or (fault.part is not None and not cell.idle.is_recent)


def _can_happen(outage: Outage, fault: Fault, layout: Layout) -> bool:
    if outage.trunk_s:
        return fault.part is not Place.MIDDLE
    return outage.order != "ba" or layout.gateways == (fault.part, fault.part)
