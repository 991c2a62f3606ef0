"""A requested handover is repeated only if its last writes were confirmed late."""

from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.heartbeat.interface import LateConfirmation
from flask_hsmx_cluster.core.node import api, failover
from flask_hsmx_cluster.errors import RequestRefused

from .proving_world import world

__all__ = ["world"]

LATE = LateConfirmation("B has not confirmed the last writes.")
REQUESTS = {
    "on the active gateway": lambda world: world.a.service.failover(),
    "on the passive gateway": lambda world: world.b.service.failover(),
    "maintenance": lambda world: world.a.agent.failover.set_maintenance(api.SetMaintenance(on=True)),
    "rehearsal or leaving": lambda world: world.a.agent.failover.hand_over(),
}


@pytest.fixture
def steps(world, monkeypatch):
    steps = Mock()
    monkeypatch.setattr(world.a.agent.failover, "prepare_handover", steps.prepare)
    monkeypatch.setattr(world.a.heartbeat, "fail_over", steps.hand_over)
    monkeypatch.setattr(world.a.heartbeat, "set_maintenance", steps.hand_over)
    return steps


@pytest.mark.parametrize("way", REQUESTS)
def test_late_handover_is_prepared_and_run_again(world, steps, way):
    steps.hand_over.side_effect = [LATE, {"took_ms": 1.0, "to": "B"}]
    REQUESTS[way](world)
    assert [name for name, *_ in steps.mock_calls] == ["prepare", "hand_over"] * 2


@pytest.mark.parametrize(
    ("error", "window_s", "attempts"), [(LATE, 600, 3), (LATE, -1, 1), (RequestRefused("B refuses."), 600, 1)]
)
def test_repeats_end_with_the_refusal(world, steps, monkeypatch, error, window_s, attempts):
    monkeypatch.setattr(failover, "REPEAT_WINDOW_S", window_s)
    steps.hand_over.side_effect = error
    with pytest.raises(RequestRefused, match=error.message):
        world.a.service.failover()
    assert steps.hand_over.call_count == attempts
