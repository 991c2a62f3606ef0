"""What is compared before a gateway follows, and what is looked at again and again afterwards."""

import shutil
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.errors import Finding
from flask_hsmx_cluster.replication.checks import checks, retained_wal, schema_comparison, table_watch
from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.catalog import SchemaMismatch, read_published_tables
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.prepare import table_checks
from flask_hsmx_cluster.replication.prepare.preflight import DatabasePreflightReport
from flask_hsmx_cluster.replication.prepare.prepare import create_roles
from flask_hsmx_cluster.replication.prepare.requirements import survey_database
from flask_hsmx_cluster.replication.resync import new_tables
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage import schema
from flask_hsmx_cluster.replication.streams import publications, subscriptions
from flask_hsmx_cluster.replication.worker_api import StartChecks
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateways import SCOPE, Gateway, TwoGateways

MB = 1024 * 1024


@pytest.fixture
def gateways(pair: Pair) -> Iterator[TwoGateways]:
    both = TwoGateways(pair)
    yield both
    both.close()


def compare_gateways(gateways: TwoGateways) -> list[Finding]:
    """Compare the schema of the passive gateway ``b`` with that of the active gateway ``a``."""
    return schema_comparison.compare_schemas(
        gateways.b.connection, gateways.a.connection, gateways.scope, "gw-b", "gw-a"
    )


def require_same(gateways: TwoGateways) -> None:
    schema_comparison.require_compatible_schema(
        gateways.b.connection, gateways.a.connection, gateways.scope, "gw-b", "gw-a"
    )


def run_checks(gateway: Gateway, scope: Scope, declared: Scope | None = None) -> checks.CheckReport:
    return checks.check_database(gateway.connection, ReplicatorConfig("", "", None, scope), declared or scope, None)


def damage(gateway: Gateway, scope: Scope, declared: Scope | None = None) -> list[str]:
    return list(table_watch.find_damage(gateway.connection, declared or scope, scope))


def keys(findings: list[Finding]) -> set[str]:
    return {finding.key for finding in findings}


# -- compared before following ---------------------------------------------------------------------------------------


def test_schema_comparison_finds_no_difference_between_identical_databases(gateways: TwoGateways) -> None:
    assert compare_gateways(gateways) == []
    require_same(gateways)


def test_read_only_role_can_compare_schemas(gateways: TwoGateways) -> None:
    gateways.a.execute("CREATE ROLE compares LOGIN")
    try:
        with connect(f"{gateways.a.server.dsn} user=compares") as peer:
            assert schema_comparison.compare_schemas(gateways.b.connection, peer, SCOPE, "gw-b", "gw-a") == []
    finally:
        gateways.a.execute("DROP ROLE compares")


def test_extra_columns_on_the_passive_gateway_warn_and_replicate(gateways: TwoGateways) -> None:
    gateways.b.execute("ALTER TABLE voucher ADD colour text, ADD price int NOT NULL DEFAULT 7")
    assert [(finding.key, finding.blocking) for finding in compare_gateways(gateways)] == 2 * [
        ("schema_column_more", False)
    ]
    require_same(gateways)
    gateways.a.execute("INSERT INTO voucher VALUES (1, 'a', 60)")
    gateways.settle(gateways.a, gateways.b)
    assert gateways.b.execute("SELECT id, colour, price FROM voucher") == [(1, None, 7)]


def test_missing_columns_on_the_passive_gateway_are_refused_with_a_remedy(gateways: TwoGateways) -> None:
    gateways.a.execute("ALTER TABLE voucher ADD colour text")
    with pytest.raises(SchemaMismatch, match="no column colour on gw-b, but it does on gw-a") as refused:
        require_same(gateways)
    assert "migration on gw-b" in refused.value.remedy
    gateways.b.execute("DROP TABLE log")
    with pytest.raises(SchemaMismatch, match=r"public\.log, but gw-b does not have it.*Similar findings: 1"):
        require_same(gateways)


def test_local_column_may_be_missing_on_the_peer(gateways: TwoGateways) -> None:
    gateways.b.execute("ALTER TABLE guest DROP local_note")
    assert compare_gateways(gateways) == []


def test_differing_types_keys_and_computed_columns_are_reported(gateways: TwoGateways) -> None:
    gateways.b.execute("ALTER TABLE room ALTER number TYPE smallint, DROP CONSTRAINT room_pkey")
    gateways.b.execute("ALTER TABLE room ADD PRIMARY KEY (building)")
    gateways.b.execute("ALTER TABLE voucher DROP minutes, ADD minutes int GENERATED ALWAYS AS (60) STORED")
    findings = compare_gateways(gateways)
    assert all(finding.blocking for finding in findings)
    assert keys(findings) == {"schema_column_differs", "schema_key_differs"}


