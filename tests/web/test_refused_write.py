"""The response to a write that the write fence refused on the passive gateway."""

import gzip
import re
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import pytest
from flask import Flask, Response, abort, after_this_request, request
from flask_cors import CORS
from jinja2 import DictLoader
from sqlalchemy.exc import DBAPIError, OperationalError, SQLAlchemyError

from flask_hsmx_cluster import HSMXCluster, signals
from flask_hsmx_cluster.web.read_only import is_refused_write
from tests.manual.pages import run_recipe

from .real_agent import RealAgent
from .refused_writes import GUARD, DriverError, host, raise_, refused, write_through_an_engine

pytestmark = pytest.mark.usefixtures("own_app")


class OldDriverError(Exception):
    """An error as psycopg2 raises it."""

    pgcode = "25006"


def test_refused_write_page_links_to_the_active_gateway(app: Flask, passive: RealAgent) -> None:
    answer = host(app, refused()).post("/voucher", data={"count": 5})
    assert answer.status_code == 409
    assert answer.headers["Cache-Control"] == "no-store"
    assert "This gateway is passive" in answer.text
    assert "Nothing was saved" in answer.text
    assert 'href="http://10.0.0.100/"' in answer.text
    assert 'href="http://[2001:db8::5]/"' in answer.text
    assert "/network/cluster/static/cluster.css" in answer.text
    assert "UPDATE voucher" not in answer.text


@pytest.mark.parametrize("how", [{"json": {}}, {"headers": {"Accept": "application/json"}}])
def test_api_clients_get_a_refused_write_as_json(app: Flask, passive: RealAgent, how: Any) -> None:
    answer = host(app, refused()).post("/voucher", **how)
    assert answer.status_code == 409
    assert answer.json["error"]["code"] == "not_active"
    assert answer.json["error"]["remedy"]
    assert answer.json["error"]["active"] == ["http://10.0.0.100/", "http://[2001:db8::5]/"]


@pytest.mark.parametrize("where", ["after_request", "after_this_request", "wrapped"])
@pytest.mark.parametrize("propagate", [False, True])
def test_refused_write_that_bypasses_error_handlers_still_gets_its_page(
    app: Flask, passive: RealAgent, where: str, propagate: bool
) -> None:
    app.config["PROPAGATE_EXCEPTIONS"] = propagate

    def view() -> str:
        if where == "wrapped":
            raise RuntimeError("no voucher") from refused()
        if where == "after_this_request":  # as Flask-Security commits
            after_this_request(lambda _response: raise_(refused()))
        return "sold"

    if where == "after_request":
        app.after_request(lambda _response: raise_(refused()))
    app.add_url_rule("/voucher", view_func=view)
    answer = app.test_client().get("/voucher")
    assert answer.status_code == 409
    assert "This gateway is passive" in answer.text


def test_flask_app_methods_are_not_monkeypatched(make_app: Callable[..., Flask]) -> None:
    app = make_app(TESTING=False)
    assert host(app, ValueError()).get("/voucher").status_code == 500
    assert app.test_client().get("/unknown").status_code == 404
    assert not [name for name in vars(app) if callable(getattr(Flask, name, None))]


def test_database_write_refused_after_the_view_returns_keeps_the_host_apps_headers(
    make_app: Callable[..., Flask], passive: RealAgent
) -> None:
    app = make_app(TESTING=False)
    app.after_request(lambda response: response.headers.add("Access-Control-Allow-Origin", "*") or response)
    error = RuntimeError("no voucher")
    error.__cause__ = refused()
    answer = host(app, error).post("/voucher", json={})
    assert answer.json["error"]["code"] == "not_active"
    assert answer.headers["Access-Control-Allow-Origin"] == "*"
    assert answer.content_length == len(answer.data)


def test_refused_database_write_sends_a_flask_signal(app: Flask, passive: RealAgent) -> None:
    received: list[tuple[object, object]] = []

    def record_signal(sender: object, active: object) -> None:
        received.append((sender, active))

    with signals.write_refused.connected_to(record_signal):
        host(app, refused()).post("/voucher")
    assert received == [(app, ["http://10.0.0.100/", "http://[2001:db8::5]/"])]


