"""The commit mode is what test commits show, whatever happens to PostgreSQL's configuration."""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from unittest.mock import Mock

import psycopg
import pytest

from flask_hsmx_cluster.replication.failover import commit_control, commit_mode, follower_monitor
from flask_hsmx_cluster.replication.failover.commit_control import CommitControl
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import connect, fetch_first_value
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateway_database import NODE_IDS, TIMEOUT_S, GatewayDatabase
from .replicators import build_replicator

SCOPE = Scope((TableScope("public", "voucher", "shared"),))
TABLE = "CREATE TABLE voucher (id integer PRIMARY KEY)"


@dataclass
class CommitTestPair:
    """Two databases, the active gateway's replicator, and the results of its test commits."""

    active: GatewayDatabase
    passive: GatewayDatabase
    replicator: Replicator
    reports: list[bool]

    @property
    def control(self) -> CommitControl:
        return self.replicator.role.commits

    def request(self, synchronous: bool) -> None:
        self.control.request(self.active.connection, synchronous)

    def wait_until_seen(self, waited: bool) -> None:
        wait_until(lambda: self.control.observation()["waited"] is waited)

    def stop_following(self) -> None:
        self.passive.connection.execute(f"ALTER SUBSCRIPTION {SUBSCRIPTION} DISABLE")
        wait_until(
            lambda: not follower_monitor.read_follower_state(self.active.connection, self.active.slot)["streaming"]
        )


class BackgroundCommit(threading.Thread):
    """A commit of the host that runs in the background."""

    def __init__(self, gateway: GatewayDatabase, number: int) -> None:
        super().__init__(daemon=True)
        self._side = gateway
        self._assign_server_run_number = number
        self._acknowledged = False
        self.start()

    def run(self) -> None:
        try:
            with self._side.server.connect() as connection:
                connection.execute("INSERT INTO voucher VALUES (%s)", (self._assign_server_run_number,))
                self._acknowledged = True
        except psycopg.OperationalError:
            pass

    def wait_until_waiting(self) -> None:
        query = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query ~ '^INSERT'"
        wait_until(lambda: fetch_first_value(self._side.connection, query))

    def acknowledged(self) -> bool:
        self.join(TIMEOUT_S)
        assert not self.is_alive()
        return self._acknowledged


@pytest.fixture
def site(pair: Pair) -> Iterator[CommitTestPair]:
    active = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    passive = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    active.promote(1)
    passive.follow(active)
    site = CommitTestPair(active, passive, build_replicator(active), [])
    thread = threading.Thread(target=site.control.run, args=(site.reports.append,), daemon=True)
    thread.start()
    yield site
    site.control.stop()
    thread.join(TIMEOUT_S)
    for part in (site.replicator, active, passive):
        part.close()