def test_apply_error_is_read_from_the_postgresql_log(gateways: TwoGateways) -> None:
    gateways.a.execute("ALTER TABLE voucher ADD colour text")
    gateways.a.execute("INSERT INTO voucher (id, colour) VALUES (1, 'red')")
    wait_until(lambda: 'missing replicated column: "colour"' in checks.read_last_worker_error(gateways.b.connection))
    (stream, *_) = subscriptions.read_subscription_states(gateways.b.connection)
    wait_until(
        lambda: subscriptions.read_subscription_states(gateways.b.connection)[0].error_count > stream.error_count
    )
    gateways.b.execute("ALTER TABLE voucher ADD colour text")
    gateways.settle(gateways.a, gateways.b)
    assert gateways.b.execute("SELECT id, colour FROM voucher") == [(1, "red")], "nothing is lost"


def test_log_parser_returns_only_replication_worker_errors() -> None:
    other = "2026-01-01 ERROR:  division by zero\n2026-01-01 STATEMENT:  SELECT 1/0\n"
    worker = (
        '2026-01-01 [7] ERROR:  duplicate key value violates unique constraint "x"\n'
        "2026-01-01 [7] DETAIL:  Key (id)=(1) already exists.\n"
        '2026-01-01 [7] CONTEXT:  processing remote data for replication origin "pg_16400" during "INSERT"\n'
    )
    assert checks.find_last_apply_error(other) == ""
    assert checks.find_last_apply_error(worker + other) == 'duplicate key value violates unique constraint "x"'


def test_log_parser_finds_the_error_despite_multiline_row_data() -> None:
    """A multi-line value in DETAIL must not make the log pattern backtrack endlessly."""
    row = "\tHINT: HINT: DETAIL: CONTEXT:\n" * 500
    log = f'[6] ERROR:  null value in column \x1b[2J"x"\n[6] DETAIL:  Failing row contains (1, HINT: HINT:\n{row}'
    assert checks.find_last_apply_error(f"{log}[7] LOG:  checkpoint starting\n") == ""
    assert checks.find_last_apply_error(f"{log}x\n" + "HINT: HINT:\n" * 500) == ""
    worker = '[6] CONTEXT:  processing remote data for replication origin "pg_16400" during "INSERT"\n'
    assert checks.find_last_apply_error(log + worker) == 'null value in column [2J"x"'


# -- new tables ------------------------------------------------------------------------------------------------------


MORE = Scope((*SCOPE.tables, TableScope("public", "bill", "shared")))
BILL = "CREATE TABLE bill (id int PRIMARY KEY, sum int)"


def test_newly_shared_table_is_copied_and_its_later_changes_are_replicated(gateways: TwoGateways) -> None:
    """PostgreSQL silently skips the changes of tables that were added to a publication later."""
    for gateway in (gateways.a, gateways.b):
        gateway.execute(BILL)
    gateways.a.execute("INSERT INTO bill VALUES (1, 10)")
    gateways.b.execute("INSERT INTO bill VALUES (9, 90)")
    for gateway in (gateways.a, gateways.b):
        publications.publish(gateway.connection, MORE)
    gateways.a.execute("INSERT INTO bill VALUES (2, 20)")
    done = new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, MORE)
    assert done == ["Newly shared and being copied: bill"]
    gateways.a.execute("INSERT INTO bill VALUES (3, 30)")
    wait_until(lambda: gateways.b.execute("SELECT id FROM bill ORDER BY id") == [(1,), (2,), (3,)])
    (kept,) = gateways.b.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'hsmx_cluster_aside'")
    assert gateways.b.execute(f'SELECT * FROM hsmx_cluster_aside."{kept[0]}"') == [(9, 90)]
    assert new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, MORE) == []


def test_gateway_that_leaves_the_cluster_during_a_database_check_keeps_its_rows(
    gateways: TwoGateways, monkeypatch: pytest.MonkeyPatch
) -> None:
    for gateway in (gateways.a, gateways.b):
        gateway.execute(BILL)
        publications.publish(gateway.connection, MORE)
    gateways.a.execute("INSERT INTO bill VALUES (1, 10)")
    new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, MORE)
    wait_until(lambda: gateways.b.execute("SELECT id FROM bill") == [(1,)])
    subscribed = subscriptions.read_subscribed_tables

    def after_leaving(*arguments: Any) -> dict[tuple[str, str], bool]:
        subscriptions.drop_local_subscriptions(gateways.b.connection)
        return subscribed(*arguments)

    monkeypatch.setattr(subscriptions, "read_subscribed_tables", after_leaving)
    assert new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, MORE) == []
    assert gateways.b.execute("SELECT id FROM bill") == [(1,)]


