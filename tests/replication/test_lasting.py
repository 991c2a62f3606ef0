"""A state that lasts costs nothing: an idle pair writes no WAL, failing workers back off, and slots fill no disk."""

import os
import signal
import threading
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from flask_hsmx_cluster.replication.checks import stream_monitor
from flask_hsmx_cluster.replication.checks.stream_stalls import ApplyStallDetector
from flask_hsmx_cluster.replication.failover import commit_control, slot_guard, write_fence
from flask_hsmx_cluster.replication.failover.slot_guard import SlotGuard
from flask_hsmx_cluster.replication.in_agent import stream_health
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.postgres.connections import fetch_first_value
from flask_hsmx_cluster.replication.prepare.requirements import WORKER_RETRY, classify_setting, read_settings
from flask_hsmx_cluster.replication.streams import subscriptions
from tests.support.waiting import wait_until

from .conftest import Pair
from .gateway_database import NODE_IDS, TIMEOUT_S, GatewayDatabase, boot_time_s
from .replicators import SCOPE, TABLE, build_replicator, slots

NEXT_TRANSACTION = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text"


@dataclass
class Site:
    """Two databases, and the active gateway's replicator."""

    active: GatewayDatabase
    passive: GatewayDatabase
    replicator: Replicator

    def ask(self, query: str) -> object:
        return fetch_first_value(self.active.connection, query)


@pytest.fixture
def site(pair: Pair) -> Iterator[Site]:
    active = GatewayDatabase(pair.a, NODE_IDS[0], NODE_IDS[1], SCOPE, TABLE)
    passive = GatewayDatabase(pair.b, NODE_IDS[1], NODE_IDS[0], SCOPE, TABLE)
    active.promote(1)
    passive.follow(active)
    site = Site(active, passive, build_replicator(active))
    yield site
    for part in (site.replicator, active, passive):
        part.close()


def test_lease_renewal_commits_nothing(site: Site) -> None:
    with site.active.connection.transaction():
        assert write_fence.renew_lease(site.active.connection, 1, boot_time_s() + 60)
        assert site.ask("SELECT pg_current_xact_id_if_assigned()") is None


def test_renewal_does_not_undo_a_revocation_that_is_not_committed_yet(site: Site) -> None:
    with site.active.connection.transaction():
        write_fence.revoke_lease(site.active.connection)
        assert not write_fence.renew_lease(site.replicator.databases.connection(), 1, boot_time_s() + 60)
    assert not site.ask("SELECT hsmx_cluster.writable()")


class Turnstile(threading.Event):
    """Stands in for the event that wakes the commit control, and holds it back after each successful check."""

    def __init__(self) -> None:
        super().__init__()
        self.arrived = threading.Semaphore(0)
        self.admitted = threading.Semaphore(0)

    def wait(self, timeout: float | None = None) -> bool:
        if timeout != commit_control.PROBE_INTERVAL_S:
            return super().wait(timeout)
        self.arrived.release()
        return self.admitted.acquire()


