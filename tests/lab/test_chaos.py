"""A short run of the chaos driver: a few seeded faults break no invariant."""

from __future__ import annotations

import itertools
import xml.etree.ElementTree as ET
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.bench import former
from tests.tools.chaos.driver import known, run_episode
from tests.tools.chaos.green import verdict as green
from tests.tools.chaos.green.episode import EARLY
from tests.tools.chaos.green.report import summarise
from tests.tools.chaos.green.run import Run
from tests.tools.chaos.green.schedule import draw_episodes
from tests.tools.chaos.record import HELD, ROLE, Record, lane, read
from tests.tools.chaos.schedule import episodes
from tests.tools.chaos.site import Site, site
from tests.tools.chaos.timeline import draw_run
from tests.tools.chaos.verdict import judge

from .hotel import needs_postgres

pytestmark = needs_postgres

#: The agent of the active gateway is killed, a cable is pulled, and both at once; the seed draws short ones.
SEED = 924
KINDS = ("kill_agent", "pull_sync")
EPISODES = 3


@pytest.fixture(scope="module")
def place() -> Iterator[Site]:
    with site(disks=False) as place:
        yield place


def test_failover_works_whenever_the_status_says_ready_after_random_changes(tmp_path: Path) -> None:
    kinds = ("standby_names_reset", "wan_cable_pulled", "server_tuned")
    drawn = draw_episodes(SEED, kinds=kinds, sides=["active"], wans=["own"])
    run = Run(tmp_path, EARLY)
    run.play(drawn, pairs=2)
    observations = run.read(drawn)
    assert len(observations) == len(kinds)
    assert not any(map(green.is_violation, observations)), f"{summarise(observations)}\nLogs are in {tmp_path}."


@pytest.mark.thorough
def test_chaos_check_detects_that_version_0_2_wrongly_reports_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(former, "COMMIT", "dea2218")
    drawn = draw_episodes(SEED, kinds=["standby_names_reset"])
    run = Run(tmp_path, install=former.install)
    run.play(drawn)
    (observation,) = run.read(drawn)
    assert green.judge(observation) == [green.Outcome.FALSE_GREEN]
    assert observation.damage[0].startswith("sale: ")
    (evidence,) = tmp_path.glob("violation-*")
    assert '"ready": true' in evidence.read_text()


@pytest.mark.thorough
def test_seeded_faults_break_no_invariant(place: Site, tmp_path: Path) -> None:
    path = tmp_path / "run.jsonl"
    for episode in itertools.islice(episodes(SEED, KINDS), EPISODES):
        run_episode(place, episode).append_to(path)
    records = list(read(path))
    assert [judge(record).faults for record in records] == [1, 1, 2]
    for record in records:
        # How long there was no answer is the benchmark's: a test knows no milliseconds.
        broken = [each for each in judge(record).violations if each.invariant != "none"]
        assert not broken, [span for span in record.spans if span.lane.startswith(("fault", "role", "held"))]
        assert seen_active(record) and seen_held(record), "the watchers saw the pair"
    assert place.acknowledged > 100
    assert place.lost(everything=True) == []
    assert ET.fromstring(draw_run(records, "smoke")).tag.endswith("svg")
    assert "gthread.py" in known(place.lab.a), "what is kept of a pair that breaks says where the threads are"


def seen_active(record: Record) -> bool:
    return any(record.of(lane(ROLE, gateway), "active") for gateway in "ab")


def seen_held(record: Record) -> bool:
    return any(record.of(lane(HELD, gateway), "10.0.0.100") for gateway in "ab")
