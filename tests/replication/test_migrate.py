"""Migrations by the command, and those by hand that would lose rows. Each gateway has its real replicator."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
import pytest
from sqlalchemy.exc import DBAPIError

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.migration import migrator, set_aside
from flask_hsmx_cluster.replication.migration.api import Model
from flask_hsmx_cluster.replication.migration.worker_api import FindMisfits
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import APPLY_ROLE
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage.migration_config import RENEW_TIMEOUT_S, SESSION_NAME
from tests.support.waiting import wait_until

from ..migrations import Migrations
from .histories import guarded, sql
from .migrating import SCOPE, Form, form, quarantine
from .migrating_pair import Gateway, Interrupted, MigratingPair

__all__ = ["form"]

WITH_DEVICE = Scope((*SCOPE.tables, TableScope("public", "device", "shared")))


EUROS = sql("ALTER TABLE guest ALTER price TYPE numeric(10, 2) USING price / 100.0")
DOUBLE = "UPDATE guest SET price = price * 2"
NEW_DEVICE = sql("CREATE TABLE device (id int PRIMARY KEY, token uuid)")
FILL_DEVICE = "INSERT INTO device SELECT id, gen_random_uuid() FROM guest"
ADD_TIME = "ALTER TABLE guest ADD at timestamp"
ONE_MAIL = sql("CREATE UNIQUE INDEX ON guest (mail)")


def prices(gateway: Gateway) -> list[str]:
    return [price for (price,) in gateway.sql("SELECT price::text FROM guest ORDER BY id")]


def get_remedy(gateway: Gateway) -> str:
    return gateway.replicator.follower.task.state()["remedy"]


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
    assert get_remedy(a).startswith("b was migrated first. Give a the same release")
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


def test_what_a_takeover_does_not_need_is_set_up_when_writes_have_resumed(form: Form) -> None:
    gateways, history = form(sql("CREATE SEQUENCE visit; ALTER TABLE guest ALTER seen SET DEFAULT nextval('visit')"))
    a, b = gateways.a, gateways.b
    may_draw = f"SELECT has_sequence_privilege('{APPLY_ROLE}', 'visit', 'USAGE')"

    def look_during_pause(phase: str) -> None:
        if phase == "published":
            assert not b.ask("look")["checks"]["renew"]
            assert b.sql(may_draw) == [(False,)]

    b.migrate(history, at=look_during_pause)
    assert [b.check()["renew"], b.check()["renew"]] == [True, False]
    a.migrate(history)
    assert a.sql(may_draw) == b.sql(may_draw) == [(True,)]
    assert not a.check()["renew"]


def test_the_takeover_knows_the_migrated_range_of_a_sequence(form: Form) -> None:
    gateways, history = form(
        sql("CREATE SEQUENCE number AS smallint OWNED BY guest.id"),
        sql("ALTER TABLE guest ALTER id SET DEFAULT nextval('number')"),
        sql("ALTER SEQUENCE number AS integer; SELECT setval('number', 100000)"),
    )
    a, b = gateways.a, gateways.b
    for gateway in (b, a):
        gateway.migrate(history, revision="3")
        gateway.check()
    assert gateways.settle() == ""
    b.sql("INSERT INTO guest DEFAULT VALUES")
    b.ask("tend_active")
    a.migrate(history)
    assert a.sql("INSERT INTO guest DEFAULT VALUES RETURNING id") == [(100001,)]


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
    assert "--in-place" in get_remedy(b)
    assert prices(b) == ["4.50"]
    assert a.migrate(history, in_place=True)["mode"] == "in_place"
    assert gateways.settle() == ""
    assert prices(a) == prices(b) == ["4.50", "9.50"]
    assert quarantine(gateways) == []


@pytest.mark.parametrize("takes_over", [True, pytest.param(False, marks=pytest.mark.thorough)])
def test_advice_on_the_way_back_names_the_gateway_that_has_not_gone_back(form: Form, takes_over: bool) -> None:
    add, drop = sql("ALTER TABLE guest ADD colour text"), sql("ALTER TABLE guest DROP colour")
    gateways, history = form(f"{add}\n\ndef downgrade():\n    {drop}")
    a, b = gateways.a, gateways.b
    for gateway in (b, a):
        gateway.migrate(history)
    assert gateways.settle() == ""

    def die(phase: str) -> None:
        if phase == "migrated" and not takes_over:
            raise Interrupted

    with suppress(Interrupted):
        a.migrate(history, at=die, revision="-1")
    gateways.expire_deadlines()
    assert "has the revision" in gateways.settle()
    advice = "Give b the same release" if takes_over else "To finish, give b the same release, and add --in-place"
    assert advice in get_remedy(gateways.passive)
    b.migrate(history, in_place=not takes_over, revision="-1")
    assert (gateways.settle(), a.revision(), b.revision()) == ("", 1, 1)


def is_paused(gateway: Gateway) -> bool:
    return gateway.sql("SELECT hsmx_cluster.is_paused()", user="postgres") == [(True,)]


def restart_slowly(gateway: Gateway) -> None:
    """Keep an agent away for longer than a keep-alive lasts."""
    gateway.stop()
    gateway.is_restarting = True
    for _ in range(6):
        gateway.pair.pass_time(RENEW_TIMEOUT_S - 5)
    gateway.is_restarting = False
    gateway.start()


def test_pause_lasts_while_the_migrating_gateways_agent_restarts(form: Form) -> None:
    gateways, history = form(EUROS)

    def restart(phase: str) -> None:
        if phase == "migrated":
            restart_slowly(gateways.b)
            assert is_paused(gateways.a)

    assert gateways.b.migrate(history, at=restart)["active"]


def test_pause_ends_after_the_restart_if_the_command_has_died(form: Form) -> None:
    gateways, _ = form()
    gateways.b.run_step("begin", "1" * 32)
    restart_slowly(gateways.b)
    gateways.expire_deadlines()
    assert not is_paused(gateways.a)
    restart_slowly(gateways.b)
    assert not is_paused(gateways.a)


@pytest.mark.thorough
def test_keep_alive_succeeds_while_the_active_gateways_agent_restarts(form: Form) -> None:
    gateways, _ = form()
    gateways.b.run_step("begin", "1" * 32)
    gateways.a.is_restarting = True
    assert gateways.b.run_step("renew", "1" * 32)["mode"] == "lead"


@pytest.mark.parametrize("phase", ["migrated", pytest.param("published", marks=pytest.mark.thorough)])
def test_migration_that_did_not_take_over_is_undone_on_that_gateway_alone(form: Form, phase: str) -> None:
    cents = sql("ALTER TABLE guest ALTER price TYPE int USING price * 100")
    gateways, history = form(f"{EUROS}\n\ndef downgrade():\n    {cents}")

    def die(reached: str) -> None:
        if reached == phase:
            raise Interrupted

    with pytest.raises(Interrupted):
        gateways.b.migrate(history, at=die)
    gateways.expire_deadlines()
    gateways.a.sql("INSERT INTO guest VALUES (2, NULL, 950)")
    outcome = gateways.b.migrate(history, revision="-1")
    assert (outcome["revision"], outcome["active"]) == ("1", False)
    assert gateways.settle() == ""
    assert prices(gateways.a) == prices(gateways.b) == ["450", "950"]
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
    [(zone,)] = gateways.a.sql("SHOW TimeZone")
    refused = (
        "ALTER TABLE guest ALTER price TYPE numeric(10, 2) USING price / 100.0",
        'ALTER TABLE guest ADD x int, ALTER COLUMN "mail" SET DATA TYPE text USING lower(mail), ADD y int',
        "ALTER TABLE guest ALTER mail TYPE text USING price::text",
        "DO $$ BEGIN EXECUTE 'ALTER TABLE guest ALTER price TYPE int USING price + 1'; END $$",
        "ALTER TABLE guest RENAME price TO cents; ALTER TABLE guest ADD price numeric",
        "ALTER TABLE guest DROP price, ADD price numeric",
        "ALTER TABLE guest ALTER price TYPE int USING price::boolean::int",
        "ALTER TABLE guest ALTER mail TYPE text USING CAST(CAST(mail AS varchar(3)) AS text)",
        "ALTER TABLE guest ALTER price TYPE bigint USING price -- in cents; \n + 1",
        "ALTER TABLE guest ALTER mail TYPE text USING mail || '--'",
        f"{ADD_TIME}; ALTER TABLE guest ALTER at TYPE timestamptz USING at AT TIME ZONE 'Pacific/Chatham'",
        "ALTER TABLE guest ADD paid boolean; ALTER TABLE guest ALTER paid TYPE text",
        "ALTER TABLE guest ADD ip inet; ALTER TABLE guest ALTER ip TYPE varchar(50) USING ip::varchar",
    )
    accepted = (
        "ALTER TABLE guest ALTER price TYPE bigint",
        "ALTER TABLE guest ALTER price TYPE text",
        "ALTER TABLE guest ALTER price TYPE bigint USING price::bigint -- it's too small; using more",
        "ALTER TABLE guest /* wider */ ALTER price TYPE bigint USING /* a * b */ price::bigint /* c */, ADD x int",
        'ALTER TABLE public.guest ALTER price TYPE bigint USING public."guest".price::pg_catalog.int8',
        "DO $$ BEGIN ALTER TABLE guest ALTER price TYPE bigint USING price::bigint; END $$",
        "DO $$ BEGIN EXECUTE 'ALTER TABLE guest ALTER price TYPE bigint USING price::bigint'; END $$",
        f"{ADD_TIME}; ALTER TABLE guest ALTER at TYPE timestamptz USING at AT TIME ZONE '{zone}'",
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


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE guest ADD x timestamp DEFAULT 'now()'",
        pytest.param("ALTER TABLE guest ADD x uuid DEFAULT gen_random_uuid()", marks=pytest.mark.thorough),
        pytest.param("ALTER TABLE guest ALTER price TYPE numeric(9, -2), ADD x int", marks=pytest.mark.thorough),
        pytest.param(
            "ALTER TABLE guest ALTER price TYPE numeric(9, -2); ALTER TABLE guest ALTER price TYPE int",
            marks=pytest.mark.thorough,
        ),
    ],
)
def test_rows_that_differ_after_a_migration_by_hand_are_replaced_before_a_failover(form: Form, change: str) -> None:
    gateways, history = form(sql(change))
    a = gateways.a
    b = gateways.b
    b.migrate_by_hand(history)
    a.sql("INSERT INTO guest VALUES (2, NULL, 951)")
    gateways.settle()
    a.migrate_by_hand(history)
    with pytest.raises(RequestRefused, match="have not been compared yet"):
        gateways.fail_over()
    assert gateways.settle() == ""
    assert a.sql("TABLE guest ORDER BY id") == b.sql("TABLE guest ORDER BY id")
    assert quarantine(gateways) == []
    gateways.fail_over()


def test_readiness_learns_of_each_table_for_whose_comparison_a_failover_waits(form: Form) -> None:
    """A restore drops the foreign keys and adds them again, so that the table looks as before."""
    gateways, _ = form()
    digest = gateways.a.ask("look")["outgoing"]["tables_digest"]
    gateways.a.sql("ALTER TABLE guest ADD CONSTRAINT known FOREIGN KEY (id) REFERENCES guest")
    gateways.a.sql("ALTER TABLE guest DROP CONSTRAINT known")
    with pytest.raises(RequestRefused, match="have not been compared yet"):
        gateways.fail_over()
    wait_until(lambda: gateways.a.ask("look")["outgoing"]["tables_digest"] != digest)
    assert gateways.settle() == ""
    gateways.fail_over()


@pytest.mark.thorough
def test_enum_labels_that_are_swapped_by_hand_end_up_equal(form: Form) -> None:
    renames = (f"ALTER TYPE kind RENAME VALUE '{old}' TO '{new}'" for old, new in ("ax", "ba", "xb"))
    add = "CREATE TYPE kind AS ENUM ('a', 'b'); ALTER TABLE guest ADD kind kind"
    gateways, history = form(sql(add), sql("; ".join(renames)))
    a = gateways.a
    b = gateways.b
    for gateway, revision in ((b, "2"), (a, "2"), (b, "3")):
        gateway.migrate_by_hand(history, revision)
    a.sql("UPDATE guest SET kind = 'a'")
    assert gateways.settle() == ""
    a.migrate_by_hand(history)
    assert gateways.settle() == ""
    assert a.sql("SELECT kind::text FROM guest") == b.sql("SELECT kind::text FROM guest") == [("b",)]


@pytest.mark.thorough
@pytest.mark.parametrize("role", ["active", "passive"])
def test_table_that_is_made_again_forbids_a_failover_until_it_is_copied(form: Form, role: str) -> None:
    gateways, _ = form()
    gateway = getattr(gateways, role)
    digest = gateway.ask("look")["outgoing"]["tables_digest"]
    with gateway.connect(application_name="pg_restore", autocommit=True) as restore:
        restore.execute("DROP TABLE log; CREATE TABLE log (id int PRIMARY KEY)")
        assert not gateway.ask("look")["checks"]["renew"]
    wait_until(lambda: gateway.ask("look")["checks"]["renew"])
    gateways.a.sql("INSERT INTO log VALUES (1)")
    assert gateway.ask("look")["outgoing"]["tables_digest"] != digest
    with pytest.raises(RequestRefused, match=r"public\.log has not been copied"):
        gateways.a.migrations.require_replicated_data()
    assert gateways.settle() == ""
    gateways.fail_over()
    assert gateways.b.sql("TABLE log") == [(1,)]


def test_migration_that_waits_for_a_lock_is_given_up_and_names_the_holder(
    form: Form, monkeypatch: pytest.MonkeyPatch
) -> None:
    gateways, _ = form()
    monkeypatch.setattr(migrator, "LOCK_TIMEOUT_S", 0)
    b = gateways.b
    ticket = "1" * 32
    with ThreadPoolExecutor(1) as executor, b.connect(application_name="nightly dump") as reader:
        reader.execute("TABLE guest")
        b.run_step("begin", ticket)
        b.run_step("renew", ticket)
        session = b.connect(application_name=SESSION_NAME + ticket, autocommit=True)
        waiting = executor.submit(session.execute, "DROP TABLE guest")
        wait_until(lambda: b.sql("SELECT 1 FROM pg_locks WHERE NOT granted") != [])
        with pytest.raises(RequestRefused, match=rf"session {reader.info.backend_pid} holds \(nightly dump, hsmx\)"):
            b.run_step("renew", ticket)
        assert b.run_step("end", ticket)["changed"] is False
        assert isinstance(waiting.exception(10), psycopg.OperationalError)
        gateways.a.sql("INSERT INTO guest VALUES (2, NULL, 950)")
        assert gateways.caught_up()


def release_while_away(gateways: MigratingPair, history: Migrations) -> None:
    """Leave ``a`` with a duplicate that ``b`` has mended, and with a write that ``b`` lacks. Then migrate ``b``."""
    a = gateways.a
    b = gateways.b
    a.sql("INSERT INTO guest VALUES (2, 'ann@example.com', 950); UPDATE guest SET seen = 'by a'")
    assert gateways.caught_up()
    b.sql("ALTER SUBSCRIPTION hsmx_cluster DISABLE", user="postgres")
    wait_until(lambda: b.sql("SELECT 1 FROM pg_stat_subscription WHERE subname = 'hsmx_cluster' AND pid > 0") == [])
    a.sql("INSERT INTO guest VALUES (3, 'lost@example.com', 1)")
    gateways.power_cycle(a)
    b.sql("UPDATE guest SET mail = 'bob@example.com' WHERE id = 2")
    b.migrate(history, in_place=True)


def test_gateway_that_was_away_is_migrated_without_its_old_rows_and_keeps_its_own(form: Form) -> None:
    gateways, history = form(ONE_MAIL, sql(DOUBLE), sql("REFRESH MATERIALIZED VIEW takings"))
    for gateway in (gateways.b, gateways.a):
        gateway.sql("CREATE MATERIALIZED VIEW takings AS SELECT sum(price) FROM guest")
    release_while_away(gateways, history)
    a = gateways.a

    def cannot_take_over(phase: str) -> None:
        if phase == "set aside":
            with pytest.raises(DatabaseFailure, match="data is incomplete"):
                a.ask("promote", term=9, until_s=0.0)

    assert a.migrate(history, at=cannot_take_over)["changed"]
    assert gateways.settle() == ""
    assert a.sql("SELECT price, seen FROM guest ORDER BY id") == [(900, "by a"), (1900, "by a")]
    assert quarantine(gateways) == [("guest", "insert")]
    gateways.fail_over()
    wait_until(lambda: a.ask("look") and a.sql("TABLE takings") == [(2800,)])


@pytest.mark.thorough
def test_local_columns_of_a_gateway_that_was_away_follow_the_renames_of_its_migration(form: Form) -> None:
    renames = sql("""ALTER TABLE guest RENAME seen TO met; ALTER TABLE guest ADD seen text DEFAULT 'new';
        ALTER TABLE guest RENAME id TO number; ALTER TABLE guest RENAME TO visitor""")
    gateways, history = form(ONE_MAIL, renames)
    release_while_away(gateways, history)
    visitor = TableScope("public", "visitor", "shared", columns=("number", "mail", "price"), local=("met", "seen"))
    scope = Scope((visitor, TableScope("public", "log", "bulk")))
    gateways.b.install(scope)
    assert gateways.a.migrate(history)["changed"]
    gateways.a.install(scope)
    assert gateways.settle() == ""
    assert gateways.a.sql("SELECT number, met, seen FROM visitor ORDER BY 1") == [
        (1, "by a", "new"),
        (2, "by a", "new"),
    ]


@pytest.mark.thorough
def test_rows_that_were_set_aside_come_back_if_the_migration_fails_again(form: Form) -> None:
    gateways, history = form(ONE_MAIL, sql("SELECT 1 / hsmx_cluster.leased()::int"))
    release_while_away(gateways, history)
    a = gateways.a
    before = a.sql("TABLE guest ORDER BY id")
    for _ in range(2):
        with pytest.raises(DBAPIError, match="division by zero"):
            a.migrate(history)
    assert a.sql("TABLE guest ORDER BY id") == before
    assert a.sql("SELECT copying FROM hsmx_cluster.node") == [(False,)]
    assert quarantine(gateways) == [("guest", "insert")]


@pytest.mark.thorough
def test_rows_are_not_set_aside_on_a_disk_without_room_for_them(form: Form, monkeypatch: pytest.MonkeyPatch) -> None:
    gateways, history = form(ONE_MAIL)
    release_while_away(gateways, history)
    before = gateways.a.sql("TABLE guest ORDER BY id")
    monkeypatch.setattr(set_aside, "SPACE_FACTOR", 1 << 40)
    with pytest.raises(RequestRefused, match="MB on the database's disk"):
        gateways.a.migrate(history)
    assert gateways.a.sql("TABLE guest ORDER BY id") == before


@pytest.mark.thorough
def test_tables_and_columns_that_do_not_fit_the_models_are_named(form: Form) -> None:
    gateways, _ = form()
    gateways.b.sql("""CREATE TABLE room (id int GENERATED ALWAYS AS IDENTITY, n serial, remark text,
        name text NOT NULL, dropped int NOT NULL, relaxed int NOT NULL)""")
    models = (
        Model("public", "guest", ("id", "phone", "xmin"), ("id",)),
        Model("public", "licence", ("id", "key")),
        Model("public", "room", ("name", "relaxed"), ("name",)),
    )
    assert gateways.b.send(FindMisfits(models=models)) == {
        "missing": ["public.guest.phone", "public.licence"],
        "unfilled": ["public.room.dropped", "public.room.relaxed"],
    }


def test_materialized_view_follows_the_refreshes_of_the_active_gateway(form: Form) -> None:
    gateways, _ = form()
    a = gateways.a
    b = gateways.b
    for gateway in (b, a):
        gateway.sql("CREATE MATERIALIZED VIEW takings AS SELECT sum(price) FROM guest WITH NO DATA")
        gateway.sql("CREATE UNIQUE INDEX ON takings (sum)")
    a.sql("REFRESH MATERIALIZED VIEW takings")
    gateways.fail_over()
    assert b.sql("TABLE takings") == [(450,)]
    assert gateways.settle() == ""
    with a.connect() as reader:
        reader.execute("BEGIN; TABLE takings")  # it does not hold the refresh up
        b.sql("INSERT INTO guest VALUES (2, NULL, 50); REFRESH MATERIALIZED VIEW CONCURRENTLY takings")
        assert gateways.caught_up()
        gateways.power_cycle(b)
        wait_until(lambda: a.ask("look") and a.sql("TABLE takings") == [(500,)])
