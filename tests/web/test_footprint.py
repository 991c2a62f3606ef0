"""The extension adds to an app only what the manual lists, and assumes nothing about the app's other extensions."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from flask import Flask, flash, get_flashed_messages
from flask_wtf import CSRFProtect

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.extension import agent_config
from tests.manual.pages import DOCS, REPOSITORY, spans

from .conftest import PREFIX
from .real_agent import RealAgent
from .refused_writes import host, refused


@pytest.mark.slow
def test_init_app_adds_exactly_what_the_manual_lists(tmp_path: Path) -> None:
    table = (DOCS / "reference/embedding.md").read_text().partition("## What `init_app` adds")[2].partition("\n## ")[0]
    command = [sys.executable, "-m", "tests.web.footprint", str(tmp_path)]
    changed = subprocess.check_output(command, cwd=REPOSITORY, text=True).splitlines()
    assert set(changed) == set(spans(table)) - {"static", "sqlalchemy.orm", "alembic.autogenerate"}


@pytest.mark.slow
def test_unknown_extensions_may_take_the_keys_of_known_ones(make_app: Any, passive: RealAgent) -> None:
    app = make_app(HSMX_CLUSTER_LANGUAGE="de", WTF_CSRF_ENABLED=False)
    app.extensions.update(dict.fromkeys(("babel", "csrf", "limiter", "sqlalchemy"), SimpleNamespace(metadata="other")))
    client = host(app, refused())
    assert '<html lang="de"' in client.get(f"{PREFIX}/events").text
    assert client.post(f"{PREFIX}/take-over", data={"by": "x" * 65}).status_code < 500
    assert client.post(f"{PREFIX}/peer").status_code == 415
    assert client.post("/voucher").status_code == 409
    with app.app_context():
        assert not agent_config().unshared_tables


def test_the_hosts_flashed_message_waits_for_its_own_page(own_app: Flask, paired: RealAgent) -> None:
    own_app.add_url_rule("/save", "save", lambda: flash("Saved.") or "")
    own_app.add_url_rule("/show", "show", lambda: get_flashed_messages())
    client = own_app.test_client()
    client.get("/save")
    assert client.get(f"{PREFIX}/").status_code == 200
    assert client.get("/show").json == ["Saved."]


def test_the_hosts_view_in_the_blueprint_keeps_its_csrf_protection(tmp_path: Path) -> None:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="key", HSMX_CLUSTER_STATE_DIR=str(tmp_path))
    CSRFProtect(app)
    cluster = HSMXCluster(allow_unprotected=True, firmware_version="6.0")
    cluster.blueprint.add_url_rule("/reboot", "reboot", lambda: "Done.", methods=["POST"])
    cluster.init_app(app)
    assert app.test_client().post(f"{PREFIX}/reboot").status_code == 400
