"""Checks that PostgreSQL is still set up as the cluster needs. It repairs what it can, and reports the rest.

This thread of the replicator process looks at settings, roles, ``pg_hba.conf``, certificates and logins. Its findings
become alarms, and one of the passive gateway's readiness checks (:mod:`..in_agent.server_proofs`).
"""

import logging
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from psycopg import OperationalError, sql

from ...core.backoff import Backoff
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.logs import FailureLog
from ...errors import ClusterError, Finding, blocking_first
from ..api import LastAuditResult
from ..config import PeerDatabase, ReplicatorConfig
from ..failover.continuity import DatabaseReplacementDetector
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.failures import translate_errors
from ..postgres.names import PEER_ROLE
from ..prepare import access, drift, requirements
from ..prepare.host_login import HostLogin
from ..prepare.prepare import Change, create_roles

log = logging.getLogger(__name__)
#: Seconds between audits, normally and at first while a problem exists. A configuration reload also starts an audit.
AUDIT_INTERVAL_S: Final = 15.0
RETRY_INTERVAL_S: Final = 3.0
#: Interval of the test logins, in seconds.
LOGIN_INTERVAL_S: Final = 25.0
#: Delay of the alarm that a login fails, in seconds. The peer's audit may repair the login meanwhile.
LOGIN_ALARM_DELAY_S: Final = 20.0
_FAILED: Final = Sentence("PostgreSQL's settings cannot be checked")
_PEER_LOGIN_VERSION: Final = """SELECT md5(concat(oid, rolpassword, rolvaliduntil, rolconnlimit,
    has_database_privilege(oid, current_database(), 'CONNECT'))) FROM pg_authid WHERE rolname = %s"""
_PEER_STREAMS: Final = "SELECT EXISTS (SELECT FROM pg_stat_replication WHERE usename = %s AND state = 'streaming')"


