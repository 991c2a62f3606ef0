"""Detects that this gateway's database has been replaced, so that its data is not trusted as before.

A major upgrade, a restore or a new ``initdb`` voids all slots, WAL positions and oids, and may have lost rows. The
database cannot detect that itself. So a *census* in the state directory has its fingerprint and names the shared
tables that had rows. A snapshot has the same fingerprint, but its WAL ends before what the peer has received.

A replaced database is not promoted and counts as a fault, so the peer takes over and this gateway copies its rows.
If the peer does not take over, a database that still has its rows continues. One that has lost rows never does.
The peer then returns to a database that may lack some of its rows, and quarantines them.
"""

import json
import logging
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from psycopg import sql
from psycopg.errors import LockNotAvailable, UndefinedTable

from ...core import values
from ...core.decision.health import DATABASE_GRACE_S
from ...core.i18n.sentence import Sentence
from ...core.linux import file_io
from ...core.linux.clock import boot_time_s
from ...core.logs import FailureLog
from ...errors import cause_of
from ..config import ReplicatorConfig
from ..postgres import identity, owner_rights
from ..postgres.connections import Connection, connect, fetch_first_value, nonblocking_transaction
from ..postgres.failures import DatabaseFailure
from ..prepare import row_counts, table_checks
from ..sequences.sequences import SharedSequences
from ..storage import schema
from ..streams import slots, subscriptions
from . import commit_mode, timelines, write_fence
from .condition import CENSUS_FILE, RESTORED, UNPROVEN, DatabaseCondition

log = logging.getLogger(__name__)
#: How long an active gateway with a restored database waits for the peer to take over, in seconds.
TAKEOVER_TIMEOUT_S: Final = DATABASE_GRACE_S + 5
_RESTORING: Final = """SELECT min(pid) FROM pg_stat_activity
WHERE datname = current_database() AND application_name IN ('pg_restore', 'psql')
    AND (state <> 'idle' OR state_change > now() - interval '2 s')"""
_VOID_POSITIONS: Final = b"""
UPDATE hsmx_cluster.node SET fork_lsn = NULL, fork_bulk_lsn = NULL, own_lsn = NULL;
DELETE FROM hsmx_cluster.life;
DELETE FROM hsmx_cluster.paused;
DELETE FROM hsmx_cluster.followed;
DELETE FROM hsmx_cluster.dirty_key;
DELETE FROM hsmx_cluster.publication_row;
DELETE FROM hsmx_cluster.publication_gap
"""
_VOID_PEER_POSITIONS: Final = b"""
UPDATE hsmx_cluster.node SET fork_lsn = NULL, fork_bulk_lsn = NULL;
UPDATE hsmx_cluster.life SET follower_lsn = '0/0';
DELETE FROM hsmx_cluster.followed
"""
#: Replaces the fingerprint in the census once a restored snapshot is detected, so that the two no longer match.
_SNAPSHOT: Final = "snapshot"
_INCARNATIONS: Final = b"SELECT incarnation FROM hsmx_cluster.incarnation"
_SET_JOINED: Final = b"UPDATE hsmx_cluster.node SET joined_system = %s"


@dataclass(frozen=True)
class DatabaseRecord:
    """The details of the database that are stored outside of it, to detect its replacement.

    :param populated: the quoted names of the shared tables that had rows.
    """

    node_id: str
    fingerprint: str
    populated: tuple[str, ...] = ()


