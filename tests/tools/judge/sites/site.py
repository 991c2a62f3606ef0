"""One site on the simulated clock: its past, a fault, and what its guests lose."""

import itertools
from collections.abc import Hashable
from typing import NotRequired, TypedDict

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Role, Traffic
from tests.simulation.machine import Machine
from tests.simulation.wiring import Place

from .cells import LAYOUTS, OUTAGES, Cell, Course, Direction, Fault, Habit, History, Outage, Vlans
from .clients import Client
from .gateways import SiteWorld

#: A site runs this long before its fault. What has "just" happened lies this far back, s.
HISTORY_S = 70.0
RECENT_HOST_S = 3.0
JUST_STOPPED_S = 20.0
#: Sleeping phones answer this late, s.
SLEEP_S = (0.3, 0.9, 1.5, 3.0)
#: Where nobody sends, a guest begins this long after the fault, s.
WAKES_S = 20.0
PAUSE_S = 2.0
#: A restarting switch's ports lose their carriers this far apart, as copper allows, s.
CARRIER_DELAY_S = 0.3
#: After a switch's outage, guests may lose this long, and longer behind a late trunk, s. A single gateway loses 1 s.
MAX_LOSS_AFTER_OUTAGE_S = 2.5
LATE_TRUNK_S = 5.0
#: A cell ends once nothing has happened for this long: on a repaired network, and after a failover or a lasting fault.
#: It ends after the third time at the latest, s.
CALM_S = 8.0
SETTLED_S = 14.0
LONGEST_S = 60.0
#: The loss is counted, and the gateways observe the traffic, at these intervals, s.
STEP_S = 0.1
OBSERVATION_S = 1.0


class Outcome(TypedDict):
    """What a cell has cost.

    :param lost_s: for how long sending guests weren't served although a gateway could have. Half of them count half.
    :param right: the gateway that alone reaches the sending guests, if one does.
    :param log: the gateways' events.
    :param limit_s: the most that a switch's outage may cost. Its loss counts from when the switch is back.
    """

    lost_s: float
    failovers: int
    holders: str
    right: str
    log: list[str]
    limit_s: NotRequired[float]


