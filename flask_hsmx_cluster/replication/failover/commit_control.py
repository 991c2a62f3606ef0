"""Keeps the commit mode that the agent requested in force, and reports what test commits show.

The mode is synchronous, where commits wait for the peer, or asynchronous. The decision core chooses it, and this thread
of the replicator process enforces it. :mod:`.commit_probe` says why reading the setting is not enough.
"""

import logging
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Final

from ...core.backoff import Backoff
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.logs import FailureLog
from ...errors import ClusterError, Finding
from ..api import CommitObservation
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import DatabaseFailure, translate_errors
from ..postgres.names import SUBSCRIPTION
from ..postgres.server_shell import run_test_on_server
from . import commit_mode
from .commit_probe import CommitProbe

log = logging.getLogger(__name__)
#: Seconds between checks of the commit mode: first while it is as requested, then while it is not.
PROBE_INTERVAL_S: Final = 10.0
RETRY_INTERVAL_S: Final = 0.2
#: Maximum number of test commits in a row. A test is repeated if the peer confirms too fast to observe the wait.
MAX_PROBES: Final = 20
#: Timeout of a test commit, in seconds.
PROBE_TIMEOUT_S: Final = 1.0
#: PostgreSQL usually applies a new synchronous standby name within this many seconds.
RELOAD_TIMEOUT_S: Final = 0.05
#: After a planned handover, the first write waits at most this many seconds for that.
FIRST_WRITE_TIMEOUT_S: Final = 0.5
#: Retry interval for setting a standby name that PostgreSQL does not apply, in seconds. The server logs each attempt.
RESTORE_INTERVAL_S: Final = 5.0
POLL_INTERVAL_S: Final = 0.01
#: The interval of polls for which a planned failover may be waiting, in seconds.
QUICK_POLL_INTERVAL_S: Final = 0.002
#: Interval of the test commits that check whether waiting commits must still be cancelled, in seconds.
CANCEL_INTERVAL_S: Final = 1.0
#: Delay of the alarm that commits do not behave as requested, in seconds.
ALARM_DELAY_S: Final = 5.0
_FAILED: Final = Sentence("The commit mode cannot be set")
_RELOADED_AT: Final = "SELECT pg_conf_load_time()"
_NEXT_TRANSACTION: Final = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text"
_TEST_WRITE: Final = "touch pg_wal/ && sync pg_wal/"
_CANCEL: Final = b"""SELECT backend_xid::text, CASE WHEN backend_xid::text = ANY(%s) THEN pg_cancel_backend(pid) END
FROM pg_stat_activity WHERE wait_event = 'SyncRep'"""


@dataclass(eq=False)
class _CommitModeRequest:
    """A requested commit mode, and the test results since the request. Times are seconds on the boot clock.

    :param waited: whether the last test commit waited for the peer.
    :param unmet_since: the time since which commits have not behaved as requested.
    :param set_at: the time at which the synchronous standby name was last set, if it has not taken effect yet.
    :param in_force: set once a test commit was seen waiting, even if the peer has not confirmed it.
    """

    synchronous: bool
    made_at: float = field(default_factory=boot_time_s)
    set_at: float | None = None
    waited: bool | None = None
    observed_at: float | None = None
    unmet_since: float | None = None
    in_force: threading.Event = field(default_factory=threading.Event)

    @property
    def name(self) -> str:
        return SUBSCRIPTION if self.synchronous else ""

    def is_new(self) -> bool:
        """Return whether the request is so recent that a promotion may still be waiting for it to take effect."""
        return boot_time_s() < self.made_at + FIRST_WRITE_TIMEOUT_S


class _ModeRequestSuperseded(Exception):
    """Raised to abort work on a commit mode when a different mode has been requested."""


