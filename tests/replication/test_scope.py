"""What the scope promises, kept by PostgreSQL: the sample firmware's tables, published as they are declared."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Any

import psycopg
from psycopg import sql
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from flask_hsmx_cluster.replication.postgres import owner_rights
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.scope.scope import Scope, build_mirror_trigger_sql
from sample_app.firmware.demo_data import make_demo_rows
from sample_app.firmware.models import Base
from sample_app.lab.postgres import PostgresServer
from tests.support.waiting import wait_until

from .conftest import Pair

DAY = datetime(2026, 5, 31)
TIMEOUT_S = 20


def publish(connection: psycopg.Connection[Any], scope: Scope) -> None:
    """Publish the shared tables. Tables with a row filter get a separate publication without TRUNCATE."""
    for name, truncates in (("whole", True), ("rows", False)):
        tables = []
        for table in scope.shared():
            if bool(table.rows) != truncates:
                columns = sql.SQL(" ({})").format(sql.SQL(", ").join(map(sql.Identifier, table.columns)))
                rows = sql.SQL(" WHERE ({})").format(sql.SQL(table.rows))
                tables.append(
                    sql.Identifier(table.schema, table.table)
                    + (columns if table.columns else sql.SQL(""))
                    + (rows if table.rows else sql.SQL(""))
                )
        connection.execute(
            sql.SQL("CREATE PUBLICATION {} FOR TABLE {} WITH (publish = {})").format(
                sql.Identifier(name),
                sql.SQL(", ").join(tables),
                sql.Literal("insert,update,delete" + (",truncate" if truncates else "")),
            )
        )


def prepare(server: PostgresServer, gateway: str) -> Scope:
    """Create the host's tables, demo rows and triggers on a server.

    The triggers are created twice, as by an upgrade.
    """
    scope = read_sharing_declarations(Base.metadata).scope
    engine = create_engine("postgresql+psycopg://", creator=lambda: server.connect(autocommit=False))
    with engine.begin() as connection:
        Base.metadata.create_all(connection)
    with Session(engine) as session:
        session.add_all(make_demo_rows(gateway, DAY))
        session.commit()
    engine.dispose()
    with server.connect() as plain:
        plain.execute("CREATE SCHEMA hsmx_cluster")
        owner_rights.install(plain)
        for statement in build_mirror_trigger_sql(scope) * 2:
            plain.execute(statement)
    return scope


@contextmanager
def replicating(pair: Pair) -> Iterator[tuple[psycopg.Connection[Any], psycopg.Connection[Any]]]:
    """Gateway A publishes, gateway B takes over A's shared rows and then subscribes."""
    scope = prepare(pair.a, "Gateway A")
    prepare(pair.b, "Gateway B")
    with pair.a.connect() as a, pair.b.connect() as b:
        publish(a, scope)
        b.execute("SET session_replication_role = replica")
        for table in scope.shared():
            where = f" WHERE {table.rows}" if table.rows else ""
            b.execute(f"DELETE FROM {table.name}{where}")
        b.execute("RESET session_replication_role")
        b.execute(
            sql.SQL("CREATE SUBSCRIPTION s CONNECTION {} PUBLICATION whole, rows").format(sql.Literal(pair.a.dsn))
        )
        wait_for_row(b, "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel", (True,))
        yield a, b


def wait_for_row(connection: psycopg.Connection[Any], query: str, row: tuple[Any, ...]) -> None:
    """Wait until a query gives this row."""
    wait_until(lambda: connection.execute(query).fetchone() == row, lambda: str(connection.execute(query).fetchone()))


def fetch_value(connection: psycopg.Connection[Any], query: str) -> Any:
    result = connection.execute(query).fetchone()
    assert result is not None
    return result[0] if len(result) == 1 else result


def test_mirrored_columns_are_swapped_in_the_first_copy_and_afterwards(pair: Pair) -> None:
    with replicating(pair) as (a, b):
        own = fetch_value(a, "SELECT own FROM port_address")
        assert fetch_value(b, "SELECT own, other FROM port_address") == (None, own)
        a.execute("INSERT INTO port_address VALUES ('lan0', 'a1', 'b1', '')")
        wait_for_row(b, "SELECT own, other FROM port_address WHERE port = 'lan0'", ("b1", "a1"))
        a.execute("UPDATE port_address SET note = 'only this one' WHERE port = 'lan0'")
        a.execute("UPDATE port_address SET other = 'b2' WHERE port = 'lan0'")
        wait_for_row(b, "SELECT own, other, note FROM port_address WHERE port = 'lan0'", ("b2", "a1", "only this one"))


def test_mirrored_columns_are_swapped_only_in_replicated_rows(pair: Pair) -> None:
    prepare(pair.b, "Gateway B")
    with pair.b.connect() as b:
        b.execute("INSERT INTO port_address VALUES ('lan0', 'mine', 'yours', '')")
        assert fetch_value(b, "SELECT own FROM port_address WHERE port = 'lan0'") == "mine"
        b.execute("SET session_replication_role = replica")
        b.execute("INSERT INTO port_address VALUES ('lan1', 'yours', 'mine', '')")
        assert fetch_value(b, "SELECT own FROM port_address WHERE port = 'lan1'") == "mine"


def test_local_data_survives_truncate_and_rows_entering_or_leaving_the_row_filter(pair: Pair) -> None:
    with replicating(pair) as (a, b):
        address = fetch_value(b, "SELECT address FROM interface WHERE kind = 'wan'")
        assert address != fetch_value(a, "SELECT address FROM interface WHERE kind = 'wan'")
        b.execute("UPDATE access_point SET reached_at = '2026-05-31 12:00' WHERE id = 1")
        a.execute("UPDATE access_point SET channel = 7, reached_at = now() WHERE id = 1")
        wait_for_row(b, "SELECT channel, reached_at FROM access_point WHERE id = 1", (7, datetime(2026, 5, 31, 12)))
        a.execute("INSERT INTO interface VALUES ('wan', 9, 'wan1', '192.0.2.1/24', '')")
        a.execute("UPDATE interface SET kind = 'alias' WHERE kind = 'wan' AND id = 9")
        wait_for_row(b, "SELECT count(*) FROM interface WHERE kind = 'alias' AND id = 9", (1,))
        a.execute("UPDATE interface SET kind = 'wan' WHERE kind = 'alias' AND id = 9")
        wait_for_row(b, "SELECT count(*) FROM interface WHERE id = 9", (0,))
        a.execute("TRUNCATE interface")
        a.execute("TRUNCATE accounting")
        wait_for_row(b, "SELECT count(*) FROM accounting", (0,))
        assert fetch_value(b, "SELECT address FROM interface WHERE kind = 'wan'") == address


def test_local_tables_are_not_replicated(pair: Pair) -> None:
    with replicating(pair) as (a, b):
        serial = fetch_value(b, "SELECT serial FROM licence")
        a.execute("UPDATE licence SET serial = 'other'")
        a.execute("UPDATE voucher SET note = 'after it' WHERE id = 1")
        wait_for_row(b, "SELECT note FROM voucher WHERE id = 1", ("after it",))
        assert fetch_value(b, "SELECT serial FROM licence") == serial
