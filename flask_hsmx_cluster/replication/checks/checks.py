"""Periodic checks of the shared tables, for example after a migration.

Findings become alarms: a blocking one is critical.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import dataclass, field, replace

from psycopg import sql

from ...core.i18n.sentence import Sentence, join_sentences
from ...core.logs import FailureLog
from ...errors import ClusterError, Finding, blocking_first
from ..api import CheckResult
from ..config import ReplicatorConfig
from ..postgres import disk_space, owner_rights
from ..postgres.catalog import (
    Name,
    SchemaMismatch,
    SharedTable,
    describe_local_copies_of_peer_tables,
    read_published_tables,
    read_shared_tables,
)
from ..postgres.connections import (
    Connection,
    connect,
    fetch_first_value,
    find_apply_remedy,
    find_last_apply_error,
    translate_errors,
)
from ..postgres.names import PUBLICATIONS, SCHEMA
from ..postgres.row_sql import SharedRowsSql
from ..prepare import access, table_checks
from ..prepare.table_checks import check_tables
from ..resync.verify import ComparedDatabases
from ..scope.scope import Scope
from ..scope.table_schema import compare_layouts
from ..storage import archived_copies, migration_state
from ..streams import subscriptions, synced_tables
from ..task import BackgroundTask
from .repair import repair_redefined_tables

#: Warning and alarm thresholds, as fractions of the maximum WAL that is retained for an absent peer.
WAL_WARNING_FRACTION = 0.4
WAL_CRITICAL_FRACTION = 0.8
#: Maximum number of findings in one report. If many tables have the same problem, a few examples suffice.
MAX_FINDINGS = 60
#: How much of the server's log is searched for a worker's last error, in bytes.
MAX_LOG_BYTES = 64 * 1024
_SLOTS = b"""
SELECT coalesce(wal_status, ''), safe_wal_size,
       (SELECT setting::bigint * 1024 * 1024 FROM pg_settings WHERE name = 'max_slot_wal_keep_size')
