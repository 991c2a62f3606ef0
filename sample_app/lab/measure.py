"""What a client and the kernels saw: outages, holders of an address, answers to ARP. Times are monotonic seconds."""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from itertools import chain, groupby, pairwise
from pathlib import Path
from types import TracebackType
from typing import IO, Any, NamedTuple, Self

from .namespace import TIMEOUT_S, LabError, Namespace
from .privileges import REPOSITORY


class Interval(NamedTuple):
    """From ``start`` to ``end``, monotonic seconds."""

    start: float
    end: float


class Reply(NamedTuple):
    """An answered probe: its number, and when it was sent and answered, monotonic seconds."""

    number: int
    sent: float
    answered: float


class Sale(NamedTuple):
    """An accepted sale: its voucher's note, and when it was sent and answered, monotonic seconds."""

    name: str
    sent: float
    answered: float


class Answer(NamedTuple):
    """An answer to one of our ARP questions."""

    number: int
    at: float
    mac: str


class Loss(NamedTuple):
    """How many packets of a call were lost on the way from the guest, and to the guest."""

    outward: int
    inward: int


def longest_gap_ms(times: Sequence[float], at: float, until: float) -> float:
    """Return the longest gap between replies, ms, among gaps that end after ``at`` and begin before ``until``.

    This is the outage that a client sees after a fault at ``at``, even if replies stop a little later, as in a
    handover. The result is infinite if no reply ended the last gap.
    """
    gaps = [(after - before) * 1000 for before, after in pairwise(times) if after > at and before < until]
    silent_at_the_end = not times or times[-1] < min(until, time.monotonic()) - 0.5
    return float("inf") if silent_at_the_end else max(gaps, default=0.0)


def overlap_ms(first: Sequence[Interval], second: Sequence[Interval]) -> float:
    """Return how long the intervals of two lists overlap, ms."""
    return 1000 * sum(
        max(0.0, min(interval.end, other.end) - max(interval.start, other.start))
        for interval in first
        for other in second
    )


class Watcher:
    """A running probe (see :mod:`sample_app.lab.probe`) and what it has printed so far; a context manager."""

    #: The path of the probe program.
    PROGRAM = "sample_app.lab.probe"

    def __init__(self, *arguments: str) -> None:
        self._arguments = arguments
        self._process: subprocess.Popen[bytes] | None = None
        self._file: IO[str]
        self._records: list[Any] = []
        self._rest = ""

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    def __enter__(self) -> Self:
        with tempfile.NamedTemporaryFile() as output:
            # Open the file again, to get a read position that is independent of the writer's.
            self._file = Path(output.name).open()
            self._process = subprocess.Popen(
                [sys.executable, "-m", self.PROGRAM, *self._arguments],
                cwd=REPOSITORY,
                stdin=subprocess.PIPE,
                stdout=output,
                process_group=0,  # Ctrl-C is for the caller; a probe ends when its input closes
            )
        deadline = time.monotonic() + TIMEOUT_S
        while not self._read():
            if self._process.poll() is not None or time.monotonic() > deadline:
                self.__exit__(None, None, None)
                raise LabError(f"probe {' '.join(self._arguments)} did not start")
            time.sleep(0.005)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
        self._file.close()

    def stop(self) -> None:
        """Stop the probe. Its records stay readable until the ``with`` block ends."""
        if self._process is not None:
            assert self._process.stdin
            self._process.stdin.close()
            self._process.wait(5)
            self._process = None

    def records(self) -> list[Any]:
        """Return all records up to 50 ms ago."""
        return self._read()[1:]

    def take(self) -> list[Any]:
        """Return the records and discard them, for measurements that run for hours."""
        records = self.records()
        del self._records[1:]
        return records

    def _read(self) -> list[Any]:
        *lines, self._rest = (self._rest + self._file.read()).split("\n")
        self._records += [json.loads(line) for line in lines]
        return self._records


