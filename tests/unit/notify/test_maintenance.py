"""Work in maintenance sends nothing, except about threats to guests or data."""

import pytest

from .pair import Pair, pair

__all__ = ["pair"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "sent"), [("maintenance", []), ("fault", ["A: event active"]), ("stop", ["A: event active"])]
)
def test_only_the_failover_that_maintenance_requests_is_no_warning(pair: Pair, reason: str, sent: list[str]) -> None:
    pair.maintenance = True
    pair.world.a.agent.store.record("active", "info", "Became active", facts={"reason": reason})
    assert pair.run(60) == sent


@pytest.mark.slow
@pytest.mark.parametrize(("maintenance", "sent"), [(True, []), (False, ["A: event peer_stopped"])])
def test_stop_of_the_spare_is_sent_only_outside_its_maintenance(pair: Pair, maintenance: bool, sent: list[str]) -> None:
    pair.maintenance = maintenance
    pair.world.a.agent.store.record("peer_stopped", "warning", "B's agent was stopped")
    assert pair.run(60) == sent


@pytest.mark.parametrize(
    ("maintenance_left_s", "sent"),
    [(600.0, ["A: event files_conflict"]), (None, ["A: event firewall_restored", "A: event files_conflict"])],
)
def test_spare_in_maintenance_sends_only_threats(pair: Pair, maintenance_left_s: float | None, sent: list[str]) -> None:
    status = pair.status("B")
    status["node"]["maintenance_left_s"] = maintenance_left_s
    pair.notifiers["B"]._get_summary = lambda: status
    for kind in ("firewall_restored", "files_conflict"):
        pair.world.b.agent.store.record(kind, "warning", kind)
    assert pair.run(60) == sent
