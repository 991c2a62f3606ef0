"""The passive gateway refuses an endpoint's forms once five of them have met a refused write."""

from contextlib import suppress
from typing import Any

import pytest
from flask import Flask, g, request
from sqlalchemy.exc import DBAPIError

from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.web import form_limit

from .real_agent import RealAgent
from .refused_writes import host, refused, write_through_an_engine

pytestmark = pytest.mark.usefixtures("own_app")


@pytest.fixture
def desk(app: Flask) -> Any:
    """A client of an app whose login counts wrong passwords, and ignores that this fails."""

    @app.route("/login", methods=["GET", "POST"])
    def log_in() -> tuple[str, int]:
        if request.form.get("password") == "right":
            return "welcome", 200
        for _table in ("operator", "audit"):
            with suppress(DBAPIError):
                write_through_an_engine()
        return "wrong", 403

    app.add_url_rule("/certificate", "certificate", lambda: "installed", methods=["POST"])
    return host(app, refused())


def guess(desk: Any, *passwords: str) -> list[int]:
    return [desk.post("/login", data={"password": password}).status_code for password in passwords]


def test_sixth_guess_is_refused_until_the_window_has_passed(
    desk: Any, passive: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert guess(desk, *"123456", "right") == [403] * 5 + [409] * 2
    assert "Open the active gateway" in desk.post("/login").text
    assert desk.get("/login").status_code == 403
    monkeypatch.setattr(form_limit, "boot_time_s", lambda: boot_time_s() + form_limit.WINDOW_S)
    assert guess(desk, "right") == [200]


@pytest.mark.slow
@pytest.mark.parametrize("propagates", [False, True])
def test_refusal_outlasts_a_hook_that_misses_its_skipped_partner(
    app: Flask, desk: Any, passive: RealAgent, propagates: bool
) -> None:
    app.config["PROPAGATE_EXCEPTIONS"] = propagates
    timed = []
    app.before_request(lambda: setattr(g, "began", 1))
    app.before_request(lambda: "welcome" if request.form.get("password") == "master" else None)
    app.after_request(lambda response: timed.append(g.began) or response)
    app.after_request(lambda response: response.headers.set("X-Frame-Options", "DENY") or response)
    assert guess(desk, *"123456", "right", "master") == [403] * 5 + [409] * 3
    assert (len(timed), desk.post("/login").headers["X-Frame-Options"]) == (5, "DENY")
    assert "Internal Server Error" not in desk.post("/login").text


def test_failing_hook_of_any_other_request_is_still_an_error(app: Flask, desk: Any, passive: RealAgent) -> None:
    app.config["PROPAGATE_EXCEPTIONS"] = False
    app.after_request(lambda _response: g.began)
    assert desk.post("/certificate").status_code == 500


@pytest.mark.slow
def test_refused_sales_and_page_views_block_no_other_form(desk: Any, passive: RealAgent) -> None:
    for _ in range(10):
        assert (desk.post("/voucher").status_code, desk.get("/login").status_code) == (409, 403)
    assert desk.post("/certificate").text == "installed"
    assert guess(desk, "right") == [200]


@pytest.mark.slow
@pytest.mark.parametrize(("part", "role"), [("peer", "unknown"), ("peer", "passive"), ("node", "active")])
def test_limit_holds_only_on_a_passive_gateway_that_hears_an_active_one(
    desk: Any, passive: RealAgent, part: str, role: str
) -> None:
    assert guess(desk, *"12345", "right")[-1] == 409
    status = desk.get("/network/cluster/api/status").json
    passive.amend("status", **{part: status[part] | {"role": role}})
    assert guess(desk, "right") == [200]
