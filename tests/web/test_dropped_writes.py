"""The cluster's views work on the passive gateway of a host that writes at every request."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from flask import Flask, Response, abort, request, stream_with_context
from sqlalchemy.exc import InternalError, OperationalError

from flask_hsmx_cluster import signals
from flask_hsmx_cluster.testing import SimulatedPair
from tests.support import writing_host
from tests.support.writing_host import Hit, Visit, change_attribute, count_rows, db

from .calls import HEADERS
from .conftest import PREFIX


@pytest.fixture
def host(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Flask]:
    config = {"WTF_CSRF_ENABLED": False, **getattr(request, "param", {})}
    app = writing_host.create_app(SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path}/db", **config)
    app.add_url_rule("/", "index", lambda: "the host's page")
    yield app
    with app.app_context():
        db.engine.dispose()


def note_presence() -> None:
    change_attribute()
    db.session.commit()


@pytest.mark.slow
def test_each_kind_of_refused_write_is_dropped_and_the_function_goes_on(
    host: Flask, caplog: pytest.LogCaptureFixture
) -> None:
    host.before_request(writing_host.write_then_check_login)
    with SimulatedPair(host) as pair:
        pair.fail_over()
        writing_host.check_each_write_is_dropped(host)
    assert sorted(re.findall(r"table (\w+) was dropped", caplog.text)) == ["code", "operator", "visit"]


@pytest.mark.slow
def test_a_delete_that_a_login_may_rely_on_is_refused(host: Flask) -> None:
    with SimulatedPair(host) as pair:
        pair.fail_over()
        writing_host.check_each_delete(host)


def add_visit() -> str:
    db.session.add(Visit())
    db.session.commit()
    return "Saved."


@pytest.mark.slow
def test_a_view_named_static_loses_no_write_and_its_hooks_do(host: Flask) -> None:
    views = {
        "commits": add_visit,
        "adds": lambda: db.session.add(Visit()) or "Saved.",
        "reads": lambda: str(db.session.query(Visit).count()),
        "streams": lambda: stream_with_context(add_visit() for _ in range(1)),
    }
    for name, view in views.items():
        host.add_url_rule(f"/{name}", f"{name}.static", view, methods=["GET", "POST"])
    host.view_functions["static"] = lambda filename: add_visit()
    host.before_request(change_attribute)
    host.after_request(lambda response: db.session.commit() or response)
    client = host.test_client()
    with SimulatedPair(host) as pair:
        pair.fail_over()
        assert client.get("/reads").text == "0"
        assert client.get("/static/counted.pdf").status_code == 409
        for path in ("/commits", "/adds"):
            assert (client.get(path).status_code, client.post(path).status_code) == (409, 409), path
        with pytest.raises(InternalError, match="not the active one"):
            client.get("/streams")


@pytest.mark.slow
@pytest.mark.parametrize("write", [add_visit, lambda: db.session.add(Visit())], ids=["commits", "adds"])
def test_a_receivers_shared_write_fails_and_its_local_write_is_stored(
    host: Flask, write: Callable[[], object], caplog: pytest.LogCaptureFixture
) -> None:
    host.before_request(change_attribute)
    host.after_request(lambda response: db.session.commit() or response)
    with (
        SimulatedPair(host),
        signals.failover_requested.connected_to(lambda _app, **_: write()),
        signals.failover_requested.connected_to(lambda _app, **_: db.session.add(Hit()) or db.session.commit()),
    ):
        assert host.test_client().post(f"{PREFIX}/failover").status_code == 303
    assert caplog.text.count("failover-requested has failed") == 1
    assert count_rows(host) == {"visit": 0, "hit": 1, "seen": 0}


@pytest.mark.slow
@pytest.mark.parametrize("how", ["meets", "causes"])
def test_psycopg_is_patched_only_when_a_cluster_request_finds_the_gateway_read_only(host: Flask, how: str) -> None:
    client = host.test_client()
    with writing_host.unpatched_psycopg() as is_patched, SimulatedPair(host) as pair:
        assert client.get(f"{PREFIX}/").status_code == 200
        if how == "meets":
            pair.fail_over()
        assert client.get("/").status_code == 200
        assert not is_patched()
        client.open(f"{PREFIX}/failover", method="GET" if how == "meets" else "POST")
        assert is_patched()


def test_a_login_check_after_the_writing_function_still_counts(host: Flask) -> None:
    host.before_request(note_presence)
    host.before_request(lambda: abort(401) if "Stranger" in request.headers else None)
    client = host.test_client()
    with SimulatedPair(host) as pair:
        assert client.get(f"{PREFIX}/").status_code == 200
        assert count_rows(host)["seen"] == 1
        pair.fail_over()
        for path in ("", "events", "api/status", "health", "ready", "metrics"):
            assert client.get(f"{PREFIX}/{path}").status_code == 200, path
            assert client.get(f"{PREFIX}/{path}", headers={"Stranger": "1"}).status_code == 401, path
        assert client.get(PREFIX).status_code == 308
        assert client.get(f"{PREFIX}/role").text == "passive\n"
        assert client.post(f"{PREFIX}/api/failover", json={}, headers={**HEADERS, "Stranger": "1"}).status_code == 401
        assert pair.active is pair.b
        assert client.post(f"{PREFIX}/api/failover", json={}, headers=HEADERS).status_code == 200
        assert pair.active is pair.a
        assert count_rows(host)["seen"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("where", ["after_request", "teardown_request", "teardown_appcontext"])
def test_a_failover_is_confirmed_although_the_host_commits_after_it(host: Flask, where: str) -> None:
    host.before_request(change_attribute)
    getattr(host, where)(lambda response: db.session.commit() or response)
    with SimulatedPair(host) as pair:
        assert host.test_client().post(f"{PREFIX}/failover").status_code == 303
        assert pair.active is pair.b


@pytest.mark.slow
@pytest.mark.parametrize("host", [{"TESTING": False}, {"TESTING": True}], indirect=True, ids=str)
def test_a_failover_is_confirmed_although_it_closed_the_hosts_connection(host: Flask) -> None:
    @host.after_request
    def lose_connection(response: Response) -> Response:
        raise OperationalError("COMMIT", {}, OSError("the server closed the connection"))

    with SimulatedPair(host) as pair:
        answer = host.test_client().post(f"{PREFIX}/api/failover", json={}, headers=HEADERS)
        assert (answer.status_code, pair.active) == (200, pair.b)
        assert "took_ms" in answer.json
