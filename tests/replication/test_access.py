"""Into a prepared PostgreSQL the agent comes and the other gateway, each by its own way; nobody else does."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.replication.postgres.names import APPLY_ROLE, PUBLICATION
from flask_hsmx_cluster.replication.prepare.access import (
    admitted_addresses,
    drop_access,
    grant_shared,
    pin_certificate,
    set_access,
)
from flask_hsmx_cluster.replication.prepare.server_certificate import new_certificate

from .conftest import Pair, plant_invalid_certificates
from .default_server import STRANGER, Ready, eventually, proxy_from, refused


def test_agent_role_can_log_in_only_over_the_unix_socket(ready: Ready) -> None:
    psycopg.connect(ready.credentials.dsn).close()
    for sslmode in ("require", "disable"):
        why = refused(ready.credentials.dsn, host="127.0.0.1", sslmode=sslmode)
        assert "pg_hba.conf rejects connection" in why
    assert "pg_hba.conf rejects connection" in refused(ready.credentials.dsn, dbname="postgres")
    assert "password authentication failed" in refused(ready.credentials.dsn, password="guessed")


@pytest.mark.parametrize("host", ["", "127.0.0.1"])
def test_apply_role_cannot_log_in(ready: Ready, host: str) -> None:
    where = {"host": host} if host else {}
    assert "pg_hba.conf rejects connection" in refused(ready.credentials.dsn, user=APPLY_ROLE, **where)


def test_peer_role_logs_in_with_tls_from_its_address(
    ready: Ready, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    with psycopg.connect(ready.dsn(pinned)) as connection:
        assert connection.execute("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()").fetchone() == (True,)
    with proxy_from("127.0.0.2", ready.server.port) as port:
        psycopg.connect(ready.dsn(pinned, port=port)).close()
    with psycopg.connect(ready.dsn(pinned), replication="database", autocommit=True) as connection:
        assert connection.execute("IDENTIFY_SYSTEM").fetchone() is not None


def test_certificates_in_the_home_directory_are_ignored(
    ready: Ready, open_to_peer: psycopg.Connection[Any], pinned: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A service's home may be closed to it, or hold certificates of the host's."""
    plant_invalid_certificates(tmp_path / "home")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    psycopg.connect(ready.dsn(pinned)).close()
    assert "certificate" in refused(make_conninfo(ready.dsn(pinned), sslcert=""))  # as it was without a word


def test_fast_keepalives_are_set_on_connections_to_the_peer(
    ready: Ready, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    """A rejoin, a comparison or a check waited for two hours, and meanwhile no other one began."""
    with psycopg.connect(ready.dsn(pinned)) as connection, socket.socket(fileno=os.dup(connection.fileno())) as its:
        on = its.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        idle, every, times = (
            its.getsockopt(socket.IPPROTO_TCP, name)
            for name in (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT)
        )
    assert on
    assert idle + every * times < 10


def test_peer_role_is_refused_from_other_clients(
    ready: Ready, open_to_peer: psycopg.Connection[Any], pinned: Path, tmp_path: Path
) -> None:
    rejected = "pg_hba.conf rejects"
    with proxy_from(STRANGER, ready.server.port) as port:
        assert rejected in refused(ready.dsn(pinned, port=port))
    assert rejected in refused(ready.dsn(pinned, sslmode="disable", channel_binding="disable"))
    assert rejected in refused(ready.dsn(pinned, dbname="postgres"))
    assert rejected in refused(ready.dsn(pinned), replication="true")
    local = {"host": str(ready.server.directory), "channel_binding": "disable", "sslmode": "disable"}
    assert rejected in refused(ready.dsn(pinned, **local))
    assert "password authentication failed" in refused(ready.dsn(pinned, password="guessed"))
    other = tmp_path / "other.crt"
    other.write_bytes(new_certificate()[0])
    assert "certificate verify failed" in refused(ready.dsn(other))


def test_peer_role_is_refused_before_pairing(ready: Ready, pinned: Path) -> None:
    with ready.server.connect() as connection:
        assert admitted_addresses(connection) == ()
    assert "pg_hba.conf rejects" in refused(ready.dsn(pinned))


def test_sessions_end_when_their_address_is_no_longer_allowed(
    ready: Ready, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    with proxy_from("127.0.0.2", ready.server.port) as port:
        kept = psycopg.connect(ready.dsn(pinned))
        ended = psycopg.connect(ready.dsn(pinned, port=port))
        set_access(open_to_peer, ["127.0.0.1"])
        with pytest.raises(psycopg.OperationalError):
            ended.execute("SELECT 1")
        kept.execute("SELECT 1")
        drop_access(open_to_peer)
        with pytest.raises(psycopg.OperationalError):
            kept.execute("SELECT 1")
        kept.close()
        ended.close()
    assert "pg_hba.conf rejects" in refused(ready.dsn(pinned))


def test_subscription_works_with_a_pinned_certificate_and_reads_only_published_tables(
    ready: Ready, pair: Pair, open_to_peer: psycopg.Connection[Any], pinned: Path
) -> None:
    for server in (ready.server, pair.b):
        with server.connect() as connection:
            connection.execute("CREATE TABLE voucher (id int PRIMARY KEY, own text)")
    open_to_peer.execute("CREATE TABLE licence (id int PRIMARY KEY)")
    open_to_peer.execute("INSERT INTO voucher VALUES (1)")
    open_to_peer.execute(f"CREATE PUBLICATION {PUBLICATION} FOR TABLE voucher (id)")
    grant_shared(open_to_peer)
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
        assert eventually(lambda: connection.execute("SELECT id FROM voucher").fetchall() == [(1,)])
        open_to_peer.execute("INSERT INTO voucher VALUES (2)")
        assert eventually(lambda: len(connection.execute("SELECT id FROM voucher").fetchall()) == 2)
        connection.execute("DROP SUBSCRIPTION s")
    open_to_peer.execute(f"DROP PUBLICATION {PUBLICATION}")
    open_to_peer.execute("DROP TABLE voucher, licence")