def test_a_failing_signal_receiver_does_not_prevent_the_refused_write_page(
    app: Flask, passive: RealAgent, caplog: pytest.LogCaptureFixture
) -> None:
    with signals.write_refused.connected_to(lambda sender, active: 1 / 0):
        assert host(app, refused()).post("/voucher").status_code == 409
    assert "A receiver of the signal write-refused has failed" in caplog.text


def test_a_receiver_that_would_never_be_awaited_is_logged(app: Flask, caplog: pytest.LogCaptureFixture) -> None:
    async def receive(_sender: object) -> None:
        """Never runs."""

    with signals.write_refused.connected_to(receive):
        signals.send_safely(signals.write_refused, app)
    assert "must not be a coroutine function" in caplog.text


def test_refused_write_page_has_no_link_to_the_active_gateway_if_the_agent_is_down(app: Flask) -> None:
    answer = host(app, refused()).post("/voucher")
    assert answer.status_code == 409
    assert "This gateway is passive" in answer.text
    assert "http://" not in answer.text


def test_refused_write_page_has_no_link_on_the_active_gateway(app: Flask, paired: RealAgent) -> None:
    text = host(app, refused()).post("/voucher").text
    assert "Try again later" in text
    assert "Not the active gateway" not in text
    assert "http://" not in text


def test_errors_from_the_passive_gateways_write_block_are_told_apart_from_other_errors() -> None:
    assert is_refused_write(refused())
    assert is_refused_write(DriverError(GUARD))
    assert is_refused_write(OldDriverError(GUARD))
    assert not is_refused_write(refused("cannot execute UPDATE in a read-only transaction"))
    assert not is_refused_write(refused(sqlstate="23505"))
    assert not is_refused_write(ValueError(GUARD))
    assert not is_refused_write(SQLAlchemyError(GUARD))


def test_refused_write_raised_directly_by_psycopg_is_handled(app: Flask, passive: RealAgent) -> None:
    errors = pytest.importorskip("psycopg.errors", reason="needs libpq")
    assert host(app, errors.ReadOnlySqlTransaction(GUARD)).post("/voucher").status_code == 409


@pytest.mark.parametrize("kind", [None, Exception, SQLAlchemyError])
def test_other_database_errors_reach_the_hosts_handler(make_app: Callable[..., Flask], kind: Any) -> None:
    """Without a handler of the host's, they stay an internal server error."""
    app = make_app()
    if kind is not None:
        app.register_error_handler(kind, lambda error: (f"the host's: {type(error).__name__}", 418))
    answer = host(app, OperationalError("SELECT 1", {}, DriverError("the server is gone", "57P01"))).get("/voucher")
    expected = (500, None) if kind is None else (418, "the host's: OperationalError")
    assert answer.status_code == expected[0]
    assert expected[1] in (None, answer.text)


@pytest.mark.parametrize("when", ["before", "after"])
def test_hosts_own_error_handler_is_not_replaced(tmp_path: Any, passive: RealAgent, when: str) -> None:
    app = Flask("firmware")
    cluster = HSMXCluster(allow_unprotected=True)
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_STATE_DIR=str(tmp_path), HSMX_CLUSTER_FIRMWARE_VERSION="5")

    def own(error: DBAPIError) -> Any:
        return cluster.refused_write(error) if "help" in app.config else ("the host's own", 418)

    if when == "before":
        app.register_error_handler(DBAPIError, own)
    cluster.init_app(app)
    if when == "after":
        app.register_error_handler(DBAPIError, own)
    client = host(app, refused())
    assert client.post("/voucher").text == "the host's own"
    app.config["help"] = True
    assert client.post("/voucher").status_code == 409


def test_host_apps_database_session_is_rolled_back_before_the_error_page_renders(
    make_app: Callable[..., Flask], passive: RealAgent
) -> None:
    class Database:
        engine = None

        def __init__(self) -> None:
            self.session = self
            self.done: list[str] = []

        def rollback(self) -> None:
            self.done.append("rollback")

    database = Database()
    app = make_app(db=database)
    app.context_processor(lambda: {"reads": database.done.append("reads")})
    assert host(app, refused()).post("/voucher").status_code == 409
    assert database.done[:2] == ["rollback", "reads"]


