"""Which handovers wait for the bulk tables."""

from typing import Any

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import HandoverReason
from flask_hsmx_cluster.core.rpc.request import WorkerRequest

from .scenarios import run_with_follower
from .world import World


@pytest.mark.parametrize(
    ("motive", "forced", "waits"),
    [
        (HandoverReason.REQUEST, False, True),
        (HandoverReason.MAINTENANCE, False, True),
        (HandoverReason.REQUEST, True, False),
        (HandoverReason.STOP, False, False),
    ],
)
def test_only_a_planned_handover_waits_for_the_bulk_tables(
    motive: HandoverReason, forced: bool, waits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(seed=3, data=True)
    world.form()
    run_with_follower(world, 1)
    database = world.machines["a"].database
    post = database.post
    sent: dict[str, dict[str, Any]] = {}

    def record(request: WorkerRequest[Any]) -> bool:
        sent[request.wire_name] = request.to_json()
        return post(request)

    monkeypatch.setattr(database, "post", record)
    world._send_event(world.machines["a"], events.FailoverRequested(motive, forced=forced))
    world.run(0.2)
    assert sent["yield"]["bulk"] == waits