def test_commits_are_tested_again_only_after_a_commit_a_reload_or_a_failed_write(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    control = site.replicator.role.commits
    turnstile = Turnstile()
    monkeypatch.setattr(control, "_wake", turnstile)
    reports: list[bool] = []

    def reload() -> None:
        before = site.ask("SELECT pg_conf_load_time()")
        site.ask("SELECT pg_reload_conf()")
        wait_until(lambda: site.ask("SELECT pg_conf_load_time()") != before)
        site.active.server.connect().close()  # the server accepts it only when it has told every session

    def next_check_commits() -> bool:
        before = site.ask(NEXT_TRANSACTION)
        reports.clear()
        turnstile.admitted.release()
        assert turnstile.arrived.acquire(timeout=TIMEOUT_S)
        assert reports[-1]
        return site.ask(NEXT_TRANSACTION) != before

    site.active.connection.execute("ALTER SYSTEM SET autovacuum = off")  # it commits, too
    reload()
    wait_until(lambda: not site.ask("SELECT count(*) FROM pg_stat_activity WHERE backend_type ~ 'autovacuum'"))
    control.request(site.active.connection, True)
    thread = threading.Thread(target=control.run, args=(reports.append,), daemon=True)
    thread.start()
    try:
        assert turnstile.arrived.acquire(timeout=TIMEOUT_S)
        for disturb in (lambda: site.ask("SELECT pg_current_xact_id()"), reload):
            disturb()
            assert [next_check_commits() for _ in range(6)] == [True] + [False] * 5
        monkeypatch.setattr(commit_control, "_TEST_WRITE", "touch missing/file")
        assert next_check_commits()
    finally:
        control.request(site.active.connection, False)
        control.stop()
        turnstile.admitted.release()
        thread.join(TIMEOUT_S)


def test_frozen_worker_of_an_idle_pair_falls_behind(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stream_monitor, "PROMPT_AFTER_S", float("inf"))
    now = 0.0
    monkeypatch.setattr(stream_monitor, "boot_time_s", lambda: now)

    def keeps_up() -> bool:
        nonlocal now
        now += 1
        report = site.replicator.monitor.outgoing.poll(
            site.active.connection, site.replicator.databases.setup, writable=True
        )
        return stream_health.keeps_up(report["deliveries"][0])

    wait_until(keeps_up)
    [stream] = subscriptions.read_subscription_states(site.passive.connection)
    assert stream.worker_pid is not None
    os.kill(stream.worker_pid, signal.SIGSTOP)
    try:
        wait_until(lambda: not keeps_up())
    finally:
        os.kill(stream.worker_pid, signal.SIGCONT)
    wait_until(keeps_up)


def test_peer_catches_up_with_wal_that_ends_at_a_page_boundary(site: Site) -> None:
    site.ask("SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal()")
    site.replicator.follower_monitor.poll()
    wait_until(lambda: site.ask("SELECT mod(pg_current_wal_lsn() - '0/0', 8192) <> 0"))
    wait_until(lambda: site.ask("SELECT confirmed_flush_lsn = pg_current_wal_lsn() FROM pg_replication_slots"))


def test_postgresql_retries_slowly_while_workers_back_off_and_the_audit_accepts_that(site: Site) -> None:
    connection = site.passive.connection
    stalls = ApplyStallDetector()

    def pace_until(expected_ms: int, now: float) -> None:
        stalls.pace_workers(connection, int(read_settings(connection)[WORKER_RETRY.name][0]), now)
        wait_until(lambda: read_settings(connection)[WORKER_RETRY.name][0] == str(expected_ms))
        assert classify_setting(WORKER_RETRY, read_settings(connection)) == "good"

    for attempt, seconds in enumerate((1, 2, 4, 8, 16, 25)):
        stalls.retries.begin_attempt_if_due(100 * attempt)
        pace_until(1000 * seconds, 100 * attempt)
    stalls.retries.reset()
    pace_until(100, 1000)


def test_slot_is_given_up_only_if_it_keeps_more_than_is_free(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    connection = site.active.connection
    guard = SlotGuard(site.active.server.connect)
    assert slot_guard.has_less_free_space(connection, 1 << 62)
    assert not slot_guard.has_less_free_space(connection, 1)
    assert slot_guard.has_less_free_space(connection, 1 << 62, "base")
    free = 0
    monkeypatch.setattr(slot_guard, "has_less_free_space", lambda _connection, size: free < size)
    assert guard.poll(connection, True) == [], "dropping it would free nothing"
    subscriptions.disable(site.passive.connection)
    wait_until(lambda: not site.ask("SELECT active FROM pg_replication_slots"))
    for _ in range(4):
        site.ask("SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal()")
    connection.execute("CHECKPOINT")
    free = 100 << 20
    assert guard.poll(connection, True) == []
    free = 20 << 20
    assert [finding.key for finding in guard.poll(connection, True)] == ["wal_kept"]
    assert slots(site.active) == []
    assert guard.poll(connection, False), "the finding stays"
    assert guard.poll(connection, True) == []
