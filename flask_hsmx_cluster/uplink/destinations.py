"""Tells a destination that is down from a gateway or line that fails. Times are seconds on the boot clock."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable

from .flows import Destination, Kind, remember

#: The failure of up to so many addresses may be their own, although nothing else was answered since.
FEW_ADDRESSES = 3
#: An address counts as answering for this many seconds after an answer, unless it has failed somebody since.
ANSWERING_S = 30.0
#: An answer shows that the line works only if it is noticed this many seconds after a failed attempt.
LAG_S = 2.0
#: A destination's last answers may arrive this many seconds after it has failed.
ROUND_TRIP_S = 0.5
#: The UDP ports that devices call without a person: time, TFTP, NTP, SNMP, syslog, RADIUS, STUN, SIP and CoAP.
BACKGROUND_PORTS = frozenset({37, 69, 123, 161, 162, 514, 1812, 1813, 3478, 19302, 5060, 5683, 5684})


class Destinations:
    """What the destinations of all networks have answered, through either gateway."""

    def __init__(self) -> None:
        #: The destinations that have ever answered. The peer's have no time.
        self.answered_at: dict[Destination, float] = {}
        #: The destinations that have answered nobody while others did. Only an answer revives one.
        self.dead: dict[Destination, None] = {}
        #: The peer has served guests without naming their destinations, as version 0.4 does.
        self.is_incomplete = False
        #: The addresses that have ever answered, each with the time from which it vouches for the line.
        self._addresses: dict[bytes, float] = {}
        self._line_worked_at: dict[tuple[int, Kind], float] = {}

    def adopt(self, answered: Iterable[Destination], dead: Iterable[Destination]) -> None:
        """Take over what the peer has seen."""
        for destination in answered:
            self.record_answer(destination, -math.inf)
        for destination in dead:
            remember(self.dead, destination, None)

    def record_line(self, address_size: int, kind: Kind, now: float) -> None:
        """Note that some destination of one IP version has answered a guest."""
        self._line_worked_at[address_size, kind] = now

    def record_answer(self, destination: Destination, at: float) -> None:
        remember(self.answered_at, destination, max(at, self._get_answered_at(destination)))
        vouches_at = -math.inf if destination.kind is Kind.LOOKUP else at
        address = destination.address
        remember(self._addresses, address, max(vouches_at, self._addresses.get(address, -math.inf)))
        self.dead.pop(destination, None)

    def record_failure(self, destination: Destination, first_at: float, last_at: float) -> None:
        """Note a flow that has left and is unanswered. A resolver is never given up: guests get nowhere without it."""
        address, kind, _port = destination
        if self._addresses.get(address, math.inf) < last_at:
            self._addresses[address] = -math.inf
        worked_at = max(self._line_worked_at.get((len(address), one), -math.inf) for one in (kind, Kind.CONNECTION))
        if kind is not Kind.LOOKUP and not self.has_answered(destination, first_at) and worked_at > first_at + LAG_S:
            remember(self.dead, destination, None)

    def has_answered(self, destination: Destination, since: float) -> bool:
        return self._get_answered_at(destination) > since + ROUND_TRIP_S

    def is_known(self, destination: Destination) -> bool:
        """Return whether a destination has ever answered, or may have answered through an older peer."""
        return self.is_incomplete or destination in self.answered_at

    def is_missed(self, destination: Destination) -> bool:
        """Return whether a guest would miss an answer. Much UDP expects none, or runs in the background."""
        if destination.kind is not Kind.DATAGRAM:
            return True
        return destination in self.answered_at and destination.port not in BACKGROUND_PORTS

    def find_suspects(self, silent: Collection[Destination], were_served: bool, now: float) -> set[Destination]:
        """Return those of a network's silent destinations that are more likely down than the line is.

        They are few, and either they have never answered, or another address still does. Many need both reasons.

        :param were_served: one of their callers used to get answers, so many silent addresses are never excused.
        """
        addresses = {destination.address for destination in silent}
        unknown = set() if self.is_incomplete else {one for one in addresses if one not in self._addresses}
        are_few = len(addresses) <= FEW_ADDRESSES
        if not addresses or (not are_few and (were_served or unknown != addresses)):
            return set()
        answering = {len(one) for one, at in self._addresses.items() if now - at < ANSWERING_S and one not in addresses}
        return {one for one in silent if len(one.address) in answering or (are_few and one.address in unknown)}

    def _get_answered_at(self, destination: Destination) -> float:
        return self.answered_at.get(destination, -math.inf)
