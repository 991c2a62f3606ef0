"""The condition of a replaced database decides the gateway's health."""

from functools import partial
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.decision.health import Health
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.failover.condition import CENSUS_FILE, ROWS_LOST, DatabaseCondition
from flask_hsmx_cluster.replication.peer_api import SendAlarms

from .managers import REPORT, FakeReplicator, build_configured_manager


@pytest.mark.parametrize(
    ("condition", "peer_lost_rows", "healthy"),
    [
        (DatabaseCondition.SOUND, False, True),
        (DatabaseCondition.RESTORED, False, False),
        (DatabaseCondition.RESTORED_AHEAD, False, False),
        (DatabaseCondition.RESTORED, True, True),
        (DatabaseCondition.LOST, True, False),
    ],
)
def test_database_restored_from_backup_counts_as_healthy_only_if_the_peer_has_lost_rows(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, condition: DatabaseCondition, peer_lost_rows: bool, healthy: bool
) -> None:
    manager = build_configured_manager(tmp_path, FakeReplicator())
    monkeypatch.setitem(REPORT, "condition", condition.value)
    if peer_lost_rows:
        alarm = {"key": ROWS_LOST.key, "severity": "critical", "text": "Lost.", "remedy": ""}
        manager.exchange.receive_alarms(SendAlarms.from_json({"alarms": [alarm]}))
    health = Health()
    health.report(Cause(CauseKind.DATABASE), True, -1)  # the server has just restarted
    monkeypatch.setattr(manager._heartbeat, "report_health", partial(health.report, now=0), raising=False)
    manager.poll()
    assert manager.is_healthy() is healthy
    assert bool(health.lasting(0)) is (condition is DatabaseCondition.RESTORED and not healthy), "without a grace"


@pytest.mark.parametrize("condition", [DatabaseCondition.SOUND, DatabaseCondition.UNAVAILABLE])
def test_failed_status_report_makes_the_gateway_unhealthy_only_if_the_database_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, condition: DatabaseCondition
) -> None:
    replicator = FakeReplicator()
    manager = build_configured_manager(tmp_path, replicator)

    def ask(verb: str, *_: object) -> dict[str, str]:
        if verb != "condition":
            raise RequestRefused("A table is locked, or the login is refused.")
        return {"condition": condition.value}

    monkeypatch.setattr(replicator, "ask", ask)
    with pytest.raises(RequestRefused):
        manager.poll()
    assert manager.is_healthy() is (condition is DatabaseCondition.SOUND)


def test_row_census_file_is_deleted_when_the_gateway_leaves_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    manager = build_configured_manager(tmp_path, FakeReplicator())
    (tmp_path / CENSUS_FILE).write_text("{}")
    monkeypatch.setattr(manager._cluster, "revision_state", lambda: None)
    manager.set_up()
    assert not (tmp_path / CENSUS_FILE).exists()
