"""Permission and CSRF: who gets in, and what another site's page cannot do."""

from typing import Any

import pytest
from flask import Flask, abort, redirect
from flask_wtf import CSRFProtect

from flask_hsmx_cluster.core.web import masks
from flask_hsmx_cluster.core.web.access import MAX_FORM

from .conftest import PREFIX, REDIRECT
from .pages import blueprint_rules
from .real_agent import RealAgent

PUBLIC = {"/pair", "/peer"}
#: What a viewer may ask for. Before you add a route, check that it changes nothing and shows no secret.
FOR_VIEWERS = {
    "GET": {
        "/",
        "/api/data",
        "/api/data/aside",
        "/api/data/coverage",
        "/api/data/quarantine",
        "/api/data/quarantine/1",
        "/api/data/quarantine/export",
        "/api/data/quarantine/sweep",
        "/api/data/verify",
        "/api/events",
        "/api/files/archives",
        "/api/firewall",
        "/api/history",
        "/api/history/graphs",
        "/api/history/incident",
        "/api/interfaces",
        "/api/openapi.json",
        "/api/peer-ports",
        "/api/ports",
        "/api/promise",
        "/api/rehearsal",
        "/api/rehearsal/sheet",
        "/api/renewal",
        "/api/revisions",
        "/api/settings",
        "/api/status",
        "/aside",
        "/conflict",
        "/coverage",
        "/events",
        "/files",
        "/firewall",
        "/health",
        "/history",
        "/history/incidents/something",
        "/history/strip",
        "/metrics",
        "/networks",
        "/notifications",
        "/peer-ports",
        "/pppoe",
        "/promise",
        "/quarantine",
        "/quarantine/export",
        "/quarantine/many/progress",
        "/quarantine/row",
        "/ready",
        "/rehearsal",
        "/rehearsal/sheets/something",
        "/rehearsal/sheets/something/live",
        "/renewal",
        "/renewal/live",
        "/revisions",
        "/revisions/trial.json",
        "/role",
        "/static/cluster.css",
        "/status.json",
        "/verify",
        "/verify/progress",
    },
    "POST": {"/api/preflight"},
}


def test_each_route_needs_an_administrator_unless_it_is_listed(make_app: Any, paired: RealAgent) -> None:
    asked: list[str] = []
    app = make_app(permission=asked.append)  # it grants nothing
    client = app.test_client()
    needs = {}
    for method, path in blueprint_rules(app):
        asked.clear()
        is_refused = client.open(path, method=method).status_code == 403
        needs[method, path.removeprefix(PREFIX)] = asked[0] if is_refused else "nothing"
    assert needs == (
        dict.fromkeys(needs, "administer")
        | {(method, path): "view" for method, paths in FOR_VIEWERS.items() for path in paths}
        | {("POST", path): "nothing" for path in PUBLIC}
    )


@pytest.mark.slow
def test_a_viewer_is_refused_every_change(make_app: Any, paired: RealAgent) -> None:
    app = make_app(permission=lambda action: action == "view", WTF_CSRF_ENABLED=False)
    client = app.test_client()
    page = client.get(PREFIX + "/").text
    assert "Fail over" not in page
    assert "but not change them" in page
    for method, path in blueprint_rules(app):
        if method == "POST" and path.removeprefix(PREFIX) not in PUBLIC | FOR_VIEWERS["POST"]:
            assert client.post(path, json={}, headers={"X-HSMX-Cluster": "1"}).status_code == 403, path
    assert not {verb for verb, _arguments in paired.calls} - {"status", "settings", "ports", "history"}


@pytest.mark.parametrize("answer", ["yes", 1, ("/login", 302), object()])
def test_permission_callable_must_return_true_to_grant_access(make_app: Any, paired: RealAgent, answer: object) -> None:
    assert make_app(permission=lambda action: answer).test_client().get(PREFIX + "/").status_code == 403


def test_host_apps_permission_check_may_redirect_to_its_login_page(make_app: Any, paired: RealAgent) -> None:
    def permission(action: str) -> bool:
        abort(redirect("/login"))

    answer = make_app(permission=permission).test_client().get(PREFIX + "/")
    assert (answer.status_code, answer.location) == (REDIRECT, "/login")


