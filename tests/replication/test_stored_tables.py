"""What the database changes in a scope: patterns, tables that a pair shares already, and what it cannot publish."""

import re
from contextlib import closing
from typing import Any

import pytest
import sqlalchemy as sa

from flask_hsmx_cluster.replication.checks.checks import check_database
from flask_hsmx_cluster.replication.config import ReplicatorConfig
from flask_hsmx_cluster.replication.failover.promotion import ForkPoint
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.prepare import requirements, stored_columns, table_checks
from flask_hsmx_cluster.replication.prepare.inspection import DatabaseInspector
from flask_hsmx_cluster.replication.scope.coverage import build_coverage
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.scope.rules import UNPUBLISHABLE, VIEW
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage.archived_copies import ASIDE, list_archives
from flask_hsmx_cluster.replication.worker_api import ExpandScope, ReadColumns
from sample_app.lab.postgres import PostgresServer
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateways import Gateway
from .hosted import HostSchemaPair

TABLES = """
CREATE SCHEMA dhcp;
CREATE TABLE dhcp.lease (id int PRIMARY KEY);
CREATE TABLE dhcp.log (day int) PARTITION BY RANGE (day);
CREATE TABLE dhcp.log_rest PARTITION OF dhcp.log DEFAULT;
CREATE TABLE dhcp.version (number int);
CREATE TABLE dhcp.lease_old () INHERITS (dhcp.lease);
CREATE UNLOGGED TABLE dhcp.cache (id int);
CREATE VIEW dhcp.leases AS SELECT * FROM dhcp.lease;
CREATE TABLE public.licenses (id int PRIMARY KEY);
CREATE TABLE public.languages (id int PRIMARY KEY);
"""


def test_name_patterns_match_existing_replicable_tables_and_tables_created_later(pair: Pair) -> None:
    declared = read_sharing_declarations(
        None, {"*.*": "shared", "dhcp.log*": "bulk", "dhcp.version": "local", "typo*": "shared"}
    ).scope
    with connect(pair.a.dsn) as connection:
        connection.execute(TABLES)
        assert {
            table.name: table.kind
            for table in table_checks.restrict_scope_to_existing_tables(connection, declared).tables
        } == {
            "dhcp.lease": "shared",
            "dhcp.log": "bulk",
            "dhcp.version": "local",
            "dhcp.lease_old": "shared",
        }
        pattern, unknown = table_checks.check_for_undeclared_data(connection, declared)
        assert (pattern.key, "public.typo*" in pattern.text, pattern.blocking) == ("table_pattern", True, False)
        assert (unknown.key, unknown.text.endswith(": dhcp.cache."), unknown.blocking) == ("table_unknown", True, False)
        connection.execute("CREATE TABLE dhcp.host (id int PRIMARY KEY)")
        surveyed = requirements.survey_database(connection, declared, []).tables
    assert surveyed.keys() == {"dhcp.lease", "dhcp.lease_old", "dhcp.log", "dhcp.host"}
    assert all(layout for _declaration, layout in surveyed.values())


UNPUBLISHABLE_TABLES = """
CREATE TABLE sale (id int PRIMARY KEY);
CREATE VIEW takings AS SELECT * FROM sale;
CREATE MATERIALIZED VIEW report AS SELECT * FROM sale;
CREATE UNLOGGED TABLE cache (id serial);
CREATE UNLOGGED TABLE draft () INHERITS (sale);
CREATE FOREIGN TABLE room (id int) SERVER pms;
CREATE TABLE stay (id int) PARTITION BY RANGE (id);
CREATE FOREIGN TABLE stay_old PARTITION OF stay DEFAULT SERVER pms;
CREATE TABLE visit (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE UNLOGGED TABLE visit_new PARTITION OF visit DEFAULT;
"""
FOREIGN_SERVER = """
CREATE FOREIGN DATA WRAPPER nowhere;
CREATE SERVER pms FOREIGN DATA WRAPPER nowhere;
GRANT USAGE ON FOREIGN SERVER pms TO PUBLIC;
"""


