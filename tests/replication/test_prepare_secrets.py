"""Gateways from one firmware image: what of its database's secrets a gateway makes anew."""

from dataclasses import replace
from pathlib import Path

import psycopg
import pytest

from flask_hsmx_cluster.replication.config import Credentials
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import AGENT_ROLE
from flask_hsmx_cluster.replication.prepare.inspection import DatabaseInspector
from flask_hsmx_cluster.replication.prepare.prepare import prepare
from flask_hsmx_cluster.replication.prepare.requirements import check
from flask_hsmx_cluster.replication.prepare.server_certificate import create_certificate
from flask_hsmx_cluster.replication.worker_api import RenewSecrets

from .conftest import Pair
from .default_server import PreparedServer


def test_servers_from_one_image_share_a_system_identifier(pair: Pair) -> None:
    """The other tests therefore also cover servers with the same system identifier."""
    identifiers = set()
    for server in (pair.a, pair.b):
        with server.connect() as connection:
            identifiers.add(fetch_first_value(connection, "SELECT system_identifier FROM pg_control_system()"))
    assert len(identifiers) == 1


def test_renewing_secrets_replaces_the_server_certificate_and_the_agent_password(
    ready: PreparedServer, tmp_path: Path
) -> None:
    path = tmp_path / "database.json"
    former = ready.credentials
    former.save(path)
    DatabaseInspector().renew_secrets(RenewSecrets(dsn=former.dsn, path=str(path)))
    renewed = Credentials.load(path)
    assert renewed is not None
    assert renewed.certificate != former.certificate
    with pytest.raises(DatabaseFailure, match="password authentication failed") as caught:
        connect(former.dsn)
    assert "flask cluster database prepare" in caught.value.remedy
    assert (ready.server.data / "server.crt").read_text() == renewed.certificate
    with ready.server.connect() as connection:
        assert check(connection) == []
        assert prepare(connection, stored=renewed).changes == ()
        # Simulate a power cut during the renewal: the server starts, and prepare repairs the rest.
        connection.execute("ALTER SYSTEM SET ssl = off")
        (ready.server.data / "server.key").write_bytes(create_certificate()[1])
    ready.server.kill()
    ready.server.start()
    with ready.server.connect() as connection:
        done = prepare(connection, stored=former)
        assert {change.what for change in done.changes} == {
            "server.crt",
            "ssl",
            f"password of {AGENT_ROLE}",
        }
        assert check(connection) == []
    psycopg.connect(done.credentials.dsn).close()
    ready.first = replace(ready.first, credentials=done.credentials)
