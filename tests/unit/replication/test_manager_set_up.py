"""What the agent sends to set the replicator up."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.manager import CREDENTIALS, ReplicationManager

from .test_manager import Replicator, side_of


def manager_of(directory: Path, replicator: Replicator) -> ReplicationManager:
    (directory / CREDENTIALS).write_text(json.dumps({"dsn": "dbname=hsmx", "certificate": ""}))
    manager = side_of(directory, replicator)
    vars(manager._cluster.config)["database_url"] = None
    manager.set_up()
    return manager


def test_a_failed_renewal_is_repeated_after_a_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    replicator = Replicator()
    monkeypatch.setattr("flask_hsmx_cluster.replication.manager.boot_time_s", replicator.clock.monotonic)
    manager = manager_of(tmp_path, replicator)
    manager._shown = {"checks": {"renew": True, "number": 1}}
    replicator.asked.clear()
    replicator.frozen = True
    for _ in range(2):
        with pytest.raises(RequestRefused):
            manager.set_up()
    replicator.frozen = False
    replicator.clock.sleep(60)
    for _ in range(2):
        manager.set_up()
    assert replicator.asked == ["configure"] * 2
