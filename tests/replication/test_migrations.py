"""The host's database is migrated while its rows are shared: in the right order, and in the wrong one."""

import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import psycopg
import pytest
import sqlalchemy.exc

from flask_hsmx_cluster.errors import Finding
from flask_hsmx_cluster.replication.checks import checks, schema_comparison
from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.resync import new_tables
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.streams import publications
from tests.support.waiting import wait_until

from ..migrations import Migrations
from .conftest import Pair
from .gateways import SCOPE, Gateway, TwoGateways

COLOUR = 'op.add_column("voucher", sa.Column("colour", sa.Text()))'
PRICE = 'op.add_column("voucher", sa.Column("price", sa.Integer(), server_default="7", nullable=False))'
BILL = 'op.create_table("bill", sa.Column("id", sa.Integer(), primary_key=True), sa.Column("sum", sa.Integer()))'
ROOM_ANEW = """op.execute("CREATE TABLE room_new (LIKE room INCLUDING ALL)")
    op.execute("INSERT INTO room_new SELECT * FROM room")
    op.drop_table("room")
    op.rename_table("room_new", "room")"""
WITH_BILL = Scope((*SCOPE.tables, TableScope("public", "bill", "shared")))


@pytest.fixture
def gateways(pair: Pair) -> Iterator[TwoGateways]:
    """Two gateways. The active one may write, and the passive one is fenced."""
    both = TwoGateways(pair)
    for gateway in (both.a, both.b):
        write_fence.arm(gateway.connection, SCOPE)
    write_fence.grant_lease(both.a.connection, 1, time.clock_gettime(time.CLOCK_BOOTTIME) + 1000)
    yield both
    both.close()


def migrate(migrations: Migrations, gateway: Gateway, revision: str = "head") -> None:
    migrations.upgrade(partial(psycopg.connect, gateway.server.dsn), revision)


def compare_schemas(gateways: TwoGateways) -> list[Finding]:
    return schema_comparison.compare_schemas(gateways.b.connection, gateways.a.connection, SCOPE, "gw-b", "gw-a")


def codes(gateway: Gateway) -> list[str]:
    return [code for (code,) in gateway.execute("SELECT code FROM voucher ORDER BY id")]


def test_replication_continues_if_the_passive_gateway_migrates_first(gateways: TwoGateways, tmp_path: Path) -> None:
    a = gateways.a
    b = gateways.b
    migrations = Migrations(tmp_path, COLOUR, PRICE)
    a.execute("INSERT INTO voucher (id, code) VALUES (1, 'before')")
    migrate(migrations, b)
    assert {(finding.key, finding.blocking) for finding in compare_schemas(gateways)} == {("schema_column_more", False)}
    a.execute("INSERT INTO voucher (id, code) VALUES (2, 'between')")
    gateways.settle(a, b)
    migrate(migrations, a)
    a.execute("INSERT INTO voucher (id, code, colour, price) VALUES (3, 'after', 'red', 9)")
    gateways.settle(a, b)
    assert compare_schemas(gateways) == []
    assert codes(b) == ["before", "between", "after"]
    rows = "SELECT id, colour, price FROM voucher ORDER BY id"
    assert a.execute(rows) == b.execute(rows) == [(1, None, 7), (2, None, 7), (3, "red", 9)]
    assert a.execute("SELECT * FROM alembic_version") == b.execute("SELECT * FROM alembic_version") == [("2",)]


def test_migrating_the_active_gateway_first_is_reported_and_loses_nothing(
    gateways: TwoGateways, tmp_path: Path
) -> None:
    a = gateways.a
    b = gateways.b
    migrations = Migrations(tmp_path, COLOUR)
    a.execute("INSERT INTO voucher (id, code) VALUES (1, 'before')")
    gateways.settle(a, b)
    migrate(migrations, a)
    a.execute("INSERT INTO voucher (id, code, colour) VALUES (2, 'stopped', 'red')")
    (finding,) = compare_schemas(gateways)
    assert finding.blocking
    assert finding.key == "schema_column_missing"
    assert "migration on gw-b" in finding.remedy
    wait_until(lambda: "colour" in checks.read_last_worker_error(b.connection))
    assert codes(b) == ["before"]
    migrate(migrations, b)
    gateways.settle(a, b)
    assert compare_schemas(gateways) == []
    assert codes(b) == ["before", "stopped"]
    assert b.execute("SELECT colour FROM voucher WHERE id = 2") == [("red",)]


