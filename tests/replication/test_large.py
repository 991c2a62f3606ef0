"""What is large passes, and so does TRUNCATE; on real servers."""

import time
from collections.abc import Iterator
from typing import Any

import pytest

from flask_hsmx_cluster.replication.failover import commit_mode
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.names import PEER_ROLE
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope

from .conftest import Pair
from .gateway_database import NODE_IDS, GatewayDatabase

SCOPE = Scope((TableScope("public", "voucher", "shared"), TableScope("public", "log", "bulk")))
TABLES = "CREATE TABLE voucher (id integer PRIMARY KEY, code text); CREATE TABLE log (id integer PRIMARY KEY)"


@pytest.fixture
def gateways(pair: Pair) -> Iterator[tuple[GatewayDatabase, GatewayDatabase]]:
    a, b = (
        GatewayDatabase(server, own, other, SCOPE, TABLES)
        for server, own, other in ((pair.a, *NODE_IDS), (pair.b, *reversed(NODE_IDS)))
    )
    a.promote(1)
    b.follow(a, PEER_ROLE)
    a.enable_synchronous_commits()
    yield a, b
    commit_mode.set_standby_name(a.connection, "")
    a.close()
    b.close()


def rows(gateway: GatewayDatabase, table: str) -> int:
    return int(fetch_first_value(gateway.connection, f"SELECT count(*) FROM {table}"))


def test_truncate_large_row_and_large_transaction_replicate(gateways: tuple[GatewayDatabase, GatewayDatabase]) -> None:
    a, b = gateways
    a.connection.execute("INSERT INTO voucher VALUES (1, 'gone')")
    a.connection.execute("TRUNCATE voucher, log")
    a.connection.execute("INSERT INTO voucher SELECT 2, string_agg(md5(n::text), '') FROM generate_series(1, 32768) n")
    b.wait_for(a)
    query = "SELECT id, length(code), md5(code) FROM voucher"
    assert b.connection.execute(query.encode()).fetchall() == a.connection.execute(query.encode()).fetchall()
    assert fetch_first_value(b.connection, "SELECT length(code) FROM voucher") == 1 << 20
    a.connection.execute("INSERT INTO voucher SELECT n, 'x' FROM generate_series(1001, 501000) n")
    b.wait_for(a)
    assert rows(b, "voucher") == 500_001


def test_applying_a_long_transaction_does_not_time_out_the_replication_connection(
    gateways: tuple[GatewayDatabase, GatewayDatabase],
) -> None:
    """A busy apply worker sends no replies. After a timeout it would start the same change again."""
    a, b = gateways
    commit_mode.set_standby_name(a.connection, "")

    def senders() -> list[Any]:
        return a.connection.execute(b"SELECT pid, application_name FROM pg_stat_replication ORDER BY pid").fetchall()

    before = senders()
    assert len(before) == 2
    with connect(b.server.dsn) as holder, holder.transaction():
        holder.execute(b"LOCK TABLE public.voucher")
        a.connection.execute("INSERT INTO voucher VALUES (1, 'late')")
        time.sleep(5)  # longer than wal_sender_timeout
        assert senders() == before
    b.wait_for(a)
    assert rows(b, "voucher") == 1
    assert senders() == before
