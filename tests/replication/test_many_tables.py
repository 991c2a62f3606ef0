"""Work grows no faster than the number of tables, and what is remembered of them is never outdated."""

import re
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import psycopg
import pytest

from flask_hsmx_cluster.replication.checks.table_watch import TableWatch
from flask_hsmx_cluster.replication.migration.migrator import Migrator
from flask_hsmx_cluster.replication.postgres import catalog, polling
from flask_hsmx_cluster.replication.postgres.catalog import TableSpec, describe_tables
from flask_hsmx_cluster.replication.postgres.catalog_version import read_catalog_version
from flask_hsmx_cluster.replication.postgres.connections import Connection, connect, fetch_first_value
from flask_hsmx_cluster.replication.prepare import requirements, table_checks
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.scope.scope import MAX_TABLES, Scope, TableScope
from flask_hsmx_cluster.replication.sequences.sequence_numbering import SAFETY_MARGIN
from sample_app.lab.postgres import PostgresServer

from .conftest import DATABASE, OWNER
from .gateway_database import NODE_IDS, GatewayDatabase
from .replicators import build_replicator

NAMES = [f"item_{number}" for number in range(30)]
SCOPE = Scope(tuple(TableScope("public", name, "shared") for name in (*NAMES, "traffic")))
#: The tests scale this down, to need few tables.
PER_QUERY = 2


def build_tables_sql(partitions: int) -> str:
    return ";".join(
        (
            *(f"CREATE TABLE {name} (id serial PRIMARY KEY); INSERT INTO {name} DEFAULT VALUES" for name in NAMES),
            "CREATE TABLE traffic (id serial PRIMARY KEY, note text) PARTITION BY RANGE (id)",
            *(build_partition_sql(number) for number in range(partitions)),
        )
    )


def build_partition_sql(number: int) -> str:
    return f"CREATE TABLE traffic_{number} PARTITION OF traffic FOR VALUES FROM ({number}000) TO ({number + 1}000)"


