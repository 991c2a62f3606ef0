"""Keeps the commit mode that the agent requested in force, and reports what test commits show."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Final

from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.logs import Trouble
from ...errors import ClusterError, Finding
from ..api import CommitObservation
from ..postgres.connections import Connection, DatabaseFailure, failures
from ..postgres.names import SUBSCRIPTION
from . import commit_mode
from .commit_probe import CommitProbe

log = logging.getLogger(__name__)
#: Interval of test commits while the mode is as requested, and otherwise, s.
PROBE_INTERVAL_S: Final = 10.0
RETRY_INTERVAL_S: Final = 0.2
#: Test commits in a row, if the peer confirms them too fast to be watched.
MAX_PROBES: Final = 20
#: A test commit that waits for longer is given up, s.
PROBE_TIMEOUT_S: Final = 1.0
#: PostgreSQL usually applies a new name within this time, s.
RELOAD_TIMEOUT_S: Final = 0.05
#: Interval of attempts to set a name that PostgreSQL does not apply, s. Each one is logged by the server.
RESTORE_INTERVAL_S: Final = 5.0
POLL_INTERVAL_S: Final = 0.01
#: While waits must be cancelled, a test commit checks at this interval whether that is still so, s.
CANCEL_INTERVAL_S: Final = 1.0
#: Delay of the alarm that commits do not behave as requested, s.
ALARM_AFTER_S: Final = 5.0
_FAILED: Final = Sentence("The commit mode cannot be set")
_CANCEL: Final = b"""SELECT backend_xid::text, CASE WHEN backend_xid::text = ANY(%s) THEN pg_cancel_backend(pid) END
FROM pg_stat_activity WHERE wait_event = 'SyncRep'"""


@dataclass(eq=False)
class _Request:
    """A commit mode, and what was seen since it was requested. Times are boot time, s.

    :param waited: whether the last test commit waited for the peer.
    :param unmet_since: since when commits are seen to behave otherwise.
    :param set_at: when the name was last set without taking effect yet.
    """

    synchronous: bool
    set_at: float | None = None
    waited: bool | None = None
    observed_at: float | None = None
    unmet_since: float | None = None

    @property
    def name(self) -> str:
        return SUBSCRIPTION if self.synchronous else ""


class _Superseded(Exception):
    """Another mode has been requested."""


class CommitControl:
    """A thread that puts the synchronous name back, makes test commits, and frees commits that must not wait.

    PostgreSQL may be unable to clear the name: its configuration has an error, ``ALTER SYSTEM`` is refused, or the
    checkpointer is busy. Each wait is then cancelled, which acknowledges the commit just as clearing the name does.

    :param open_connection: opens a session with the given name.
    """

    def __init__(self, open_connection: Callable[[str], Connection]) -> None:
        self._open = open_connection
        self._request: _Request | None = None
        self._lock = threading.Lock()  # nothing is set, cancelled or reported for a request that has been replaced
        self._wake = threading.Event()
        self._stopped = False
        self._report: Callable[[bool], None] = lambda _waited: None
        self._waiting: list[str] = []  #: the transactions that waited at the last poll
        self._trouble = Trouble(log, "The commit mode is checked again")
        self._refusals = Trouble(log, "The commit mode can be set again", logging.WARNING)

    @property
    def synchronous(self) -> bool | None:
        """The requested mode; None if there is none."""
        request = self._request
        return request.synchronous if request else None

    def request(self, connection: Connection, synchronous: bool) -> None:
        """Set the mode. If PostgreSQL refuses, the thread goes on trying."""
        with self._lock:
            if self.synchronous != synchronous:
                self._request = _Request(synchronous)
                self._set_name(connection, self._request)
        self._wake.set()

    def adopt(self, connection: Connection) -> bool:
        """Return the requested mode. Without a request, keep the mode that the server has."""
        if self._request is None:
            self.request(connection, SUBSCRIPTION in commit_mode.read_standby_names(connection))
        return bool(self.synchronous)

    def suspend(self) -> None:
        """Leave the name and the waiting commits alone until the next request."""
        with self._lock:
            self._request = None
        self._wake.set()

    def notice_name(self, name: str) -> None:
        """Check at once if the name in force is not the requested one."""
        request = self._request
        if request and name != request.name:
            self._wake.set()

    def observation(self) -> CommitObservation:
        """Return the requested mode, what the last test commit showed, and when."""
        request = self._request or _Request(False)
        return {"synchronous": request.synchronous, "waited": request.waited, "observed_at": request.observed_at}

    def findings(self) -> Iterator[Finding]:
        """Yield a finding if commits have not behaved as requested for some time."""
        request = self._request
        since = request.unmet_since if request else None
        if request is None or since is None or boot_time_s() - since < ALARM_AFTER_S:
            return
        yield Finding(
            "database_commit_mode",
            Sentence("PostgreSQL does not make commits wait for the other gateway.")
            if request.synchronous
            else Sentence("PostgreSQL still makes commits wait. The agent ends each wait, which slows writes down."),
            Sentence(
                "If another alarm names PostgreSQL's configuration, correct that. Otherwise check in the PostgreSQL "
                "log whether a checkpoint is waiting for the disk."
            ),
        )

    def run(self, report: Callable[[bool], None]) -> None:
        """Work until :meth:`stop` is called.

        :param report: told whether a test commit waited, while the requested mode is synchronous.
        """
        self._report = report
        self._wake.wait()
        while not self._stopped:
            try:
                with (
                    failures(_FAILED),
                    self._open("hsmx_cluster commit control") as connection,
                    closing(CommitProbe(self._open, connection)) as probe,
                ):
                    self._maintain(connection, probe)
            except ClusterError as error:
                self._trouble.failed(f"The commit mode is not checked: {error.message}")
                time.sleep(RETRY_INTERVAL_S)
            self._wake.clear()
            if self._request is None and not self._stopped:
                self._wake.wait()

    def stop(self) -> None:
        self._stopped = True
        self.suspend()

    def _maintain(self, connection: Connection, probe: CommitProbe) -> None:
        """Check the mode until none has been requested for a while. A handover only suspends it for a moment."""
        while not self._stopped:
            self._wake.clear()
            request = self._request
            if request is None:
                if not self._wake.wait(PROBE_INTERVAL_S):
                    return
                continue
            with suppress(_Superseded):
                in_force = self._restore_name(connection, request)
                if in_force and request.synchronous:
                    met = self._check_waiting(probe, request)
                else:
                    met = self._check_released(connection, probe, request)
                self._trouble.over()
                self._wake.wait(PROBE_INTERVAL_S if met else RETRY_INTERVAL_S)

    def _restore_name(self, connection: Connection, request: _Request) -> bool:
        """Put the name back if somebody has changed it, and return whether it is in force."""
        configured, in_force = commit_mode.read_standby_names(connection)
        if configured == in_force == request.name:
            request.set_at = None
            return True
        if request.synchronous and request.waited and in_force != request.name:
            self._record(request, waited=False)
        if request.set_at is None or boot_time_s() - request.set_at >= RESTORE_INTERVAL_S:
            if request.set_at is None:
                log.warning("synchronous_standby_names is not as the cluster set it, and is put back")
            with self._acting_for(request):
                self._set_name(connection, request)
        deadline = boot_time_s() + RELOAD_TIMEOUT_S
        while in_force != request.name and boot_time_s() < deadline:
            time.sleep(POLL_INTERVAL_S)
            configured, in_force = commit_mode.read_standby_names(connection)
        if configured == in_force == request.name:
            request.set_at = None
        return in_force == request.name

    def _set_name(self, connection: Connection, request: _Request) -> None:
        request.set_at = boot_time_s()
        try:
            with failures(_FAILED):
                commit_mode.set_standby_name(connection, request.name)
        except DatabaseFailure as error:
            self._refusals.failed(error.message)
        else:
            self._refusals.over()

    def _check_waiting(self, probe: CommitProbe, request: _Request) -> bool:
        """Return whether a commit was seen waiting. One that the peer does not confirm in time shows nothing."""
        for _ in range(MAX_PROBES):
            deadline = boot_time_s() + PROBE_TIMEOUT_S
            probe.start()
            while not probe.poll(POLL_INTERVAL_S):
                if request is not self._request or (probe.seen_waiting and boot_time_s() > deadline):
                    return False
            if (waited := probe.waited()) is not None:
                self._record(request, waited)
                return waited
        return False

    def _check_released(self, connection: Connection, probe: CommitProbe, request: _Request) -> bool:
        """Cancel all waits until a commit goes through by itself; return whether the mode is as requested."""
        if request.synchronous:  # the name is not ours, so no wait is for the peer
            self._record(request, waited=False)
        elif request.waited is None:
            time.sleep(RELOAD_TIMEOUT_S)  # also leaves the processor to a takeover
        while True:
            try:
                with failures(_FAILED):
                    probe.start()
                    while not probe.poll(POLL_INTERVAL_S):
                        self._cancel_waits(connection, request)
            except DatabaseFailure:
                self._cancel_waits_for(connection, request, CANCEL_INTERVAL_S)
                raise
            if not probe.seen_waiting and probe.waited() is False:
                self._record(request, waited=False)
                return not request.synchronous
            if not probe.seen_waiting:
                return False
            if not request.synchronous:
                self._record(request, waited=True)
            self._cancel_waits_for(connection, request, CANCEL_INTERVAL_S)
            if self._restore_name(connection, request) and request.synchronous:
                return False

    def _cancel_waits_for(self, connection: Connection, request: _Request, duration_s: float) -> None:
        deadline = boot_time_s() + duration_s
        while boot_time_s() < deadline:
            self._cancel_waits(connection, request)
            time.sleep(POLL_INTERVAL_S)

    def _cancel_waits(self, connection: Connection, request: _Request) -> None:
        """Cancel the waits that have lasted since the last poll. A shorter one may end, and its next statement fail."""
        with self._acting_for(request):
            rows = connection.execute(_CANCEL, (self._waiting,), prepare=True).fetchall()
        self._waiting = [transaction for transaction, cancelled in rows if not cancelled]

    def _record(self, request: _Request, waited: bool) -> None:
        with self._acting_for(request):
            request.waited = waited
            request.observed_at = boot_time_s()
            if waited == request.synchronous:
                request.unmet_since = None
            elif request.unmet_since is None:
                request.unmet_since = request.observed_at
            if request.synchronous:
                self._report(waited)

    @contextmanager
    def _acting_for(self, request: _Request) -> Iterator[None]:
        with self._lock:
            if request is not self._request:
                raise _Superseded
            yield
