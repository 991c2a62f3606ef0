"""Alembic's operations by the command, and by hand in the order of an app that migrates as it starts."""

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .histories import sql
from .migrating import GUEST, Form, form, quarantine

__all__ = ["form"]
pytestmark = pytest.mark.thorough

BATCH = """with op.batch_alter_table("guest", recreate="always") as batch:
        batch.alter_column("price", new_column_name="cents")
        batch.add_column(sa.Column("token", sa.Uuid(), server_default=sa.text("gen_random_uuid()")))"""
ENUM = """kind = sa.Enum("day", "week", name="kind")
    kind.create(op.get_bind())
    op.add_column("guest", sa.Column("kind", kind, server_default="day"))
    with op.get_context().autocommit_block():
        op.execute("ALTER TYPE kind ADD VALUE 'hour'")
    op.execute("UPDATE guest SET kind = 'hour'")
    op.execute("ALTER TYPE kind RENAME VALUE 'hour' TO 'short'")"""
PLANS = """plan = op.create_table("plan", sa.Column("id", sa.Integer(), primary_key=True), sa.Column("name", sa.Text()))
    op.bulk_insert(plan, [{"name": "free"}, {"name": "fast"}])"""


def test_migrate_command_supports_batch_mode_enums_and_bulk_inserts(form: Form) -> None:
    gateways, history = form(BATCH, ENUM, PLANS)
    a = gateways.a
    b = gateways.b
    scope = Scope((GUEST, TableScope("public", "log", "bulk"), TableScope("public", "plan", "shared")))
    a.sql("UPDATE guest SET seen = 'by a'")
    b.migrate(history)
    b.install(scope)
    b.sql("INSERT INTO plan (name) VALUES ('new'); INSERT INTO guest (id, cents) VALUES (2, 7)")
    a.migrate(history)
    assert gateways.follow() == ""  # the command waits for this, and the agent restarts afterwards
    a.install(scope)
    assert gateways.settle() == ""
    for query in ("SELECT id, cents, token, kind::text FROM guest ORDER BY id", "TABLE plan ORDER BY id"):
        assert a.sql(query) == b.sql(query)
    assert a.sql("SELECT kind::text, seen FROM guest ORDER BY id") == [("short", "by a"), ("day", "never")]
    gateways.fail_over()
    a.sql("INSERT INTO plan (name) VALUES ('newer')")
    assert a.sql("SELECT name FROM plan ORDER BY id") == [("free",), ("fast",), ("new",), ("newer",)]
    assert quarantine(gateways) == []


@pytest.mark.parametrize(("name", "kind"), [("guest", "shared"), ("log", "bulk")])
def test_migrate_command_can_rename_the_only_table_of_a_subscription(form: Form, name: str, kind: str) -> None:
    gateways, history = form(f"op.rename_table({name!r}, 'renamed')")
    a = gateways.a
    b = gateways.b
    scope = Scope((*(table for table in a.scope.tables if table.table != name), TableScope("public", "renamed", kind)))
    a.sql("INSERT INTO log VALUES (1)")
    assert b.migrate(history)["active"]
    b.sql("INSERT INTO renamed VALUES (2)")
    b.install(scope)
    a.migrate(history)
    assert gateways.follow() == ""
    a.install(scope)
    assert gateways.settle() == ""
    b.sql("INSERT INTO renamed VALUES (3)")
    gateways.fail_over()
    assert a.sql("SELECT id FROM renamed ORDER BY id") == [(1,), (2,), (3,)]
    assert quarantine(gateways) == []


def test_values_of_a_new_column_with_a_volatile_default_are_also_copied_after_a_failover(form: Form) -> None:
    gateways, history = form(sql("ALTER TABLE guest ADD token uuid DEFAULT gen_random_uuid()"))
    a = gateways.a
    b = gateways.b
    b.migrate_by_hand(history)
    assert gateways.settle() == ""
    gateways.fail_over()
    a.migrate_by_hand(history)
    assert gateways.settle() == ""
    assert a.sql("SELECT token FROM guest") == b.sql("SELECT token FROM guest")
    assert quarantine(gateways) == []


@pytest.mark.parametrize("fails_over", [False, True])
def test_rows_written_during_a_manual_migration_get_the_same_default_on_both_gateways(
    form: Form, fails_over: bool
) -> None:
    add = sql("ALTER TABLE guest ADD nights int DEFAULT 7")
    gateways, history = form(add, sql("ALTER TABLE guest ALTER nights SET DEFAULT 1"))
    a = gateways.a
    b = gateways.b
    b.migrate_by_hand(history)
    a.sql("INSERT INTO guest VALUES (2)")
    assert gateways.settle() == ""
    if fails_over:
        gateways.fail_over()
    a.migrate_by_hand(history)
    assert gateways.settle() == ""
    assert a.sql("SELECT nights FROM guest ORDER BY id") == b.sql("SELECT nights FROM guest ORDER BY id")
    assert quarantine(gateways) == []


def test_migration_step_that_matches_no_row_on_the_passive_gateway_is_recorded_as_skipped(form: Form) -> None:
    gateways, history = form(sql("INSERT INTO log SELECT id FROM guest WHERE price > 900"))
    a = gateways.a
    b = gateways.b
    b.migrate_by_hand(history)
    a.sql("INSERT INTO guest VALUES (2, NULL, 950)")
    with pytest.raises(RequestRefused, match="b lacks the shared rows"):
        gateways.fail_over()
    a.migrate_by_hand(history)
    assert gateways.settle() == ""
    gateways.fail_over()
    assert b.sql("TABLE log") == [(2,)]