class ServerAudit:
    """A thread that checks and repairs PostgreSQL's configuration while the gateway is in a cluster.

    :param open_own: opens a session with the given name in this gateway's database.
    :param open_peer: logs in to the peer's database as a subscription does.
    :param continuity: records with each audit which tables have rows.
    :ivar result: the first problem that the last audit found, and the time of that audit.
    """

    def __init__(
        self,
        open_own: Callable[[str], Connection],
        open_peer: Callable[[], Connection],
        continuity: DatabaseReplacementDetector,
    ) -> None:
        self._continuity = continuity
        self._open_own = open_own
        self._open_peer = open_peer
        # This lock is held during an audit, so that no audit runs while the server is being set up.
        self._lock = threading.Lock()
        self._wake = threading.Event()
        self._setup: ReplicatorConfig | None = None
        self._connection: Connection | None = None
        self._host_login = HostLogin("")
        self._findings: list[Finding] = []
        self.result = LastAuditResult(problem="", observed_at=None)
        self._reloaded_at = ""
        self._peer_login_version = ""
        self._login_due_at = 0.0
        self._login_failing_since: float | None = None
        self._login_findings: list[Finding] = []
        self._trouble = FailureLog(log, "PostgreSQL's settings are checked again")

    def suspend(self) -> None:
        """Wait for a running audit to end, and start no new audits."""
        with self._lock:
            self._setup = None
            if self._connection is not None:
                self._connection.close()

    def resume(self, connection: Connection, setup: ReplicatorConfig) -> None:
        """Resume the audits after the server has been set up."""
        self._peer_login_version = fetch_first_value(connection, _PEER_LOGIN_VERSION, PEER_ROLE)
        self._host_login = HostLogin(setup.host_url)
        self._setup = setup
        self._wake.set()

    def wake(self) -> None:
        """Start the next audit immediately."""
        self._wake.set()

    def audit_if_config_reloaded(self, reloaded_at: str) -> None:
        """Audit at once if the server has loaded its configuration again."""
        if reloaded_at != self._reloaded_at:
            self._reloaded_at = reloaded_at
            self._host_login.inconclusive = False
            self._wake.set()

    def findings(self) -> list[Finding]:
        return [*self._findings, *self._login_findings]

    def run(self) -> None:
        """Audit the PostgreSQL server periodically until the process ends."""
        retries = Backoff(RETRY_INTERVAL_S, AUDIT_INTERVAL_S)
        while True:
            if self.result["problem"] or self._login_failing_since is not None:
                retries.begin_attempt_if_due(boot_time_s())
            else:
                retries.reset()
            self._wake.wait(retries.delay_s or AUDIT_INTERVAL_S)
            self._wake.clear()
            try:
                self.audit()
                self.check_logins()
            except Exception as error:
                self._trouble.failed(f"The audit has failed: {error}", unexpected=not isinstance(error, ClusterError))
            else:
                self._trouble.over()

    def audit(self) -> None:
        """Audit the server once.

        :raises DatabaseFailure: the server does not answer.
        """
        with self._lock, translate_errors(_FAILED):
            if self._setup is None:
                return
            if self._connection is None or not _is_alive(self._connection):
                self._connection = self._open_own("hsmx_cluster audit")
            self._continuity.record_nonempty_tables(self._connection, self._setup)
            self._findings = blocking_first(self._collect_findings(self._connection, self._setup))
            problem = next((finding.text for finding in self._findings if finding.blocking), "")
            self.result = LastAuditResult(problem=problem, observed_at=boot_time_s())

    def _collect_findings(self, connection: Connection, setup: ReplicatorConfig) -> Iterator[Finding]:
        if obstacles := [*drift.check_config_files(connection), *drift.check_alter_system_is_allowed(connection)]:
            yield from obstacles
        else:
            yield from _repair(connection, lambda: drift.restore_settings(connection, setup.listen))
            # These findings do not block a failover: replication still works, or another alarm reports its failure.
            yield from (replace(finding, blocking=False) for finding in requirements.check_settings(connection))
        yield from _repair(connection, lambda: _restore_roles(connection))
        if errors := list(drift.check_hba_file(connection)):
            yield from errors
        elif peer := setup.peer:
            yield from _repair(connection, lambda: self._restore_peer_access(connection, peer))
        else:
            yield from _repair(connection, lambda: _restore_hba_block(connection, ()))
        yield from drift.check_certificate_files(connection)
        yield from drift.check_settings_that_hinder_writes(connection, self._host_login.role)
        yield from self._host_login.findings()
        yield from requirements.check_durability(connection)
        yield from requirements.warn_if_server_version_untested(connection)

    def _restore_peer_access(self, connection: Connection, peer: PeerDatabase) -> list[str]:
        restored = _restore_hba_block(connection, [*peer.addresses, *peer.former])
        if peer.certificate:
            access.pin_certificate(connection, peer.certificate)
        if fetch_first_value(connection, _PEER_LOGIN_VERSION, PEER_ROLE) != self._peer_login_version:
            unlimited = sql.SQL("ALTER ROLE {} CONNECTION LIMIT -1 VALID UNTIL 'infinity'")
            connection.execute(unlimited.format(sql.Identifier(PEER_ROLE)))
            access.set_password(connection, PEER_ROLE, peer.own_password)
            access.grant_peer_privileges(connection)
            self._peer_login_version = fetch_first_value(connection, _PEER_LOGIN_VERSION, PEER_ROLE)
            restored.append(f"the login of {PEER_ROLE}")
        return restored

    def check_logins(self) -> None:
        """Test the database logins that are not currently in use, if the test is due."""
        now = boot_time_s()
        if self._setup is None or now < self._login_due_at:
            return
        problem = self._test_database_logins()
        if problem is None:
            self._login_due_at = now + LOGIN_INTERVAL_S
            self._login_failing_since = None
            self._login_findings = []
        elif self._login_failing_since is None:
            self._login_failing_since = now
        elif now - self._login_failing_since >= LOGIN_ALARM_DELAY_S:
            self._login_findings = [problem]

    def _test_database_logins(self) -> Finding | None:
        try:
            with translate_errors(_FAILED), self._open_own("hsmx_cluster audit") as connection:
                followed = fetch_first_value(connection, _PEER_STREAMS, PEER_ROLE)
        except ClusterError as error:
            text = Sentence("The agent cannot open a new session. %(why)s", why=error.message)
            return Finding("database_login", text, error.remedy)
        try:
            if followed:  # the test is needless if this gateway is passive and logged in, or if the peer is unreachable
                self._open_peer().close()
        except ClusterError as error:
            return Finding(
                "database_login",
                Sentence(
                    "This gateway could not replicate from the other one after a failover. %(why)s", why=error.message
                ),
                Sentence("Check the alarms, the firewall and the PostgreSQL log of the passive gateway."),
                blocking=False,
            )
        return None


def _is_alive(connection: Connection) -> bool:
    """Return whether a session still works. The driver learns of the server's restart only when it sends something."""
    with suppress(OperationalError):
        connection.execute("SELECT")
    return not connection.closed


def _restore_hba_block(connection: Connection, peer_addresses: Sequence[str]) -> list[str]:
    was_changed = access.restore_hba_block(connection, access.parse_addresses(peer_addresses))
    return ["the block in pg_hba.conf"] if was_changed else []


def _restore_roles(connection: Connection) -> list[str]:
    changes: list[Change] = []
    create_roles(connection, changes)
    return [change.what for change in changes]


def _repair(connection: Connection, restore: Callable[[], list[str]]) -> Iterator[Finding]:
    """Call ``restore`` and log what it has restored. Yield a finding if it fails."""
    try:
        with translate_errors(Sentence("A change to PostgreSQL cannot be undone")):
            restored = restore()
    except ClusterError as error:
        if connection.closed:
            raise
        yield Finding("database_configuration", error.message, error.remedy)
    else:
        if restored:
            log.warning("Somebody has changed PostgreSQL. Put back: %s", "; ".join(restored))