class DatabaseReplacementDetector:
    """Detects that the database was replaced or restored. A replaced database needs a new replicator process."""

    def __init__(self) -> None:
        self.replaced = False  #: the database was replaced while this process was running
        self._condition = DatabaseCondition.SOUND
        self._available = True
        # The stored record of the database; None until the database is identified.
        self._census: DatabaseRecord | None = None
        self._stored: DatabaseRecord | None = None
        self._state_dir = ""
        self._received: timelines.RunPosition | None = None
        self._waiting_since: float | None = None
        self._trouble = FailureLog(log, "The census of the database is stored again")

    @property
    def condition(self) -> DatabaseCondition:
        """The last known condition of the database. Reading it never blocks."""
        return self._condition if self._available else DatabaseCondition.UNAVAILABLE

    def connect(self, dsn: str, name: str) -> Connection:
        """Open a session in this gateway's database.

        :raises DatabaseFailure: the login is refused, or the database has been replaced.
        """
        try:
            connection = connect(dsn, name, quiet=True)
        except DatabaseFailure:
            self._available = False
            raise
        try:
            self._require_same_database(connection)
        except Exception:
            connection.close()
            raise
        self._available = True
        return connection

    def note_received(self, position: timelines.RunPosition) -> None:
        """Remember up to which LSN the peer has this database's WAL. A restart before that LSN reveals a snapshot."""
        self._received = position

    def _require_same_database(self, connection: Connection) -> None:
        if self._census and self._received and timelines.has_restarted_before(connection, self._received):
            # Forget which tables had rows. One that was still empty in the snapshot must not count as lost, because
            # this gateway may have to continue alone, as a standalone one would.
            self._store(replace(self._census, fingerprint=_SNAPSHOT, populated=()))
        census = self._census
        if census is not None and identity.read_fingerprint(connection) != census.fingerprint:
            self.replaced = True
            self._available = False
            raise DatabaseFailure(
                Sentence("The database has been replaced."), Sentence("The gateway retries automatically.")
            )

    # -- set-up -------------------------------------------------------------------------------------------------

    def inspect(self, setup: ReplicatorConfig) -> None:
        """Detect a replaced database, record its condition and reset its replication state.

        Call this before any promotion.

        :raises DatabaseFailure: the database does not answer, or is still being restored.
        """
        if self._census is not None:
            return
        self._stored = _load_database_record(setup)
        with self.connect(setup.dsn, "hsmx_cluster agent") as connection:
            census = self._stored or DatabaseRecord(setup.node_id, identity.read_recorded_fingerprint(connection))
            if census.fingerprint not in ("", identity.read_fingerprint(connection)):
                self._available = False
                if obstacle := _detect_unfinished_restore(connection, setup):
                    # Without this reset, commits in the replaced database would wait for the peer forever.
                    commit_mode.set_standby_name(connection, "")
                    raise obstacle
                _adopt_replaced_database(connection, setup, census)
                self._available = True
            if schema.installed(connection):
                self.bind(connection, setup)

    def bind(self, connection: Connection, setup: ReplicatorConfig) -> None:
        """Remember the connected database, and refuse any other from now on.

        The cluster's schema must already exist.
        """
        self._condition = _read_stored_condition(connection)
        populated = self._stored.populated if self._stored else ()
        self._state_dir = setup.state_dir
        self._store(DatabaseRecord(setup.node_id, identity.read_fingerprint(connection), populated))

    def release(self) -> None:
        """Forget the database, because this gateway leaves its cluster."""
        self._census = self._received = None
        self._condition = DatabaseCondition.SOUND

    # -- periodic work ------------------------------------------------------------------------------------------

    def poll(self, connection: Connection) -> DatabaseCondition:
        """Return the database's current condition. The condition changes when an initial copy ends."""
        self._available = not self.replaced
        if self._condition is not DatabaseCondition.SOUND:
            self._condition = _read_stored_condition(connection)
        return self.condition

    def record_nonempty_tables(self, connection: Connection, setup: ReplicatorConfig) -> None:
        """Record which shared tables have rows. The record is left unchanged while the data is incomplete."""
        self._require_same_database(connection)
        if self._census is None:
            return
        names = [sql.Identifier(table.schema, table.table).as_string(connection) for table in setup.scope.shared()]
        with suppress(LockNotAvailable, UndefinedTable), nonblocking_transaction(connection):  # a migration is running
            populated = row_counts.find_nonempty_tables(connection, names)
            if _read_stored_condition(connection) is DatabaseCondition.SOUND and not _is_initial_copy_running(
                connection
            ):
                self._store(replace(self._census, populated=populated))

    def _store(self, census: DatabaseRecord) -> None:
        self._census = census
        if census == self._stored or not self._state_dir:
            return
        try:
            file_io.write(Path(self._state_dir, CENSUS_FILE), json.dumps(values.write(census)))
        except OSError as error:
            self._trouble.failed(f"The census of the database cannot be stored: {cause_of(error)}")
        else:
            self._stored = census
            self._trouble.over()

    # -- trusting a restored database ---------------------------------------------------------------------------

    def accept_restored_database_if_due(self, connection: Connection, setup: ReplicatorConfig) -> None:
        """On the active gateway: accept a restored database once the peer has had its time to take over."""
        if self._condition not in RESTORED:
            return
        now = boot_time_s()
        if self._waiting_since is None:
            self._waiting_since = now
        if now - self._waiting_since < TAKEOVER_TIMEOUT_S or self.poll(connection) not in RESTORED:
            return
        if _is_initial_copy_running(connection):  # a copy has begun, so the restored rows are already archived
            return
        log.warning("The other gateway has not taken over. This gateway continues with its restored database")
        SharedSequences(connection, setup.scope).move(connection)
        self._record_source_database_id(connection, setup.peer.system if setup.peer else "")

    def cancel_takeover_wait(self) -> None:
        """Stop waiting for the peer's takeover, because this gateway is no longer active."""
        self._waiting_since = None

    def request_rejoin_if_ahead_of_peer(self, connection: Connection, peer_system: str) -> None:
        """Request a rejoin instead of an initial copy if this database may have newer writes than the peer.

        The rejoin quarantines those writes.
        """
        if self._condition is DatabaseCondition.RESTORED_AHEAD:
            self._record_source_database_id(connection, peer_system)

    def _record_source_database_id(self, connection: Connection, peer_system: str) -> None:
        # Once any value is stored here, a missing slot is not recreated, so the rejoin can detect lost changes.
        connection.execute(_SET_JOINED, (peer_system or "0",))
        self._condition = DatabaseCondition.SOUND