class Pinger(Watcher):
    """A client that sends ICMP echoes to an address, IPv4 or IPv6, all the time.

    :param interval_s: time between two echoes, s.
    """

    def __init__(self, client: Namespace, address: str, interval_s: float = 0.002) -> None:
        super().__init__("ping", client.name, address, str(interval_s))

    def replies(self) -> list[Reply]:
        """Return the answered echoes in the order of their answers."""
        return [Reply(*record) for record in self.records()]

    def outage_ms(self, at: float, within_s: float = 3600) -> float:
        """Return the outage that a fault at ``at`` caused, ms, looking no further than ``within_s``.

        See :func:`longest_gap_ms`.
        """
        return longest_gap_ms([reply.answered for reply in self.replies()], at, at + within_s)

    def wait_for_reply(self, after: float, timeout_s: float = TIMEOUT_S) -> float:
        """Wait until an echo sent after ``after`` is answered, and return when that was.

        :raises LabError: none was.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            reply_times = [reply.answered for reply in self.replies()[-2000:] if reply.sent > after]
            if reply_times:
                return reply_times[0]
            if time.monotonic() > deadline:
                raise LabError(f"no answer from {self._arguments[2]} for {timeout_s:.0f} s")
            time.sleep(0.05)


class Call(Watcher):
    """A guest's telephone call: UDP packets in both directions, over IPv4 or IPv6, with or without NAT.

    :param address: the far end's address, in the namespace ``far``.
    :param per_second: packets in each direction.
    """

    def __init__(self, guest: Namespace, far: Namespace, address: str, per_second: int = 50) -> None:
        super().__init__("call", guest.name, far.name, address, str(1 / per_second))

    def survived(self, at: float, timeout_s: float = TIMEOUT_S) -> bool:
        """Wait until each end has received a packet that was sent after a time; False if one has not."""
        deadline = time.monotonic() + timeout_s
        while True:
            sent, *arrived = self._collect()
            if all(numbers and sent[max(numbers)] > at for numbers in arrived):
                return True
            if time.monotonic() > deadline:
                return False
            time.sleep(0.02)

    def count_lost(self, since: float, until: float) -> Loss:
        """Return how many of the packets that were sent in a time have not arrived. Call :meth:`survived` first."""
        sent, outward, inward = self._collect()
        numbers = {number for number, at in enumerate(sent) if since <= at <= until}
        return Loss(len(numbers - outward), len(numbers - inward))

    def _collect(self) -> tuple[list[float], set[int], set[int]]:
        sent, outward, inward = zip(([], [], []), *self.records(), strict=True)
        return list(chain(*sent)), set(chain(*outward)), set(chain(*inward))


class Seller(Watcher):
    """A client that sells vouchers at an address over HTTP, all the time, in one login.

    :param prefix: with which the names of its sales begin.
    :param interval_s: time between two sales, s.
    """

    def __init__(self, client: Namespace, address: str, prefix: str, interval_s: float = 0.02) -> None:
        super().__init__("sell", client.name, address, prefix, str(interval_s))

    def sales(self) -> list[Sale]:
        """Return the accepted sales in the order of their answers."""
        return [Sale(*record) for record in self.records()]


class Sweeper(Watcher):
    """A client that sends ICMP echoes to many addresses in turn.

    :param interval_s: time between two echoes to one address, s.
    """

    def __init__(self, client: Namespace, addresses: Sequence[str], interval_s: float = 0.004) -> None:
        self.addresses = list(addresses)
        super().__init__("sweep", client.name, ",".join(addresses), str(interval_s))

    def outages_ms(self, at: float, within_s: float = 3600) -> dict[str, float]:
        """Return the outage of each address that a fault at ``at`` caused, ms (see :func:`longest_gap_ms`)."""
        answered: list[list[float]] = [[] for _ in self.addresses]
        for _number, which, _sent, when in self.records():
            answered[which].append(when)
        return {
            address: longest_gap_ms(times, at, at + within_s)
            for address, times in zip(self.addresses, answered, strict=True)
        }

    def wait_for_replies(self, after: float, timeout_s: float = TIMEOUT_S) -> None:
        """Wait until each address has answered an echo sent after ``after``.

        :raises LabError: one did not.
        """
        deadline = time.monotonic() + timeout_s
        while True:
            reply_times = {
                which
                for _number, which, sent, _answered in self.records()[-200 * len(self.addresses) :]
                if sent > after
            }
            if len(reply_times) == len(self.addresses):
                return
            if time.monotonic() > deadline:
                lacking = [address for which, address in enumerate(self.addresses) if which not in reply_times]
                raise LabError(f"no answer from {', '.join(lacking[:5])} for {timeout_s:.0f} s")
            time.sleep(0.05)


class AddressWatch(Watcher):
    """Records when each gateway's kernel had each address, from netlink events on one clock."""

    def __init__(self, *namespaces: Namespace) -> None:
        super().__init__("addresses", *(namespace.name for namespace in namespaces))

    def held(self, namespace: Namespace, address: str) -> list[Interval]:
        """Return when a kernel held an address (without prefix length); the last interval may end now."""
        intervals: list[Interval] = []
        since: float | None = None
        for name, at, present, event_address in self.records():
            if name != namespace.name or event_address != address:
                continue
            if present and since is None:  # A renewal is reported like a new address.
                since = at
            elif not present and since is not None:
                intervals.append(Interval(since, at))
                since = None
        return intervals if since is None else [*intervals, Interval(since, time.monotonic())]

    def overlap_ms(self, first: Namespace, second: Namespace, address: str, since: float = 0.0) -> float:
        """Return how long two kernels held the address at once after ``since``, ms."""
        after = [Interval(since, time.monotonic())]
        first_held, other = (_intersection(self.held(each, address), after) for each in (first, second))
        return overlap_ms(first_held, other)

    def moves(self, address: str, since: float, *namespaces: Namespace) -> int:
        """Return how often one of the kernels got the address after ``since``."""
        return sum(interval.start > since for each in namespaces for interval in self.held(each, address))


class ArpWatch(Watcher):
    """Records which MACs answer ARP for an IPv4 address.

    It asks from an unused MAC, so the client's cache is unaffected.

    :param interval_s: time between two questions, s.
    """

    def __init__(self, client: Namespace, address: str, interval_s: float = 0.01) -> None:
        self.interval_s = interval_s
        super().__init__("arp", client.name, address, str(interval_s))

    def answers(self) -> list[Answer]:
        return [Answer(*record) for record in self.records()]

    def two_macs_ms(self, since: float = 0.0) -> float:
        """Return for how long more than one MAC answered after ``since``, ms (questions asked times interval)."""
        answers = (answer for answer in self.answers() if answer.at > since)
        questions = groupby(answers, key=lambda answer: answer.number)
        return 1000 * self.interval_s * sum(len({each.mac for each in group}) > 1 for _, group in questions)


def neighbour(client: Namespace, address: str, port: str = "lan0") -> str:
    """Return the MAC that the client's kernel has in its neighbour cache for an address; empty if none."""
    entries = json.loads(client.run("ip", "-j", "neigh", "show", "to", address, "dev", port) or "[]")
    return next((entry["lladdr"] for entry in entries if "lladdr" in entry), "")


def _intersection(intervals: Sequence[Interval], others: Sequence[Interval]) -> list[Interval]:
    both = [
        Interval(max(interval.start, other.start), min(interval.end, other.end))
        for interval in intervals
        for other in others
    ]
    return [each for each in both if each.start < each.end]