def test_refused_write_is_explained_even_if_the_layout_fails(
    make_app: Callable[..., Flask], passive: RealAgent
) -> None:
    answer = host(make_app(HSMX_CLUSTER_BASE_TEMPLATE="missing.html"), refused()).post("/voucher")
    assert answer.status_code == 409
    assert 'href="http://10.0.0.100/"' in answer.text


def test_refused_write_page_finds_its_style_sheet_wherever_the_blueprint_is_registered(
    tmp_path: Any, passive: RealAgent
) -> None:
    app = Flask("firmware")
    cluster = HSMXCluster(allow_unprotected=True, register_blueprint=False)
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_STATE_DIR=str(tmp_path), HSMX_CLUSTER_FIRMWARE_VERSION="5")
    cluster.init_app(app)
    assert "cluster.css" not in host(app, refused()).post("/voucher").text
    app = Flask("firmware")
    app.config.update(SECRET_KEY="x", HSMX_CLUSTER_STATE_DIR=str(tmp_path), HSMX_CLUSTER_FIRMWARE_VERSION="5")
    cluster.init_app(app)
    app.register_blueprint(cluster.blueprint, url_prefix="/ha", name="other")
    assert 'href="/ha/static/cluster.css"' in host(app, refused()).post("/voucher").text


@pytest.mark.slow
@pytest.mark.parametrize("permission", [lambda _: False, lambda _: abort(401), lambda _: raise_(refused())])
@pytest.mark.parametrize("processor", [dict, lambda: abort(401)])
def test_a_stranger_gets_a_plain_page_with_the_link(
    make_app: Callable[..., Flask], passive: RealAgent, permission: Any, processor: Any
) -> None:
    app = make_app(permission=permission, HSMX_CLUSTER_BASE_TEMPLATE="admin.html")
    app.jinja_loader = DictLoader({"admin.html": "Menu {% block content %}{% endblock %}"})
    app.context_processor(processor)
    answer = host(app, refused()).post("/voucher")
    assert answer.status_code == 409
    assert 'href="http://10.0.0.100/"' in answer.text
    assert [word for word in ("Menu", "gateway", "stylesheet", "seconds") if word in answer.text] == []


def test_a_stranger_gets_the_hosts_own_page(make_app: Callable[..., Flask], passive: RealAgent) -> None:
    app = make_app(permission=lambda _: False, HSMX_CLUSTER_BASE_TEMPLATE="portal.html")
    own = "{% extends hsmx_base %}{% block content %}{{ error.active[0] }} {{ stylesheet }}{% endblock %}"
    layout = "Sorry: {% block content %}{% endblock %}"
    app.jinja_loader = DictLoader({"hsmx_cluster/not_active.html": own, "portal.html": layout})
    text = host(app, refused()).post("/voucher").text
    assert text.startswith("Sorry: http://10.0.0.100/")
    assert "cluster.css" in text


def list_links(page: str) -> list[str]:
    return re.findall(r'<a [^>]*href="([^"]*)"', page)


@pytest.mark.parametrize("may_view", [False, True])
def test_at_a_virtual_ip_the_page_only_links_back_to_the_form(
    make_app: Callable[..., Flask], passive: RealAgent, may_view: bool
) -> None:
    client = host(make_app(permission=lambda _: may_view), refused())
    for site in ("http://10.0.0.100", "https://10.0.0.100:8443", "http://[2001:db8::5]"):
        page = client.post("/voucher", base_url=site, headers={"Referer": f"{site}/welcome?room=7"}).text
        assert list_links(page) == [f"{site}/welcome?room=7"]
        assert not re.findall("at this address|try again there|<form", page)


def test_at_another_address_a_guest_gets_the_virtual_ip_of_his_network(
    make_app: Callable[..., Flask], passive: RealAgent
) -> None:
    client = host(make_app(permission=lambda _: False), refused())
    assert list_links(client.post("/voucher", base_url="http://10.0.0.1").text) == ["http://10.0.0.100/"]
    by_name = client.post("/voucher", base_url="http://portal.example").text  # which may be the virtual IP's
    assert list_links(by_name)[0] == "/voucher"
    assert "at this address" not in by_name