def test_relations_that_cannot_be_published_stop_neither_other_tables_nor_a_rejoin(pair: Pair) -> None:
    metadata = sa.MetaData()
    for name in ("sale", "takings", "report", "cache", "room", "stay", "visit"):
        sa.Table(name, metadata, sa.Column("id", sa.Integer, primary_key=name != "report"))
    declared = read_sharing_declarations(metadata)
    scope = declared.scope
    with closing(HostSchemaPair(pair, UNPUBLISHABLE_TABLES, scope, FOREIGN_SERVER)) as gateways:
        a, b = gateways.a, gateways.b
        gateways.app(a, "INSERT INTO sale VALUES (1); INSERT INTO cache VALUES (1); INSERT INTO visit VALUES (1)")
        gateways.app(b, "INSERT INTO cache VALUES (2)")
        gateways.arrives("TABLE takings", [(1,)])
        fork = gateways.promote(b, a)
        gateways.app(b, "INSERT INTO sale VALUES (2)")
        gateways.rejoin(a, b, fork)
        wait_until(lambda: a.execute("TABLE takings ORDER BY 1") == [(1,), (2,)])

        [finding] = table_checks.check_tables(a.connection, scope.shared_table_names(), scope)
        assert re.findall(r"public\.(\w+)", finding.text) == ["cache", "room", "stay", "draft", "visit_new"]
        assert re.search("SET LOGGED.*cluster.scope.*whole table local", finding.remedy)
        advice = dict(re.findall(r'cluster.scope\("(\w+)", "(local)"\)', finding.remedy))
        mended = read_sharing_declarations(metadata, advice).scope
        assert not list(table_checks.check_tables(a.connection, mended.shared_table_names(), mended))

    reply = DatabaseInspector().expand_table_patterns(ExpandScope(dsn=pair.a.dsn, scope=scope.to_json()))
    coverage = build_coverage(metadata, declared, replicable=True, call=lambda _verb, **_: {**reply, "columns": {}})
    assert {table["name"]: table["why"] for table in coverage["tables"] if table["kind"] == "local"} == {
        **dict.fromkeys(("public.takings", "public.report"), VIEW),
        **dict.fromkeys(("public.cache", "public.room", "public.stay"), UNPUBLISHABLE),
    }
    assert coverage["warnings"] == []