def prepare_rejoin_with_replaced_peer(own: Connection, peer: Connection, peer_system: str) -> None:
    """Prepare a rejoin if the peer has taken over with a replaced database.

    An initial copy would archive the rows that the peer lacks, without any alarm. A rejoin quarantines those rows
    instead. The rejoin also compares each table that the peer has not copied from here, because the peer may have an
    older dump.
    """
    joined = fetch_first_value(own, "SELECT joined_system FROM hsmx_cluster.node")
    if joined in (None, peer_system, *UNPROVEN) or _is_initial_copy_running(own):
        return
    # The database belongs to another cluster.
    if set(own.execute(_INCARNATIONS)).isdisjoint(peer.execute(_INCARNATIONS)):
        return
    log.info("The other gateway's database has been replaced. Rows that it lacks go to quarantine")
    subscriptions.drop_local_subscriptions(own)
    with own.transaction():
        own.execute(_VOID_PEER_POSITIONS)
        own.execute(_SET_JOINED, (peer_system,))


def _load_database_record(setup: ReplicatorConfig) -> DatabaseRecord | None:
    """Return the stored record of this node's database."""
    if not setup.state_dir:
        return None
    try:
        census = values.read(DatabaseRecord, json.loads(Path(setup.state_dir, CENSUS_FILE).read_bytes()))
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        log.warning("The census of the database cannot be read, and is taken anew: %s", cause_of(error))
        return None
    return census if census.node_id == setup.node_id else None


def _detect_unfinished_restore(connection: Connection, setup: ReplicatorConfig) -> DatabaseFailure | None:
    """Return evidence that a restore is still running. Creating the cluster's objects would make it fail."""
    if pid := fetch_first_value(connection, _RESTORING):
        return DatabaseFailure(
            Sentence("The database has been replaced, and session %(pid)s may still be restoring it.", pid=str(pid)),
            Sentence("Wait for the restore to finish, or end that session."),
        )
    shares_tables = any(setup.scope.shared()) or any(setup.scope.sharing_patterns())
    if shares_tables and not any(table_checks.restrict_scope_to_existing_tables(connection, setup.scope).shared()):
        return DatabaseFailure(
            Sentence("The database has been replaced, and has none of the shared tables."),
            Sentence("Run the firmware's migration (for example: flask db upgrade)."),
        )
    return None


def _adopt_replaced_database(connection: Connection, setup: ReplicatorConfig, census: DatabaseRecord) -> None:
    """Record a replaced database and its condition, and drop what referred to the former database. Idempotent."""
    condition = _assess_database_condition(connection, setup, census)
    log.warning("The database is not the one that this gateway had. Its condition: %s", condition)
    with connection.transaction():
        if not schema.read_node_id(connection):  # a schema that was restored without rows has no version record
            schema.remove(connection)
        schema.install(connection, setup.node_id, setup.peer_id)
        identity.renew_identity(connection)
        write_fence.revoke_lease(connection)
        connection.execute(_VOID_POSITIONS)
        connection.execute(_SET_JOINED, (condition.value if setup.peer else None,))
    subscriptions.drop_local_subscriptions(connection)
    slots.drop_all_slots(connection)


def _assess_database_condition(
    connection: Connection, setup: ReplicatorConfig, census: DatabaseRecord
) -> DatabaseCondition:
    if schema.read_node_id(connection) != setup.node_id or _is_initial_copy_running(connection):
        return DatabaseCondition.LOST
    owner_rights.install(connection)  # the dump may come from an older version
    if emptied := set(census.populated) - set(row_counts.find_nonempty_tables(connection, census.populated)):
        log.error("These shared tables have lost their rows: %s", ", ".join(sorted(emptied)))
        return DatabaseCondition.LOST
    if (earlier := _read_stored_condition(connection)) is not DatabaseCondition.SOUND:
        return earlier
    if census.fingerprint == _SNAPSHOT:
        return DatabaseCondition.RESTORED
    # A subscription or a synchronous standby name that survived the upgrade shows that the peer had all rows.
    peer_had_all = subscriptions.read_subscription_states(connection) or commit_mode.read_configured_standby_name(
        connection
    )
    return DatabaseCondition.RESTORED if peer_had_all else DatabaseCondition.RESTORED_AHEAD


def _read_stored_condition(connection: Connection) -> DatabaseCondition:
    joined = fetch_first_value(connection, "SELECT joined_system FROM hsmx_cluster.node")
    return DatabaseCondition(joined) if joined in UNPROVEN else DatabaseCondition.SOUND


def _is_initial_copy_running(connection: Connection) -> bool:
    return bool(fetch_first_value(connection, "SELECT copying FROM hsmx_cluster.node"))