class CommitControl:
    """A thread that enforces the requested commit mode and verifies it with test commits.

    It restores ``synchronous_standby_names`` if that was changed. PostgreSQL may be unable to clear the name: its
    configuration has an error, ``ALTER SYSTEM`` is refused, or the checkpointer is busy. The thread then cancels each
    commit's wait for the standby, which acknowledges the commit just as clearing the name does.

    :param open_connection: opens a session with the given name.
    """

    def __init__(self, open_connection: Callable[[str], Connection]) -> None:
        self._open = open_connection
        self._request: _CommitModeRequest | None = None
        # This lock keeps a superseded request from changing the commit mode, cancelling commits or reporting.
        self._lock = threading.Lock()
        self._wake = threading.Event()
        self._stopped = False
        self._report: Callable[[bool], None] = lambda _waited: None
        self._waiting: list[str] = []  #: the transactions that waited at the last poll
        self._logins = Backoff(RETRY_INTERVAL_S, PROBE_INTERVAL_S)
        self._trouble = FailureLog(log, "The commit mode is checked again")
        self._refusals = FailureLog(log, "The commit mode can be set again", logging.WARNING)

    @property
    def synchronous(self) -> bool | None:
        """Whether synchronous commits are requested, or None if no commit mode is requested."""
        request = self._request
        return request.synchronous if request else None

    def request(self, connection: Connection, synchronous: bool) -> None:
        """Set the commit mode. If PostgreSQL refuses, the thread keeps retrying."""
        with self._lock:
            if self.synchronous != synchronous:
                self._request = _CommitModeRequest(synchronous)
                self._set_standby_name(connection, self._request)
        self._wake.set()

    def await_waiting_commits(self) -> bool:
        """Give PostgreSQL a moment to apply the synchronous mode, and return whether commits wait now."""
        request = self._request
        return request is not None and request.in_force.wait(FIRST_WRITE_TIMEOUT_S)

    def adopt(self, connection: Connection) -> bool:
        """Return whether synchronous commits are requested.

        Without a request, adopt the server's current commit mode.
        """
        if self._request is None:
            self.request(connection, SUBSCRIPTION in commit_mode.read_standby_names(connection))
        return bool(self.synchronous)

    def suspend(self) -> None:
        """Stop enforcing the commit mode until the next request."""
        with self._lock:
            self._request = None
        self._wake.set()

    def notice_name(self, name: str) -> None:
        """Check the commit mode immediately if the effective synchronous standby name is not the requested one."""
        request = self._request
        if request and name != request.name:
            self._wake.set()

    def observation(self) -> CommitObservation:
        """Return the requested commit mode, and the result and time of the last test commit."""
        request = self._request or _CommitModeRequest(False)
        return {"synchronous": request.synchronous, "waited": request.waited, "observed_at": request.observed_at}

    def findings(self) -> Iterator[Finding]:
        """Yield a finding if commits have not behaved as requested for some time."""
        request = self._request
        since = request.unmet_since if request else None
        if request is None or since is None or boot_time_s() - since < ALARM_DELAY_S:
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
        """Enforce the requested commit mode until :meth:`stop` is called.

        :param report: a callback that is told whether a test commit waited, while synchronous commits are requested.
        """
        self._report = report
        self._wake.wait()
        while not self._stopped:
            try:
                with (
                    translate_errors(_FAILED),
                    self._open("hsmx_cluster commit control") as connection,
                    closing(CommitProbe(self._open, connection)) as probe,
                ):
                    self._enforce_commit_mode(connection, probe)
            except ClusterError as error:
                self._trouble.failed(f"The commit mode is not checked: {error.message}")
                time.sleep(RETRY_INTERVAL_S)
                self._logins.begin_attempt_if_due(boot_time_s())
                self._wake.wait(self._logins.delay_s - RETRY_INTERVAL_S)
            self._wake.clear()
            if self._request is None and not self._stopped:
                self._wake.wait()

    def stop(self) -> None:
        self._stopped = True
        self.suspend()

    def _enforce_commit_mode(self, connection: Connection, probe: CommitProbe) -> None:
        """Enforce the commit mode, and return once no mode has been requested for a while.

        The short pause during a handover does not end this method.

        A test commit makes PostgreSQL rewrite its slots, which wears the disk of an idle gateway. Its result holds
        until something is committed or reloaded, so a test write to the disk suffices until then.
        """
        proven = None
        while not self._stopped:
            self._wake.clear()
            request = self._request
            if request is None:
                if not self._wake.wait(PROBE_INTERVAL_S):
                    return
                continue
            with suppress(_ModeRequestSuperseded):
                in_force = self._restore_standby_name(connection, request)
                if request.synchronous and request.is_new() and not in_force:
                    continue  # a busy server reloads late
                reloaded_at = fetch_first_value(connection, _RELOADED_AT)
                is_idle = proven == (request, reloaded_at, fetch_first_value(connection, _NEXT_TRANSACTION))
                if in_force and is_idle and run_test_on_server(connection, _TEST_WRITE):
                    self._record_test_commit(request, request.synchronous)
                    met = True
                elif in_force and request.synchronous:
                    met = self._check_test_commit_waits(probe, request)
                else:
                    met = self._check_commits_no_longer_wait(connection, probe, request)
                proven = (request, reloaded_at, fetch_first_value(connection, _NEXT_TRANSACTION)) if met else None
                self._logins.reset()
                self._trouble.over()
                self._wake.wait(PROBE_INTERVAL_S if met else RETRY_INTERVAL_S)

    def _restore_standby_name(self, connection: Connection, request: _CommitModeRequest) -> bool:
        """Restore the synchronous standby name if it was changed, and return whether it is in effect."""
        configured, in_force = commit_mode.read_standby_names(connection)
        if configured == in_force == request.name:
            request.set_at = None
            return True
        if request.synchronous and request.waited and in_force != request.name:
            self._record_test_commit(request, waited=False)
        if request.set_at is None or boot_time_s() - request.set_at >= RESTORE_INTERVAL_S:
            if request.set_at is None:
                log.warning("synchronous_standby_names is not as the cluster set it, and is put back")
            with self._lock_unless_superseded(request):
                self._set_standby_name(connection, request)
        deadline = boot_time_s() + RELOAD_TIMEOUT_S
        while in_force != request.name and boot_time_s() < deadline:
            time.sleep(QUICK_POLL_INTERVAL_S)
            configured, in_force = commit_mode.read_standby_names(connection)
        if configured == in_force == request.name:
            request.set_at = None
        return in_force == request.name

    def _set_standby_name(self, connection: Connection, request: _CommitModeRequest) -> None:
        request.set_at = boot_time_s()
        try:
            with translate_errors(_FAILED):
                commit_mode.set_standby_name(connection, request.name)
        except DatabaseFailure as error:
            self._refusals.failed(error.message)
        else:
            self._refusals.over()

    def _check_test_commit_waits(self, probe: CommitProbe, request: _CommitModeRequest) -> bool:
        """Return whether a test commit waited for the peer. A commit that is not confirmed in time is inconclusive."""
        for _ in range(MAX_PROBES):
            deadline = boot_time_s() + PROBE_TIMEOUT_S
            probe.start()
            while not probe.poll(POLL_INTERVAL_S if probe.seen_waiting else QUICK_POLL_INTERVAL_S):
                if probe.seen_waiting:
                    request.in_force.set()
                if request is not self._request or (probe.seen_waiting and boot_time_s() > deadline):
                    return False
            waited = probe.waited()
            if waited:
                request.in_force.set()
            if request.is_new() and not request.in_force.is_set():  # the checkpointer may not have read the name yet
                time.sleep(QUICK_POLL_INTERVAL_S)
            elif waited is not None:
                self._record_test_commit(request, waited)
                return waited
        return False

    def _check_commits_no_longer_wait(
        self, connection: Connection, probe: CommitProbe, request: _CommitModeRequest
    ) -> bool:
        """Cancel waiting commits until a test commit no longer waits; return whether the mode is as requested."""
        if request.synchronous:  # the standby name is not the cluster's, so no commit waits for the peer
            self._record_test_commit(request, waited=False)
        elif request.waited is None:
            time.sleep(RELOAD_TIMEOUT_S)  # the pause also frees the CPU for a takeover
        while True:
            try:
                with translate_errors(_FAILED):
                    probe.start()
                    while not probe.poll(POLL_INTERVAL_S, closely=not request.is_new()):
                        self._cancel_waiting_commits(connection, request)
            except DatabaseFailure:
                self._keep_cancelling_waiting_commits(connection, request, CANCEL_INTERVAL_S)
                raise
            if not probe.seen_waiting and probe.waited() is False:
                self._record_test_commit(request, waited=False)
                return not request.synchronous
            if not probe.seen_waiting:
                return False
            if not request.synchronous:
                self._record_test_commit(request, waited=True)
            self._keep_cancelling_waiting_commits(connection, request, CANCEL_INTERVAL_S)
            if self._restore_standby_name(connection, request) and request.synchronous:
                return False

    def _keep_cancelling_waiting_commits(
        self, connection: Connection, request: _CommitModeRequest, duration_s: float
    ) -> None:
        deadline = boot_time_s() + duration_s
        while boot_time_s() < deadline:
            self._cancel_waiting_commits(connection, request)
            time.sleep(POLL_INTERVAL_S)

    def _cancel_waiting_commits(self, connection: Connection, request: _CommitModeRequest) -> None:
        """Cancel the commits that have been waiting for the peer since the previous poll.

        Newer commits are left alone, because the cancellation might hit the session's next statement instead.
        """
        with self._lock_unless_superseded(request):
            if request.synchronous and commit_mode.read_standby_names(connection)[1] == request.name:
                return  # the name has taken effect meanwhile, so these commits must wait
            rows = connection.execute(_CANCEL, (self._waiting,), prepare=True).fetchall()
        self._waiting = [transaction for transaction, cancelled in rows if not cancelled]

    def _record_test_commit(self, request: _CommitModeRequest, waited: bool) -> None:
        with self._lock_unless_superseded(request):
            request.waited = waited
            request.observed_at = boot_time_s()
            if waited == request.synchronous:
                request.unmet_since = None
            elif request.unmet_since is None:
                request.unmet_since = request.observed_at
            if request.synchronous:
                self._report(waited)

    @contextmanager
    def _lock_unless_superseded(self, request: _CommitModeRequest) -> Iterator[None]:
        with self._lock:
            if request is not self._request:
                raise _ModeRequestSuperseded
            yield