ACTIONS = ["/failover", "/maintenance", "/leave", "/pairing-code", "/conflict"]


@pytest.mark.slow
@pytest.mark.parametrize("path", [*ACTIONS, "/", "/create", "/join"])
def test_every_action_needs_a_csrf_token(make_app: Any, request: pytest.FixtureRequest, path: str) -> None:
    agent = request.getfixturevalue("standalone" if path in ("/create", "/join") else "paired")
    answer = make_app().test_client().post(PREFIX + path, data={"keep": "mine", "on": "1"})
    assert answer.status_code in (409, 422)
    assert not {verb for verb, _arguments in agent.calls} - {"status", "settings", "ports", "history"}


@pytest.mark.slow
def test_a_form_is_accepted_with_its_csrf_token(make_app: Any, editable: RealAgent) -> None:
    client = make_app().test_client()
    page = client.get(PREFIX + "/failover").text
    token = page.split('name="csrf_token" type="hidden" value="')[1].split('"')[0]
    assert client.post(PREFIX + "/failover", data={"csrf_token": token}).status_code == 303
    assert ("failover", {"force": False}) in editable.calls


@pytest.mark.slow
@pytest.mark.parametrize("testing", [False, True])
@pytest.mark.parametrize(
    ("headers", "taken"),
    [
        ({}, True),
        ({"Origin": "http://localhost"}, True),
        ({"Referer": "http://localhost/network/cluster/"}, True),
        ({"Sec-Fetch-Site": "same-origin", "Origin": "https://name.before.the.proxy"}, True),
        ({"Sec-Fetch-Site": "cross-site"}, False),
        ({"Sec-Fetch-Site": "same-site", "Origin": "http://localhost"}, False),
        ({"Origin": "http://other.example"}, False),
        ({"Origin": "http://localhost:8080"}, False),
        ({"Origin": "null", "Referer": "http://localhost/"}, False),
        ({"Origin": "http://["}, False),
        ({"Referer": "http://localhost.other.example/"}, False),
    ],
    ids=str,
)
def test_with_csrf_disabled_only_cross_site_posts_are_refused(
    make_app: Any, editable: RealAgent, testing: bool, headers: dict[str, str], taken: bool
) -> None:
    client = make_app(TESTING=testing, WTF_CSRF_ENABLED=False).test_client()
    assert client.post(PREFIX + "/failover", headers=headers).status_code == (303 if taken else 409)
    assert (("failover", {"force": False}) in editable.calls) == taken


@pytest.mark.slow
def test_with_csrf_disabled_a_form_works_behind_a_proxy_that_rewrites_host(make_app: Any, editable: RealAgent) -> None:
    client = make_app(TESTING=False, WTF_CSRF_ENABLED=False).test_client()
    token = client.get(PREFIX + "/failover").text.split('name="csrf_token" type="hidden" value="')[1].split('"')[0]
    answer = client.post(PREFIX + "/failover", data={"csrf_token": token}, headers={"Origin": "http://10.0.0.100"})
    assert answer.status_code == 303


def test_forms_and_api_work_with_the_hosts_csrf_protection(make_app: Any, obliging: RealAgent) -> None:
    app = make_app()
    CSRFProtect(app)

    @app.post("/other")
    def other() -> str:
        return "done"

    client = app.test_client()
    assert client.post(PREFIX + "/peer", data=b"x", content_type="application/octet-stream").status_code == 200
    assert client.post(PREFIX + "/api/failover", json={}, headers={"X-HSMX-Cluster": "1"}).status_code == 200
    assert client.post(PREFIX + "/failover").status_code == 409
    assert client.post("/other").status_code == 400


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"data": "{}", "content_type": "text/plain", "headers": {"X-HSMX-Cluster": "1"}}, 403),
        ({"data": {"a": "b"}, "headers": {"X-HSMX-Cluster": "1"}}, 403),
        ({"json": {}}, 403),
        ({"json": {}, "headers": {"X-CSRFToken": "guessed"}}, 403),
        ({"json": {}, "headers": {"X-HSMX-Cluster": "1"}}, 200),
    ],
)
def test_rest_api_requires_a_json_body_and_the_csrf_header(
    make_app: Any, editable: RealAgent, options: Any, code: int
) -> None:
    assert make_app().test_client().post(PREFIX + "/api/failover", **options).status_code == code


