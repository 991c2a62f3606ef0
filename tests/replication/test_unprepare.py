"""What preparing made of a server is taken back, whatever interrupts that."""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication import commands
from flask_hsmx_cluster.replication.config import Credentials, ReplicatorConfig
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.prepare import prepare, server_certificate
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from sample_app.lab.postgres import PostgresServer, free_port

from .default_server import DATABASE, LINKS
from .gateway_database import NODE_IDS

SCOPE = Scope((TableScope("public", "voucher", "shared"),))


class PowerLoss(Exception):
    """Simulates a power loss."""


@pytest.fixture
def server(servers_directory: Path) -> Iterator[PostgresServer]:
    """A default server with the host's database, and with settings that an administrator has changed."""
    server = PostgresServer(servers_directory / "bare", addresses=["localhost"], port=free_port())
    server.create()
    try:
        server.start()
        with server.connect() as connection:
            connection.execute(f"CREATE ROLE {DATABASE} LOGIN")
            connection.execute(f"CREATE DATABASE {DATABASE} OWNER {DATABASE}")
            connection.execute("ALTER SYSTEM SET max_wal_senders = 5")
            connection.execute("ALTER SYSTEM SET work_mem = '8MB'")
        server.database = DATABASE
        with server.connect() as connection:
            connection.execute("SET ROLE hsmx; CREATE TABLE voucher (id integer PRIMARY KEY)")
        server.stop()
        server.start()
        yield server
    finally:
        server.remove()


def _read_prepared_state(server: PostgresServer) -> dict[str, Any]:
    """Return all server state that ``prepare`` changes."""
    with server.connect() as connection:
        queries = {
            "roles": "SELECT rolname FROM pg_roles WHERE rolname !~ '^pg_'",
            "settings": "SELECT name, setting FROM pg_file_settings WHERE sourcefile ~ 'auto.conf$'",
            "in force": "SELECT name, setting FROM pg_settings WHERE context <> 'internal'",
            "defaults": "SELECT setconfig::text FROM pg_db_role_setting",
            "schemas": "SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_'",
            "triggers": "SELECT tgname FROM pg_trigger",
            "rights": "SELECT coalesce(relacl, acldefault('r', relowner))::text FROM pg_class "
            "WHERE relname = 'voucher'",
            "publications": "SELECT pubname FROM pg_publication",
            "slots": "SELECT slot_name FROM pg_replication_slots",
        }
        state: dict[str, Any] = {name: set(connection.execute(query).fetchall()) for name, query in queries.items()}
    state["access"] = (server.data / "pg_hba.conf").read_text()
    state["files"] = {path.name for path in server.data.iterdir()} - {"postmaster.opts"}
    return state


def _fail_after(step: Callable[..., object]) -> Callable[..., None]:
    def run(*arguments: object) -> None:
        step(*arguments)
        raise PowerLoss

    return run


def test_unprepare_cleans_up_a_server_that_version_0_1_prepared(server: PostgresServer, tmp_path: Path) -> None:
    """Version 0.1 did not record the original settings."""
    before = _read_prepared_state(server)
    path = tmp_path / "database.json"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(prepare, "_set_commit_defaults", lambda *_: None)
        commands.prepare(server.dsn, None, (), path)
    (server.data / "hsmx_cluster_settings.json").unlink()
    with server.connect() as connection:
        connection.execute("ALTER SYSTEM SET wal_sender_timeout = '3s'")
        connection.execute("COMMENT ON ROLE hsmx_cluster_agent IS NULL")
    commands.unprepare(server.dsn, None, path, force=False)
    server.stop()
    server.start()
    after = _read_prepared_state(server)
    assert before["settings"] - after["settings"] == {("max_wal_senders", "5")}
    assert "wal_sender_timeout" not in dict(after["settings"])
    assert after["files"] == before["files"]


