"""The rows that an operator compares before a gateway joins."""

import pytest

from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.prepare import row_counts
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .conftest import Pair

TABLES = b"""
CREATE TABLE public.sale (id int PRIMARY KEY) PARTITION BY RANGE (id);
CREATE TABLE public.sale_low PARTITION OF public.sale FOR VALUES FROM (0) TO (10);
CREATE TABLE public.sale_high PARTITION OF public.sale DEFAULT;
INSERT INTO public.sale SELECT generate_series(1, 25);
CREATE TABLE public.own (id int);
INSERT INTO public.own VALUES (1);
CREATE FUNCTION public.host_code() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN 1; END';
CREATE TABLE public.ticket (id int PRIMARY KEY);
CREATE INDEX ON public.ticket ((id + public.host_code()));
INSERT INTO public.ticket VALUES (1), (2);
ANALYZE public.sale, public.ticket;
INSERT INTO public.sale VALUES (26);
CREATE OR REPLACE FUNCTION public.host_code() RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RAISE ''ran''; END';
"""
SCOPE = Scope(
    (
        *(TableScope("public", name, "shared") for name in ("sale", "ticket", "missing")),
        TableScope("public", "own", "local"),
    )
)


def test_shared_rows_are_counted_without_running_the_hosts_code(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    with connect(pair.a.dsn) as connection:
        connection.execute(TABLES)
    with connect(pair.a.dsn) as connection:
        assert row_counts.count_rows(connection, SCOPE) == {"public.sale": 26, "public.ticket": 2}
        monkeypatch.setattr(row_counts, "MAX_COUNTED_BYTES", 0)
        assert row_counts.count_rows(connection, SCOPE)["public.sale"] >= 25
