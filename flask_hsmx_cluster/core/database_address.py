"""Finds the host's PostgreSQL from its SQLAlchemy URL."""

import os
from collections.abc import Mapping
from typing import Final, NamedTuple

from sqlalchemy.engine import URL, make_url
from sqlalchemy.exc import ArgumentError

from .database_probe import DEFAULT_PORT

#: Debian's socket directory.
SOCKET_DIRECTORY: Final = "/var/run/postgresql"


class DatabaseAddress(NamedTuple):
    """Where a database is. ``host`` is a name, an address or the directory of a Unix socket."""

    backend: str
    host: str
    port: int
    database: str


def parse_database_url(url: str | URL, variables: Mapping[str, str] = os.environ) -> DatabaseAddress:
    """Return the address that the driver tries first. The query wins over the URL, and that over the environment.

    :raises ValueError: the URL or its port is malformed.
    """
    try:
        parsed = make_url(url)
    except ArgumentError:
        raise ValueError("not an SQLAlchemy URL") from None
    query = {name: values[0].partition(",")[0] for name, values in parsed.normalized_query.items()}
    host = query.get("host") or parsed.host or variables.get("PGHOST") or SOCKET_DIRECTORY
    # SQLAlchemy also accepts ?host=NAME:PORT. An IPv6 address has more colons.
    host, port = host.split(":") if host.count(":") == 1 else (host, "")
    return DatabaseAddress(
        parsed.get_backend_name(),
        query.get("hostaddr") or host,
        int(port or query.get("port") or parsed.port or variables.get("PGPORT") or DEFAULT_PORT),
        query.get("dbname") or parsed.database or "",
    )