def test_unreplicated_rows_of_a_new_table_are_quarantined_on_rejoin(gateways: TwoGateways) -> None:
    """Such rows are in no slot, so after a failover they would silently stay on one gateway."""
    a = gateways.a
    b = gateways.b
    for gateway in (a, b):
        gateway.execute(BILL)
    a.execute("INSERT INTO bill VALUES (1, 10)")
    gateways.scope = MORE
    for gateway in (a, b):
        publications.publish(gateway.connection, MORE)
    a.execute("INSERT INTO bill VALUES (2, 20)")
    gateways.settle(a, b)
    fork = gateways.promote(b, a)
    a.execute("INSERT INTO bill VALUES (4, 40)")  # this row is in the slot
    b.execute("INSERT INTO bill VALUES (2, 21), (3, 30)")
    rejoined = gateways.rejoin(a, b, fork)
    assert rejoined["ways"]["hsmx_cluster"] == "replace"
    assert "bill" in rejoined["reasons"][0]
    gateways.settle(b, a)
    assert gateways.verify(b, a).equal
    kept = sorted((str(row.key), row.operation) for row in a.quarantine())
    assert kept == [("{'id': '1'}", "insert"), ("{'id': '2'}", "update"), ("{'id': '4'}", "insert")]
    assert a.execute("SELECT * FROM bill ORDER BY id") == [(2, 21), (3, 30)]


def test_table_that_only_the_peer_declares_as_shared_is_not_overwritten(gateways: TwoGateways) -> None:
    for gateway in (gateways.a, gateways.b):
        gateway.execute(BILL)
    gateways.b.execute("INSERT INTO bill VALUES (9, 90)")
    publications.publish(gateways.a.connection, MORE)
    assert new_tables.subscribe_new_tables(gateways.b.connection, gateways.a.connection, SCOPE) == []
    assert gateways.b.execute("SELECT id FROM bill") == [(9,)]


def test_declared_table_is_shared_once_a_migration_creates_it(gateways: TwoGateways) -> None:
    passive = gateways.b
    present = table_checks.restrict_scope_to_existing_tables(passive.connection, MORE)
    assert present == SCOPE
    result = run_checks(passive, present, MORE)
    assert "table_missing" in keys(result.findings)
    write_fence.arm(passive.connection, present)
    assert not damage(passive, present, MORE)
    passive.execute(BILL)
    assert "the shared tables" in damage(passive, present, MORE)
    assert table_checks.restrict_scope_to_existing_tables(passive.connection, MORE) == MORE


def test_declared_column_is_shared_once_a_migration_creates_it(gateways: TwoGateways) -> None:
    declared = Scope(
        tuple(
            replace(table, columns=("id", "name", "born")) if table.table == "guest" else table
            for table in SCOPE.tables
        )
    )
    present = table_checks.restrict_scope_to_existing_tables(gateways.b.connection, declared)
    assert present == SCOPE
    gateways.b.execute("ALTER TABLE guest ADD born date")
    assert "the shared tables" in damage(gateways.b, present, declared)


def test_missing_key_column_is_reported(gateways: TwoGateways) -> None:
    wrong = Scope((TableScope("public", "guest", "shared", columns=("id", "name", "born"), key=("born",)),))
    assert table_checks.restrict_scope_to_existing_tables(gateways.b.connection, wrong) == wrong


# -- looked at again and again ---------------------------------------------------------------------------------------


@pytest.fixture
def parts(pair: Pair) -> Iterator[Gateway]:
    """A gateway with a partitioned shared table that has the write fence."""
    gateway = Gateway("a", pair.a)
    gateway.execute("CREATE TABLE part (id int, day date, PRIMARY KEY (id, day)) PARTITION BY RANGE (day)")
    gateway.execute("CREATE TABLE part_1 PARTITION OF part FOR VALUES FROM ('2026-01-01') TO ('2027-01-01')")
    schema.install(gateway.connection, gateway.id, "")
    publications.publish(gateway.connection, PARTS)
    write_fence.arm(gateway.connection, PARTS)
    yield gateway
    gateway.connection.close()


