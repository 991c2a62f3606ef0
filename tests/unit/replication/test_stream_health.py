"""Proofs and alarms from the replicator's observations of the change streams."""

from typing import Any

import pytest

from flask_hsmx_cluster.core.health.alarms import AlarmRegistry
from flask_hsmx_cluster.errors import Finding
from flask_hsmx_cluster.replication.in_agent.stream_health import MAX_LAG_S, StreamHealth
from flask_hsmx_cluster.replication.postgres.names import SUBSCRIPTION, SUBSCRIPTION_BULK


def reply(now: float, bulk_at: float | None = None, blocked_by: int | None = None, **changes: Any) -> dict[str, Any]:
    """Return a stream report in which the shared tables were delivered a second ago."""
    shared = {"subscription": SUBSCRIPTION, "has_slot": True, "connected": True, "delivered_at": now - 1, "lag_s": 0}
    bulk = shared | {"subscription": SUBSCRIPTION_BULK, "delivered_at": bulk_at, "lag_s": now - (bulk_at or 0)}
    outgoing = {"observed_at": now, "writable": True, "deliveries": [shared, bulk], "altered": [], "findings": []}
    return {
        "outgoing": outgoing | changes,
        "streams": [{"name": SUBSCRIPTION_BULK, "blocked_by": blocked_by}],
        "follows": True,
        "following": {"under_way": False},
    }


def proofs(health: StreamHealth, role: str) -> dict[str, tuple[bool, float | None]]:
    return {proof.key: (proof.holds, proof.observed_at) for proof in health.proofs(role, "gw-b")}


def test_readiness_check_of_each_replication_stream_is_dated_by_its_last_delivery() -> None:
    health = StreamHealth()
    health.update(reply(100, bulk_at=100 - MAX_LAG_S), "active", "passive")
    assert proofs(health, "active") == {"database_shared": (True, 99), "database_bulk": (True, 100 - MAX_LAG_S)}
    health.update(reply(101, bulk_at=100 - MAX_LAG_S), "active", "passive")
    assert proofs(health, "active") == {"database_shared": (True, 100), "database_bulk": (False, 101)}


def test_stream_readiness_checks_ignore_reports_from_before_the_last_role_change() -> None:
    health = StreamHealth()
    assert proofs(health, "active") == {"database_shared": (False, None)}
    health.update(reply(100, bulk_at=99), "active", "passive")
    assert proofs(health, "passive") == {"database_standby": (False, None)}


def test_altered_publication_fails_the_readiness_check_of_its_replication_stream() -> None:
    health = StreamHealth()
    health.update(reply(100, bulk_at=99, altered=("hsmx_cluster_bulk",)), "active", "passive")
    assert proofs(health, "active")["database_bulk"] == (False, 100)


@pytest.mark.parametrize(
    ("changes", "holds"),
    [
        ({}, True),
        ({"altered": ("hsmx_cluster",)}, False),
        ({"deliveries": [{"subscription": SUBSCRIPTION, "has_slot": False}]}, False),
        ({"findings": (Finding("table_publication", "It makes writes fail.", "Change it.").as_dict(),)}, False),
    ],
)
def test_readiness_check_of_the_passive_gateway_covers_its_failover_prerequisites(
    changes: dict[str, Any], holds: bool
) -> None:
    health = StreamHealth()
    health.update(reply(100, writable=False, **changes), "passive", "active")
    assert proofs(health, "passive") == {"database_standby": (holds, 100)}


@pytest.mark.parametrize(("peer_role", "alarms"), [("passive", ["data_behind"]), ("unknown", [])])
def test_lagging_stream_raises_an_alarm_while_the_peer_is_connected(peer_role: str, alarms: list[str]) -> None:
    health = StreamHealth()
    registry = AlarmRegistry()
    raised = []
    for now, bulk_at in ((100, 0), (129, 0), (130, 0), (200, 199)):
        health.update(reply(now, bulk_at), "active", peer_role)
        registry.update(health.alarms("gw-a", "gw-b"), now)
        raised.append([alarm["key"] for alarm in registry.as_dicts(now)])
    assert raised == [[], [], alarms, []]


def test_long_lock_wait_raises_an_alarm_naming_the_blocking_session() -> None:
    health = StreamHealth()
    registry = AlarmRegistry()
    raised = []
    for now, pid in ((0, 17), (14, 4711), (15, 4711), (16, None)):
        health.update(reply(now, blocked_by=pid), "passive", "active")
        registry.update(health.alarms("gw-b", "gw-a"), now)
        raised.append([alarm["remedy"].rpartition(" ")[2] for alarm in registry.as_dicts(now)])
    assert raised == [[], [], ["pg_terminate_backend(4711)"], []]
