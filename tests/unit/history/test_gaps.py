"""Times without any active gateway, through the verb ``history``."""

from typing import Any

import pytest

from flask_hsmx_cluster.core.decision import reasons
from flask_hsmx_cluster.history.manager import HistoryManager
from flask_hsmx_cluster.history.text import seconds_between

from .pair import Pair


def list_gaps(pair: Pair, name: str) -> list[tuple[int | None, bool, bool]]:
    """Return length, ``all_off`` and ``confirmed`` of each gap."""
    return [
        (gap["until"] and round(seconds_between(gap["since"], gap["until"])), gap["all_off"], gap["confirmed"])
        for gap in pair.ask(name, "history")["gaps"]
    ]


def set_role(pair: Pair, name: str, role: str, why: str, severity: str = "info") -> None:
    pair.world.gateways[name].heartbeat.role = role
    pair.record(name, role, severity, f"Became {role}: {why}")


def test_power_failure_of_both_gateways_is_listed_as_confirmed_downtime_after_both_restart(pair: Pair) -> None:
    pair.now += 3540
    pair.dead.add("B")
    pair.run(1)
    assert list_gaps(pair, "A") == [(3600, True, False)]
    pair.dead.clear()
    pair.run(2)
    assert list_gaps(pair, "A") == list_gaps(pair, "B") == [(3600, True, True)]
    assert pair.ask("A", "history", span="hour")["gaps"] == pair.ask("A", "history")["gaps"], "the span cuts none short"


def test_downtime_is_listed_while_the_only_running_gateway_stays_passive(pair: Pair) -> None:
    set_role(pair, "A", "passive", "its kernel rejected the virtual IPs", "warning")
    assert list_gaps(pair, "A") == []
    pair.run(2)
    assert list_gaps(pair, "A") == [(None, False, True)]
    set_role(pair, "A", "active", "both gateways were passive")
    assert list_gaps(pair, "A") == [(120, False, True)]
    link = pair.ask("A", "history")["gaps"][0]["incident"]
    assert "both gateways were passive" in pair.ask("A", "incident", id=link)["text"]


@pytest.mark.slow
@pytest.mark.parametrize("resumes", [False, True])
def test_no_downtime_is_listed_for_a_period_in_which_the_virtual_ip_answered(pair: Pair, resumes: bool) -> None:
    pair.dead.add("A")
    pair.run(1)
    assert list_gaps(pair, "B") == [(None, False, False)]
    if resumes:
        pair.power_on_a()
        set_role(pair, "A", "active", reasons.RESUMED)
    else:
        pair.power_off_a()  # B measures 164 ms since the last answer
    pair.run(2)
    assert list_gaps(pair, "B") == []


def test_a_spare_that_was_cut_off_lists_no_downtime_once_it_has_the_active_gateways_record(pair: Pair) -> None:
    pair.dead.add("A")  # as B sees it
    pair.job("B", "sample")
    pair.now += 5
    pair.dead.clear()
    pair.record("A", "peer_back", "info", "B is heard again on sync")
    pair.now += 15
    pair.job("B", "copy history")
    assert list_gaps(pair, "B") == []
    pair.dead.add("A")
    pair.run(1)
    assert list_gaps(pair, "B") == [(None, False, False)]


@pytest.mark.parametrize("has_record", [True, False])
def test_no_downtime_is_listed_for_a_period_in_which_a_former_member_was_active(
    world: Any, monkeypatch: pytest.MonkeyPatch, has_record: bool
) -> None:
    pair = Pair(world, monkeypatch)
    if not has_record:
        del world.a.agent.rpc.handlers._declarations["history"]
    pair.run(2)
    pair.power_off_a()
    pair.run(1)
    history = world.b.agent.get(HistoryManager)
    monkeypatch.setattr(history, "gateways", lambda: [(world.b.store.node_id, "B")])
    assert list_gaps(pair, "B") == []