PARTS = Scope((TableScope("public", "part", "shared"),))


def test_new_partition_lacks_the_write_fence_until_the_fence_is_reinstalled(parts: Gateway) -> None:
    assert not damage(parts, PARTS)
    parts.execute("SET session_replication_role = replica")  # lets a superuser bypass the event triggers
    parts.execute("CREATE TABLE part_2 PARTITION OF part FOR VALUES FROM ('2027-01-01') TO ('2028-01-01')")
    assert damage(parts, PARTS) == ["the write protection of public.part_2"]
    write_fence.arm(parts.connection, PARTS)
    assert not damage(parts, PARTS)


def test_disabled_write_fence_trigger_is_enabled_again(parts: Gateway) -> None:
    parts.execute("SET session_replication_role = replica")  # lets a superuser bypass the event triggers
    parts.execute(f"ALTER TABLE part_1 DISABLE TRIGGER {write_fence.TRIGGER}")
    assert write_fence.list_unfenced_tables(parts.connection, PARTS) == ["public.part_1"]


def test_check_asks_to_republish_after_a_dropped_primary_key_and_reports_unknown_triggers(parts: Gateway) -> None:
    parts.execute("CREATE FUNCTION noop() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'")
    parts.execute("CREATE TRIGGER sneaky BEFORE INSERT ON part_1 FOR EACH ROW EXECUTE FUNCTION noop()")
    parts.execute("ALTER TABLE part_1 ENABLE ALWAYS TRIGGER sneaky")
    parts.execute("SET session_replication_role = replica; ALTER TABLE part DROP CONSTRAINT part_pkey")
    assert damage(parts, PARTS) == ["the tables' keys, functions or sequences"]
    assert "table_trigger" in keys(run_checks(parts, PARTS).findings)


def test_retained_wal_raises_a_finding_long_before_its_limit() -> None:
    max_bytes = 4096 * MB
    assert retained_wal.build_wal_finding("reserved", max_bytes, max_bytes, "gw-a") is None
    assert retained_wal.build_wal_finding("extended", int(max_bytes * 0.61), max_bytes, "gw-a") is None
    warning = retained_wal.build_wal_finding("extended", int(max_bytes * 0.55), max_bytes, "gw-a")
    assert warning is not None
    assert not warning.blocking
    assert "gw-a" in warning.text
    critical = retained_wal.build_wal_finding("extended", int(max_bytes * 0.1), max_bytes, "gw-a")
    assert critical is not None
    assert critical.blocking
    lost = retained_wal.build_wal_finding("lost", None, max_bytes, "gw-a")
    assert lost is not None
    assert lost.key == "wal_kept"
    assert lost.blocking
    assert retained_wal.build_wal_finding("extended", None, -MB, "gw-a") is None, "no bound"


def test_check_measures_the_wal_retained_for_the_peer(gateways: TwoGateways) -> None:
    active = gateways.a
    active.execute("ALTER SYSTEM SET max_slot_wal_keep_size = '64MB'")
    active.execute("SELECT pg_reload_conf()")
    gateways.b.execute("ALTER SUBSCRIPTION hsmx_cluster DISABLE")
    setup = ReplicatorConfig("", "", PeerDatabase(gateways.b.id, (), 0, "", "", "", "", "", "gw-b"), SCOPE, "gw-a")
    wait_until(lambda: fetch_first_value(active.connection, "SHOW max_slot_wal_keep_size") == "64MB")
    assert not {"wal_kept"} & keys(checks.check_database(active.connection, setup, SCOPE, None).findings)
    for _ in range(3):
        active.execute("INSERT INTO log SELECT coalesce(max(id), 0) + 1, 'x' FROM log")
        active.execute("SELECT pg_switch_wal()")
    assert "wal_kept" in keys(checks.check_database(active.connection, setup, SCOPE, None).findings)


def test_nearly_full_disk_is_reported(parts: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=100 * MB, total=100_000 * MB))
    assert "database_disk" in keys(run_checks(parts, PARTS).findings)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=50_000 * MB, total=100_000 * MB))
    assert "database_disk" not in keys(run_checks(parts, PARTS).findings)
    monkeypatch.setattr(shutil, "disk_usage", Mock(side_effect=PermissionError))
    assert "database_disk" not in keys(run_checks(parts, PARTS).findings)


# -- before a cluster is formed --------------------------------------------------------------------------------------


