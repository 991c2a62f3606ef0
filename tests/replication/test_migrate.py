"""Migrations by the command, and those by hand that would lose rows. Each gateway has its real replicator."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest
from sqlalchemy.exc import DBAPIError

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage.migration_config import SESSION_NAME

from ..migrations import Migrations
from .conftest import Pair
from .histories import guarded, sql
from .migrating_pair import Gateway, Interrupted, MigratingPair

TABLES = """op.execute("CREATE TABLE guest (id int PRIMARY KEY, mail text, price int, seen text DEFAULT 'never')")
    op.execute("CREATE TABLE log (id int PRIMARY KEY)")"""
GUEST = TableScope("public", "guest", "shared", columns=("id", "mail", "price"), local=("seen",))
SCOPE = Scope((GUEST, TableScope("public", "log", "bulk")))
WITH_DEVICE = Scope((*SCOPE.tables, TableScope("public", "device", "shared")))


EUROS = sql("ALTER TABLE guest ALTER price TYPE numeric(10, 2) USING price / 100.0")
DOUBLE = "UPDATE guest SET price = price * 2"
NEW_DEVICE = sql("CREATE TABLE device (id int PRIMARY KEY, token uuid)")
FILL_DEVICE = "INSERT INTO device SELECT id, gen_random_uuid() FROM guest"
Form = Callable[..., tuple[MigratingPair, Migrations]]


@pytest.fixture
def form(pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Form]:
    """Return a function that forms a pair with one guest, and a history with the given further steps."""
    formed = []

    def form(*steps: str) -> tuple[MigratingPair, Migrations]:
        history = Migrations(tmp_path, TABLES, *steps)
        formed.append(gateways := MigratingPair(pair, history, SCOPE, monkeypatch))
        gateways.a.sql("INSERT INTO guest VALUES (1, 'ann@example.com', 450)")
        assert gateways.caught_up()
        return gateways, history

    yield form
    for gateways in formed:
        gateways.close()


def prices(gateway: Gateway) -> list[str]:
    return [price for (price,) in gateway.sql("SELECT price::text FROM guest ORDER BY id")]


def quarantine(gateways: MigratingPair) -> list[tuple[str, str]]:
    query = "SELECT table_name, operation FROM hsmx_cluster.quarantine WHERE schema_name = 'public'"
    return gateways.a.sql(query) + gateways.b.sql(query)


def test_migrate_command_migrates_every_row_once_and_keeps_local_columns(form: Form) -> None:
    gateways, history = form(EUROS, guarded(DOUBLE), NEW_DEVICE, sql(FILL_DEVICE))
    a = gateways.a
    b = gateways.b
    a.sql("UPDATE guest SET seen = 'by a'")

    def write_meanwhile(phase: str) -> None:
        if phase == "migrated":
            for gateway, refusal in ((a, "while the other gateway migrates"), (b, "not the active one")):
                with pytest.raises(psycopg.errors.ReadOnlySqlTransaction, match=refusal):
                    gateway.sql("INSERT INTO log VALUES (1)")
                assert gateway.sql("SELECT hsmx_cluster.writable()") == [(False,)]

    with pytest.raises(RequestRefused, match="The passive gateway is migrated first"):
        a.migrate(history)
    assert b.migrate(history, at=write_meanwhile) == {"mode": "lead", "changed": True, "revision": "5", "active": True}
    b.install(WITH_DEVICE)
    b.sql("INSERT INTO guest VALUES (2, NULL, 1.5)")
    assert gateways.settle() == "a has the revision 1, and b has 5."
    assert a.migrate(history)["mode"] == "follow"
    a.install(WITH_DEVICE)
    assert gateways.settle() == ""
    assert prices(a) == prices(b) == ["9.00", "1.50"]
    assert a.sql("TABLE device") == b.sql("TABLE device") != []
    assert a.sql("SELECT seen FROM guest ORDER BY id") == [("by a",), ("never",)]
    assert quarantine(gateways) == []
    assert a.ask("aside")["sets"] == []
    gateways.fail_over()
    a.sql("INSERT INTO log VALUES (1)")


@pytest.mark.thorough
def test_a_failed_migration_changes_nothing_and_replication_goes_on(form: Form) -> None:
    gateways, history = form(EUROS, sql("SELECT 1 / 0"))
    with pytest.raises(DBAPIError, match="division by zero"):
        gateways.b.migrate(history)
    gateways.a.sql("INSERT INTO guest VALUES (2, NULL, 950)")
    assert gateways.caught_up()
    assert prices(gateways.b) == ["450", "950"]


@pytest.mark.thorough
def test_interrupted_migration_never_replicates_old_rows_into_migrated_tables(form: Form) -> None:
    gateways, history = form(EUROS)
    a = gateways.a
    b = gateways.b

    def die(phase: str) -> None:
        if phase == "migrated":
            raise Interrupted

    with pytest.raises(Interrupted):
        b.migrate(history, at=die)
    gateways.expire_deadlines()
    a.sql("INSERT INTO guest VALUES (2, NULL, 950)")
    assert gateways.settle() == "b has the revision 2, and a has 1."
    assert "--in-place" in b.replicator.following.state()["remedy"]
    assert prices(b) == ["4.50"]
    assert a.migrate(history, in_place=True)["mode"] == "in_place"
    assert gateways.settle() == ""
    assert prices(a) == prices(b) == ["4.50", "9.50"]
    assert quarantine(gateways) == []


@pytest.mark.thorough
def test_migration_session_is_recognised_by_application_name_and_terminated_afterwards(form: Form) -> None:
    gateways, _ = form()
    b = gateways.b
    ticket = "1" * 32
    b.run_step("begin", ticket)
    session = b.connect(application_name=SESSION_NAME + ticket)
    session.execute(DOUBLE)
    assert b.run_step("end", ticket)["changed"] is False
    with pytest.raises(psycopg.OperationalError):
        session.commit()
    with b.connect(application_name=SESSION_NAME + ticket) as late, pytest.raises(psycopg.Error, match="given up"):
        late.execute("ALTER TABLE guest ADD note text")
    assert prices(b) == ["450"]


def test_manual_migration_that_changes_the_meaning_of_a_shared_column_is_refused(form: Form) -> None:
    gateways, _ = form()
    refused = (
        "ALTER TABLE guest ALTER price TYPE numeric(10, 2) USING price / 100.0",
        'ALTER TABLE guest ADD x int, ALTER COLUMN "mail" SET DATA TYPE text USING lower(mail), ADD y int',
        "ALTER TABLE guest ALTER mail TYPE text USING price::text",
        "DO $$ BEGIN EXECUTE 'ALTER TABLE guest ALTER price TYPE int USING price + 1'; END $$",
        "ALTER TABLE guest RENAME price TO cents; ALTER TABLE guest ADD price numeric",
        "ALTER TABLE guest DROP price, ADD price numeric",
        "ALTER TABLE guest ALTER price TYPE int USING price::boolean::int",
        "ALTER TABLE guest ALTER mail TYPE text USING CAST(CAST(mail AS varchar(3)) AS text)",
        "ALTER TABLE guest ADD paid boolean; ALTER TABLE guest ALTER paid TYPE text",
        "ALTER TABLE guest ADD ip inet; ALTER TABLE guest ALTER ip TYPE varchar(50) USING ip::varchar",
    )
    accepted = (
        "ALTER TABLE guest ALTER price TYPE bigint",
        "ALTER TABLE guest ALTER price TYPE text",
        "ALTER TABLE guest ALTER price TYPE jsonb USING price::text::jsonb",
        "ALTER TABLE guest ADD share real; ALTER TABLE guest ALTER share TYPE double precision",
        "ALTER TABLE guest ALTER price TYPE numeric(10, 2) USING price::numeric(10, 2), ADD x int",
        'ALTER TABLE guest ALTER mail TYPE varchar(99) USING CAST("mail" AS character varying(99));',
        "ALTER TABLE guest ALTER seen TYPE text USING upper(seen)",
        "ALTER TABLE guest RENAME price TO cents; ALTER TABLE guest RENAME cents TO price",
    )
    for gateway in (gateways.a, gateways.b):
        for statement in refused:
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="`hsmx-cluster migrate`"):
                gateway.sql(statement)
        for statement in accepted:
            with gateway.connect() as connection, connection.transaction(force_rollback=True):
                connection.execute(statement)


@pytest.mark.thorough
def test_skipped_data_migration_blocks_drops_and_failovers_until_the_active_gateway_runs_it(form: Form) -> None:
    add = sql("ALTER TABLE guest ADD email text")
    gateways, history = form(add, guarded("UPDATE guest SET email = mail"), sql("ALTER TABLE guest DROP mail"))
    a = gateways.a
    b = gateways.b
    with pytest.raises(DBAPIError, match="it drops shared data"):
        b.migrate_by_hand(history)
    b.migrate_by_hand(history, "3")
    with pytest.raises(RequestRefused, match="b lacks the shared rows that the migration after the revision 2"):
        gateways.fail_over()
    a.migrate_by_hand(history, "3")
    assert gateways.settle() == ""
    gateways.fail_over()
    for gateway in (b, a):
        assert gateways.settle() == "" or gateway is a
        gateway.migrate_by_hand(history)
    assert a.sql("SELECT email FROM guest") == b.sql("SELECT email FROM guest") == [("ann@example.com",)]


@pytest.mark.thorough
def test_migration_step_guarded_by_may_write_with_an_engine_is_recorded_as_skipped(form: Form) -> None:
    copy = f"""from flask_hsmx_cluster import may_write
    if may_write(op.get_bind().engine): {sql("UPDATE guest SET email = mail")}"""
    gateways, history = form(sql("ALTER TABLE guest ADD email text"), copy, sql("ALTER TABLE guest DROP mail"))
    with pytest.raises(DBAPIError, match="it drops shared data"):
        gateways.b.migrate_by_hand(history)


@pytest.mark.thorough
def test_data_migration_step_cannot_be_skipped_by_both_gateways(form: Form) -> None:
    gateways, history = form(guarded(DOUBLE))
    a = gateways.a
    b = gateways.b
    b.migrate_by_hand(history)
    gateways.power_cycle(a)
    assert gateways.settle() == ""
    assert [finding["key"] for finding in b.check()["findings"] if finding["blocking"]] == ["data_step_skipped"]
    with pytest.raises(DBAPIError, match="the other gateway was passive too"):
        a.migrate_by_hand(history)
    assert a.migrate(history)["mode"] == "lead"
    assert gateways.settle() == ""
    assert prices(a) == prices(b) == ["900"]
    assert "data_step_skipped" not in [finding["key"] for finding in b.check()["findings"]]


@pytest.mark.thorough
def test_data_migration_step_runs_on_only_one_of_the_two_gateways(form: Form) -> None:
    gateways, history = form(guarded(DOUBLE))
    a = gateways.a
    b = gateways.b
    a.migrate_by_hand(history)
    gateways.fail_over()
    with pytest.raises(DBAPIError, match="has already written the shared rows"):
        b.migrate_by_hand(history)
    assert gateways.settle() == ""
    gateways.fail_over()
    assert b.migrate(history)["mode"] == "follow"
    assert prices(b) == ["900"]
    assert gateways.settle() == ""
    assert prices(a) == prices(b) == ["900"]


@pytest.mark.thorough
def test_migration_step_without_may_write_is_refused_until_the_passive_gateway_has_migrated(form: Form) -> None:
    own_guard = f"if op.get_bind().exec_driver_sql('SELECT hsmx_cluster.leased()').scalar(): {sql(DOUBLE)}"
    gateways, history = form(own_guard, sql("INSERT INTO log VALUES (1)"))
    a = gateways.a
    b = gateways.b
    b.migrate_by_hand(history, "2")
    assert gateways.settle() == ""
    a.migrate_by_hand(history, "2")
    for gateway in (a, b):
        with pytest.raises(DBAPIError, match="`hsmx-cluster migrate`"):
            gateway.migrate_by_hand(history)
    assert gateways.caught_up()
    assert prices(b) == ["900"]


@pytest.mark.thorough
def test_table_filled_by_a_manual_migration_is_copied_before_a_failover(form: Form) -> None:
    gateways, history = form(NEW_DEVICE, guarded(FILL_DEVICE))
    a = gateways.a
    b = gateways.b
    for gateway in (b, a):
        gateway.migrate_by_hand(history)
    with pytest.raises(RequestRefused, match=r"public\.device has not been copied"):
        gateways.fail_over()
    assert gateways.settle() == ""
    gateways.fail_over()
    assert b.sql("TABLE device") == a.sql("TABLE device") != []


@pytest.mark.thorough
def test_values_of_a_new_column_with_a_volatile_default_are_copied_from_the_active_gateway(form: Form) -> None:
    gateways, history = form(sql("ALTER TABLE guest ADD token uuid DEFAULT gen_random_uuid()"))
    for gateway in (gateways.b, gateways.a):
        gateway.migrate_by_hand(history)
    assert gateways.settle() == ""
    assert gateways.b.sql("SELECT token FROM guest") == gateways.a.sql("SELECT token FROM guest")
