"""Chooses whose commits wait for the peer by default: those in the host's database, except the administrator's.

``pg_upgradecluster`` copies ``synchronous_standby_names`` to a server that no standby can reach. Its first commit there
would wait for ever. So the server's default becomes ``local``, and the host's database gets ``on``. Writes of shared
data wait in any case (see ``guard_commit`` in :mod:`..storage.schema`).
"""

from typing import Final

from psycopg import sql

from ..postgres.connections import Connection, fetch_first_value

SETTING: Final = "synchronous_commit"
#: The server-wide default of ``synchronous_commit``.
LOCAL: Final = "local"
_OF_SERVER: Final = "SELECT lower(setting) FROM pg_file_settings WHERE lower(name) = %s ORDER BY seqno DESC"
#: Selects the database and the role that ``initdb`` has created: object kind, name, wanted value and current value.
_OVERRIDES: Final = b"""
SELECT kind, name, wanted, (
    SELECT split_part(entry, '=', 2) FROM pg_db_role_setting, unnest(setconfig) AS entry
    WHERE (setdatabase, setrole) = (database, role) AND starts_with(entry, 'synchronous_commit='))
FROM (SELECT 'DATABASE', datname, 'on', oid, 0::oid FROM pg_database WHERE datname = current_database()
      UNION ALL SELECT 'ROLE', rolname, 'local', 0::oid, oid FROM pg_roles WHERE oid = 10
) AS object (kind, name, wanted, database, role)
"""


def has_default_commit_mode(connection: Connection) -> bool:
    """Return whether the server's configuration has PostgreSQL's default. Any other value is the host's choice."""
    return fetch_first_value(connection, _OF_SERVER, SETTING) in (None, "on")


def set_synchronous_commit_overrides(connection: Connection) -> None:
    """Set ``synchronous_commit`` for the host's database and the administrator, unless they have their own value."""
    for kind, name, wanted, present in connection.execute(_OVERRIDES).fetchall():
        if present is None:
            change = sql.SQL("ALTER {} {} SET synchronous_commit = {}")
            connection.execute(change.format(sql.SQL(kind), sql.Identifier(name), wanted))


def reset_synchronous_commit_overrides(connection: Connection) -> None:
    """Undo :func:`set_synchronous_commit_overrides`."""
    for kind, name, wanted, present in connection.execute(_OVERRIDES).fetchall():
        if present == wanted:
            change = sql.SQL("ALTER {} {} RESET synchronous_commit")
            connection.execute(change.format(sql.SQL(kind), sql.Identifier(name)))
