"""Reads the time zone of the app's sessions. It decides what ``now()`` stores in a column without a zone."""

import re
from contextlib import suppress
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict

from ...core.i18n.sentence import replace_unprintable
from ..postgres.connections import Connection, fetch_first_value
from ..postgres.time_zone import select_time_zone
from .listing import make_digest
from .worker_api import MAX_NAME, TimeZone

#: If the app's URL names no role, the database's owner stands in.
_CONFIGURED: Final = f"""
SELECT zone, CASE WHEN is_of_role THEN format('ALTER ROLE %%s IN DATABASE %%I', app.oid::regrole, datname)
    ELSE format('ALTER DATABASE %%I', datname) END || ' SET timezone'
FROM pg_database, coalesce((SELECT oid FROM pg_roles WHERE rolname = %s), datdba) AS app (oid),
    LATERAL ({select_time_zone("app.oid")}) AS configured
WHERE datname = current_database()
""".encode()
#: The years are fixed, so that an accepted difference stays the same.
_OFFSETS: Final = """SELECT string_agg(date_part('timezone', moment)::text, ' ' ORDER BY moment)
FROM generate_series(timestamptz '2026-01-01 00:00Z', '2030-01-01 00:00Z', '3 hours') AS moment"""
_OPTION: Final = re.compile(r"(?:-c\s*|--)timezone=(\S+)", re.IGNORECASE)
_offsets: dict[str, str] = {}


def read_time_zone(connection: Connection, host_url: str) -> TimeZone:
    """:param host_url: the app's SQLAlchemy URL, or ""."""
    login = {}
    with suppress(psycopg.Error):
        login = conninfo_to_dict(re.sub(r"^(postgresql)\+\w+:", r"\1:", host_url))
    [(zone, setter)] = connection.execute(_CONFIGURED, (login.get("user", ""),), prepare=True).fetchall()
    if named := _OPTION.findall(str(login.get("options", ""))):
        zone, setter = named[-1], ""
    if zone not in _offsets:
        _offsets[zone] = make_digest(_list_offsets(connection, zone))
    return TimeZone(name=replace_unprintable(zone[:MAX_NAME]), offsets=_offsets[zone], setter=setter)


def _list_offsets(connection: Connection, zone: str) -> str:
    """Return a zone's offsets over some years, or its name if the server doesn't know it."""
    with suppress(psycopg.errors.InvalidParameterValue), connection.transaction():
        connection.execute("SELECT set_config('TimeZone', %s, true)", (zone,))
        return str(fetch_first_value(connection, _OFFSETS))
    return zone