def test_coverage_lists_the_columns_of_tables_without_a_model(
    server: PostgresServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with server.connect() as connection:
        connection.execute(
            """CREATE TABLE lease (id serial PRIMARY KEY, gone int, net int, tax int GENERATED ALWAYS AS (net) STORED);
            ALTER TABLE lease DROP gone; CREATE TABLE "Scratch" (note varchar(9))"""
        )
    declared, inspector = read_sharing_declarations(None, {"lease": "shared"}), DatabaseInspector()

    def call(verb: str, **arguments: Any) -> Any:
        if verb == "scope":
            return inspector.expand_table_patterns(ExpandScope(dsn=server.dsn, scope=declared.scope.to_json()))
        return inspector.read_columns(ReadColumns.from_json({"dsn": server.dsn, **arguments}))

    def list_columns() -> dict[str, list[tuple[object, ...]]]:
        return {
            table["name"]: [(each["name"], each["type"], each["kind"], each["key"]) for each in table["fields"]]
            for table in build_coverage(None, declared, replicable=True, call=call)["tables"]
            if table["fields"]
        }

    scratch = {"public.Scratch": [("note", "character varying(9)", "local", False)]}
    assert list_columns() == scratch | {
        "public.lease": [
            ("id", "integer", "shared", True),
            ("net", "integer", "shared", False),
            ("tax", "integer", "computed", False),
        ]
    }
    monkeypatch.setattr(stored_columns, "MAX_BYTES", 200)
    assert list_columns() == scratch


STAY = Scope((TableScope("public", "stay", "shared"),))
PARTITIONED = "CREATE TABLE stay (id int) PARTITION BY LIST (id); CREATE TABLE recent PARTITION OF stay DEFAULT;"


def renew_and_check(gateways: HostSchemaPair, declared: Scope = STAY) -> list[str]:
    gateways.renew(declared)
    setup = ReplicatorConfig("", "", None, gateways.scope)
    return check_database(gateways.b.connection, setup, declared, gateways.a.connection).done


@pytest.mark.parametrize("is_checked_meanwhile", [True, False])
def test_rows_written_beside_a_foreign_partition_are_copied_once_it_is_detached(
    pair: Pair, is_checked_meanwhile: bool
) -> None:
    with closing(HostSchemaPair(pair, PARTITIONED, STAY, FOREIGN_SERVER)) as gateways:
        gateways.migrate("CREATE FOREIGN TABLE former PARTITION OF stay FOR VALUES IN (0) SERVER pms")
        gateways.renew(STAY)
        if is_checked_meanwhile:
            renew_and_check(gateways)
        gateways.app(gateways.a, "INSERT INTO stay VALUES (1)")
        gateways.migrate("ALTER TABLE stay DETACH PARTITION former")
        gateways.settle(gateways.a, gateways.b)
        assert renew_and_check(gateways)
        gateways.rejoin(gateways.b, gateways.a, ForkPoint(2, "0/0", "0/0"))
        gateways.arrives("TABLE stay", [(1,)])


@pytest.mark.parametrize(
    ("tables", "name"), [("CREATE TABLE stay (id int);", "stay"), (PARTITIONED, "recent")], ids=["table", "partition"]
)
def test_unlogged_rows_are_copied_after_set_logged(pair: Pair, tables: str, name: str) -> None:
    with closing(HostSchemaPair(pair, f"{tables} ALTER TABLE {name} SET UNLOGGED", STAY)) as gateways:
        gateways.app(gateways.a, "INSERT INTO stay VALUES (1)")
        gateways.migrate(f"ALTER TABLE {name} SET LOGGED")
        gateways.settle(gateways.a, gateways.b)
        assert renew_and_check(gateways)
        if name == "recent":  # a table that is subscribed already is copied by a resync
            gateways.rejoin(gateways.b, gateways.a, ForkPoint(2, "0/0", "0/0"))
        gateways.arrives("TABLE stay", [(1,)])


def read_archives(gateway: Gateway) -> list[list[tuple[int]]]:
    copies = [table["copy"] for archive in list_archives(gateway.connection) for table in archive["listed"]]
    return [gateway.execute(f'TABLE {ASIDE}."{copy}"') for copy in copies]


@pytest.mark.parametrize("only_on_active", [False, True])
def test_set_logged_after_a_failover_archives_the_former_gateways_rows(pair: Pair, only_on_active: bool) -> None:
    with closing(HostSchemaPair(pair, f"{PARTITIONED} ALTER TABLE recent SET UNLOGGED", STAY)) as gateways:
        a, b = gateways.a, gateways.b
        gateways.app(a, "INSERT INTO stay VALUES (1)")
        fork = gateways.promote(b, a)
        gateways.rejoin(a, b, fork)
        gateways.app(b, "INSERT INTO stay VALUES (2)")
        assert not read_archives(a)
        for gateway in [b] if only_on_active else [a, b]:
            gateways.app(gateway, "ALTER TABLE recent SET LOGGED")
        gateways.settle(b, a)
        for _ in range(2):
            gateways.rejoin(a, b, fork)
        assert (a.execute("TABLE stay"), read_archives(a)) == ([(2,)], [[(1,)]])
        gateways.settle(b, a)
        summary = gateways.rejoin(b, a, gateways.promote(a, b))
        assert (summary["replaced"], read_archives(b)) == (0, []), "the next failover is an ordinary one"


def test_rows_of_a_table_that_was_local_for_a_while_are_archived(pair: Pair) -> None:
    with closing(HostSchemaPair(pair, PARTITIONED, STAY)) as gateways:
        a, b = gateways.a, gateways.b
        renew_and_check(gateways, Scope((TableScope("public", "stay", "local"),)))
        gateways.app(b, "INSERT INTO stay VALUES (1)")
        gateways.app(a, "INSERT INTO stay VALUES (2)")
        assert renew_and_check(gateways)
        gateways.rejoin(b, a, ForkPoint(2, "0/0", "0/0"))
        assert (b.execute("TABLE stay"), read_archives(b)) == ([(2,)], [[(1,)]])


NESTED_VIEWS = """
CREATE TABLE guest_row (id int) PARTITION BY RANGE (id);
CREATE TABLE guest_rest PARTITION OF guest_row DEFAULT;
CREATE TABLE license_row (id int);
CREATE TABLE unused (id int);
CREATE VIEW present AS TABLE guest_rest;
CREATE MATERIALIZED VIEW plates AS TABLE license_row;
CREATE VIEW guest AS SELECT id FROM present WHERE id IN (TABLE plates) AND EXISTS (TABLE pg_class);
CREATE VIEW without_model AS TABLE unused;
"""


@pytest.mark.parametrize(
    ("declarations", "named"),
    [
        ({}, ["public.guest_row, public.license_row."]),
        ({"guest_row": "shared"}, ["public.license_row."]),
        ({"guest_row": "local", "lic*": "local"}, []),
    ],
)
def test_undeclared_tables_under_a_models_view_are_named(
    pair: Pair, declarations: dict[str, str], named: list[str]
) -> None:
    metadata = sa.MetaData()
    sa.Table("guest", metadata, sa.Column("id", sa.Integer, primary_key=True))
    declared = read_sharing_declarations(metadata, declarations).scope
    with connect(pair.a.dsn) as connection:
        connection.execute(f"SET search_path = public; {NESTED_VIEWS} RESET search_path")
        findings = list(table_checks.check_tables(connection, declared.shared_table_names(), declared))
    assert [finding.text.rpartition(": ")[2] for finding in findings] == named
    assert not any(finding.blocking for finding in findings)
