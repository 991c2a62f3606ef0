"""A gateway's disk: the simulated node store, and its background writer."""

import contextlib
import copy
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.quiet_period import QuietPeriod
from flask_hsmx_cluster.core.store.background_writer import RETRY_INTERVAL_S
from flask_hsmx_cluster.errors import ClusterError

if TYPE_CHECKING:
    from .machine import Machine


class TermCounter:
    """The part of the node store that remembers terms."""

    def __init__(self, store: NodeStore) -> None:
        self._store = store

    def reserve(self, counter: int) -> None:
        self._store.require_space()
        self._store.reserved = max(self._store.reserved, counter)

    def highest_reserved(self) -> int:
        return self._store.reserved


@dataclass
class NodeStore:
    """The state that survives a reboot. Each method is one write that is on disk when it returns."""

    reserved: int = 0
    known: DataFreshness = field(default_factory=DataFreshness)
    macs: dict[str, str] = field(default_factory=dict)
    failed_takeover: bool = False
    ports_with_guests: frozenset[str] = frozenset()
    full: bool = False  #: the disk is full, and every write fails

    def require_space(self) -> None:
        if self.full:
            raise ClusterError("The node store cannot be written: disk full")

    @property
    def terms(self) -> TermCounter:
        return TermCounter(self)

    def data_freshness(self) -> DataFreshness:
        return self.known

    def save_data_freshness(self, data_freshness: DataFreshness) -> None:
        self.require_space()
        self.known = copy.copy(data_freshness)

    def peer_macs(self) -> dict[str, str]:
        return dict(self.macs)

    def remember_peer_macs(self, macs: Mapping[str, str]) -> None:
        self.require_space()
        self.macs = dict(macs)

    def count_takeover(self) -> None:
        self.require_space()

    def add_ports_with_guests(self, ports: frozenset[str]) -> None:
        self.require_space()
        self.ports_with_guests |= ports

    def set_failed_takeover(self, failed: bool) -> None:
        self.require_space()
        self.failed_takeover = failed

    def store_event(self, kind: str, severity: str, text: str, evidence: list[str], facts: object, at: str) -> None:
        self.require_space()


class SimulatedWriter:
    """Runs disk writes in order, after a delay. Pending writes are lost when the agent ends.

    :param delay_s: the duration of a write.
    """

    def __init__(self, machine: Machine, delay_s: float = 0.01) -> None:
        self.machine = machine
        self.delay_s = delay_s
        self.store = NodeStore()
        self.quiet_period = QuietPeriod()
        self.dropped = self.reserved = 0
        self._kept: dict[str, Callable[[], Any]] = {}
        self._jobs: deque[Callable[[], Any]] = deque()

    def submit(self, job: Callable[[], Any]) -> None:
        if self.machine.trap is not None:
            self.machine.trap()
        self._jobs.append(job)
        if len(self._jobs) == 1:
            self.machine.world.at(self.delay_s, self._write, self._jobs)

    def submit_with_retry(self, name: str, job: Callable[[], Any]) -> None:
        self._kept[name] = job
        self.submit(lambda: self._try_durable_write(name))

    def record(self, kind: str, severity: str, text: str, evidence: tuple[str, ...] = (), facts: object = None) -> None:
        """Write an event-log entry. No decision depends on it."""
        self.machine.record_note(kind, severity, text, evidence)

    def close(self) -> None:
        """Finish the pending writes, as an agent does that stops cleanly."""
        while self._jobs:
            with self.machine.clocks, contextlib.suppress(ClusterError):
                self._jobs.popleft()()

    def drop_pending_writes(self) -> None:
        """Drop the pending writes, because the agent has ended."""
        self._jobs = deque()
        self._kept = {}
        self.reserved = 0

    def _try_durable_write(self, name: str) -> None:
        job = self._kept.pop(name, None)
        if job is None:
            return
        try:
            job()
        except ClusterError:
            self._kept[name] = job
            self.machine.world.at(RETRY_INTERVAL_S, self._retry_durable_write, name, job)

    def _retry_durable_write(self, name: str, job: Callable[[], Any]) -> None:
        if self._kept.get(name) is job:
            self._jobs.append(lambda: self._try_durable_write(name))
            if len(self._jobs) == 1:
                self.machine.world.at(self.delay_s, self._write, self._jobs)

    def _write(self, jobs: deque[Callable[[], Any]]) -> None:
        if jobs is not self._jobs:
            return
        if self.machine.frozen or self.machine.paused:
            self.machine.world.at(self.delay_s, self._write, jobs)
            return
        with self.machine.clocks, contextlib.suppress(ClusterError):  # like the real writer, it ignores a failed write
            jobs[0]()
        jobs.popleft()
        if jobs:
            self.machine.world.at(self.delay_s, self._write, jobs)
