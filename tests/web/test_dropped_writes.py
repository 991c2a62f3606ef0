"""The cluster's views work on the passive gateway of a host that writes at every request."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from flask import Flask, Response, abort, request
from sqlalchemy.exc import OperationalError

from flask_hsmx_cluster.testing import SimulatedPair
from tests.support import writing_host
from tests.support.writing_host import change_attribute, count_rows, db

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


def test_each_kind_of_refused_write_is_dropped_and_the_function_goes_on(host: Flask) -> None:
    host.before_request(writing_host.write_then_check_login)
    with SimulatedPair(host) as pair:
        pair.fail_over()
        writing_host.check_each_write_is_dropped(host)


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


@pytest.mark.parametrize("where", ["after_request", "teardown_request", "teardown_appcontext"])
def test_a_failover_is_confirmed_although_the_host_commits_after_it(host: Flask, where: str) -> None:
    host.before_request(change_attribute)
    getattr(host, where)(lambda response: db.session.commit() or response)
    with SimulatedPair(host) as pair:
        assert host.test_client().post(f"{PREFIX}/failover").status_code == 303
        assert pair.active is pair.b


@pytest.mark.parametrize("host", [{"TESTING": False}, {"TESTING": True}], indirect=True, ids=str)
def test_a_failover_is_confirmed_although_it_closed_the_hosts_connection(host: Flask) -> None:
    @host.after_request
    def lose_connection(response: Response) -> Response:
        raise OperationalError("COMMIT", {}, OSError("the server closed the connection"))

    with SimulatedPair(host) as pair:
        answer = host.test_client().post(f"{PREFIX}/api/failover", json={}, headers=HEADERS)
        assert (answer.status_code, pair.active) == (200, pair.b)
        assert "took_ms" in answer.json
