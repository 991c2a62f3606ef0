"""Tables that the database adds to a scope: those of patterns, and those that a pair shares already."""

from __future__ import annotations

from contextlib import closing

import sqlalchemy as sa

from flask_hsmx_cluster.replication.failover import write_fence
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.postgres.stored_tables import list_still_shared
from flask_hsmx_cluster.replication.prepare import requirements, table_checks
from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.replication.streams import publications

from .conftest import Pair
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


def test_formerly_shared_table_stays_shared_only_with_the_same_peer(pair: Pair) -> None:
    metadata = sa.MetaData()
    for name in ("licenses", "languages"):
        sa.Table(name, metadata, sa.Column("id", sa.Integer, primary_key=True))
    declared = read_sharing_declarations(metadata).scope
    with connect(pair.a.dsn) as connection:
        assert list_still_shared(connection, declared, "a", "b") == []
    with closing(HostSchemaPair(pair, TABLES, declared.with_formerly_shared_tables({"public.licenses"}))) as gateways:
        connection = gateways.b.connection
        assert list_still_shared(connection, declared, gateways.b.id, "c" * 32) == []
        assert list_still_shared(connection, declared, gateways.b.id, gateways.a.id) == ["public.licenses"]
        publications.unpublish(connection)
        assert list_still_shared(connection, declared, gateways.b.id, gateways.a.id) == ["public.licenses"]
        write_fence.disarm(connection)
        assert list_still_shared(connection, declared, gateways.b.id, gateways.a.id) == []