class Site:
    """A working site at the moment before its fault."""

    def __init__(self, history: History, seed: int) -> None:
        world = self.world = SiteWorld(seed, has_second_vlan=history.vlans is not Vlans.ONE_VLAN)
        numbers, idle_port = itertools.count(), "lan1" if history.vlans is Vlans.IDLE_VLAN else "lan0"
        self._guests = [Client(world, next(numbers), history.habit) for _ in range(history.habit.guests)]
        self._idle = [Client(world, next(numbers), Habit.NONE, idle_port) for _ in range(history.idle_hosts)]
        leavers = [Client(world, next(numbers), Habit.DEPARTED, "lan1")] if history.vlans is Vlans.VACATED_VLAN else []
        self._clients = world.lan.guests = [*self._guests, *self._idle, *leavers]
        self._lost_s = self._eventful_at = self._observed_at = 0.0
        world.form()
        history_s = HISTORY_S + world.habits.random()
        for host in self._idle:
            world.at(history_s - RECENT_HOST_S if history.are_recent else 0.5, host.visit)
        for guest, sleep_s in zip([*self._guests, *leavers], itertools.cycle(SLEEP_S)):
            if guest.habit is not Habit.NONE:
                world.at(1 + world.habits.random(), guest.wake)
            if guest.habit is Habit.DEPARTED:
                world.at(history_s - JUST_STOPPED_S, guest.leave)
            elif guest.habit in (Habit.STOPPED, Habit.SLEEPING):
                world.at(history_s - JUST_STOPPED_S, guest.stop, sleep_s if guest.habit is Habit.SLEEPING else 0.0)
        self._count_loss()
        self._observe_traffic()
        world.run(history_s)
        assert (world.holders(), len(world.terms), self._lost_s) == (["a"], 1, 0), "the site must work before its fault"
        assert all(port.answered for port in world.machines["a"].core.peer.ports), "B must reach every virtual IP"

    def strike(self, cell: Cell) -> Hashable:
        """Plug the hosts in, and begin the fault. Cells for which this returns the same have the same outcome."""
        layout, lan = LAYOUTS[cell.layout], self.world.lan
        self._repair()
        lan.wiring.gateways = dict(zip("ab", layout.gateways, strict=True))
        for client, place in zip(self._clients, itertools.cycle(layout.guests)):
            client.place = place
        for host, name in zip(self._idle, cell.idle.beside, strict=True):
            host.place = lan.wiring.gateways[name]
        self._fault = layout.faults[cell.fault]
        self._break(self._fault)
        if cell.course in OUTAGES:
            return cell
        return cell.course is Course.PAUSE, *map(self._list_ways, self.world.machines.values())

    def play(self, course: Course) -> dict[Course, Outcome]:
        """Let the fault take its course. A lasting one is repaired afterwards."""
        if course is Course.PAUSE:
            self.world.at(PAUSE_S, self._repair)
            return {course: self._settle(is_lasting=False)}
        if course in OUTAGES:
            return {course: self._play_outage(OUTAGES[course])}
        lasting = self._settle(is_lasting=True)
        self._repair()
        return {Course.LASTING: lasting, Course.REPAIR: self._settle(is_lasting=False)}

    def _play_outage(self, outage: Outage) -> Outcome:
        world, wiring = self.world, self.world.lan.wiring
        began_at, terms, notes = world.now, len(world.terms), len(world.log)
        plugged_in = [name for name in outage.order if wiring.gateways[name] is self._fault.part]
        for (turn, name), port in itertools.product(enumerate(plugged_in, 1), world.ports):
            world.at(turn * CARRIER_DELAY_S, world.set_carrier, name, port, False)
            world.at(outage.carriers_s, world.set_carrier, name, port, True)
        world.run(outage.silent_s)
        self._repair()
        if outage.trunk_s:
            wiring.silence(Place.LEFT_CABLE)
            world.run(outage.trunk_s - outage.silent_s)
            self._repair()
        if not any(guest.is_sending for guest in self._guests):
            self._wake_guest()
        outcome = self._settle(is_lasting=False)
        outcome["failovers"], outcome["log"] = len(world.terms) - terms, self._read_log(notes, began_at)
        outcome["limit_s"] = MAX_LOSS_AFTER_OUTAGE_S + (LATE_TRUNK_S if outage.trunk_s else 0.0)
        return outcome

    def _break(self, fault: Fault) -> None:
        lan = self.world.lan
        if fault.part is None:
            self.world.isolated = True
            return
        is_place = isinstance(fault.part, Place)
        if fault.direction is not Direction.TO:
            (lan.wiring.silent_rightwards if is_place else lan.mute).add(fault.part)
        if fault.direction is not Direction.FROM:
            (lan.wiring.silent_leftwards if is_place else lan.deaf).add(fault.part)

    def _repair(self) -> None:
        lan = self.world.lan
        self.world.isolated = False
        lan.wiring.repair()
        lan.mute.clear()
        lan.deaf.clear()

    def _list_ways(self, gateway: Machine) -> Hashable:
        lan = self.world.lan
        ways = (
            (lan.reaches_guests(gateway, each.place), lan.can_receive(gateway, each.place)) for each in self._clients
        )
        return lan.carries_to_peer(gateway), *ways

    def _settle(self, is_lasting: bool) -> Outcome:
        world = self.world
        began_at, terms, notes = world.now, len(world.terms), len(world.log)
        self._lost_s = 0.0
        if is_lasting and not any(guest.is_sending for guest in self._guests):
            world.run(WAKES_S)
            self._wake_guest()
        self._eventful_at = world.now
        while world.now < began_at + LONGEST_S:
            world.run(1.0)
            if world.now - self._find_last_change() >= (SETTLED_S if is_lasting or world.terms[terms:] else CALM_S):
                break
        reaching = [name for name, count in self._count_reached().items() if count]
        return Outcome(
            lost_s=round(self._lost_s, 1),
            failovers=len(world.terms) - terms,
            holders="".join(world.holders()),
            right=reaching[0] if len(reaching) == 1 else "",
            log=self._read_log(notes, began_at),
        )

    def _wake_guest(self) -> None:
        self._guests[0].sleep_s = 0.0
        self._guests[0].wake()

    def _read_log(self, first: int, began_at: float) -> list[str]:
        lines = (line.split(" ", 1) for line in self.world.log[first:])
        return [f"{float(at) - began_at:.1f} {text}" for at, text in lines]

    def _find_last_change(self) -> float:
        return max(self._eventful_at, *(gateway.began_at for gateway in self.world.machines.values()))

    def _count_reached(self) -> dict[str, int]:
        """Return how many of the sending guests each gateway could serve."""
        return {
            name: sum(guest.is_sending and self.world.lan.connects(gateway, guest) for guest in self._guests)
            for name, gateway in self.world.machines.items()
        }

    def _count_loss(self) -> None:
        self.world.at(STEP_S, self._count_loss)
        sending = [guest for guest in self._guests if guest.is_sending]
        served = sum(guest.is_served() for guest in sending)
        if served < len(sending) and served < (best := max(self._count_reached().values())):
            self._lost_s += STEP_S * (best - served) / best
            self._eventful_at = self.world.now

    def _observe_traffic(self) -> None:
        """Tell the active gateway's core of the new connections that it has passed, as its agent does."""
        world = self.world
        world.at(OBSERVATION_S, self._observe_traffic)
        for gateway in world.machines.values():
            if gateway.core.role is Role.ACTIVE:
                gateway.send_event(events.TrafficObserved(tuple(self._observe(gateway, port) for port in world.ports)))
        self._observed_at = world.now

    def _observe(self, gateway: Machine, port: str) -> Traffic:
        times = [client.served_at.get(gateway, 0.0) for client in self._clients if client.port == port]
        in_term = [at for at in times if at >= gateway.began_at]
        is_served = any(at >= self._observed_at for at in in_term)
        return Traffic(port, is_served, guests=sum(self.world.now - at < 60 for at in in_term))
