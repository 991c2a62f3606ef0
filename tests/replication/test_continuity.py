"""A database that was upgraded, restored or created anew does not pass for the one that the gateway had."""

import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from flask_hsmx_cluster.core.rpc.worker_api import RenewWriteLease
from flask_hsmx_cluster.replication.config import PeerDatabase, ReplicatorConfig
from flask_hsmx_cluster.replication.failover import continuity
from flask_hsmx_cluster.replication.failover.condition import CENSUS_FILE, DatabaseCondition
from flask_hsmx_cluster.replication.in_replicator.installer import Installer
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect
from flask_hsmx_cluster.replication.postgres.failures import DatabaseFailure
from flask_hsmx_cluster.replication.prepare.inspection import DatabaseInspector
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.streams import slots, subscriptions
from flask_hsmx_cluster.replication.worker_api import GetServerInfo
from sample_app.lab.postgres import PostgresServer, binaries
from tests.support.waiting import wait_until

from ..migrations import Migrations
from .conftest import Pair, drop_subscriptions
from .gateway_database import NODE_IDS, boot_time_s
from .migrating_pair import MigratingPair

SCOPE = Scope(
    (
        TableScope("public", "voucher", "shared"),
        TableScope("public", "port", "shared", "id > 0", key=("id",)),
        TableScope("app", "keyless", "shared"),
    )
)
TABLES = """SET ROLE hsmx; CREATE SCHEMA app;
CREATE TABLE voucher (id serial PRIMARY KEY); CREATE TABLE port (id integer PRIMARY KEY);
CREATE TABLE app.keyless (id integer)"""
ROWS = "INSERT INTO voucher VALUES (1), (2); INSERT INTO port VALUES (-1), (1); INSERT INTO app.keyless VALUES (7)"
COUNTS = "SELECT (SELECT count(*) FROM voucher), (SELECT count(*) FROM port), (SELECT count(*) FROM app.keyless)"
PEER = PeerDatabase(NODE_IDS[1], ("127.0.0.2",), 5432, "hsmx", "", "1234", "", "")


class Gateway:
    """An active gateway's database with rows, and its replicator."""

    def __init__(self, server: PostgresServer, state_dir: Path) -> None:
        self.server = server
        self.setup = ReplicatorConfig(server.dsn, NODE_IDS[0], PEER, SCOPE, state_dir=str(state_dir))
        self.replicator = Replicator()
        self.execute(f"{TABLES}; {ROWS}")
        self.replicator.installer.configure(self.setup, keep_lease=False)
        self.renew()
        self.record_nonempty_tables()

    def execute(self, statements: str, **parameters: Any) -> list[tuple[Any, ...]]:
        with self.server.connect(**parameters) as connection:
            cursor = connection.execute(statements.encode())
            return cursor.fetchall() if cursor.description is not None else []

    def renew(self) -> None:
        self.replicator.role.renew_write_lease(RenewWriteLease(term=1, until_s=boot_time_s() + 60))

    def record_nonempty_tables(self) -> None:
        self.replicator.databases.continuity.record_nonempty_tables(
            self.replicator.databases.connection(), self.replicator.databases.setup
        )

    def stop(self) -> None:
        self.replicator.audit.suspend()
        if connection := getattr(self.replicator.databases._connections, "connection", None):
            connection.close()

    def restart(self) -> DatabaseCondition:
        """Start a new replicator, and return the database condition that it detects."""
        self.stop()
        self.replicator = Replicator()
        self.replicator.installer.configure(self.setup, keep_lease=True)
        return DatabaseCondition(self.replicator.monitor.get_report()["condition"])

    def dump_and_restore(self, *data_options: str) -> None:
        Dump(self.server, *data_options).restore()


