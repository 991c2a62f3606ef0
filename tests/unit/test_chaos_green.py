"""The judge of green without a lab: its verdicts, its schedule, its results file and its watch."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.tools.chaos.green import episode as episode_module
from tests.tools.chaos.green.changes import KINDS
from tests.tools.chaos.green.episode import FULL, Trial
from tests.tools.chaos.green.report import append_result, read_results, summarise
from tests.tools.chaos.green.schedule import draw_episodes
from tests.tools.chaos.green.verdict import (
    NOT_READY,
    Episode,
    Observation,
    Outcome,
    Write,
    caused_by_load,
    judge,
    promised,
)

EPISODE = Episode(1, "forwarding_off", "active", "own")
OFFLINE = ["guests on lan0 are offline"]


@pytest.mark.parametrize(
    ("harmless", "observed", "outcomes"),
    [
        (False, {"green": True}, [Outcome.GREEN]),
        (False, {"green": True, "alarms": ["routing_lan0"]}, [Outcome.GREEN]),
        (False, {"green": True, "damage": OFFLINE}, [Outcome.FALSE_GREEN]),
        (False, {"green": True, "moved": True, "damage": OFFLINE}, [Outcome.FALSE_GREEN]),
        (False, {"warnings": ["routing_lan0"], "damage": OFFLINE}, [Outcome.WARNED]),
        (False, {"warnings": [NOT_READY], "moved": True}, [Outcome.FAILED_OVER]),
        (False, {"warnings": ["degraded"], "damage_after_undo": ["sale: 3 missing"]}, [Outcome.FALSE_GREEN]),
        (False, {"warnings": ["degraded"], "unrecovered": ["degraded"]}, [Outcome.NOT_RECOVERED]),
        (False, {"error": "LabError: no such device"}, [Outcome.NOT_JUDGED]),
        (True, {"green": True, "load": ["loss_sync"]}, [Outcome.GREEN]),
        (True, {"green": True, "alarms": ["routing_lan0"]}, [Outcome.FALSE_ALARM]),
        (True, {"green": True, "moved": True}, [Outcome.FALSE_ALARM]),
        (True, {"warnings": [NOT_READY]}, [Outcome.FALSE_ALARM]),
        (True, {"green": True, "moved": True, "damage": OFFLINE}, [Outcome.FALSE_GREEN, Outcome.FALSE_ALARM]),
    ],
)
def test_chaos_episode_observations_are_classified_into_the_expected_outcomes(
    harmless: bool, observed: dict[str, Any], outcomes: list[Outcome]
) -> None:
    assert judge(Observation(EPISODE, harmless, **observed)) == outcomes


def test_only_recent_bulk_rows_and_files_may_be_lost() -> None:
    old = [Write("sale", "1", "a", 80), Write("accounting", "2", "a", 80), Write("file", "3", "a", 80)]
    last_sale = Write("sale", "4", "a", 99.9)
    young = [Write("accounting", "5", "a", 91), Write("file", "6", "a", 99)]
    later = Write("file", "7", "b", 105)
    assert promised([*old, last_sale, *young, later], moves=[100], grace_s=10) == [*old, last_sale, later]


@pytest.mark.parametrize(
    ("key", "busy", "stalled"),
    [
        ("loss_sync", True, True),
        ("peer", False, True),
        ("peer_degraded", False, True),
        ("peer_files_login", False, False),
        ("routing_lan0", False, False),
    ],
)
def test_only_load_related_warnings_are_attributed_to_load(key: str, busy: bool, stalled: bool) -> None:
    assert caused_by_load(key, stalled=False) == busy
    assert caused_by_load(key, stalled=True) == stalled


def test_150_chaos_episodes_cover_every_fault_kind_on_each_gateway() -> None:
    episodes = draw_episodes(seed=3, count=150)
    assert {(each.kind, each.side) for each in episodes} == {
        (name, role) for name, kind in KINDS.items() for role in kind.sides
    }
    assert all(each.wan in KINDS[each.kind].wans for each in episodes)
    assert {each.wan for each in episodes} == {"shared", "own"}


def test_same_seed_generates_the_same_episodes() -> None:
    assert draw_episodes(seed=3, count=20) == draw_episodes(seed=3)[:20] != draw_episodes(seed=4, count=20)


def test_repeated_episodes_of_a_fault_kind_alternate_between_the_wan_setups() -> None:
    episodes = draw_episodes(seed=1, count=2, kinds=["forwarding_off"], sides=["passive"])
    assert {(each.side, each.wan) for each in episodes} == {("passive", "shared"), ("passive", "own")}
    assert draw_episodes(seed=1, kinds=["proxy_arp"], sides=["active"]) == []


def test_the_results_file_keeps_the_latest_observation_of_an_episode(tmp_path: Path) -> None:
    path = tmp_path / "results.jsonl"
    assert read_results(path) == []
    again = Observation(EPISODE, False, green=True, damage=OFFLINE)
    append_result(path, Observation(EPISODE, False, error="no pair is fit"))
    append_result(path, again)
    assert read_results(path) == [again]


def test_chaos_summary_counts_episodes_by_fault_kind_and_lists_alarms_violations_and_load() -> None:
    warned = Observation(Episode(2, EPISODE.kind, "passive", "own"), False, warnings=[NOT_READY, "routing_lan0"])
    summary = summarise([Observation(EPISODE, False, green=True, damage=OFFLINE, load=["loss_sync"]), warned])
    assert summary.splitlines()[1].split() == ["forwarding_off", "2", ".", ".", "1", "1", ".", ".", ".", "routing_lan0"]
    assert OFFLINE[0] in summary
    assert "loss_sync in 1" in summary


@pytest.mark.parametrize(
    ("says", "green", "watched_s"),
    [
        (lambda at: [], True, 60),
        (lambda at: ["loss_sync"], True, 60),
        (lambda at: ["degraded"] * (5 < at < 15), True, 60),
        (lambda at: ["degraded"] * (at > 5), False, 20),
        (lambda at: ["degraded"] * (55 < at < 65), True, 65),
    ],
)
def test_only_a_persistent_warning_ends_the_observation_early(
    monkeypatch: pytest.MonkeyPatch, says: Callable[[float], list[str]], green: bool, watched_s: float
) -> None:
    class Clock(threading.Event):
        now = 0.0

        def wait(self, timeout: float | None = None) -> bool:
            self.now += timeout or 0
            return False

    clock = Clock()
    monkeypatch.setattr(episode_module, "time", SimpleNamespace(monotonic=lambda: clock.now))
    hotel: Any = SimpleNamespace(read_status=lambda: set(says(clock.now)), find_holder=lambda: None)
    machine: Any = SimpleNamespace(kept_role=True)
    trial = Trial(hotel, EPISODE, FULL, clock)
    trial.watch(machine)
    assert (trial.observation.green, trial.observation.watched_s) == (green, watched_s)