@pytest.fixture
def gateway(server: PostgresServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[GatewayDatabase]:
    monkeypatch.setattr(polling, "NUMBERS_PER_QUERY", PER_QUERY)
    monkeypatch.setattr(catalog, "REMEMBERED_ABOVE", 0)
    with closing(GatewayDatabase(server, *NODE_IDS, SCOPE, build_tables_sql(8), guarded=False)) as gateway:
        gateway.connection.execute("VACUUM ANALYZE")  # otherwise autovacuum may do it at any time
        yield gateway


def count_reads(connection: Connection, call: Callable[[], object], relations: str, what: str = "numscans") -> int:
    """Return a counter's growth during a call, summed over the relations whose names match a pattern."""
    query = f"SELECT sum(pg_stat_get_xact_{what}(oid))::int FROM unnest(%s::oid[]) AS oid"
    oids = fetch_first_value(connection, "SELECT array_agg(oid) FROM pg_class WHERE relname ~ %s", relations)
    with connection.transaction():
        before = fetch_first_value(connection, query, oids)
        call()
        return int(fetch_first_value(connection, query, oids) - before)


def list_planned_tables(connection: Connection, call: Callable[[], object]) -> set[str]:
    """Return the host's tables for which PostgreSQL makes a plan during a call."""
    oids: list[str] = []

    def collect(notice: psycopg.errors.Diagnostic) -> None:
        oids.extend(re.findall(r":relid\s+(\d+)", notice.message_detail or ""))

    connection.add_notice_handler(collect)
    with connection.transaction():
        connection.execute("SET LOCAL client_min_messages = log; SET LOCAL debug_print_plan = on")
        connection.execute("SELECT pg_current_xact_id()")  # a promotion has written by then
        call()
    connection.remove_notice_handler(collect)
    query = "SELECT relname::text FROM pg_class WHERE oid = ANY(%s::oid[]) AND relnamespace = 'public'::regnamespace"
    return {name for (name,) in connection.execute(query, (oids,))}


def read_report(gateway: GatewayDatabase, table: str) -> int | None:
    query = "SELECT last_value FROM hsmx_cluster.sequence_position WHERE name = %s"
    position: int | None = fetch_first_value(gateway.connection, query, f"public.{table}_id_seq")
    return position


def draw(gateway: GatewayDatabase, table: str) -> int:
    return int(fetch_first_value(gateway.connection, "SELECT nextval(%s)", f"{table}_id_seq"))


def publish(gateway: GatewayDatabase) -> None:
    gateway.sequences = gateway.sequences.refreshed(gateway.connection)
    gateway.sequences.publish_positions(gateway.connection)


# -- work ------------------------------------------------------------------------------------------------------------


def test_describing_tables_does_not_read_all_relations_for_each(server: PostgresServer) -> None:
    with connect(server.dsn) as connection:
        connection.execute(f"SET search_path = public; {build_tables_sql(100)}; ANALYZE pg_class".encode())
        describe = partial(describe_tables, connection, table_checks.build_table_specs(SCOPE))
        rows = count_reads(connection, describe, "^pg_class$", "tuples_returned")
        assert rows <= 5 * fetch_first_value(connection, "SELECT count(*) FROM pg_class")


@pytest.mark.parametrize("table", ["item_7", "traffic_3"])
def test_promotion_plans_only_the_neighbours_of_an_analysed_table(gateway: GatewayDatabase, table: str) -> None:
    for _ in range(2):  # the first poll may create a temporary schema, which discards all plans
        gateway.sequences.refreshed(gateway.connection).advance_ahead_of_peer(gateway.promoter)
    gateway.connection.execute(f"INSERT INTO {table} SELECT generate_series(3001, 3500); ANALYZE {table}".encode())
    planned = list_planned_tables(gateway.promoter, partial(gateway.sequences.move, gateway.promoter))
    assert table in planned
    assert len(planned) <= PER_QUERY


def test_idle_passive_gateway_seldom_reads_the_tables_but_at_once_after_a_commit(gateway: GatewayDatabase) -> None:
    poll = partial(gateway.sequences.advance_ahead_of_peer, gateway.promoter)
    for _ in range(2):  # the first poll commits
        poll()
    reads = [count_reads(gateway.promoter, poll, "^item_") for _ in range(polling.MAX_SKIPPED + 1)]
    assert 0 < sum(map(bool, reads)) < len(reads) / 2
    for name in NAMES:
        gateway.connection.execute(f"INSERT INTO {name} VALUES (5000)".encode())
    poll()
    assert {draw(gateway, name) for name in NAMES} == {5001 + SAFETY_MARGIN}


def test_definitions_are_not_read_again_while_only_rows_change(gateway: GatewayDatabase) -> None:
    connection, watch = gateway.connection, TableWatch()

    def poll() -> None:
        watch.poll(connection, SCOPE, SCOPE)
        assert gateway.sequences.refreshed(connection) is gateway.sequences
        describe_tables(connection, table_checks.build_table_specs(SCOPE))

    assert count_reads(connection, poll, "^pg_depend") > 0
    connection.execute("INSERT INTO item_1 DEFAULT VALUES")
    poll()
    assert count_reads(connection, poll, "^pg_(depend|attribute_relid|class_relname)") == 0


# -- no number is given twice ----------------------------------------------------------------------------------------


def test_promotion_passes_the_rows_of_every_table_and_of_a_new_partition(gateway: GatewayDatabase) -> None:
    for _ in range(2):
        gateway.sequences.advance_ahead_of_peer(gateway.promoter)
    gateway.connection.execute(build_partition_sql(9).encode())
    for table in SCOPE.tables:
        gateway.connection.execute(f"INSERT INTO {table.table} VALUES (9500)".encode())
    gateway.sequences.move(gateway.promoter)
    assert {draw(gateway, table.table) for table in SCOPE.tables} == {9501 + SAFETY_MARGIN}


def test_promotion_despite_a_lock_passes_the_rows_from_before_the_last_poll(gateway: GatewayDatabase) -> None:
    gateway.sequences.advance_ahead_of_peer(gateway.promoter)
    for name in NAMES:
        gateway.connection.execute(f"INSERT INTO {name} VALUES (90000), (180000)".encode())
    gateway.sequences.advance_ahead_of_peer(gateway.promoter)
    with gateway.connection.transaction():
        gateway.connection.execute("LOCK item_0")
        gateway.sequences.move(gateway.promoter)
    assert min(draw(gateway, name) for name in NAMES) > 180000


def test_passive_gateway_follows_a_report_at_the_next_poll(gateway: GatewayDatabase) -> None:
    gateway.sequences.advance_ahead_of_peer(gateway.promoter)
    gateway.connection.execute("INSERT INTO hsmx_cluster.sequence_position VALUES ('public.item_29_id_seq', 7000)")
    gateway.sequences.advance_ahead_of_peer(gateway.promoter)
    assert draw(gateway, "item_29") == 7001 + SAFETY_MARGIN


def test_each_change_of_a_sequence_is_reported_at_the_next_poll(gateway: GatewayDatabase) -> None:
    publish(gateway)
    for statement, position in (
        ("SELECT nextval('item_29_id_seq')", 2),
        ("SELECT setval('item_29_id_seq', 500, false)", 499),
        ("SELECT setval('item_29_id_seq', 600, false)", 599),
        ("ALTER SEQUENCE item_29_id_seq RESTART 7000", 6999),
        ("ALTER SEQUENCE item_29_id_seq RESTART 8000", 7999),
        ("TRUNCATE item_29 RESTART IDENTITY", 0),
    ):
        gateway.connection.execute(statement)
        publish(gateway)
        assert read_report(gateway, "item_29") == position, statement


def test_handover_reports_a_jump_that_the_last_value_does_not_show(gateway: GatewayDatabase) -> None:
    publish(gateway)
    gateway.connection.execute("SELECT setval('traffic_id_seq', 500, false)")
    gateway.sequences.publish_final_positions(gateway.connection)
    assert read_report(gateway, "traffic") == 499


def test_report_that_a_lock_has_prevented_is_made_at_the_next_poll(gateway: GatewayDatabase) -> None:
    publish(gateway)
    drawn = draw(gateway, "item_29")
    with gateway.promoter.transaction():
        gateway.promoter.execute("SELECT FROM hsmx_cluster.sequence_position FOR UPDATE")
        publish(gateway)
    assert read_report(gateway, "item_29") == drawn - 1
    publish(gateway)
    assert read_report(gateway, "item_29") == drawn


# -- changes of the catalog ------------------------------------------------------------------------------------------


def test_each_change_that_matters_to_sequences_is_noticed(gateway: GatewayDatabase) -> None:
    gateway.connection.execute("SET session_replication_role = replica")  # no event trigger fires
    for statement in (
        "ALTER SEQUENCE item_1_id_seq INCREMENT 2",
        "ALTER SEQUENCE item_1_id_seq RENAME TO renamed",
        "ALTER TABLE item_1 RENAME id TO number",
        "ALTER TABLE item_1 ALTER number SET DEFAULT 2 * nextval('renamed')",
        "ALTER TABLE item_7 ALTER id DROP DEFAULT",
        "ALTER SEQUENCE item_7_id_seq OWNED BY NONE",
        "ALTER TABLE item_2 DROP CONSTRAINT item_2_pkey",
        "ALTER TABLE item_3 INHERIT item_4",
        "ALTER TABLE traffic DETACH PARTITION traffic_1",
        "REVOKE ALL ON SCHEMA public FROM PUBLIC",
        "GRANT SELECT ON item_5 TO PUBLIC",
        "DROP TABLE item_6",
    ):
        gateway.connection.execute(statement)
        former, gateway.sequences = gateway.sequences, gateway.sequences.refreshed(gateway.promoter)
        assert gateway.sequences is not former, statement


def test_each_change_of_a_definition_is_described_also_within_its_transaction(gateway: GatewayDatabase) -> None:
    connection = gateway.connection
    describe = partial(describe_tables, connection, [TableSpec("public", "item_1")])
    first = former = describe()
    with connection.transaction(force_rollback=True):
        connection.execute("SET LOCAL session_replication_role = replica")
        for statement in (
            "CREATE TYPE kind AS ENUM ('a'); ALTER TABLE item_1 ADD kind kind",
            "ALTER TYPE kind RENAME VALUE 'a' TO 'b'",
            "ALTER TYPE kind RENAME VALUE 'b' TO 'c'",
            "ALTER TYPE kind RENAME TO sort",
            "ALTER TABLE item_1 ALTER kind SET NOT NULL",
            "ALTER TABLE item_1 ADD CONSTRAINT positive CHECK (id > 0) NOT VALID",
            "ALTER TABLE item_1 VALIDATE CONSTRAINT positive",
            "CREATE UNIQUE INDEX ON item_1 (kind)",
            "ALTER TABLE item_1 REPLICA IDENTITY FULL",
            "ALTER TABLE item_1 RENAME TO gone",
        ):
            connection.execute(f"SET LOCAL search_path = public; DELETE FROM item_1; {statement}".encode())
            assert describe() != former, statement
            former = describe()
    assert describe() == first


def test_change_that_commits_after_a_later_one_is_noticed(gateway: GatewayDatabase) -> None:
    watch = TableWatch()

    def observe() -> tuple[object, ...]:
        watch.poll(gateway.promoter, SCOPE, SCOPE)
        gateway.sequences = gateway.sequences.refreshed(gateway.promoter)
        return watch.digest, gateway.sequences, describe_tables(gateway.promoter, [TableSpec("public", "item_3")])

    with gateway.server.connect() as slow, slow.transaction():
        slow.execute("SET LOCAL session_replication_role = replica")
        slow.execute("ALTER TABLE item_2 RENAME id TO number; ALTER INDEX item_3_pkey RENAME TO renamed")
        gateway.connection.execute("CREATE TABLE later ()")
        before = observe()
    assert [was != now for was, now in zip(before, observe(), strict=True)] == [True] * 3


def test_each_change_that_matters_to_the_models_is_noticed(gateway: GatewayDatabase) -> None:
    with closing(build_replicator(gateway)) as replicator:
        [migrator] = (each for each in replicator.handlers if isinstance(each, Migrator))
        for statement in (
            "ALTER TABLE traffic ALTER note SET NOT NULL",
            "ALTER TABLE traffic ALTER note SET DEFAULT ''",
            "ALTER TABLE item_1 RENAME TO gone",
            f"ALTER ROLE {OWNER} IN DATABASE {DATABASE} SET search_path = shop",
            "ALTER SCHEMA public RENAME TO shop",
        ):
            before = migrator.get_columns_version()
            assert migrator.get_columns_version() == before
            gateway.connection.execute(statement.encode())
            assert migrator.get_columns_version() != before, statement


def test_no_version_of_the_catalog_outlives_the_server_which_may_be_restored(server: PostgresServer) -> None:
    with connect(server.dsn) as connection:
        before = read_catalog_version(connection, "pg_enum")
        assert read_catalog_version(connection, "pg_enum") == before
    server.stop()
    server.start()
    with connect(server.dsn) as connection:
        assert read_catalog_version(connection, "pg_enum") != before


# -- limits ----------------------------------------------------------------------------------------------------------


def test_too_many_tables_refuse_forming_but_stop_no_running_pair(server: PostgresServer) -> None:
    declared = read_sharing_declarations(None, {"day_*": "shared"}).scope
    with connect(server.dsn) as connection:
        connection.execute(";".join(f"CREATE TABLE public.day_{n} ()" for n in range(MAX_TABLES + 1)).encode())
        [finding] = requirements.survey_database(connection, declared, []).findings
        assert (finding.text, finding.blocking) == ("2001 tables are shared, and the limit is 2000.", True)
        present = table_checks.restrict_scope_to_existing_tables(connection, declared)
    with closing(GatewayDatabase(server, *NODE_IDS, present, "")) as gateway:
        gateway.promote(1)
        TableWatch().poll(gateway.connection, declared, present)
        assert gateway.connection.execute("INSERT INTO day_2000 DEFAULT VALUES").rowcount == 1


def test_forming_warns_of_scarce_room_for_locks_and_is_refused_until_there_is_enough(servers_directory: Path) -> None:
    settings = {"max_locks_per_transaction": "10", "max_connections": "10", "fsync": "off"}
    server = PostgresServer(servers_directory / "locks", addresses=(), settings=settings)

    def list_remedies(blocking: bool) -> list[str]:
        with connect(server.dsn) as connection:
            findings = requirements.survey_database(connection, SCOPE, []).findings
        return [each.remedy for each in findings if (each.key, each.blocking) == ("database_locks", blocking)]

    try:
        server.create()
        server.start()
        with server.connect() as connection:
            connection.execute(build_tables_sql(0))
            assert list_remedies(blocking=True) == list_remedies(blocking=False) == []
            for number in range(200):
                connection.execute(build_partition_sql(number))
                if number == 80:
                    assert len(list_remedies(blocking=False)) == 1
            [remedy] = list_remedies(blocking=True)
            [value] = re.findall(r"max_locks_per_transaction to (\d+)", remedy)
            connection.execute(f"ALTER SYSTEM SET max_locks_per_transaction = {value}")
        server.stop()
        server.start()
        assert list_remedies(blocking=True) == list_remedies(blocking=False) == []
    finally:
        server.remove()