def test_migration_writes_its_rows_on_the_active_gateway_only(gateways: TwoGateways, tmp_path: Path) -> None:
    """Runs the example script from the guide to replication."""
    fill = "op.execute(\"UPDATE voucher SET colour = 'blue'\")"
    a = gateways.a
    b = gateways.b
    a.execute("INSERT INTO voucher (id, code) VALUES (1, 'x')")
    gateways.settle(a, b)
    migrations = Migrations(tmp_path, f"{COLOUR}\n    if may_write(op.get_bind()):\n        {fill}")
    for gateway in (b, a):
        migrate(migrations, gateway)
    gateways.settle(a, b)
    assert a.execute("SELECT colour FROM voucher") == b.execute("SELECT colour FROM voucher") == [("blue",)]


def test_migration_that_writes_rows_on_the_passive_gateway_is_rolled_back(
    gateways: TwoGateways, tmp_path: Path
) -> None:
    b = gateways.b
    migrations = Migrations(tmp_path, f"{COLOUR}\n    op.execute(\"UPDATE voucher SET code = 'x'\")")
    with pytest.raises(sqlalchemy.exc.SQLAlchemyError, match="not the active one"):
        migrate(migrations, b)
    assert b.execute("SELECT count(*) FROM pg_attribute WHERE attname = 'colour'") == [(0,)]


def test_new_table_is_shared_once_both_gateways_have_it(gateways: TwoGateways, tmp_path: Path) -> None:
    a = gateways.a
    b = gateways.b
    migrations = Migrations(tmp_path, BILL)
    for gateway in (b, a):
        migrate(migrations, gateway)
        publications.publish(gateway.connection, WITH_BILL)
    a.execute("INSERT INTO bill VALUES (1, 10)")
    new_tables.subscribe_new_tables(b.connection, a.connection, WITH_BILL)
    a.execute("INSERT INTO bill VALUES (2, 20)")
    wait_until(lambda: b.execute("SELECT id FROM bill ORDER BY id") == [(1,), (2,)])


def recreate_table(gateways: TwoGateways, tmp_path: Path) -> None:
    """Recreate a table on both gateways and subscribe to it again, without renewing the publication."""
    a = gateways.a
    b = gateways.b
    a.execute("INSERT INTO room VALUES ('north', 1)")
    gateways.settle(a, b)
    migrations = Migrations(tmp_path, ROOM_ANEW)
    migrate(migrations, b)
    publications.publish(b.connection, SCOPE)
    new_tables.subscribe_new_tables(b.connection, a.connection, SCOPE)
    wait_until(lambda: b.execute("SELECT number FROM room") == [(1,)])
    migrate(migrations, a)
    a.execute("INSERT INTO room VALUES ('north', 2)")


def test_unpublished_rows_of_a_recreated_table_are_copied(gateways: TwoGateways, tmp_path: Path) -> None:
    """A subscription matches tables by name, so such rows would never be sent, even with synchronous commits."""
    recreate_table(gateways, tmp_path)
    a = gateways.a
    b = gateways.b
    publications.publish(a.connection, SCOPE)
    a.execute("INSERT INTO room VALUES ('north', 3)")
    gateways.settle(a, b)
    assert "copied again: room" in new_tables.resync_recreated_tables(b.connection, a.connection)[0]
    gateways.rejoin(b, a, ForkPoint(1, "0/0", "0/0"))
    assert b.execute("SELECT number FROM room ORDER BY 1") == [(1,), (2,), (3,)]
    assert b.quarantine() == ()
    assert new_tables.resync_recreated_tables(b.connection, a.connection) == []


def test_unpublished_rows_of_a_recreated_table_are_quarantined_after_a_failover(
    gateways: TwoGateways, tmp_path: Path
) -> None:
    recreate_table(gateways, tmp_path)
    a = gateways.a
    b = gateways.b
    fork = gateways.promote(b, a)
    publications.publish(b.connection, SCOPE)
    gateways.rejoin(a, b, fork)
    assert [(row.table_name, row.key) for row in a.quarantine()] == [("room", {"building": "north", "number": "2"})]
    assert a.execute("SELECT number FROM room") == b.execute("SELECT number FROM room") == [(1,)]


def test_dropping_a_column_on_the_active_gateway_first_causes_no_blocking_finding(
    gateways: TwoGateways, tmp_path: Path
) -> None:
    a = gateways.a
    b = gateways.b
    migrations = Migrations(tmp_path, 'op.drop_column("voucher", "minutes")')
    migrate(migrations, a)
    assert not any(finding.blocking for finding in compare_schemas(gateways))
    a.execute("INSERT INTO voucher (id, code) VALUES (1, 'between')")
    gateways.settle(a, b)
    migrate(migrations, b)
    a.execute("INSERT INTO voucher (id, code) VALUES (2, 'after')")
    gateways.settle(a, b)
    assert compare_schemas(gateways) == []
    assert codes(b) == ["between", "after"]
