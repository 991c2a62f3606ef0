"""Each incident that a release has listed is still listed, and its link leads to it.

A simulated pair of 0.12.0 wrote ``incidents.sql``, and each release listed it as ``incidents.jsonl``. The pair had
these, minutes apart: a power cut and an outage; a pulled sync cable and a requested failover; a pulled guest cable and
a power cut; a split-brain; a pulled sync cable.

A pair of 0.13.0 wrote and listed ``own-incidents``: a power cut, and two outages of the survivor; a loose sync cable; a
requested failover; a split-brain; a reboot in maintenance.
"""

import json
import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.history import api, manager
from flask_hsmx_cluster.history.archive import Archive
from flask_hsmx_cluster.history.manager import HistoryManager
from tests.compatibility.releases import get_version, list_files
from tests.unit.gateways import World, make_memory_directory


@pytest.fixture(
    params=[*list_files("incidents.jsonl"), *list_files("own-incidents.jsonl")],
    ids=lambda path: f"{get_version(path)} {path.stem}",
)
def listing(request: pytest.FixtureRequest) -> Path:
    return request.param


@pytest.fixture
def history(listing: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[HistoryManager]:
    """An agent's history, which only reads the stored file."""
    with closing(sqlite3.connect(tmp_path / "history.sqlite")) as connection:
        connection.executescript(list_files(f"{listing.stem}.sql")[0].read_text())
        gateways = connection.execute("SELECT node, node FROM gateway").fetchall()
        [[now]] = connection.execute("SELECT max(at) FROM sample")
    monkeypatch.setattr(manager, "time", SimpleNamespace(time=lambda: now))
    with make_memory_directory() as root, closing(World(root)) as world:
        history = world.a.agent.get(HistoryManager)
        history.archive = Archive(tmp_path / "history.sqlite")
        monkeypatch.setattr(history, "gateways", lambda: gateways)
        monkeypatch.setattr(history, "refresh", lambda wait: "")
        yield history


def read_incidents(listing: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for line in listing.read_text().splitlines()]


def describe(incident: Mapping[str, Any]) -> list[object]:
    return [incident[key] for key in ("at", "kind", "node", "text")]


def test_each_incident_is_listed_once_with_its_fields_and_its_figure(listing: Path, history: HistoryManager) -> None:
    listed = history.get_history(api.GetHistory(limit=100))["incidents"]
    assert len({(each["at"], each["kind"]) for each in listed}) == len(listed)
    for former in read_incidents(listing):
        [same] = (each for each in listed if describe(each) == describe(former))
        assert former.keys() <= same.keys()
        assert former["outage"] in (None, same["outage"])
        assert former.get("lasted_s") in (None, same["lasted_s"])


def test_each_link_leads_to_its_incident(listing: Path, history: HistoryManager) -> None:
    for former in read_incidents(listing):
        opened = history.get_incident(api.GetIncident(id=former["id"]))
        # 0.12.0 gave one link to a group of incidents, of which each has its own line now.
        nearby = opened["nearby"] if get_version(listing) == "0.12.0" else []
        assert describe(former) in map(describe, [opened, *nearby])
