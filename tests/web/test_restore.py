"""What ``database restore FILE`` sets out to replace. ``tests/replication/test_backup.py`` has a real server do it."""

from contextlib import nullcontext
from io import BytesIO
from unittest.mock import MagicMock

import pytest

from flask_hsmx_cluster.backup import cli, restore, staging
from flask_hsmx_cluster.backup.login import Member
from flask_hsmx_cluster.replication.postgres.catalog import SharedTable
from flask_hsmx_cluster.replication.prepare import table_checks
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

COLUMNS = {"port": ("id", "own", "peer", "speed"), "language": ("id", "name")}
SCOPE = Scope(
    (
        TableScope(
            "public", "port", "shared", "id > 9", ("id", "own", "peer"), mirrored=(("own", "peer"),), key=("id",)
        ),
        TableScope("public", "language", "local"),
    )
)
DUMP = "-- PostgreSQL database dump\n{}-- PostgreSQL database dump complete\n".format(
    "".join(f"COPY public.{table} ({', '.join(names)}) FROM stdin;\n\\.\n" for table, names in COLUMNS.items())
)


def describe_tables(_connection, specs):
    tables = {}
    for oid, spec in enumerate(specs):
        columns = dict.fromkeys(COLUMNS[spec.table], MagicMock(generated=False))
        tables[spec.schema, spec.table] = SharedTable(
            spec.schema, spec.table, oid, False, True, "d", (), {}, partitions=(), every=columns, wanted=spec
        )
    return tables


@pytest.fixture
def replaced(monkeypatch):
    """Stand in for the server. Return the columns that a restore overwrites in each table, and in which rows."""
    replaced = {}

    def compare(_owners, table, _swapped, kept):
        replaced[table.name] = [name for name in table.columns if name not in kept], table.rows
        return MagicMock(size=0)

    login = MagicMock(read_member=Member)
    catalog = {table_checks.HOST_TABLES.encode(): [("public", table) for table in COLUMNS]}
    login.connection.execute = lambda query, *_: catalog.get(query, MagicMock())
    monkeypatch.setattr(cli, "_log_in", lambda _failure: nullcontext(login))
    monkeypatch.setattr(table_checks, "restrict_scope_to_existing_tables", lambda *_: SCOPE)
    monkeypatch.setattr(staging, "fetch_first_value", lambda _connection, _convert, name, _encoding: name.decode())
    monkeypatch.setattr(restore, "describe_tables", describe_tables)
    monkeypatch.setattr(restore, "open_script", lambda *_: nullcontext((BytesIO(DUMP.encode()), None)))
    monkeypatch.setattr(restore, "act_as_owners", MagicMock())
    monkeypatch.setattr(restore, "BackupDifference", compare)
    return replaced


def test_a_restore_keeps_local_tables_rows_and_columns(run, replaced):
    run("database", "restore", "hotel.sql", "--yes")
    assert replaced == {"port": (["id"], "id > 9")}


def test_a_restore_with_local_replaces_them_too(run, replaced):
    run("database", "restore", "hotel.sql", "--yes", "--local")
    assert replaced == {table: (list(names), "") for table, names in COLUMNS.items()}
