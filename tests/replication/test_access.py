"""Into a prepared PostgreSQL the agent comes and the other gateway, each by its own way; nobody else does."""

import os
import socket
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.replication.postgres.names import APPLY_ROLE, PUBLICATION
from flask_hsmx_cluster.replication.prepare.access import (
    grant_peer_access,
    grant_peer_privileges,
    pin_certificate,
    read_allowed_peer_addresses,
    revoke_peer_access,
)
from flask_hsmx_cluster.replication.prepare.server_certificate import create_certificate
from tests.support.waiting import wait_until

from .conftest import Pair, plant_invalid_certificates
from .default_server import STRANGER, PreparedServer, get_connection_error, proxy_from


def test_agent_role_can_log_in_only_over_the_unix_socket(ready: PreparedServer) -> None:
    psycopg.connect(ready.credentials.dsn).close()
    for sslmode in ("require", "disable"):
        why = get_connection_error(ready.credentials.dsn, host="127.0.0.1", sslmode=sslmode)
        assert "pg_hba.conf rejects connection" in why
    assert "pg_hba.conf rejects connection" in get_connection_error(ready.credentials.dsn, dbname="postgres")
    assert "password authentication failed" in get_connection_error(ready.credentials.dsn, password="guessed")


@pytest.mark.parametrize("host", ["", "127.0.0.1"])
def test_role_that_applies_replicated_changes_cannot_log_in(ready: PreparedServer, host: str) -> None:
    where = {"host": host} if host else {}
    assert "pg_hba.conf rejects connection" in get_connection_error(ready.credentials.dsn, user=APPLY_ROLE, **where)


def test_peer_role_logs_in_with_tls_from_its_address(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    with psycopg.connect(ready.dsn(pinned)) as connection:
        assert connection.execute("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").fetchone() == (True,)
    with proxy_from("127.0.0.2", ready.server.port) as port:
        psycopg.connect(ready.dsn(pinned, port=port)).close()
    with psycopg.connect(ready.dsn(pinned), replication="database", autocommit=True) as connection:
        assert connection.execute("IDENTIFY_SYSTEM").fetchone() is not None


def test_certificates_in_the_home_directory_are_ignored(
    ready: PreparedServer,
    open_to_peer: psycopg.Connection[Any],
    pinned: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A service's home directory may be inaccessible, or hold the host's certificates."""
    plant_invalid_certificates(tmp_path / "home")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    psycopg.connect(ready.dsn(pinned)).close()
    # Without the cluster's sslcert option, libpq reads the home directory.
    assert "certificate" in get_connection_error(make_conninfo(ready.dsn(pinned), sslcert=""))


def test_fast_keepalives_are_set_on_connections_to_the_peer(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    """Without them a rejoin, a comparison or a check would hang for two hours, and block the next one."""
    with psycopg.connect(ready.dsn(pinned)) as connection, socket.socket(fileno=os.dup(connection.fileno())) as its:
        on = its.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        idle, every, times = (
            its.getsockopt(socket.IPPROTO_TCP, name)
            for name in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        )
    assert on
    assert idle + every * times < 10


def test_peer_role_login_is_refused_from_clients_other_than_the_peer(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any], pinned: Path, tmp_path: Path
) -> None:
    rejected = "pg_hba.conf rejects"
    with proxy_from(STRANGER, ready.server.port) as port:
        assert rejected in get_connection_error(ready.dsn(pinned, port=port))
    assert rejected in get_connection_error(ready.dsn(pinned, sslmode="disable", channel_binding="disable"))
    assert rejected in get_connection_error(ready.dsn(pinned, dbname="postgres"))
    assert rejected in get_connection_error(ready.dsn(pinned), replication="true")
    local = {"host": str(ready.server.directory), "channel_binding": "disable", "sslmode": "disable"}
    assert rejected in get_connection_error(ready.dsn(pinned, **local))
    assert "password authentication failed" in get_connection_error(ready.dsn(pinned, password="guessed"))
    other = tmp_path / "other.crt"
    other.write_bytes(create_certificate()[0])
    assert "certificate verify failed" in get_connection_error(ready.dsn(other))


def test_peer_role_is_refused_before_pairing(ready: PreparedServer, pinned: Path) -> None:
    with ready.server.connect() as connection:
        assert read_allowed_peer_addresses(connection) == ()
    assert "pg_hba.conf rejects" in get_connection_error(ready.dsn(pinned))


def test_sessions_end_when_their_address_is_no_longer_allowed(
    ready: PreparedServer, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    with proxy_from("127.0.0.2", ready.server.port) as port:
        kept = psycopg.connect(ready.dsn(pinned))
        ended = psycopg.connect(ready.dsn(pinned, port=port))
        grant_peer_access(open_to_peer, ["127.0.0.1"])
        with pytest.raises(psycopg.OperationalError):
            ended.execute("SELECT 1")
        kept.execute("SELECT 1")
        revoke_peer_access(open_to_peer)
        with pytest.raises(psycopg.OperationalError):
            kept.execute("SELECT 1")
        kept.close()
        ended.close()
    assert "pg_hba.conf rejects" in get_connection_error(ready.dsn(pinned))


def test_subscription_works_with_a_pinned_certificate_and_reads_only_published_tables(
    ready: PreparedServer, pair: Pair, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    for server in (ready.server, pair.b):
        with server.connect() as connection:
            connection.execute("CREATE TABLE voucher (id int PRIMARY KEY, own text)")
    open_to_peer.execute("CREATE TABLE licence (id int PRIMARY KEY)")
    open_to_peer.execute("INSERT INTO voucher VALUES (1)")
    open_to_peer.execute(f"CREATE PUBLICATION {PUBLICATION} FOR TABLE voucher (id)")
    grant_peer_privileges(open_to_peer)
    with psycopg.connect(ready.dsn(pinned), autocommit=True) as peer:
        assert peer.execute("SELECT id FROM voucher").fetchall() == [(1,)]
        for query in ("SELECT own FROM voucher", "SELECT * FROM licence", "DELETE FROM voucher", "CREATE TABLE x ()"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                peer.execute(query)
    with pair.b.connect() as connection:
        dsn = ready.dsn(Path(pin_certificate(connection, ready.credentials.certificate)))
        quoted = dsn.replace("'", "''")
        connection.execute(
            f"CREATE SUBSCRIPTION s CONNECTION E'{quoted.replace(chr(92), chr(92) * 2)}' PUBLICATION {PUBLICATION}"
        )
        wait_until(lambda: connection.execute("SELECT id FROM voucher").fetchall() == [(1,)])
        open_to_peer.execute("INSERT INTO voucher VALUES (2)")
        wait_until(lambda: len(connection.execute("SELECT id FROM voucher").fetchall()) == 2)
        connection.execute("DROP SUBSCRIPTION s")
    open_to_peer.execute(f"DROP PUBLICATION {PUBLICATION}")
    open_to_peer.execute("DROP TABLE voucher, licence")