def test_pages_forbid_caching_and_framing(client: Any, paired: RealAgent) -> None:
    headers = client.get(PREFIX + "/").headers
    assert headers["Cache-Control"] == "no-store"
    assert headers["X-Frame-Options"] == "SAMEORIGIN"
    with client.get(PREFIX + "/static/cluster.css") as style:
        assert style.status_code == 200


@pytest.mark.slow
def test_pages_have_no_inline_script_or_style(client: Any, paired: RealAgent) -> None:
    for path in ("/", "/events", "/coverage", "/failover", "/maintenance", "/leave"):
        page = client.get(PREFIX + path).text
        assert " style=" not in page
        assert "<style" not in page
        assert " onclick=" not in page
        assert page.count("<script") == page.count('<script src="/') > 0


def test_an_oversized_form_is_refused(make_app: Any, paired: RealAgent) -> None:
    client = make_app(WTF_CSRF_ENABLED=False).test_client()
    form = {"content_type": "application/x-www-form-urlencoded"}
    for path in ("/networks/add/list", "/failover", "/"):
        assert client.post(PREFIX + path, data=b"x=" + bytes(MAX_FORM), **form).status_code == 413
        endless = {"Transfer-Encoding": "chunked"}
        environ = {"wsgi.input": _EndlessStream(), "wsgi.input_terminated": True}
        answer = client.post(PREFIX + path, headers=endless, environ_overrides=environ, **form)
        assert answer.status_code == 413
    assert paired.calls == []


class _EndlessStream:
    def read(self, *_size: int) -> bytes:
        raise AssertionError("it must not be read")

    readline = read


@pytest.mark.slow
@pytest.mark.parametrize("body", ["[" * 100_000, '{"duration_s": 1, "on": true}', '{"address": "\\ud800"}', "[1]", "7"])
def test_pages_refuse_a_json_body(make_app: Any, obliging: RealAgent, body: str) -> None:
    app = make_app(WTF_CSRF_ENABLED=False)
    client = app.test_client()
    for method, path in blueprint_rules(app):
        if method == "POST" and not path.removeprefix(PREFIX).startswith(("/api/", *PUBLIC)):
            assert client.post(path, data=body, content_type="application/json").status_code < 500, path


def test_secrets_in_every_agent_reply_are_masked_for_view_only_users(app: Flask) -> None:
    verbs = ("settings", "status", "events", "incident", "quarantine", "quarantine_row", "quarantine_value")
    assert [verb for verb in (*verbs, "swept", "verified") if not masks.has_secret_mask(verb)] == []


@pytest.mark.slow
def test_viewer_gets_no_reply_if_masking_its_secrets_fails(
    make_app: Any, paired: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    viewer = make_app(TESTING=False, permission=lambda action: action == "view").test_client()
    monkeypatch.setitem(masks._MASKS, "settings", [lambda reply: reply["no_such_key"]])
    response = viewer.get(f"{PREFIX}/api/settings")
    assert response.status_code == 500
    assert "virtual_ips" not in response.text


@pytest.mark.parametrize(
    ("remote", "relayed"), [("", "127.0.0.1"), ("localhost", "127.0.0.1"), ("10.0.0.7", "10.0.0.7")]
)
def test_a_proxy_on_a_unix_socket_counts_as_one_on_loopback(
    app: Flask, obliging: RealAgent, remote: str, relayed: str
) -> None:
    environ = {"REMOTE_ADDR": remote}
    app.test_client().post(
        PREFIX + "/peer", data=b"x", content_type="application/octet-stream", environ_overrides=environ
    )
    assert obliging.calls[-1][1]["address"] == relayed
