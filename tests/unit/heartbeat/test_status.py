"""Status and alarms about the data and the virtual IPs."""

from ipaddress import ip_interface
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Plan, Role, Start, Timing
from flask_hsmx_cluster.core.health.alarms import AlarmRegistry
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.heartbeat import status
from flask_hsmx_cluster.core.heartbeat.status import DEGRADED_ALARM_DELAY_S, alarms, snapshot
from flask_hsmx_cluster.core.linux.address_lease import KernelRefusal

from .statuses import NOW, runtime_of


def create_writable_core(peer: str = "b" * 32, data: bool = True, synchronous: bool = True) -> Core:
    """A core that is active since NOW and whose database is writable."""
    core = Core(
        Plan("a" * 32, peer, "gw-b", (), ("lan0",), ("10.0.0.100",), Timing(), data=data, synchronous=synchronous),
        Start(hold_s=3, claim=True),
        NOW,
    )
    core.handle(events.Carrier("lan0", True), NOW)
    core.handle(events.DatabasePromoted(core.term, True), NOW)
    core.handle(events.AddressLeaseRenewed(NOW), NOW)
    assert core.role is Role.ACTIVE
    return core


def list_data_alarms(runtime: Any, now: float) -> dict[str, str]:
    showing = {alarm.key: alarm for alarm in alarms(runtime, now, DataFreshness())}
    assert all(alarm.remedy for alarm in showing.values())
    return {key: alarm.severity for key, alarm in showing.items() if key == "degraded"}


def data_at(runtime: Any, now: float, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(status, "boot_time_s", lambda: now)
    return snapshot(runtime, AlarmRegistry(), None, 0, DataFreshness())["data"]


def test_degraded_alarm_is_raised_after_a_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    runtime = runtime_of(create_writable_core())
    assert list_data_alarms(runtime, NOW + DEGRADED_ALARM_DELAY_S) == {}
    assert list_data_alarms(runtime, NOW + DEGRADED_ALARM_DELAY_S + 0.1) == {"degraded": "critical"}
    assert data_at(runtime, NOW + 7, monkeypatch) == {
        "synchronous": False,
        "wants_synchronous": True,
        "degraded_since_s": 7.0,  # a term that began without the other gateway is degraded from its beginning
        "follower": {
            "streaming": True,
            "caught_up": True,
            "filled": True,
            "lag_bytes": 0,
            "kept_bytes": 16 << 20,
            "wal_status": "reserved",
            "brake_ms": 0,
        },
        "stale": None,
    }


def test_a_gateway_that_joins_an_old_cluster_gets_time_to_catch_up() -> None:
    runtime = runtime_of(create_writable_core())
    runtime.peer_joining_at = NOW + 600
    assert list_data_alarms(runtime, NOW + 610) == {}
    assert list_data_alarms(runtime, NOW + 620) == {"degraded": "critical"}
    runtime.core.commit_mode.degraded_since = NOW + 602  # it was in sync, and has failed
    assert list_data_alarms(runtime, NOW + 610) == {"degraded": "critical"}


def test_no_degraded_alarm_during_the_peers_initial_copy() -> None:
    core = create_writable_core()
    runtime = runtime_of(core)
    assert runtime.database.follower is not None
    runtime.database.follower["filled"] = False
    core.peer_at = NOW + 59
    assert list_data_alarms(runtime, NOW + 60) == {}
    core.peer_at = NOW
    assert list_data_alarms(runtime, NOW + 60) == {"degraded": "critical"}


def test_no_degraded_alarm_while_commits_are_synchronous(monkeypatch: pytest.MonkeyPatch) -> None:
    core = create_writable_core()
    core.handle(events.CommitModeChanged(True), NOW + 1)
    core.handle(events.CommitProbeFinished(waited=True), NOW + 1)
    runtime = runtime_of(core)
    assert list_data_alarms(runtime, NOW + 60) == {}
    data = data_at(runtime, NOW + 60, monkeypatch)
    assert data["synchronous"]
    assert data["degraded_since_s"] is None


def test_degraded_time_counts_from_the_switch_to_asynchronous_commits(monkeypatch: pytest.MonkeyPatch) -> None:
    core = create_writable_core()
    core.handle(events.CommitModeChanged(True), NOW + 1)
    core.handle(events.FollowerStateReported(False, False), NOW + 1)
    core.handle(events.FollowerStateReported(False, False), NOW + 20)
    core.handle(events.CommitModeChanged(False), NOW + 20)
    assert data_at(runtime_of(core), NOW + 32, monkeypatch)["degraded_since_s"] == 12.0


def test_commits_configured_as_asynchronous_are_not_reported_as_degraded(monkeypatch: pytest.MonkeyPatch) -> None:
    runtime = runtime_of(create_writable_core(synchronous=False))
    assert list_data_alarms(runtime, NOW + 60) == {}
    data = data_at(runtime, NOW + 60, monkeypatch)
    assert not data["wants_synchronous"]
    assert data["degraded_since_s"] is None


@pytest.mark.parametrize(("peer", "data"), [("", True), ("b" * 32, False)])
def test_no_degraded_alarm_is_raised_without_a_peer_or_without_a_shared_database(peer: str, data: bool) -> None:
    assert "degraded" not in list_data_alarms(runtime_of(create_writable_core(peer, data)), NOW + 60)


def test_standalone_status_has_the_same_keys_as_cluster_status() -> None:
    member = snapshot(runtime_of(create_writable_core()), AlarmRegistry(), None, 0, DataFreshness())["data"]
    assert snapshot(None, AlarmRegistry(), None, 0, DataFreshness())["data"].keys() == member.keys()


def test_virtual_ip_rejected_by_the_kernel_is_not_reported_as_held(monkeypatch: pytest.MonkeyPatch) -> None:
    runtime = runtime_of(create_writable_core())
    runtime.membership.settings.virtual_ips = [
        SimpleNamespace(address=ip_interface(address), port="lan0") for address in ("10.0.0.100/24", "2001:db8::100/64")
    ]
    runtime.lease.refused[2, "2001:db8::100"] = KernelRefusal("Permission denied", 3)
    monkeypatch.setattr(status, "boot_time_s", lambda: NOW)
    v4, v6 = snapshot(runtime, AlarmRegistry(), None, 0, DataFreshness())["virtual_ips"]
    assert (v4["held"], v4["reading"]) == (True, "held")
    assert (v6["held"], v6["reading"]) == (False, "refused")
    assert "Permission denied" in v6["text"]