class Dump:
    """A database dump in the order of pg_upgradecluster: first all objects, including triggers, then the rows."""

    def __init__(self, server: PostgresServer, *data_options: str) -> None:
        self._server = server
        # PostgreSQL 15 only lets a superuser own a subscription. It is never the target of an upgrade.
        self._definitions = re.sub(rb"ALTER SUBSCRIPTION \w+ OWNER .*", b"", self._run("pg_dump", "--schema-only"))
        self._rows = self._run("pg_dump", "--format=custom", *data_options)

    def restore(self) -> None:
        recreate(self._server)
        self._run("psql", "--no-psqlrc", "--set=ON_ERROR_STOP=1", given=self._definitions)
        self._run("pg_restore", "--data-only", "--disable-triggers", given=self._rows)

    def _run(self, program: str, *options: str, given: bytes = b"") -> bytes:
        dsn = make_conninfo(self._server.dsn, application_name="test")  # the session may briefly outlive its client
        command = [f"{binaries()}/{program}", f"--dbname={dsn}", *options]
        return subprocess.run(command, input=given, stdout=subprocess.PIPE, check=True).stdout


def recreate(server: PostgresServer) -> None:
    drop_subscriptions(server)
    with server.connect(dbname="postgres") as connection:
        connection.execute("DROP DATABASE hsmx WITH (FORCE)")
        connection.execute("CREATE DATABASE hsmx OWNER hsmx")


@pytest.fixture
def gateway(pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateway]:
    monkeypatch.setattr(Installer, "_admit_peer", lambda *_: None)  # these test servers have no TLS
    gateway = Gateway(pair.a, tmp_path)
    yield gateway
    gateway.stop()


