"""A playbook replaces ``pg_hba.conf`` and restarts the server. The agent restores its block, or names the remedy."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.postgres.names import AGENT_ROLE
from flask_hsmx_cluster.replication.prepare.prepare import prepare
from flask_hsmx_cluster.replication.scope.scope import Scope
from sample_app.lab.postgres import as_postgres
from tests.support.waiting import wait_until

from .default_server import DATABASE, LINKS, PEER, PreparedServer, get_connection_error, read_hba, start_prepared_server
from .gateway_database import NODE_IDS

SOCKET_RULES = "local all postgres trust\nlocal all all peer\n"


@pytest.fixture(scope="module")
def german(servers_directory: Path) -> Iterator[PreparedServer]:
    """A server that speaks German, if its messages are installed. Only the name of its locale matters for that."""
    with start_prepared_server(servers_directory / "replaced") as ready:
        server = ready.server
        shutil.copytree("/usr/lib/locale/C.utf8", server.directory / "de_DE.utf8")
        server._command = lambda *argv: as_postgres("env", f"LOCPATH={server.directory}:/usr/lib/locale", *argv)
        with (server.data / "postgresql.conf").open("a") as conf:
            conf.write("lc_messages = 'de_DE.utf8'\n")
        yield ready


def run_playbook(ready: PreparedServer, rules: str) -> None:
    read_hba(ready.server).write_text(rules)
    ready.server.stop()
    ready.server.start()


def get_host(dsn: str) -> str:
    with connect(dsn) as connection:
        return connection.info.host


@pytest.mark.parametrize(("method", "has_peer"), [("scram-sha-256", True), ("md5", False)])
def test_first_audit_after_the_restart_restores_the_block(german: PreparedServer, method: str, has_peer: bool) -> None:
    dsn, server = german.credentials.dsn, german.server
    with server.connect() as connection:
        prepare(connection, LINKS, german.credentials)
    peer = PeerDatabase(NODE_IDS[1], PEER, server.port, DATABASE, german.credentials.certificate, "1", "word", "word")
    setup = ReplicatorConfig(dsn, NODE_IDS[0], peer if has_peer else None, Scope(()), listen=LINKS)
    with closing(Replicator()) as replicator:
        replicator.installer.configure(setup, keep_lease=False)
        replicator.audit.audit()
        block = read_hba(server).read_text().partition("# hsmx_cluster: end.\n")[:2]
        run_playbook(german, rules := f"{SOCKET_RULES}host all all 127.0.0.1/32 {method}\n")
        assert get_host(dsn) == "127.0.0.1"
        replicator.audit.audit()
        replicator.audit.suspend()
    assert read_hba(server).read_text() == "".join(block) + rules
    wait_until(lambda: get_host(dsn) == str(server.directory))
    assert AGENT_ROLE in get_connection_error(dsn, host="127.0.0.1")


@pytest.mark.parametrize(
    "rules",
    [
        SOCKET_RULES,
        "local all postgres trust\n",
        # These have no channel binding, so nothing proves that the server is the right one.
        f"{SOCKET_RULES}host all all 127.0.0.1/32 trust\n",
        f"{SOCKET_RULES}host all all 127.0.0.1/32 password\n",
        f"{SOCKET_RULES}hostnossl all all 127.0.0.1/32 scram-sha-256\n",
    ],
)
def test_agent_that_is_locked_out_names_the_command_that_helps(german: PreparedServer, rules: str) -> None:
    run_playbook(german, rules)
    with pytest.raises(DatabaseFailure) as refusal:
        connect(german.credentials.dsn)
    assert "database prepare" in refusal.value.remedy
    if list(Path("/usr/share/locale/de").glob("LC_MESSAGES/postgres-*.mo")):
        assert "Benutzer" in refusal.value.message
    with german.server.connect() as connection:
        repaired = prepare(connection, LINKS, german.credentials)
    assert get_host(repaired.credentials.dsn) == str(german.server.directory)
    german.first = repaired


def test_no_other_login_goes_to_the_loopback_address(german: PreparedServer) -> None:
    """The other gateway's refusal may name any role, and must not lead to this gateway's own database."""
    run_playbook(german, f"{SOCKET_RULES}host all all 127.0.0.1/32 scram-sha-256\n")
    with german.server.connect() as connection:
        connection.execute(f"CREATE ROLE {AGENT_ROLE}_2 LOGIN PASSWORD 'word'")
    with pytest.raises(DatabaseFailure):
        connect(make_conninfo(german.credentials.dsn, user=f"{AGENT_ROLE}_2", password="word"))
