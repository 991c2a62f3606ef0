"""The history after 5,000 events and 30 days of samples on each gateway: time to draw, and space on disk.

Two real agents without a network, and the real pages behind a control socket. All times are processor time of agent
and web app together. ``strip`` is the 30-day strip right after a new event, from the request to the HTML;
``strip_cached`` is the next request. ``minute`` is one gateway's work in an idle minute: a sample, the copy of the
other gateway's rows, and its own answer to that request.
"""

import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.history.manager import HistoryManager
from tests.unit.gateways import World, make_memory_directory, stub_link_checks
from tests.unit.history.pair import Pair, fill_month
from tests.web.real_agent import borrow, stay_standalone

from .results import Results

UNITS = {
    "strip": "ms",
    "strip_cached": "ms",
    "strip_size": "kB",
    "history_page": "ms",
    "incident_page": "ms",
    "minute": "ms",
    "file": "kB",
}


def measure(results: Results, cases: Sequence[str], runs: int, _long_runs: int) -> None:
    """Do so many runs, less those that have been done."""
    if (left := runs - min(map(results.count, cases))) <= 0:
        return
    with (
        pytest.MonkeyPatch.context() as monkeypatch,
        make_memory_directory() as root,
        tempfile.TemporaryDirectory() as state,
        borrow(stay_standalone, Path(state) / "agent.sock") as agent,
    ):
        stub_link_checks(monkeypatch)
        world = World(root)
        world.form()
        pair = Pair(world, monkeypatch)
        fill_month(pair, events=5000)
        for verb in ("history", "incident", "graphs"):
            agent.dictate(**{verb: partial(pair.ask, "A", verb)})
        app = Flask("firmware")
        app.config.update(SECRET_KEY="bench", HSMX_CLUSTER_STATE_DIR=state, HSMX_CLUSTER_FIRMWARE_VERSION="5.2.03")
        HSMXCluster(app, permission=lambda _action: True)

        def get(path: str) -> bytes:
            response = app.test_client().get(f"/network/cluster/history{path}")
            assert response.status_code == 200, response.text
            return response.data

        link = pair.ask("A", "incident")["id"]
        for path in ("/strip", "", f"/incidents/{link}"):  # compiles the templates
            get(path)
        for _ in range(left):
            pair.run(2)
            figures = {"minute": _cpu_time_ms(partial(pair.run, 1)) / 2}
            pair.record("A", "settings", "info", "Settings were changed.")
            for case, path in (
                ("strip", "/strip?span=month"),
                ("strip_cached", "/strip?span=month"),
                ("history_page", "?span=month"),
                ("incident_page", f"/incidents/{link}"),
            ):
                figures[case] = _cpu_time_ms(partial(get, path))
            figures["strip_size"] = len(get("/strip?span=month")) / 1000
            figures["file"] = world.a.agent.get(HistoryManager).archive.path.stat().st_size / 1000
            results.add({case: figures[case] for case in cases})
        world.close()


def _cpu_time_ms(work: Callable[[], object]) -> float:
    began = time.process_time()
    work()
    return (time.process_time() - began) * 1000
