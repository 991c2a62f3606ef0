"""Writes terms and events in a background thread. An fsync can take 100 ms, too long for the heartbeat loop.

An event that cannot be written is lost. State on which a restarted agent bases decisions is retried until it is on
disk: a full disk may recover, and the old value would be wrong.
"""

import logging
import queue
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ...errors import ClusterError
from ..health import log as event_log
from ..health.events import EventFacts
from ..linux.clock import boot_time_s, wall_time
from ..logs import FailureLog
from ..quiet_period import QuietPeriod
from .store import NodeStore

log = logging.getLogger(__name__)
#: Maximum length of the queue. Further jobs (events) are dropped and counted, so that the caller never blocks.
MAX_WAITING = 1000
#: Retry interval of failed writes, in seconds.
RETRY_INTERVAL_S = 5.0


class StoreWriter:
    """Runs writes to the node store in order on a background thread, so that callers never wait for the disk."""

    def __init__(self, store: NodeStore) -> None:
        self.store = store
        self.quiet_period = QuietPeriod()  #: events are written after it
        self.dropped = 0
        self.reserved = 0  #: highest term that this process has reserved on disk
        self._callbacks: dict[str, Callable[[], Any]] = {}
        self._until_written: dict[str, Callable[[], Any]] = {}
        self._jobs: queue.Queue[Callable[[], Any] | None] = queue.Queue(MAX_WAITING)
        self._trouble = FailureLog(log, "What the next agent needs can be written again")
        self._thread = threading.Thread(target=self._run, name="store writer", daemon=True)
        self._thread.start()

    def submit(self, job: Callable[[], Any]) -> None:
        """Queue a job without blocking."""
        try:
            self._jobs.put_nowait(job)
        except queue.Full:
            self.dropped += 1

    def submit_with_retry(self, name: str, job: Callable[[], Any]) -> None:
        """Queue a job and retry it until it succeeds. A later job of the same name replaces it."""
        self._until_written[name] = job
        self.submit(lambda: self._attempt(name))

    def record(
        self,
        kind: str,
        severity: str,
        text: str,
        evidence: tuple[str, ...] = (),
        facts: EventFacts | None = None,
        at: str = "",
    ) -> None:
        """Queue an event for the event log."""
        event_log.log_event(kind, severity, text, evidence, facts)
        if kind in self._callbacks:
            self.submit(self._callbacks[kind])  # run the callback before the write, because the disk may be slow
        at = at or wall_time()

        def write() -> None:
            self.quiet_period.wait()
            self.store.store_event(kind, severity, text, list(evidence), facts, at)

        self.submit(write)

    def on_event(self, kind: str, call: Callable[[], Any]) -> None:
        """Register a callback for one kind of event. It runs in the writer's thread."""
        self._callbacks[kind] = call

    def flush(self, timeout_s: float = 0.5) -> None:
        """Wait for the jobs that are queued now, unless the disk is too slow."""
        done = threading.Event()
        with suppress(queue.Full):
            self._jobs.put_nowait(done.set)
            done.wait(timeout_s)

    def close(self, timeout_s: float = 2.0) -> None:
        """Finish the queued jobs, retry failed writes once, then stop."""
        self._jobs.put(None)
        self._thread.join(timeout_s)

    def _run(self) -> None:
        again_at = boot_time_s() + RETRY_INTERVAL_S
        running = True
        while running:
            if boot_time_s() >= again_at:  # Retry even while the queue is busy, because a full disk causes many events.
                self._retry_failed_writes()
                again_at = boot_time_s() + RETRY_INTERVAL_S
            try:
                job = self._jobs.get(timeout=max(0.0, again_at - boot_time_s()) if self._until_written else None)
            except queue.Empty:
                continue
            running = job is not None
            self._write(job or self._retry_failed_writes)

    def _retry_failed_writes(self) -> None:
        for name in tuple(self._until_written):
            self._attempt(name)

    def _attempt(self, name: str) -> None:
        job = self._until_written.pop(name, None)
        if job is not None and not self._write(job):
            self._until_written.setdefault(name, job)  # a later job of the same name takes precedence

    def _write(self, job: Callable[[], Any]) -> bool:
        try:
            job()
        except Exception as error:
            text = f"What the next agent needs cannot be written yet: {error}"
            self._trouble.failed(text, unexpected=not isinstance(error, ClusterError))
            return False
        self._trouble.over()
        return True
