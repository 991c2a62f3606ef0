"""Where PostgreSQL listens, against where the other gateway expects it."""

from __future__ import annotations

from flask_hsmx_cluster.replication.config import ReplicatorConfig
from flask_hsmx_cluster.replication.connections import connect
from flask_hsmx_cluster.replication.prepare import make_roles
from flask_hsmx_cluster.replication.replicator import Replicator
from flask_hsmx_cluster.replication.requirements import check_listening
from flask_hsmx_cluster.replication.scope import Scope

from .conftest import Pair

LATER = "127.0.0.77"


def why(pair: Pair, *addresses: str) -> list[str]:
    with connect(pair.a.dsn) as connection:
        return [f"{one.text} {one.remedy}" for one in check_listening(connection, addresses)]


def test_the_cause_is_told_for_each_address_without_a_socket(pair: Pair) -> None:
    assert why(pair, "127.0.0.1", "127.0.0.3", "192.0.2.1", "2001:db8::1") == [], "it listens, or it is not ours"
    (found,) = why(pair, "127.0.0.1", LATER)
    assert f"listen on {LATER}" in found
    assert f"prepare --listen {LATER}" in found
    with connect(pair.a.dsn) as connection:
        connection.execute(f"ALTER SYSTEM SET listen_addresses = '127.0.0.1, {LATER}'".encode())
    (found,) = why(pair, "127.0.0.1", LATER)
    assert "not been restarted since" in found
    assert "prepare" not in found


def test_it_is_among_what_is_seen_of_the_database(pair: Pair) -> None:
    with connect(pair.a.dsn) as connection:
        make_roles(connection, [])
    replicator = Replicator()
    replicator.configure(
        ReplicatorConfig(pair.a.dsn, "a" * 32, None, Scope(()), listen=("127.0.0.1", LATER)), keep_lease=False
    )
    assert [one["key"] for one in replicator.get_report()["checks"]["findings"]] == ["database_not_listening"]
    replicator.close()