def test_unprepare_leaves_nothing_behind(
    server: PostgresServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = _read_prepared_state(server)
    path = tmp_path / "database.json"
    commands.prepare(server.dsn, None, LINKS, path)
    with server.connect() as connection:
        prepare.change_settings(connection, {"wal_sender_timeout": "3s"})  # as versions up to 0.9 did
    server.stop()
    server.start()
    replicator = Replicator()
    stored = Credentials.load(path)
    assert stored is not None
    replicator.installer.configure(ReplicatorConfig(stored.dsn, NODE_IDS[0], None, SCOPE), keep_lease=False)
    replicator.close()
    with pytest.raises(RequestRefused, match="still belongs to a cluster"):
        commands.unprepare(server.dsn, None, path, force=False)
    assert path.exists()

    for step in ("remove_hba_block", "_restore_settings", "remove_file"):  # the power fails after each step
        with monkeypatch.context() as patched:
            patched.setattr(prepare, step, _fail_after(getattr(prepare, step)))
            with pytest.raises(PowerLoss):
                commands.unprepare(server.dsn, None, path, force=True)
    last = commands.unprepare(server.dsn, None, path, force=False)
    assert last.restart
    assert last.kept == ()
    assert not path.exists()
    server.stop()
    server.start()
    assert _read_prepared_state(server) == before
    assert commands.unprepare(server.dsn, None, path, force=False) == prepare.UnprepareResult((), (), False)


def test_unprepare_keeps_the_sender_timeout_that_the_site_has_set_since(server: PostgresServer) -> None:
    with server.connect() as connection:
        prepare.change_settings(connection, {"wal_sender_timeout": "3s"})  # as versions up to 0.9 did
        connection.execute("ALTER SYSTEM SET wal_sender_timeout = '5min'")
        prepare.unprepare(connection)
    assert ("wal_sender_timeout", "5min") in _read_prepared_state(server)["settings"]


def _upgrade_files(server: PostgresServer) -> None:
    """Change the data directory's files as pg_upgradecluster does, and restart."""
    server.stop()
    for path in server.data.glob("hsmx_cluster*"):
        path.unlink()
    with (server.data / "postgresql.conf").open("a") as conf:
        conf.write(f"ssl_cert_file = '{server.data}/server.crt'\nssl_key_file = '{server.data}/server.key'\n")
    server.start()


def _prepare_as_version_0_2(server: PostgresServer, path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            server_certificate, "_list_candidate_locations", lambda _connection: [server_certificate.LEGACY_FILES]
        )
        patch.setattr(prepare, "_set_commit_defaults", lambda *_: None)
        commands.prepare(server.dsn, None, LINKS, path)
    assert (server.data / "hsmx_cluster_server.crt").exists()


def _served_certificate(server: PostgresServer) -> str:
    with server.connect() as connection:
        assert fetch_first_value(connection, "SHOW ssl") == "on"
        return str(fetch_first_value(connection, "SELECT pg_read_file(current_setting('ssl_cert_file'))"))


def test_server_prepared_by_an_older_version_can_be_unprepared_after_a_postgresql_upgrade(
    server: PostgresServer, tmp_path: Path
) -> None:
    """Debian's postgresql.conf turns TLS on, and names the cluster's certificate after the upgrade."""
    before = _read_prepared_state(server)
    path = tmp_path / "database.json"
    _prepare_as_version_0_2(server, path)
    stored = Credentials.load(path)
    assert stored is not None
    with connect(stored.dsn) as connection:
        prepare.upgrade_server_settings(connection)
    with (server.data / "postgresql.conf").open("a") as conf:
        conf.write("ssl = on\n")
    _upgrade_files(server)
    assert _served_certificate(server) == stored.certificate
    commands.unprepare(server.dsn, None, path, force=False)
    server.stop()
    server.start()
    assert _read_prepared_state(server)["settings"] == before["settings"]


@pytest.mark.thorough
@pytest.mark.parametrize("older", [False, True])
def test_the_hosts_own_server_crt_stays_untouched(server: PostgresServer, tmp_path: Path, older: bool) -> None:
    for name in ("server.crt", "server.key"):
        (server.data / name).write_text("the host's")
    before = _read_prepared_state(server)
    path = tmp_path / "database.json"
    if older:
        _prepare_as_version_0_2(server, path)
    certificate = commands.prepare(server.dsn, None, LINKS, path).credentials.certificate
    for file in server.data.glob("hsmx_cluster*"):  # a major upgrade does not carry these files over
        file.unlink()
    server.stop()
    server.start()
    assert _served_certificate(server) == certificate
    commands.unprepare(server.dsn, None, path, force=False)
    assert _read_prepared_state(server)["files"] == before["files"]
    assert {(server.data / name).read_text() for name in ("server.crt", "server.key")} == {"the host's"}
    assert not list(server.directory.glob("*hsmx_cluster*"))
