"""Periodic checks of the shared tables, for example after a migration.

Findings become alarms: a blocking one is critical. If the schemas fit, the passive gateway then fetches the rows of
new and changed tables (:mod:`..resync.new_tables`, :mod:`..verify.repair`).
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field

import psycopg
from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...core.logs import FailureLog
from ...errors import ClusterError, Finding, blocking_first
from ..api import CheckResult
from ..config import ReplicatorConfig
from ..postgres import disk_space
from ..postgres.apply_errors import find_apply_remedy, find_last_apply_error
from ..postgres.catalog import Name
from ..postgres.connections import Connection, connect, fetch_first_value, nonblocking_transaction, table
from ..postgres.failures import translate_errors
from ..prepare.table_checks import check_tables
from ..resync.new_tables import resync_recreated_tables, subscribe_new_tables
from ..scope.scope import Scope
from ..storage import migration_state
from ..streams import subscriptions
from ..streams.synced_tables import forget_unpublished_tables
from ..task import BackgroundTask
from ..verify.comparison import ComparedDatabases
from ..verify.repair import repair_redefined_tables
from .retained_wal import check_retained_wal
from .schema_comparison import compare_schemas

#: Maximum number of findings in one report. If many tables have the same problem, a few examples suffice.
MAX_FINDINGS = 60
#: How much of the server's log is searched for a worker's last error, in bytes.
MAX_LOG_BYTES = 64 * 1024
log = logging.getLogger(__name__)


@dataclass
class CheckReport:
    """The result of one run of the database checks.

    :param done: descriptions of the repairs that were made.
    """

    findings: list[Finding] = field(default_factory=list)
    done: list[str] = field(default_factory=list)


def check_database(
    connection: Connection, setup: ReplicatorConfig, declared: Scope, peer: Connection | None
) -> CheckReport:
    """Check this gateway's database, and compare its schema with the active gateway's.

    :param declared: all the tables that the host declares as shared. ``setup`` has those that can be shared now.
    :param peer: a connection to the active gateway's database, if this gateway is passive and can reach it.
    """
    result = CheckReport()
    with translate_errors(Sentence("The shared tables cannot be inspected")):
        if peer is not None:
            migration_state.exchange_migration_steps_with_peer(connection, peer)
        result.findings += migration_state.check_skipped_steps(connection, setup.name)
        result.findings += check_tables(connection, declared.shared_table_names(), declared)
        result.findings += (finding for finding in declared.findings if finding.blocking)
        result.findings += _check_uncopied_tables(connection, peer)
        result.findings += check_retained_wal(connection, setup)
        result.findings += disk_space.check_free_space(fetch_first_value(connection, "SHOW data_directory"))
    # During a pending migration the comparison is skipped, because another alarm already gives the remedy.
    if peer is not None and not migration_state.is_pending(connection, peer):
        forget_unpublished_tables(connection, peer)
        schema_findings = compare_schemas(connection, peer, setup.scope, setup.name, setup.peer_name)
        result.findings += schema_findings
        if not any(finding.blocking for finding in schema_findings):
            result.done += (
                resync_recreated_tables(connection, peer)
                or subscribe_new_tables(connection, peer, setup.scope)
                or repair_redefined_tables(ComparedDatabases(peer, connection, setup.scope, setup.node_id))
            )
    result.findings = blocking_first(result.findings)  # the first finding of each kind becomes the alarm
    return result


def _check_uncopied_tables(connection: Connection, peer: Connection | None) -> Iterator[Finding]:
    for subscription in subscriptions.PUBLICATIONS_OF:
        for name, copied in subscriptions.read_subscribed_tables(connection, subscription).items():
            if not copied and not (peer and _is_empty_on_peer(peer, name)):
                yield build_uncopied_tables_finding(name)


def _is_empty_on_peer(peer: Connection, name: Name) -> bool:
    """Return whether a table is seen to have no rows that a failover could miss."""
    with suppress(psycopg.Error), nonblocking_transaction(peer):
        return peer.execute(sql.SQL("SELECT FROM {} LIMIT 1").format(table(*name))).rowcount == 0
    return False


def build_uncopied_tables_finding(name: Name) -> Finding:
    return Finding(
        "table_copying",
        Sentence(
            "The new table %(name)s has not been copied yet. Its rows would be missing after a failover.",
            name=".".join(name),
        ),
        Sentence("Wait for the copy to finish. If it fails, another alarm shows the reason."),
        blocking=False,
    )


def read_last_worker_error(connection: Connection) -> str:
    """Return PostgreSQL's log message for the last failure of a replication worker, or "" if it cannot be read.

    No system catalog has this message. Without a log collector, the server's standard error is read if that is a file.
    """
    file = fetch_first_value(connection, "SELECT coalesce(pg_current_logfile(), '/proc/self/fd/2')")
    size = fetch_first_value(connection, "SELECT size FROM pg_stat_file(%s, true) WHERE NOT isdir", file)
    if not size:  # the log goes to a pipe, a socket or the journal
        return ""
    data = fetch_first_value(
        connection, "SELECT pg_read_binary_file(%s, %s, %s)", file, max(0, size - MAX_LOG_BYTES), MAX_LOG_BYTES
    )
    return find_last_apply_error(bytes(data).decode(errors="replace"))


class CheckTask(BackgroundTask[CheckResult]):
    """Runs the checks in the background, because the peer may be slow to answer."""

    def __init__(self, open_connection: Callable[[], Connection]) -> None:
        super().__init__("checks", CheckResult(number=0, findings=[], done=[], renew=False, error=""))
        self._result = self._idle
        self._open = open_connection
        self._number = 0
        self._peer_unreachable = FailureLog(log, "The other gateway's tables are compared again")

    def begin(self, setup: ReplicatorConfig, declared: Scope, peer_dsn: str) -> int:
        """Start the checks unless they are already running, and return the number that their report will have.

        :param peer_dsn: the DSN of the active gateway's database. An empty string skips the schema comparison.
        """
        if not self.under_way():
            self._number += 1
            self._result = self._state
            self._start(lambda: self._check(setup, declared, peer_dsn), **self._state)
        return self._number

    def _check(self, setup: ReplicatorConfig, declared: Scope, peer_dsn: str) -> None:
        with (
            translate_errors(Sentence("The shared tables cannot be inspected")),
            self._connect_to_peer(peer_dsn) or nullcontext() as peer,
            self._open() as connection,
        ):
            report = check_database(connection, setup, declared, peer)
            findings = [finding.as_dict() for finding in report.findings[:MAX_FINDINGS]]
            self._result = CheckResult(
                number=self._number, findings=findings, done=list(report.done), renew=False, error=""
            )
            failure = read_last_worker_error(connection) if peer_dsn else ""
            self._result |= {"failure": failure, "failure_remedy": find_apply_remedy(failure)}

    def _finish(self, **outcome: object) -> None:
        error = outcome.get("error")
        self._state = {**self._result, "error": error if isinstance(error, str) else "", "number": self._number}

    def _connect_to_peer(self, peer_dsn: str) -> Connection | None:
        if not peer_dsn:
            return None
        try:
            connection = connect(peer_dsn, "hsmx_cluster checks")
        except ClusterError as error:
            self._peer_unreachable.failed(f"The other gateway's tables are not compared: {error.message}")
            return None
        self._peer_unreachable.over()
        return connection
