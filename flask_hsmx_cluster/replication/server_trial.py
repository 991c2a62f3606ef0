"""A smoke test for a PostgreSQL version with which this package has not been tested.

It runs the cluster's own SQL with a temporary slot and in a transaction that is rolled back, so nothing stays behind.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from psycopg import errors
from psycopg.conninfo import make_conninfo

from ..core.i18n.sentence import Sentence
from ..errors import Finding
from .checks.stream_monitor import StreamMonitor
from .config import ReplicatorConfig
from .failover import commit_mode, follower_monitor, promotion, timelines, write_fence
from .postgres.connections import Connection, fetch_first_value
from .postgres.failures import DatabaseFailure, translate_errors
from .postgres.names import PUBLICATIONS
from .scope.scope import Scope, TableScope
from .sequences.sequences import SharedSequences
from .storage import schema
from .storage.quarantine_store import build_slot_peek_query
from .streams import publications, subscriptions

_NODE_ID: Final = "0" * 32
_SCOPE: Final = Scope((TableScope("hsmx_trial", "sale", "shared"),))
_TABLE: Final = "CREATE SCHEMA hsmx_trial; CREATE TABLE hsmx_trial.sale (id serial PRIMARY KEY)"
_SLOT: Final = (
    "SELECT lsn::text FROM pg_create_logical_replication_slot('trial_' || pg_backend_pid(), 'pgoutput', true)"
)


def try_server(connection: Connection) -> Iterator[Finding]:
    """Yield a finding if the server refuses something that the cluster needs.

    :param connection: a superuser's connection to a prepared server.
    """
    version = connection.info.server_version // 10000
    try:
        with translate_errors(Sentence("The state of the database cannot be read")):
            _try_decoding(connection)
            with connection.transaction(force_rollback=True):
                if not schema.installed(connection):  # A cluster's member has run these statements already.
                    _try_forming(connection)
                subscriptions.read_subscription_states(connection)
                promotion.read_applied_positions(connection)
                promotion.prepare_handover_statements(connection)
                commit_mode.read_standby_names(connection)
                follower_monitor.read_follower_state(connection, "")
                StreamMonitor().poll(connection, ReplicatorConfig("", _NODE_ID, None, _SCOPE), writable=True)
    except DatabaseFailure as error:
        yield Finding(
            "database_unsupported",
            Sentence(
                "The cluster does not work with PostgreSQL %(version)s. %(why)s", version=version, why=error.message
            ),
            Sentence("Install a firmware that supports this version, or an older PostgreSQL."),
        )


def _try_decoding(connection: Connection) -> None:
    slot = f"trial_{connection.info.backend_pid}"
    with suppress(errors.LockNotAvailable):  # A new slot waits for the host's open transactions.
        position = fetch_first_value(connection, _SLOT)
        connection.execute(build_slot_peek_query(slot, position, PUBLICATIONS))
        connection.execute("SELECT pg_drop_replication_slot(%s)", (slot,))


def _try_forming(connection: Connection) -> None:
    """Share a table, subscribe to this same server, take over, and write."""
    schema.install(connection, _NODE_ID, _NODE_ID)
    connection.execute(_TABLE)
    publications.publish(connection, _SCOPE)
    write_fence.arm(connection, _SCOPE)
    info = connection.info
    itself = make_conninfo(host=info.host, port=info.port, dbname=info.dbname, user=info.user, password=info.password)
    subscriptions.subscribe(connection, itself, _SCOPE, _NODE_ID, enabled=False)
    promotion.promote(connection, SharedSequences(connection, _SCOPE), 1, 1e9)
    timelines.assign_server_run_number(connection, _NODE_ID)
    connection.execute("INSERT INTO hsmx_trial.sale DEFAULT VALUES; SET CONSTRAINTS ALL IMMEDIATE")
