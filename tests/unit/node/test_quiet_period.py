"""Background work waits while the addresses move."""

import threading
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core import quiet_period
from flask_hsmx_cluster.core.node.scheduler import Jobs
from flask_hsmx_cluster.core.store import background_writer


@pytest.fixture
def endless(monkeypatch):
    monkeypatch.setattr(quiet_period, "MAX_QUIET_S", 120)


def test_only_urgent_jobs_start_in_a_quiet_period(endless):
    period = quiet_period.QuietPeriod()
    jobs = Jobs(period)
    ordinary, urgent = threading.Event(), threading.Event()
    period.begin()
    try:
        jobs.add_periodic("files", 3600, ordinary.set)
        jobs.add_periodic("health", 3600, urgent.set, urgent=True)
        assert urgent.wait(60)
        assert not ordinary.wait(0.05)
        period.end()
        assert ordinary.wait(60)
    finally:
        period.end()
        jobs.stop()


def test_event_is_stored_after_the_quiet_period_with_the_time_when_it_happened(endless, monkeypatch):
    times = []
    told = threading.Event()
    writer = background_writer.StoreWriter(SimpleNamespace(store_event=lambda *event: times.append(event[-1])))
    writer.on_event("active", told.set)
    writer.quiet_period.begin()
    with monkeypatch.context() as patch:
        patch.setattr(background_writer, "wall_time", lambda: "at the takeover")
        writer.record("active", "info", "Became active.")
    assert told.wait(60)
    assert times == []
    writer.quiet_period.end()
    writer.flush(60)
    assert times == ["at the takeover"]
    writer.close()


def test_planned_failover_defers_jobs_but_no_event(monkeypatch):
    sleeps = []
    monkeypatch.setattr(quiet_period, "boot_time_s", lambda: 0.0)
    monkeypatch.setattr(quiet_period, "time", SimpleNamespace(sleep=sleeps.append))
    period = quiet_period.QuietPeriod()
    period.wait_for_job()
    period.defer_jobs()
    period.end()
    period.wait()
    assert sleeps == []
    period.wait_for_job()
    assert sleeps == [quiet_period.FIRST_WRITES_S]


def test_quiet_period_ends_by_itself():
    period = quiet_period.QuietPeriod()
    period.begin()
    waiter = threading.Thread(target=period.wait, daemon=True)
    waiter.start()
    waiter.join(60)
    assert not waiter.is_alive()