def test_database_survey_contains_the_details_for_the_peers_preflight_checks(gateways: TwoGateways) -> None:
    a, b = (
        DatabasePreflightReport.from_dict(write(survey_database(gateway.connection, MORE, [])))
        for gateway in (gateways.a, gateways.b)
    )
    assert a.system.isdigit()
    assert a.version == b.version >= 150000
    assert a.tables == b.tables
    assert a.tables["public.bill"][1] == "" != a.tables["public.voucher"][1]
    assert a.shared_bytes > 0
    assert a.free_bytes
    finding_keys = keys(list(a.findings))
    assert {"table_missing", "database_setting", "database_access"} <= finding_keys, "no stock server is prepared"
    gateways.b.execute("ALTER TABLE voucher ADD colour text")
    changed = survey_database(gateways.b.connection, MORE, [])
    assert [name for name in changed.tables if changed.tables[name] != b.tables[name]] == ["public.voucher"]


# -- our own schema --------------------------------------------------------------------------------------------------


def test_cluster_schema_is_upgraded_step_by_step(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(pair.a.dsn) as connection:
        schema.install(connection, "a" * 32, "")
        before = schema.read_version(connection)
        connection.execute("INSERT INTO hsmx_cluster.sequence_position VALUES ('kept', 7)")
        steps = ("ALTER TABLE hsmx_cluster.node ADD one int", "ALTER TABLE hsmx_cluster.node ADD two int DEFAULT 2")
        monkeypatch.setattr(schema, "STEPS", (*schema.STEPS, *steps))
        for _ in range(2):
            schema.install(connection, "a" * 32, "b" * 32)
        assert schema.read_version(connection) == before + 2
        assert connection.execute("SELECT one, two, peer_id FROM hsmx_cluster.node").fetchone() == (None, 2, "b" * 32)
        assert (
            fetch_first_value(connection, "SELECT last_value FROM hsmx_cluster.sequence_position WHERE name = 'kept'")
            == 7
        )


def test_failed_schema_upgrade_step_keeps_the_previous_version(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(pair.a.dsn) as connection:
        schema.install(connection, "a" * 32, "")
        before = schema.read_version(connection)
        monkeypatch.setattr(schema, "STEPS", (*schema.STEPS, "ALTER TABLE hsmx_cluster.node ADD one int; SELECT 1/0"))
        with pytest.raises(DatabaseFailure, match="division by zero"):
            schema.install(connection, "a" * 32, "")
        assert schema.read_version(connection) == before


def test_cluster_schema_created_by_a_newer_firmware_is_refused(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(pair.a.dsn) as connection:
        monkeypatch.setattr(schema, "STEPS", (*schema.STEPS, "SELECT 1"))
        schema.install(connection, "a" * 32, "")
        monkeypatch.undo()
        with pytest.raises(DatabaseFailure, match="this firmware supports only") as refused:
            schema.install(connection, "a" * 32, "")
        assert "newer firmware" in refused.value.remedy


# -- all of it, by the replicator ------------------------------------------------------------------------------------


def test_replicator_shares_existing_tables_and_later_ones_once_created(pair: Pair) -> None:
    declared = Scope((TableScope("public", "voucher", "shared"), TableScope("public", "bill", "bulk")))
    with connect(pair.a.dsn) as connection:
        create_roles(connection, [])
        connection.execute("CREATE TABLE public.voucher (id int PRIMARY KEY)")
        replicator = Replicator()
        setup = ReplicatorConfig(pair.a.dsn, "a" * 32, None, declared, "gw-a")

        def checked() -> dict[str, Any]:
            number = replicator.monitor.start_checks(StartChecks(passive=False))["number"]
            wait_until(lambda: replicator.monitor.get_report()["checks"]["number"] >= number)
            state: dict[str, Any] = replicator.monitor.get_report()["checks"]
            assert not state["error"]
            return state

        replicator.installer.configure(setup, keep_lease=False)
        state = checked()
        assert not state["renew"]
        assert "table_missing" in {finding["key"] for finding in state["findings"]}
        connection.execute("CREATE TABLE public.bill (id int PRIMARY KEY)")
        assert checked()["renew"]
        replicator.installer.configure(setup, keep_lease=True)
        state = checked()
        assert not state["renew"]
        assert "table_missing" not in {finding["key"] for finding in state["findings"]}
        assert {
            published.table
            for published in read_published_tables(connection, subscriptions.PUBLICATIONS_OF["hsmx_cluster_bulk"])
        } == {"bill"}
        assert write_fence.list_unfenced_tables(connection, declared) == []
        replicator.close()
