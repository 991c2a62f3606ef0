"""The status of a heartbeat runtime."""

from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.health.alarms import Alarm, AlarmRegistry
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.heartbeat import status
from flask_hsmx_cluster.core.heartbeat.router_advertiser import Advertiser
from flask_hsmx_cluster.core.heartbeat.status import alarms, snapshot

NOW = 1000.0
FOLLOWER = {
    "streaming": True,
    "caught_up": True,
    "filled": True,
    "lag_bytes": 0,
    "kept_bytes": 16 << 20,
    "brake_ms": 0,
}


def runtime_of(core: Core) -> Any:
    return SimpleNamespace(
        core=core,
        clone_at=float("-inf"),
        peer_joining_at=float("-inf"),
        missing=(),
        lease=SimpleNamespace(refused={}, route_problem=""),
        reconciler=SimpleNamespace(repairs=0, persistent_stray=lambda now: ""),
        database=SimpleNamespace(follower={**FOLLOWER, "wal_status": "reserved"}),
        membership=SimpleNamespace(settings=SimpleNamespace(virtual_ips=[])),
        codec=SimpleNamespace(counters={}),
        renewal_slowest_s=0.0,
        udp={},
        advertiser=Advertiser({}, None),
    )


def get_alarms_and_data_status(
    runtime: Any, now: float, known: DataFreshness, monkeypatch: pytest.MonkeyPatch
) -> tuple[dict[str, Alarm], Any]:
    """Return the alarms, and what the status says of the data."""
    monkeypatch.setattr(status, "boot_time_s", lambda: now)
    showing = {alarm.key: alarm for alarm in alarms(runtime, now, known)}
    return showing, snapshot(runtime, AlarmRegistry(), None, 0, known)["data"]
