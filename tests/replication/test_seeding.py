"""Seeding on a passive gateway: what changes no row passes, and nothing else is committed."""

from collections.abc import Iterator

import pytest
from psycopg import errors
from sqlalchemy import create_engine
from sqlalchemy.orm import Session

from flask_hsmx_cluster import may_write
from flask_hsmx_cluster.replication.failover import write_fence
from tests.manual.pages import run_recipe

from .conftest import Pair
from .gateway_database import NODE_IDS, GatewayDatabase
from .tables import SCOPE, TABLES, connect_as_host, fill, read_contents

#: Seeding statements. Each does nothing if the row with key 1 exists, and would insert any other row.
SEEDS = (
    "INSERT INTO t VALUES ({0}, 'seed') ON CONFLICT DO NOTHING",
    "insert into bulk values (1), ({0})\non conflict (id) do nothing returning id",
    "INSERT INTO t SELECT {0} WHERE NOT EXISTS (SELECT FROM t WHERE id = {0})",
    "INSERT INTO bulk (id) SELECT {0} EXCEPT SELECT id FROM bulk",
    "INSERT INTO t VALUES ({0}, 'old') ON CONFLICT (id) DO UPDATE SET v = excluded.v WHERE t.v <> excluded.v",
    "MERGE INTO t USING (VALUES ({0})) AS seed (id) ON t.id = seed.id WHEN NOT MATCHED THEN INSERT VALUES (seed.id)",
    "INSERT INTO part VALUES ({0}) ON CONFLICT DO NOTHING",
    "INSERT INTO part_low VALUES ({0}) ON CONFLICT DO NOTHING",
    "INSERT INTO some_columns VALUES ({0}) ON CONFLICT DO NOTHING",
    "INSERT INTO some_rows VALUES ('shared', {0}) ON CONFLICT DO NOTHING",
    "SELECT seed({0})",
)
PRESENT = SEEDS[0].format(1)
MISSING = SEEDS[0].format(2)
AT_ONCE = "SET CONSTRAINTS ALL IMMEDIATE"


@pytest.fixture
def passive(pair: Pair) -> Iterator[GatewayDatabase]:
    function = """CREATE FUNCTION seed(int) RETURNS void LANGUAGE plpgsql
        AS 'BEGIN INSERT INTO t VALUES ($1) ON CONFLICT DO NOTHING; END'"""
    gateway = GatewayDatabase(pair.a, *NODE_IDS, SCOPE, TABLES + function)
    fill(gateway)
    yield gateway
    gateway.close()


def test_inserting_seed_rows_on_the_passive_gateway_succeeds_only_if_they_already_exist(
    passive: GatewayDatabase,
) -> None:
    before = read_contents(passive)
    with connect_as_host(passive) as connection:
        for seed in SEEDS:
            with pytest.raises(errors.ReadOnlySqlTransaction, match="not the active one"):
                connection.execute(seed.format(2).encode())
            connection.execute(seed.format(1).encode())
        with connection.transaction():
            connection.execute("INSERT INTO local (v) VALUES ('own')")
            for seed in SEEDS:
                connection.execute(seed.format(1).encode())
            connection.execute(AT_ONCE)
    assert read_contents(passive) == before


def test_cleanup_statement_on_the_passive_gateway_succeeds_only_if_it_matches_no_row(passive: GatewayDatabase) -> None:
    before = read_contents(passive)
    with connect_as_host(passive) as connection:
        for statement in ("UPDATE t SET v = 'new' WHERE v = %s", "DELETE FROM t\nWHERE t.v = %s RETURNING 1"):
            connection.execute(statement.encode(), ("none",))
            with pytest.raises(errors.ReadOnlySqlTransaction, match="not the active one"):
                connection.execute(statement.encode(), ("old",))
    assert read_contents(passive) == before