FROM pg_replication_slots WHERE slot_name = ANY(%s)
"""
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
        result.findings += _check_uncopied_tables(connection)
        result.findings += _check_retained_wal(connection, setup)
        result.findings += disk_space.check_free_space(fetch_first_value(connection, "SHOW data_directory"))
    # During a pending migration the comparison is skipped, because another alarm already gives the remedy.
    if peer is not None and not migration_state.is_pending(connection, peer):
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


# The schema --------------------------------------------------------------------------------------------------------


def compare_schemas(connection: Connection, peer: Connection, scope: Scope, name: str, peer_name: str) -> list[Finding]:
    """On the passive gateway, return how its shared tables differ from those of the active gateway.

    :param peer: a connection to the active gateway's database.
    """
    with translate_errors(Sentence("The tables of the two gateways cannot be compared")):
        sent = read_published_tables(peer, PUBLICATIONS, scope)
        declared = {(table.schema, table.table): table for table in table_checks.build_table_specs(scope)}
        local_tables = [declared.get((table.schema, table.table), replace(table, columns=None)) for table in sent]
        return compare_layouts(
            table_checks.read_layouts(peer, sent), table_checks.read_layouts(connection, local_tables), peer_name, name
        )


def require_compatible_schema(
    connection: Connection, peer: Connection, scope: Scope, name: str, peer_name: str
) -> None:
    """Check that this gateway can store the active gateway's rows, before replication starts.

    :raises SchemaMismatch: the rows cannot be stored. The error gives the reason and the remedy.
    """
    migration_state.require_same_revision(connection, peer, name, peer_name)
    blocking = [finding for finding in compare_schemas(connection, peer, scope, name, peer_name) if finding.blocking]
    if blocking:
        more = Sentence("Similar findings: %(n)s.", n=len(blocking) - 1) if len(blocking) > 1 else ""
        raise SchemaMismatch(join_sentences([blocking[0].text, more]), blocking[0].remedy)


def resync_recreated_tables(connection: Connection, peer: Connection) -> list[str]:
    """Mark the tables that the active gateway has recreated under the same name, so that a resync copies them.

    :func:`subscribe_new_tables` must not run meanwhile, or both would copy the rows of a new table.

    :return: descriptions of the actions taken.
    """
    if not all(stream.enabled for stream in subscriptions.read_subscription_states(connection)):
        return []  # a rejoin is running or pending
    names = synced_tables.mark_recreated_tables(connection, read_shared_tables(peer, PUBLICATIONS).values())
    return (
        [Sentence("Recreated on the active gateway and copied again: %(tables)s", tables=", ".join(names))]
        if names
        else []
    )


def subscribe_new_tables(connection: Connection, peer: Connection, scope: Scope) -> list[str]:
    """Subscribe to newly shared tables, which PostgreSQL ignores until the subscription is refreshed.

    Their local rows are archived first, as in the initial copy.

    :return: descriptions of the actions taken.
    """
    done: list[str] = []
    for stream in subscriptions.read_subscription_states(connection):
        subscribed = subscriptions.read_subscribed_tables(connection, stream.name)
        sent = read_shared_tables(peer, subscriptions.PUBLICATIONS_OF[stream.name])
        new = [table for name, table in sent.items() if name not in subscribed]
        if not stream.enabled or not new or not all(_is_table_shared(scope, table) for table in new):
            continue
        if not any(
            still.name == stream.name and still.enabled for still in subscriptions.read_subscription_states(connection)
        ):
            continue  # this gateway is leaving: every table looks new to a subscription that was dropped
        with translate_errors(Sentence("Replication of newly shared tables cannot be started")):
            for table in describe_local_copies_of_peer_tables(connection, new).values():
                archive_and_clear_table(connection, table)
            access.grant_apply_privileges(connection)
            connection.execute(
                sql.SQL("ALTER SUBSCRIPTION {} REFRESH PUBLICATION WITH (copy_data = true)").format(
                    sql.Identifier(stream.name)
                )
            )
            synced_tables.record_synced_tables(connection, new)
        done.append(
            Sentence("Newly shared and being copied: %(tables)s", tables=", ".join(table.name for table in new))
        )
    return done


def _is_table_shared(scope: Scope, wanted: SharedTable) -> bool:
    if wanted.schema == SCHEMA:
        return True  # a newer version of this extension publishes an additional table
    table_scope = scope.find(wanted.schema, wanted.name)
    return table_scope is not None and table_scope.kind != "local"


def archive_and_clear_table(connection: Connection, table: SharedTable) -> None:
    """Delete a table's shared rows, if it has any. The name of its archived copy begins with the transaction's time."""
    rows = SharedRowsSql(table)
    with owner_rights.transaction(connection, as_replica=True) as owners:
        owner = owners.of(table.oid)
        if not owner.execute(sql.SQL("{} LIMIT 1").format(rows.select(()))):
            return
        archived_copies.archive_tables(
            connection, [(table.schema, table.name)], archived_copies.make_timestamp(connection)
        )
        owner.execute(sql.SQL("DELETE FROM {} WHERE {}").format(table.only, rows.condition))


def _check_uncopied_tables(connection: Connection) -> Iterator[Finding]:
    for subscription in subscriptions.PUBLICATIONS_OF:
        for name, copied in subscriptions.read_subscribed_tables(connection, subscription).items():
            if not copied:
                yield build_uncopied_tables_finding(name)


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


# Disk space --------------------------------------------------------------------------------------------------------


def _check_retained_wal(connection: Connection, setup: ReplicatorConfig) -> Iterator[Finding]:
    """Check whether the WAL retained for the peer is near its limit."""
    names = [
        subscriptions.get_slot_name(name, setup.peer_id) for name in subscriptions.list_subscription_names(setup.scope)
    ]
    for status, left, max_bytes in connection.execute(_SLOTS, (names,)).fetchall() if setup.peer_id else ():
        if finding := build_wal_finding(status, left, max_bytes, setup.peer_name):
            yield finding
            return


def build_wal_finding(status: str, left: int | None, max_bytes: int, peer_name: str) -> Finding | None:
    """Return the finding about the WAL retained for the peer, if any.

    :param left: how many more bytes of WAL may be written, or None if there is no limit.
    :param max_bytes: the value of ``max_slot_wal_keep_size``, in bytes.
    """
    if status == "lost":
        return Finding(
            "wal_kept",
            Sentence("The changes kept for %(peer_name)s exceeded the limit and were dropped.", peer_name=peer_name),
            Sentence(
                "Bring %(peer_name)s back online. Its tables are then compared and resynced automatically.",
                peer_name=peer_name,
            ),
        )
    if left is None or max_bytes <= 0:
        return None
    used = 1 - max(0, left) / max_bytes
    if used < WAL_WARNING_FRACTION:
        return None
    return Finding(
        "wal_kept",
        Sentence(
            "The changes kept for %(peer_name)s use %(used)s of the limit of %(mb)s MB.",
            peer_name=peer_name,
            used=f"{used:.0%}",
            mb=max_bytes // 10**6,
        ),
        Sentence(
            "Bring %(peer_name)s back online soon. Beyond the limit (max_slot_wal_keep_size) it needs a full resync.",
            peer_name=peer_name,
        ),
        blocking=used >= WAL_CRITICAL_FRACTION,
    )


# Why a worker ended --------------------------------------------------------------------------------------------------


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

    def begin(self, setup: ReplicatorConfig, declared: Scope, peer_here: str) -> int:
        """Start the checks unless they are already running, and return the number that their report will have.

        :param peer_here: the DSN of the active gateway's database. An empty string skips the schema comparison.
        """
        if not self.under_way():
            self._number += 1
            self._result = self._state
            self._start(lambda: self._check(setup, declared, peer_here), **self._state)
        return self._number

    def _check(self, setup: ReplicatorConfig, declared: Scope, peer_here: str) -> None:
        with (
            translate_errors(Sentence("The shared tables cannot be inspected")),
            self._connect_to_peer(peer_here) or nullcontext() as peer,
            self._open() as connection,
        ):
            report = check_database(connection, setup, declared, peer)
            findings = [finding.as_dict() for finding in report.findings[:MAX_FINDINGS]]
            self._result = CheckResult(
                number=self._number, findings=findings, done=list(report.done), renew=False, error=""
            )
            failure = read_last_worker_error(connection) if peer_here else ""
            self._result |= {"failure": failure, "failure_remedy": find_apply_remedy(failure)}

    def _finish(self, **outcome: object) -> None:
        error = outcome.get("error")
        self._state = {**self._result, "error": error if isinstance(error, str) else "", "number": self._number}

    def _connect_to_peer(self, peer_here: str) -> Connection | None:
        if not peer_here:
            return None
        try:
            connection = connect(peer_here, "hsmx_cluster checks")
        except ClusterError as error:
            self._peer_unreachable.failed(f"The other gateway's tables are not compared: {error.message}")
            return None
        self._peer_unreachable.over()
        return connection