@pytest.mark.slow
def test_the_link_back_stays_on_this_site_and_needs_no_post(make_app: Callable[..., Flask], paired: RealAgent) -> None:
    app = make_app(permission=lambda _: False)
    app.add_url_rule("/pay", "pay", lambda: raise_(refused()), methods=["POST"])
    client = host(app, refused())
    for source in (
        "",
        "http://localhost/pay",
        "http://localhost.example/",
        "http://localhost@other.example/",
        "//other.example/",
        "javascript://localhost/%0Aalert(1)",
        "http://[",
    ):
        assert list_links(client.post("/pay", headers={"Referer": source}).text) == ["/"]
        assert list_links(client.post("/voucher?room=7", headers={"Referer": source}).text) == ["/voucher?room=7"]


def add_catching_view(app: Flask) -> None:
    def add(status: int) -> Any:
        with suppress(SQLAlchemyError):
            if "valid" in request.json:
                write_through_an_engine()
        return {"message": "Check your input."}, status

    for status in (200, 400, 401, 404, 422, 500):  # one endpoint would refuse its sixth form
        app.add_url_rule(f"/rooms/{status}", f"rooms_{status}", partial(add, status), methods=["POST"])


@pytest.mark.parametrize("cors_first", [False, True])
def test_the_manuals_function_reports_a_refusal_that_a_view_has_caught(
    app: Flask, passive: RealAgent, cors_first: bool
) -> None:
    steps = [lambda: CORS(app), lambda: run_recipe("def report_refused_write", app=app, cluster=HSMXCluster())]
    for step in steps if cors_first else reversed(steps):
        step()
    add_catching_view(app)
    post = partial(app.test_client().post, headers={"Origin": "https://desk.example"})
    for status in (400, 500):
        answer = post(f"/rooms/{status}", json={"valid": True})
        assert (answer.status_code, answer.json["error"]["code"]) == (409, "not_active")
        assert answer.headers["Access-Control-Allow-Origin"] == "https://desk.example"
        assert (answer.headers["Cache-Control"], answer.content_length) == ("no-store", len(answer.data))
        assert post(f"/rooms/{status}", json={}).status_code == status, "the next request has met no refusal"
    for status in (200, 401, 404, 422):
        assert post(f"/rooms/{status}", json={"valid": True}).status_code == status


def test_the_manuals_function_replaces_a_compressed_answer(app: Flask, passive: RealAgent) -> None:
    run_recipe("def report_refused_write", app=app, cluster=HSMXCluster())
    add_catching_view(app)

    @app.after_request
    def compress(response: Response) -> Response:
        response.data, response.content_encoding = gzip.compress(response.data), "gzip"
        return response

    answer = app.test_client().post("/rooms/400", json={"valid": True})
    assert (answer.content_encoding, answer.json["error"]["code"]) == (None, "not_active")


@pytest.mark.parametrize("status", [400, 500])
def test_an_app_that_does_not_ask_for_a_caught_refusal_keeps_its_answer(
    app: Flask, passive: RealAgent, status: int
) -> None:
    add_catching_view(app)
    answer = app.test_client().post(f"/rooms/{status}", json={"valid": True})
    assert (answer.status_code, answer.json) == (status, {"message": "Check your input."})


def test_a_caught_refusal_is_answered_only_if_no_error_is_given_and_only_in_the_hosts_views(
    app: Flask, passive: RealAgent
) -> None:
    cluster = HSMXCluster()
    assert cluster.refused_write() is None
    for path, is_answered in (("/rooms", True), ("/network/cluster/api/status", False)):
        with app.test_request_context(path):
            assert cluster.refused_write() is None
            with pytest.raises(SQLAlchemyError):
                write_through_an_engine()
            assert (cluster.refused_write(None), cluster.refused_write(ValueError())) == (None, None)
            assert (cluster.refused_write() is not None) == is_answered
