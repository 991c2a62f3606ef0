"""Follows the guests of each network: who is served, and who tries in vain. Times are seconds on the boot clock."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial

from ..core.decision.model import Traffic
from .model import GuestInternetPath
from .traffic_table import Guest, TrafficTable

#: A guest is trying if nobody in its network has had an answer for this many seconds since its first attempt.
PATIENCE_S = 5.0
#: Its attempts must span this many seconds, so that a guest who has left does not count.
PERSISTENCE_S = 1.5
#: Bad news waits this many seconds longer for the test packets, which may show that the peer would do no better.
TEST_TIMEOUT_S = 5.0
#: Seconds between samples of the served guests.
SAMPLE_INTERVAL_S = 5.0


@dataclass
class _Attempts:
    """One guest's unanswered attempts. ``is_owed`` says that it should have got an answer."""

    first_at: float
    last_at: float
    is_owed: bool = False


class GuestTraffic:
    """What one network's guests have got since this gateway became active."""

    def __init__(self, path: GuestInternetPath, now: float) -> None:
        self.path = path
        self.served_at = -math.inf
        #: When the last complete test of the path began.
        self.tested_at = -math.inf
        self.latest = Traffic(path.port)
        #: Some guests who were served lately, and have not tried in vain since.
        self.sample: list[Guest] = []
        self._begins_at = now
        self._attempts: dict[Guest, _Attempts] = {}
        self._refused_at: dict[Guest, float] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether a guest's attempt is unanswered."""
        return bool(self._attempts)

    def awaits_test(self, now: float) -> bool:
        """Return whether a guest has begun to wait since the last test."""
        return any(self.tested_at < one.first_at <= now - PERSISTENCE_S for one in self._attempts.values())

    def forget_attempts(self, now: float) -> None:
        """Count only the attempts from now on."""
        self._begins_at = now
        self._attempts = {}
        self.latest = Traffic(self.path.port)

    def record_attempts(self, tried: dict[Guest, float], owed: dict[Guest, float]) -> None:
        attempts = {}
        for guest, at in (owed | tried).items():
            if at > self._begins_at:
                one = attempts[guest] = self._attempts.get(guest) or _Attempts(at, at)
                one.last_at = at
                one.is_owed |= guest in owed
        self._attempts = attempts

    def record_sample(self, answered: dict[Guest, float], owed: dict[Guest, float]) -> None:
        self._refused_at = {guest: at for guest, at in (self._refused_at | owed).items() if guest in answered}
        self.sample = sorted(guest for guest, at in answered.items() if at > self._refused_at.get(guest, -math.inf))

    def count(self, now: float, formerly_served: Collection[Guest]) -> None:
        trying = {
            guest: one
            for guest, one in self._attempts.items()
            if one.last_at - one.first_at >= PERSISTENCE_S
            and now - one.first_at >= PATIENCE_S + (0 if one.first_at <= self.tested_at else TEST_TIMEOUT_S)
        }
        dropped = {guest.address for guest in trying if guest in formerly_served}
        owed = {guest.address for guest, one in trying.items() if one.is_owed}
        addresses = {guest.address for guest in trying}
        self.latest = Traffic(self.path.port, self.served_at == now, len(addresses), len(owed | dropped), len(dropped))


class TrafficObserver:
    """Reads the kernel's notes into each network's :class:`GuestTraffic`. Not thread-safe."""

    def __init__(self, table: TrafficTable) -> None:
        self._table = table
        self._sampled_at = -math.inf

    def restart(self, networks: Sequence[GuestTraffic], now: float) -> None:
        """Discard what the table has noted so far."""
        self._table.read_changes()
        for network in networks:
            network.forget_attempts(now)

    def observe(
        self, networks: Sequence[GuestTraffic], formerly_served: Collection[Guest], dialling: bool, now: float
    ) -> None:
        """Update the networks, which must be in the table's order. Only sets that can have changed are read."""
        served, tried = self._table.read_changes()
        if is_sample_due := now - self._sampled_at >= SAMPLE_INTERVAL_S:
            self._sampled_at = now
        for number in served:
            networks[number].served_at = now
        for network in networks if dialling else _list_served(networks, now):
            network.forget_attempts(now)
        for number, network in enumerate(networks):
            read = partial(self._table.read_guests, network=number)
            if number not in served and (number in tried or network.is_waiting):
                network.record_attempts(read("tried") | read("asked"), read("owed"))
            # The peer must learn at once of the first guests, and of those who are no longer served.
            if (is_sample_due or network.is_waiting) if network.sample else (number in tried or number in served):
                network.record_sample(read("answered"), read("owed") | read("asked"))
            network.count(now, formerly_served)


def _list_served(networks: Sequence[GuestTraffic], now: float) -> Iterator[GuestTraffic]:
    """Yield the networks whose guests have just been served. A guest who gets no answer by IPv6 uses IPv4."""
    ipv4 = {one.path.port for one in networks if one.served_at == now and one.path.address.version == 4}
    for one in networks:
        if one.served_at == now or (one.path.address.version == 6 and one.path.port in ipv4):
            yield one