@pytest.mark.parametrize("condition", ["false", "1 = 0"])
def test_statement_that_probes_for_write_access_is_refused_on_the_passive_gateway(
    passive: GatewayDatabase, condition: str
) -> None:
    with connect_as_host(passive) as connection, pytest.raises(errors.ReadOnlySqlTransaction):
        connection.execute(f"UPDATE t SET v = v WHERE {condition}".encode())


def test_seeding_transaction_on_the_passive_gateway_cannot_commit_new_rows(passive: GatewayDatabase) -> None:
    before = read_contents(passive)
    for statements in (
        [AT_ONCE, MISSING],
        [PRESENT, AT_ONCE, MISSING],
        [MISSING, "SAVEPOINT s", PRESENT, "ROLLBACK TO s"],
        ["SAVEPOINT s", MISSING, "RELEASE s", PRESENT],
        [MISSING, "SET TRANSACTION READ ONLY"],
        [f"{PRESENT}; UPDATE t SET v = 'new'"],
        [f"{PRESENT}; DELETE FROM part"],
        [f"{PRESENT}; TRUNCATE t"],
        [f"WITH gone AS (DELETE FROM bulk) {PRESENT}"],
        ["INSERT INTO t VALUES (1, 'new') ON CONFLICT (id) DO UPDATE SET v = excluded.v"],
    ):
        with (
            connect_as_host(passive) as connection,
            pytest.raises(errors.ReadOnlySqlTransaction),
            connection.transaction(),
        ):
            for statement in statements:
                connection.execute(statement.encode())
    assert read_contents(passive) == before


def test_non_seeding_writes_on_the_passive_gateway_are_refused_before_they_lock_a_row(passive: GatewayDatabase) -> None:
    with connect_as_host(passive, autocommit=False) as connection:
        for statement in (
            "INSERT INTO t VALUES (2)",
            "UPDATE t SET v = 'new' WHERE id = 1",
            "DELETE FROM t WHERE id = 1",
        ):
            connection.execute(PRESENT)
            with pytest.raises(errors.ReadOnlySqlTransaction):
                connection.execute(statement.encode())
            connection.rollback()


def test_seeding_on_the_passive_gateway_is_refused_while_postgresql_row_statistics_are_off(
    passive: GatewayDatabase,
) -> None:
    uncounted = passive.server.connect(options="-c track_counts=off")
    with uncounted, pytest.raises(errors.ReadOnlySqlTransaction):
        uncounted.execute(MISSING)


def test_row_written_before_the_write_lease_was_granted_cannot_be_committed_afterwards(
    passive: GatewayDatabase,
) -> None:
    with connect_as_host(passive, autocommit=False) as connection:
        connection.execute(MISSING)
        passive.promote(1)
        with pytest.raises(errors.ReadOnlySqlTransaction):
            connection.commit()


def test_may_write_is_true_only_while_the_gateway_holds_the_write_lease(passive: GatewayDatabase, pair: Pair) -> None:
    engine = create_engine("postgresql+psycopg://", creator=lambda: connect_as_host(passive, autocommit=False))
    outside = create_engine("postgresql+psycopg://", creator=lambda: pair.b.connect(autocommit=False))
    with Session(engine) as session, engine.connect() as connection:
        binds = (engine, session, connection)
        assert not any(map(may_write, binds))
        passive.promote(1)
        assert all(map(may_write, binds))
        write_fence.revoke_lease(passive.connection)
        assert not any(map(may_write, binds))
        assert not session.in_transaction()
    assert may_write(outside)
    for each in (engine, outside):
        each.dispose()


def test_the_manuals_guard_without_sqlalchemy_works_in_and_outside_a_cluster(
    passive: GatewayDatabase, pair: Pair
) -> None:
    guard = run_recipe("to_regprocedure")["may_write"]
    with connect_as_host(passive) as inside, pair.b.connect() as outside:
        assert (guard(inside), guard(outside)) == (False, True)
        passive.promote(1)
        assert guard(inside) is True
