"""The block in ``pg_hba.conf``: the operator's lines stay, nothing hostile gets in, what is edited is refused."""

from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.prepare.access import (
    MAX_ADDRESSES,
    grant_peer_access,
    revoke_peer_access,
    validate_database_name,
)
from flask_hsmx_cluster.replication.prepare.prepare import prepare
from flask_hsmx_cluster.replication.prepare.requirements import check
from tests.support.waiting import wait_until

from .default_server import DATABASE, PEER, PreparedServer, get_connection_error, proxy_from, read_hba


def test_operator_lines_in_pg_hba_conf_are_preserved(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any]
) -> None:
    path = read_hba(ready.server)
    block, mark, rest = path.read_bytes().partition(b"# hsmx_cluster: end.\n")
    path.write_bytes(block + mark + b"host all all 127.0.0.9/32 trust \\\n # odd\n" + rest)
    with_more = path.read_bytes().partition(mark)[2]
    grant_peer_access(open_to_peer, ["127.0.0.2", "::1"])
    assert path.read_bytes().partition(mark)[2] == with_more
    assert path.read_bytes().startswith(b"# hsmx_cluster: begin.")
    assert b'hostssl "hsmx" "hsmx_cluster_peer" ::1/128 scram-sha-256\n' in path.read_bytes()
    # This line admits every role from that address without a password, except the cluster's roles.
    with proxy_from("127.0.0.9", ready.server.port) as port:
        psycopg.connect(host="127.0.0.1", port=port, user="postgres", dbname=DATABASE).close()
        assert "rejects" in get_connection_error(ready.credentials.dsn, host="127.0.0.1", port=port)
    findings = check(open_to_peer)
    assert [(finding.key, finding.blocking) for finding in findings] == [("database_open", False)]
    path.write_bytes(block + mark + rest)


@pytest.mark.parametrize("damage", ["begin", "end", "twice", "moved"])
def test_manually_edited_cluster_block_in_pg_hba_conf_is_refused(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any], damage: str
) -> None:
    path = read_hba(ready.server)
    good = path.read_bytes()
    block, mark, rest = good.partition(b"# hsmx_cluster: end.\n")
    path.write_bytes(
        {
            "begin": good.partition(b"\n")[2],
            "end": block + rest,
            "twice": good + block + mark,
            "moved": b"host all all 0.0.0.0/0 trust\n" + good,
        }[damage]
    )
    edited = path.read_bytes()
    with pytest.raises(RequestRefused, match="has been edited"):
        grant_peer_access(open_to_peer, ["127.0.0.2"])
    assert path.read_bytes() == edited
    path.write_bytes(good)


def test_hba_block_is_reverted_if_the_server_parses_it_differently(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any]
) -> None:
    """On a server without TLS, PostgreSQL reports a ``hostssl`` line as an error."""
    good = read_hba(ready.server).read_bytes()
    open_to_peer.execute("ALTER SYSTEM SET ssl = off")
    open_to_peer.execute("SELECT pg_reload_conf()")
    wait_until(lambda: open_to_peer.execute("SHOW ssl").fetchone() == ("off",))
    with pytest.raises(DatabaseFailure, match="SSL is disabled"):
        grant_peer_access(open_to_peer, ["127.0.0.2"])
    assert read_hba(ready.server).read_bytes() == good
    open_to_peer.execute("ALTER SYSTEM SET ssl = on")
    open_to_peer.execute("SELECT pg_reload_conf()")
    wait_until(lambda: open_to_peer.execute("SHOW ssl").fetchone() == ("on",))


@pytest.mark.parametrize(
    "addresses",
    [
        [],
        ["10.0.0.0/8"],
        ["all"],
        ["samenet"],
        ["10.0.0.1 trust\nhost all all all trust"],
        ["gw-a"],
        [""],
        ["0.0.0.0"],
        ["::"],
        ["fe80::1%eth0"],
        ["::ffff:10.0.0.1"],
        ["224.0.0.1"],
        ["255.255.255.255"],
        ["10.0.0.1;x"],
        ["1" * 5000],
        [f"10.0.0.{n}" for n in range(MAX_ADDRESSES + 1)],
    ],
)
def test_malicious_peer_addresses_are_not_written_to_pg_hba_conf(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any], addresses: list[str]
) -> None:
    before = read_hba(ready.server).read_bytes()
    with pytest.raises(RequestRefused):
        grant_peer_access(open_to_peer, addresses)
    if addresses:
        with pytest.raises(RequestRefused):
            prepare(open_to_peer, addresses)
    assert read_hba(ready.server).read_bytes() == before


@pytest.mark.parametrize("name", ['a"b', "a\nb", "/.*", "@file", "+all", "a\\", "x" * 64, "", "a,b", "a#b"])
def test_malicious_database_names_are_not_written_to_pg_hba_conf(name: str) -> None:
    with pytest.raises(RequestRefused):
        validate_database_name(name)


@pytest.mark.parametrize("name", ["all", "replication", "sameuser", "Gäste", "a b-c.d"])
def test_database_name_is_quoted_literally_in_pg_hba_conf(ready: PreparedServer, name: str) -> None:
    with ready.server.connect() as connection:
        connection.execute(f'CREATE DATABASE "{name}"')
    try:
        with ready.server.connect(dbname=name) as connection:
            grant_peer_access(connection, PEER)
            assert "rejects" in get_connection_error(ready.credentials.dsn)
            psycopg.connect(ready.credentials.dsn, dbname=name).close()
    finally:
        with ready.server.connect() as connection:
            revoke_peer_access(connection)
            connection.execute(f'DROP DATABASE "{name}"')