@contextmanager
def busy_checkpointer(gateway: GatewayDatabase) -> Iterator[None]:
    pid = fetch_first_value(gateway.connection, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextmanager
def syntax_error(gateway: GatewayDatabase) -> Iterator[None]:
    path = gateway.server.data / "postgresql.conf"
    original = path.read_text()
    path.write_text(f"{original}work_mem = = 8MB\n")
    try:
        yield
    finally:
        path.write_text(original)


@contextmanager
def unwritable_settings(gateway: GatewayDatabase) -> Iterator[None]:
    path = gateway.server.data / "postgresql.auto.conf"
    path.chmod(0o400)
    try:
        yield
    finally:
        path.chmod(0o600)


Obstacle = Callable[[GatewayDatabase], AbstractContextManager[None]]
OBSTACLES = [
    busy_checkpointer,
    pytest.param(syntax_error, marks=pytest.mark.thorough),
    pytest.param(unwritable_settings, marks=pytest.mark.thorough),
]


@pytest.fixture(autouse=True)
def no_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commit_control, "ALARM_DELAY_S", 0.0)
    monkeypatch.setattr(commit_control, "RESTORE_INTERVAL_S", 0.1)


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_synchronous_mode_is_reported_only_once_commits_wait(site: CommitTestPair, obstacle: Obstacle) -> None:
    with obstacle(site.active):
        site.request(True)
        wait_until(lambda: len(site.reports) >= 3)
        assert not any(site.reports)
        assert [finding.key for finding in site.control.findings()] == ["database_commit_mode"]
    site.wait_until_seen(waited=True)
    wait_until(lambda: site.reports[-1])
    assert not list(site.control.findings())


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_writes_continue_when_postgresql_cannot_turn_synchronous_commits_off(
    site: CommitTestPair, obstacle: Obstacle
) -> None:
    site.request(True)
    site.wait_until_seen(waited=True)
    site.stop_following()
    with obstacle(site.active):
        earlier = BackgroundCommit(site.active, 1)
        earlier.wait_until_waiting()
        site.request(False)
        assert earlier.acknowledged()
        assert BackgroundCommit(site.active, 2).acknowledged()
        site.wait_until_seen(waited=True)
    site.wait_until_seen(waited=False)


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_demotion_does_not_report_success_to_commits_still_waiting_for_the_peer(
    site: CommitTestPair, obstacle: Obstacle
) -> None:
    site.request(True)
    site.wait_until_seen(waited=True)
    site.stop_following()
    with obstacle(site.active):
        sale = BackgroundCommit(site.active, 1)
        sale.wait_until_waiting()
        site.replicator.role.demote()
        assert not sale.acknowledged()


@pytest.mark.parametrize("change", ["RESET ALL", "SET synchronous_standby_names = 'other'"])
def test_changed_standby_name_is_reported_and_restored(site: CommitTestPair, change: str) -> None:
    site.request(True)
    site.wait_until_seen(waited=True)
    site.reports.clear()
    site.active.connection.execute(f"ALTER SYSTEM {change}".encode())
    site.active.connection.execute("SELECT pg_reload_conf()")
    wait_until(lambda: site.replicator.follower_monitor.poll() and False in site.reports and site.reports[-1])
    assert commit_mode.read_standby_names(site.active.connection) == (SUBSCRIPTION, SUBSCRIPTION)


@pytest.mark.thorough
@pytest.mark.parametrize("where", ["SYSTEM", "DATABASE hsmx", "ROLE ALL"])
def test_commit_waits_for_the_peer_even_if_the_host_turns_synchronous_commit_off(
    site: CommitTestPair, where: str
) -> None:
    site.active.connection.execute(f"ALTER {where} SET synchronous_commit = off".encode())
    site.request(True)
    site.wait_until_seen(waited=True)
    site.stop_following()
    with connect(site.active.server.dsn) as connection:
        sale = BackgroundCommit(site.active, 1)
        sale.wait_until_waiting()
        site.control.request(connection, False)
    assert sale.acknowledged()


def test_late_reload_confirms_no_commit_without_the_peer(site: CommitTestPair, monkeypatch: pytest.MonkeyPatch) -> None:
    polls = Mock(wraps=site.control._cancel_waiting_commits)
    site.stop_following()
    commit_mode.set_standby_name(site.active.connection, SUBSCRIPTION)
    wait_until(lambda: commit_mode.read_standby_names(site.active.connection)[1])
    site.active.connection.execute("CHECKPOINT")  # the checkpointer has read the name by its end
    monkeypatch.setattr(commit_control, "FIRST_WRITE_TIMEOUT_S", 0)
    monkeypatch.setattr(site.control, "_restore_standby_name", lambda *_: False)
    monkeypatch.setattr(site.control, "_cancel_waiting_commits", polls)
    commit = BackgroundCommit(site.active, 1)
    commit.wait_until_waiting()
    site.request(True)
    wait_until(lambda: polls.call_count > 5)
    assert commit.is_alive()
    site.request(False)
    assert commit.acknowledged()
