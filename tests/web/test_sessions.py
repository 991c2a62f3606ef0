"""Flask-Session in a shared table, on a gateway whose write fence is closed."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from flask import Flask, request, session
from flask.sessions import SecureCookieSessionInterface
from flask_sqlalchemy import SQLAlchemy
from psycopg.errors import ReadOnlySqlTransaction
from sqlalchemy import event, text
from sqlalchemy.exc import InternalError

from flask_hsmx_cluster.web import dropped_writes, sessions

from .conftest import PREFIX
from .real_agent import RealAgent

flask_session = pytest.importorskip("flask_session")
pytestmark = pytest.mark.filterwarnings("ignore:datetime.datetime.utcnow:DeprecationWarning")
PENDING = f"session{sessions.COOKIE_SUFFIX}"


@dataclass
class Gateway:
    """An app, with a write fence for its SQLite."""

    app: Flask
    db: SQLAlchemy
    active: bool = True
    refused: list[str] = field(default_factory=list)

    def fence(self, _connection: Any, _cursor: Any, statement: str, *_rest: Any) -> None:
        if not self.active and not statement.startswith("SELECT"):
            self.refused.append(statement)
            raise InternalError(statement, None, ReadOnlySqlTransaction("This gateway is not the active one: sessions"))

    def execute(self, statement: str) -> None:
        with self.app.app_context(), self.db.engine.begin() as connection:
            connection.execute(text(statement))


@pytest.fixture
def gateway(make_app: Any, paired: RealAgent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateway]:
    db = SQLAlchemy()
    uri = f"sqlite:///{tmp_path}/db"
    app = make_app(db=db, SQLALCHEMY_DATABASE_URI=uri, SESSION_TYPE="sqlalchemy", SESSION_SQLALCHEMY=db)
    db.init_app(app)
    flask_session.Session(app)
    app.add_url_rule("/login", "login", lambda: session.update(user=request.args["name"]) or "welcome")
    app.add_url_rule("/logout", "logout", lambda: session.clear() or "bye")
    app.add_url_rule("/me", "me", lambda: session.get("user", "nobody"))
    gateway = Gateway(app, db)
    monkeypatch.setattr(dropped_writes, "may_write", lambda _engine: gateway.active)
    monkeypatch.setattr("flask_session._utils.time", type("NoPause", (), {"sleep": lambda _s: None}))
    with app.app_context():
        engine = db.engine
    event.listen(engine, "before_cursor_execute", gateway.fence)
    yield gateway
    engine.dispose()


@pytest.mark.slow
def test_a_form_can_be_opened_and_sent_on_the_passive_gateway(gateway: Gateway) -> None:
    gateway.active = False
    client = gateway.app.test_client()
    page = client.get(f"{PREFIX}/")
    token = re.search(r'name="csrf_token"[^>]* value="([^"]+)"', page.text)
    assert page.status_code == 200
    assert token is not None
    assert client.post(f"{PREFIX}/failover", data={"csrf_token": token[1]}).status_code == 303


@pytest.mark.slow
def test_login_on_the_passive_gateway_is_saved_to_the_database_once_it_becomes_active(gateway: Gateway) -> None:
    gateway.active = False
    client = gateway.app.test_client()
    assert client.get("/login?name=anna").status_code == 200
    assert client.get("/me").text == "anna"
    gateway.active = True
    assert client.get("/me").text == "anna"
    assert client.get_cookie(PENDING) is None
    assert client.get("/me").text == "anna"


def test_existing_session_on_the_passive_gateway_sets_no_extra_cookie_and_retries_no_write(gateway: Gateway) -> None:
    client = gateway.app.test_client()
    client.get("/login?name=anna")
    gateway.active = False
    assert client.get("/me").text == "anna"
    gateway.refused.clear()
    assert client.get("/me").text == "anna"
    assert not gateway.refused
    assert client.get_cookie(PENDING) is None


def test_login_stored_in_the_database_can_still_be_revoked(gateway: Gateway) -> None:
    client = gateway.app.test_client()
    client.get("/login?name=anna")
    gateway.active = False
    client.get(f"{PREFIX}/")
    assert client.get_cookie(PENDING) is not None
    gateway.active = True
    gateway.execute("DELETE FROM sessions")
    assert client.get("/me").text == "nobody"


@pytest.mark.parametrize("then", ["takeover", "expiry"])
def test_logout_on_the_passive_gateway_persists(gateway: Gateway, then: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client = gateway.app.test_client()
    client.get("/login?name=anna")
    gateway.active = False
    client.get("/logout")
    assert client.get("/me").text == "nobody"
    if then == "takeover":
        gateway.active = True
    else:
        monkeypatch.setattr(sessions, "MAX_AGE_S", -1)
    assert client.get("/me").text == "nobody"
    assert client.get_cookie("session") is None
    assert client.get("/me").text == "nobody"


def test_an_expired_session_does_not_hinder_a_new_login(gateway: Gateway) -> None:
    client = gateway.app.test_client()
    client.get("/login?name=anna")
    gateway.execute("UPDATE sessions SET expiry = '2000-01-01 00:00:00.000000'")
    gateway.active = False
    assert client.get("/login?name=ben").status_code == 200
    assert client.get("/me").text == "ben"


@pytest.mark.parametrize("cookie", ["nonsense", "é", "of another key"])
def test_forged_cookie_logs_nobody_in(gateway: Gateway, cookie: str) -> None:
    gateway.active = False
    client = gateway.app.test_client()
    client.get("/login?name=anna")
    if cookie == "of another key":
        gateway.app.secret_key = "another"
    else:
        client.set_cookie(PENDING, cookie)
    assert client.get("/me").text == "nobody"
    assert client.get_cookie(PENDING) is None


def test_session_change_too_large_for_a_cookie_shows_the_refused_write_page(gateway: Gateway) -> None:
    gateway.active = False
    gateway.app.config["PROPAGATE_EXCEPTIONS"] = False
    assert gateway.app.test_client().get(f"/login?name={'a' * 4000}").status_code == 409


def test_the_host_app_still_sees_its_own_session_interface(gateway: Gateway, app: Flask) -> None:
    gateway.app.test_client().get("/me")
    assert isinstance(gateway.app.session_interface, flask_session.sqlalchemy.SqlAlchemySessionInterface)
    assert gateway.app.session_interface.client is gateway.db
    with app.app_context():
        assert type(app.session_interface) is SecureCookieSessionInterface


def test_agents_and_monitors_pass_the_hosts_hooks_and_leave_no_session(gateway: Gateway) -> None:
    seen = []
    gateway.app.before_request(lambda: seen.append(session.setdefault("language", "en")))
    client = gateway.app.test_client(use_cookies=False)
    for method, path in (("HEAD", "peer"), ("POST", "peer"), ("POST", "pair"), ("GET", "health"), ("GET", "metrics")):
        assert "Set-Cookie" not in client.open(f"{PREFIX}/{path}", method=method).headers
    client.get("/me")
    client.get("/me", headers={"User-Agent": sessions.GUEST_CHECK_AGENT})
    assert len(seen) == 7
    with gateway.app.app_context():
        assert gateway.db.session.scalar(text("SELECT count(*) FROM sessions")) == 1
