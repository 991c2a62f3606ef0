"""The front page of a real app, behind a web server that also answers by itself."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path

import pytest
from flask import Flask, abort, redirect
from werkzeug.exceptions import BadGateway
from werkzeug.serving import make_server

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.upgrade.front_page import fetch_status


@pytest.mark.parametrize(
    ("view", "status"),
    [
        pytest.param(lambda: "Welcome", 200, id="works"),
        pytest.param(lambda: 1 / 0, 500, id="raises"),
        pytest.param(lambda: redirect("/login?next=/"), 503, id="leads to a page that fails"),
        pytest.param(lambda: redirect("https://portal.invalid/login"), 302, id="leads elsewhere"),
        pytest.param(lambda: redirect("/"), 302, id="leads to itself"),
        pytest.param(None, None, id="only the web server answers"),
    ],
)
def test_only_the_apps_own_answer_counts(tmp_path: Path, view: Callable[[], str] | None, status: int | None) -> None:
    app = Flask(__name__)
    app.config.update(HSMX_CLUSTER_STATE_DIR=tmp_path, SECRET_KEY="any")
    HSMXCluster(app, allow_unprotected=True, firmware_version="1.0")
    app.add_url_rule("/", "front", view)
    app.add_url_rule("/login", "login", lambda: abort(503))
    server = make_server("127.0.0.1", 0, app if view else BadGateway())
    serving = threading.Thread(target=server.serve_forever, args=(0.01,))
    serving.start()
    try:
        assert fetch_status("127.0.0.1", server.port) == status
    finally:
        server.shutdown()
        serving.join()
