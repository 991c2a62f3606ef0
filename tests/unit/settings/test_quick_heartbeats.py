"""Versions up to 0.3.0 refuse heartbeat intervals of less than 50 ms."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster.errors import ChecksFailed
from tests.unit.gateways import World


def save(world: World, heartbeat_ms: int) -> None:
    current = world.a.service.settings()
    current["settings"]["advanced"]["heartbeat_ms"] = heartbeat_ms
    world.a.service.propose(current["settings"], current["revision"])


def test_quick_heartbeats_are_refused_until_the_peer_is_upgraded(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as older:
        older.setattr("flask_hsmx_cluster.core.node.cluster.PROTOCOL", 6)
        save(world, 50)
        with pytest.raises(ChecksFailed, match="B has an older version"):
            save(world, 49)
    world.a.service.peer_ports()  # any request updates the peer's known protocol version
    save(world, 10)
    assert world.b.service.settings()["settings"]["advanced"]["heartbeat_ms"] == 10