def test_restored_database_keeps_its_rows_and_is_promoted_only_if_the_peer_does_not_take_over(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    system = DatabaseInspector().get_server_info(GetServerInfo(dsn=gateway.server.dsn, certificate=""))["system"]
    gateway.dump_and_restore()
    assert gateway.execute(COUNTS) == [(2, 2, 1)]
    assert gateway.execute("SELECT relation::text FROM hsmx_cluster.identified") == [("app.keyless",)]
    for _ in range(2):  # the first attempt finds its session closed
        with pytest.raises((DatabaseFailure, psycopg.OperationalError)):
            gateway.renew()
    assert gateway.replicator.databases.continuity.replaced

    assert gateway.restart() is DatabaseCondition.RESTORED_AHEAD
    assert (
        DatabaseInspector().get_server_info(GetServerInfo(dsn=gateway.server.dsn, certificate=""))["system"] != system
    )
    with pytest.raises(DatabaseFailure, match="upgraded or restored"):
        gateway.renew()
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        gateway.execute("DELETE FROM voucher")

    monkeypatch.setattr(continuity, "TAKEOVER_TIMEOUT_S", 0.0)
    gateway.renew()
    gateway.execute("INSERT INTO voucher DEFAULT VALUES", user="hsmx")
    assert gateway.restart() is DatabaseCondition.SOUND
    assert gateway.execute("SELECT FROM pg_replication_slots") == [], "a slot would hide the gap from the peer"


def _recreated_and_migrated(gateway: Gateway) -> None:
    recreate(gateway.server)
    gateway.execute(f"{TABLES}; {ROWS}")  # even if the migrations seed every table


LOSSES = {
    "one table restored empty": lambda gateway: gateway.dump_and_restore("--exclude-table-data=voucher"),
    "created anew": _recreated_and_migrated,
    "all restored empty": lambda gateway: gateway.dump_and_restore("--schema-only"),
}


@pytest.mark.parametrize("loss", [*list(LOSSES)[:2], pytest.param("all restored empty", marks=pytest.mark.thorough)])
def test_a_database_that_has_lost_rows_is_never_promoted(
    gateway: Gateway, loss: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(continuity, "TAKEOVER_TIMEOUT_S", 0.0)
    LOSSES[loss](gateway)
    assert gateway.restart() is DatabaseCondition.LOST
    gateway.record_nonempty_tables()
    assert gateway.restart() is DatabaseCondition.LOST
    with pytest.raises(DatabaseFailure, match="has lost shared rows"):
        gateway.renew()
    findings = gateway.replicator.monitor.get_report()["checks"]["findings"]
    assert [(finding["key"], finding["blocking"]) for finding in findings] == [("database_lost", True)]


def test_replicator_does_not_modify_a_database_while_it_is_being_restored(gateway: Gateway) -> None:
    recreate(gateway.server)
    with pytest.raises(DatabaseFailure, match="none of the shared tables"):
        gateway.restart()
    with gateway.server.connect(application_name="pg_restore", autocommit=False) as restoring:
        gateway.execute(TABLES)
        restoring.execute("SELECT")
        with pytest.raises(DatabaseFailure, match="may still be restoring"):
            gateway.restart()
    assert gateway.replicator.databases.continuity.condition is DatabaseCondition.UNAVAILABLE
    assert gateway.execute("SELECT to_regnamespace('hsmx_cluster')") == [(None,)]


@pytest.mark.thorough
def test_table_emptied_by_the_host_does_not_count_as_data_loss(gateway: Gateway) -> None:
    gateway.execute("DELETE FROM voucher")
    assert gateway.restart() is DatabaseCondition.SOUND
    gateway.record_nonempty_tables()
    gateway.dump_and_restore()
    assert gateway.restart() is DatabaseCondition.RESTORED_AHEAD


@pytest.mark.thorough
def test_replaced_database_is_detected_even_if_its_identity_file_is_unreadable(gateway: Gateway) -> None:
    gateway.dump_and_restore()
    Path(gateway.setup.state_dir, CENSUS_FILE).write_text('{"node_id": 7')
    assert gateway.restart() is DatabaseCondition.RESTORED_AHEAD


@pytest.mark.thorough
def test_restored_database_without_a_peer_is_accepted_immediately(gateway: Gateway) -> None:
    gateway.dump_and_restore()
    gateway.setup = replace(gateway.setup, peer=None)
    assert gateway.restart() is DatabaseCondition.SOUND
    gateway.renew()
    with connect(gateway.server.dsn) as connection:
        assert subscriptions.read_subscription_states(connection) == []
    gateway.execute("DELETE FROM voucher", user="hsmx")


@pytest.mark.thorough
def test_only_a_superuser_can_write_shared_tables_of_a_restored_database(gateway: Gateway) -> None:
    gateway.replicator.role.demote()
    gateway.dump_and_restore()
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        gateway.execute("DELETE FROM voucher", user="hsmx")


@pytest.fixture
def gateways(pair: Pair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[MigratingPair]:
    """Two gateways that have the vouchers 1 to 3."""
    monkeypatch.setattr(continuity, "TAKEOVER_TIMEOUT_S", 0.0)
    history = Migrations(tmp_path, 'op.execute("CREATE TABLE voucher (id int PRIMARY KEY, hours int DEFAULT 1)")')
    gateways = MigratingPair(pair, history, Scope(SCOPE.tables[:1]), monkeypatch)
    gateways.a.sql("INSERT INTO voucher VALUES (1), (2), (3)")
    assert gateways.caught_up()
    yield gateways
    gateways.close()


def restore_passive(gateways: MigratingPair, dump: Dump) -> None:
    gateways.b.stop()
    dump.restore()
    gateways.b.start()


def lose_active(gateways: MigratingPair) -> None:
    """Gateway ``a`` loses power, and returns when ``b`` has taken over and sold a voucher."""
    a = gateways.a
    b = gateways.b
    a.stop()
    a.server.kill()
    gateways.active = b
    b.ask("renew", term=2, until_s=boot_time_s() + 3600)
    b.sql("INSERT INTO voucher VALUES (100)")
    a.server.start()
    a.start()
    assert gateways.settle() == ""
    assert a.sql("TABLE voucher ORDER BY id") == b.sql("TABLE voucher ORDER BY id")


def quarantine(gateways: MigratingPair) -> set[tuple[str, int]]:
    query = "SELECT operation, (key ->> 'id')::int FROM hsmx_cluster.quarantine WHERE table_name = 'voucher'"
    return set(gateways.a.sql(query))


LATER = "INSERT INTO voucher VALUES (4); UPDATE voucher SET hours = 9 WHERE id = 1; DELETE FROM voucher WHERE id = 2"


def test_writes_missing_on_an_upgraded_peer_are_quarantined(gateways: MigratingPair) -> None:
    restore_passive(gateways, Dump(gateways.b.server))
    gateways.a.sql(LATER)
    lose_active(gateways)
    replayed = {("insert", 1), ("insert", 2), ("insert", 3)}  # a crash can move the slot back
    assert quarantine(gateways) - replayed == {("insert", 4), ("update", 1), ("delete", 2)}


def start_again(gateways: MigratingPair, meanwhile: Callable[[], object]) -> None:
    """Kill the active gateway's server under its running replicator, once that has seen the peer receive all."""
    a = gateways.a
    wait_until(lambda: gateways.caught_up() and a.replicator.follower_monitor.poll()["streaming"])
    a.replicator.close()
    a.server.kill()
    meanwhile()
    a.server.start()


def test_snapshot_under_the_active_agent_accepts_no_write_and_loses_to_the_newer_data(
    gateways: MigratingPair, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = gateways.a, gateways.b
    monkeypatch.setattr(continuity, "TAKEOVER_TIMEOUT_S", 3600.0)
    a.stop()
    a.state_dir = str(tmp_path)
    a.start()
    a.ask("renew", term=1, until_s=boot_time_s() + 3600)
    snapshot = a.server.data.with_name("snapshot")
    start_again(gateways, lambda: subprocess.run(["cp", "-a", a.server.data, snapshot], check=True))
    a.ask("renew", term=1, until_s=boot_time_s() + 3600)  # a crash alone is no reason to refuse
    a.sql(LATER)
    start_again(gateways, lambda: (shutil.rmtree(a.server.data), snapshot.rename(a.server.data)))
    with pytest.raises(DatabaseFailure, match="has been replaced"):
        a.ask("renew", term=1, until_s=boot_time_s() + 3600)
    a.stop()
    a.start()
    with pytest.raises(DatabaseFailure, match="upgraded or restored"):
        a.ask("renew", term=1, until_s=boot_time_s() + 3600)

    gateways.active = b
    b.ask("renew", term=2, until_s=boot_time_s() + 3600)
    assert gateways.settle() == ""
    assert a.sql("TABLE voucher ORDER BY id") == b.sql("TABLE voucher ORDER BY id") == [(1, 9), (3, 1), (4, 1)]
    assert quarantine(gateways) == set()


@pytest.mark.thorough
def test_rows_missing_from_the_peers_restored_dump_are_quarantined(gateways: MigratingPair) -> None:
    older = Dump(gateways.b.server)
    gateways.a.sql("INSERT INTO voucher VALUES (4)")
    assert gateways.caught_up()
    restore_passive(gateways, older)
    slots.advance_slots(gateways.a.replicator.databases.connection(), gateways.a.scope, gateways.b.setup.node_id)
    lose_active(gateways)
    assert ("insert", 4) in quarantine(gateways)


@pytest.mark.thorough
def test_rows_written_after_an_upgraded_peer_finished_its_initial_copy_survive_a_crash(
    gateways: MigratingPair,
) -> None:
    restore_passive(gateways, Dump(gateways.b.server))
    assert gateways.settle() == ""
    subscriptions.pause(gateways.b.replicator.databases.connection())
    wait_until(lambda: not gateways.a.sql("SELECT FROM pg_replication_slots WHERE active"))
    gateways.a.sql(LATER)
    lose_active(gateways)
    assert quarantine(gateways) == {("insert", 4), ("update", 1), ("delete", 2)}


@pytest.mark.thorough
def test_a_database_from_another_cluster_is_archived_rather_than_quarantined(gateways: MigratingPair) -> None:
    gateways.a.sql("UPDATE hsmx_cluster.node SET joined_system = '7'", user="postgres")
    gateways.fail_over()
    gateways.a.sql("UPDATE hsmx_cluster.incarnation SET incarnation = gen_random_uuid()", user="postgres")
    assert gateways.follow() == ""
    assert gateways.a.sql('SELECT count(*) FROM hsmx_cluster_aside."public.voucher"') == [(3,)]
