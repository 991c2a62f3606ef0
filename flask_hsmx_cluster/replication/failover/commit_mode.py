"""Reads and sets the commit mode: synchronous commits wait for the peer, and asynchronous ones do not.

Only the active gateway sets a synchronous standby name, and only while the peer keeps up. Without a standby every
commit would wait forever, and PostgreSQL reports a cancelled wait as success.
"""

from psycopg import sql

from ..postgres.connections import Connection
from ..postgres.names import SUBSCRIPTION, WAITS

_NAMES = b"""SELECT coalesce((SELECT setting FROM pg_file_settings WHERE lower(name) = 'synchronous_standby_names'
    ORDER BY seqno DESC LIMIT 1), ''), current_setting('synchronous_standby_names')"""


def read_standby_names(connection: Connection) -> tuple[str, str]:
    """Return the synchronous standby name from the configuration files, and the one in effect in this session."""
    [(configured, in_force)] = connection.execute(_NAMES, prepare=True).fetchall()
    return configured, in_force


def read_configured_standby_name(connection: Connection) -> str:
    """Return the synchronous standby name that was set last, or "" for asynchronous commits.

    The name is read from the configuration file, because a session shows the old value for some milliseconds.
    """
    return read_standby_names(connection)[0]


def set_standby_name(connection: Connection, standby: str) -> None:
    """Set ``synchronous_standby_names``. An empty string releases every waiting commit.

    The setting usually takes effect within 6 to 17 ms, which :mod:`.commit_control` verifies.
    """
    configured, in_force = read_standby_names(connection)
    if configured == in_force == standby:
        return
    # An empty name is always written, because a syntax error in the configuration can hide the current name.
    if configured != standby or not configured:
        connection.execute(sql.SQL("ALTER SYSTEM SET synchronous_standby_names = {}").format(sql.Literal(standby)))
    connection.execute(b"SELECT pg_reload_conf()")
    if standby == SUBSCRIPTION:
        # Tells the peer that commits now wait for it.
        connection.execute(sql.SQL("NOTIFY {}").format(sql.Identifier(WAITS)))


def request_peer_flush(connection: Connection) -> None:
    """Ask the peer to flush what it has applied. While commits wait, each of them does that anyway."""
    connection.execute("SELECT pg_notify(%s, '') WHERE current_setting('synchronous_standby_names') = ''", (WAITS,))
