"""Settings of the PostgreSQL server that the cluster changes by ``ALTER SYSTEM``, and what they were before."""

from __future__ import annotations

import json
from collections.abc import Mapping

from psycopg import sql

from .database import Connection, failures, one
from .requirements import SERVER_CERTIFICATE, SETTINGS
from .server_files import data_file, read_file, write_file

#: In the data directory: by setting, its former value in ``postgresql.auto.conf``, null if it was not in there.
FORMER = "hsmx_cluster_settings.json"

_PRESENT = b"SELECT name, setting FROM pg_file_settings WHERE sourcefile LIKE '%/postgresql.auto.conf'"


def alter(connection: Connection, values: Mapping[str, str]) -> None:
    """Set settings, and note first what they were."""
    present, former = _present(connection), _former(connection)
    _note(connection, {**{name: present.get(name) for name in values}, **former})
    for name, value in values.items():
        _set(connection, name, value)


def restore(connection: Connection) -> dict[str, str]:
    """Set back what the cluster has changed, and return it: the names, with the values that were in the file.

    What replication slots of others need to be there when the server starts stays.
    """
    present, former = _present(connection), _former(connection)
    if former:
        _note(connection, former)
    kept = {"wal_level", "max_replication_slots"} if one(connection, "SELECT 1 FROM pg_replication_slots") else set()
    # Set while the gateway was in a cluster. Empty, it is what leaving has made of it.
    if present.get("synchronous_standby_names") == "":
        former["synchronous_standby_names"] = None
    changed = {name: present[name] for name, value in former.items()
               if name in present and present[name] != value and name not in kept}  # fmt: skip
    for name in changed:
        _set(connection, name, former[name])
    return changed


def _present(connection: Connection) -> dict[str, str]:
    with failures("PostgreSQL's settings cannot be read"):
        return dict(connection.execute(_PRESENT).fetchall())


def _former(connection: Connection) -> dict[str, str | None]:
    content = read_file(connection, data_file(connection, FORMER))
    if content is not None:
        return dict(json.loads(content))
    present = _present(connection)
    if present.get("ssl_cert_file") != SERVER_CERTIFICATE:
        return {}
    # Version 0.1 has prepared this server and noted nothing: what is as it sets it is taken to be its own.
    released = {setting.name: setting.value for setting in SETTINGS} | {"wal_receiver_timeout": "3s"}
    return {name: None for name, value in released.items() if present.get(name) == value}


def _note(connection: Connection, former: Mapping[str, str | None]) -> None:
    path, content = data_file(connection, FORMER), json.dumps(former, indent=2).encode()
    if read_file(connection, path) != content:
        write_file(connection, path, content)


def _set(connection: Connection, name: str, value: str | None) -> None:
    setting = sql.Identifier(name)
    with failures(f"{name} cannot be set"):
        if value is None:
            connection.execute(sql.SQL("ALTER SYSTEM RESET {}").format(setting))
        else:
            connection.execute(sql.SQL("ALTER SYSTEM SET {} = {}").format(setting, sql.Literal(value)))
