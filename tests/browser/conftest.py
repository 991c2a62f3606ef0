"""A real browser, the sample firmware with a simulated gateway behind it, and the lab page with a fake lab."""

import contextlib
import logging
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from flask import Flask
from werkzeug.serving import make_server

from flask_hsmx_cluster.testing.lab_page.app import create_app as create_lab_page
from flask_hsmx_cluster.testing.lab_page.bench import Refused
from sample_app.firmware import create_app
from sample_app.firmware.models import db

from ..support.chromium import (
    CHROMIUM,
    chromium,
)
from ..web.conftest import (
    compiled,
    editable,
    invited,
    lend,
    make_app,
    obliging,
    own_app,
    paired,
    passive,
    socket_path,
    standalone,
    with_database,
)
from ..web.replies import (
    compared,
    files,
    make_file_tree_status,
)
from ..web.scenes import play

pytest.importorskip("playwright.sync_api", reason="playwright is not installed")

__all__ = [
    "compiled",
    "editable",
    "invited",
    "lend",
    "make_app",
    "obliging",
    "own_app",
    "paired",
    "passive",
    "socket_path",
    "standalone",
    "with_database",
]


@contextlib.contextmanager
def serving(app: Flask) -> Iterator[str]:
    """Serve an app on a free port of 127.0.0.1."""
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server("127.0.0.1", 0, app, threaded=True)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}"
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


@pytest.fixture(scope="session")
def browser() -> Iterator[Any]:
    if CHROMIUM is None:
        pytest.skip("chromium is not installed")
    with chromium() as browser:
        yield browser


@pytest.fixture(scope="session")
def firmware(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Return the address of a firmware that is the active gateway of a cluster."""
    state = tmp_path_factory.mktemp("firmware")
    app = create_app(
        {
            "FIRMWARE_STATE_DIR": state,
            "FIRMWARE_NAME": "Gateway A",
            "FIRMWARE_DEMO_DATE": "2026-05-31",
            "SQLALCHEMY_DATABASE_URI": f"sqlite:///{state / 'firmware.sqlite'}",
            "HSMX_CLUSTER_STATE_DIR": str(state),
        }
    )
    tree = make_file_tree_status(
        "asks",
        asks=300,
        of=1200,
        examples=[f"images/{'a_long_name_' * 12}.jpeg"],
        aside=f"/var/lib/hsmx-cluster/files/aside/{'portal' * 20}",
    )
    with play("quarantine", Path(state, "agent.sock")) as agent, serving(app) as address:
        agent.dictate(verified=compared("public.voucher"))
        agent.amend("status", files=files(tree))
        yield address
    with app.app_context():
        db.engine.dispose()


class FakeBench:
    """Stands in for a lab: remembers what it was asked to do."""

    rig = SimpleNamespace(simulated=False, virtual_ip="10.0.0.100", cables=("lan", "sync", "backup", "wan"))

    def __init__(self) -> None:
        self.acts: list[tuple[str, str, str]] = []
        self.pulled: set[str] = set()
        self.off: set[str] = set()
        self.formed = True

    def act(self, action: str, gateway: str, cable: str) -> None:
        self.acts.append((action, gateway, cable))
        if action == "pull":
            self.pulled.add(f"{cable}-{gateway}")
        elif action == "plug":
            self.pulled.discard(f"{cable}-{gateway}")
        elif action == "power_off":
            self.off.add(gateway)
        elif action == "failover":
            raise Refused("The passive gateway is not ready.")

    def snapshot(self) -> dict[str, Any]:
        active = "b" if "a" in self.off else "a"
        gateways = {
            name: {
                "power": name not in self.off,
                "agent": "dead" if name in self.off else "running",
                "role": "off" if name in self.off else "active" if name == active else "passive",
                "why": "took over: 5 of 5 probes unanswered",
                "ready": True,
                "reasons": [],
                "alarms": ["The sync cable is cut."],
                "holds": name == active,
            }
            for name in "ab"
        }
        client = {
            "columns": "-" * 200 + "9" * 300 + "0003" + "9" * 96,
            "newest": 1,
            "column_ms": 50,
            "ever": True,
            "silent_ms": 0,
        }
        log = [{"ago_s": 3, "at": 1.0, "text": "Gateway A powered off", "kind": "action", "outage_ms": 57}]
        return {
            "formed": self.formed,
            "forming": False,
            "virtual_ip": self.rig.virtual_ip,
            "gateways": gateways,
            "pulled": sorted(self.pulled),
            "client": client,
            "log": log,
        }


@pytest.fixture
def bench() -> FakeBench:
    return FakeBench()


@pytest.fixture
def lab_page(bench: FakeBench) -> Iterator[str]:
    links = {"a": "http://127.0.0.1:1", "b": "http://127.0.0.1:2", "virtual": "http://127.0.0.1:3"}
    with serving(create_lab_page(bench, links)) as address:
        yield address
