"""Where PostgreSQL listens, against where the other gateway expects it."""

from flask_hsmx_cluster.replication.config import ReplicatorConfig
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.prepare.prepare import create_roles
from flask_hsmx_cluster.replication.prepare.requirements import check_server_listens_on_links
from flask_hsmx_cluster.replication.scope.scope import Scope

from .conftest import Pair

LATER = "127.0.0.77"


def listen_problems(pair: Pair, *addresses: str) -> list[str]:
    with connect(pair.a.dsn) as connection:
        return [f"{finding.text} {finding.remedy}" for finding in check_server_listens_on_links(connection, addresses)]


def test_each_link_address_that_postgresql_does_not_listen_on_is_reported_with_the_cause(pair: Pair) -> None:
    assert listen_problems(pair, "127.0.0.1", "127.0.0.3", "192.0.2.1", "2001:db8::1") == [], (
        "it listens, or it is not ours"
    )
    (message,) = listen_problems(pair, "127.0.0.1", LATER)
    assert f"listen on {LATER}" in message
    assert f"prepare --listen {LATER}" in message
    with connect(pair.a.dsn) as connection:
        connection.execute(f"ALTER SYSTEM SET listen_addresses = '127.0.0.1, {LATER}'".encode())
    (message,) = listen_problems(pair, "127.0.0.1", LATER)
    assert "not been restarted since" in message
    assert "prepare" not in message


def test_replicator_report_shows_an_address_that_postgresql_does_not_listen_on(pair: Pair) -> None:
    with connect(pair.a.dsn) as connection:
        create_roles(connection, [])
    replicator = Replicator()
    replicator.installer.configure(
        ReplicatorConfig(pair.a.dsn, "a" * 32, None, Scope(()), listen=("127.0.0.1", LATER)), keep_lease=False
    )
    assert [finding["key"] for finding in replicator.monitor.get_report()["checks"]["findings"]] == [
        "database_not_listening"
    ]
    replicator.close()
