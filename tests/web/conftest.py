"""A Flask app with the extension, and a simulated or a fake agent behind it. No network, no root, no PostgreSQL."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from click.testing import Result
from flask import Flask
from flask.testing import FlaskClient
from jinja2 import FileSystemBytecodeCache, StrictUndefined

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.control import VERBS

from .control_socket import listen
from .fake_agent import FakeAgent
from .real_agent import RealAgent

PREFIX = "/network/cluster"
#: The default status of a redirect, which Flask 3.2 changes from 302 to 303.
REDIRECT = Flask(__name__).redirect("/").status_code


@pytest.fixture
def socket_path(tmp_path: Path) -> Path:
    return tmp_path / "agent.sock"


def _extend_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine a test may stand still for seconds."""
    for name, verb in VERBS.items():
        monkeypatch.setitem(VERBS, name, replace(verb, timeout_s=120))


@pytest.fixture(scope="session")
def untouched_agents() -> Iterator[dict[bool, RealAgent]]:
    """The agents that tests have only read, by whether their pair is formed."""
    agents: dict[bool, RealAgent] = {}
    yield agents
    for agent in agents.values():
        agent.close()


def _lend_agent(untouched: dict[bool, RealAgent], path: Path, formed: bool) -> Iterator[RealAgent]:
    agent = untouched.pop(formed, None) or RealAgent(formed)
    agent.calls.clear()
    with listen(path, agent.answer):
        yield agent
    if agent.is_untouched:
        untouched[formed] = agent
    else:
        agent.close()


@pytest.fixture
def standalone(
    untouched_agents: dict[bool, RealAgent], socket_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[RealAgent]:
    """The real agent of a gateway that is in no cluster."""
    _extend_timeouts(monkeypatch)
    yield from _lend_agent(untouched_agents, socket_path, formed=False)


@pytest.fixture
def paired(
    untouched_agents: dict[bool, RealAgent], socket_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[RealAgent]:
    """The real agent of the active gateway of a ready pair."""
    _extend_timeouts(monkeypatch)
    yield from _lend_agent(untouched_agents, socket_path, formed=True)


@pytest.fixture
def agent(socket_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAgent]:
    _extend_timeouts(monkeypatch)
    with FakeAgent().listening(socket_path) as agent:
        yield agent


@pytest.fixture
def formed(agent: FakeAgent) -> FakeAgent:
    agent.form()
    return agent


@pytest.fixture(scope="session")
def compiled(tmp_path_factory: pytest.TempPathFactory) -> FileSystemBytecodeCache:
    """Return a template bytecode cache that all tests share, since each test creates its own app."""
    return FileSystemBytecodeCache(str(tmp_path_factory.mktemp("templates")))


@pytest.fixture
def make_app(tmp_path: Path, compiled: FileSystemBytecodeCache) -> Callable[..., Flask]:
    """Return an app factory. Upper-case keywords are config keys; the others are passed to the extension."""

    def make(**options: Any) -> Flask:
        app = Flask("firmware")
        # Some host apps use StrictUndefined, so every page test runs with it.
        app.jinja_options = {"bytecode_cache": compiled, "undefined": StrictUndefined}
        app.config.update(
            SECRET_KEY="not a secret",
            TESTING=True,
            HSMX_CLUSTER_STATE_DIR=str(tmp_path),
            HSMX_CLUSTER_FIRMWARE_VERSION="5.2.03",
            HSMX_CLUSTER_NETWORK_SETTINGS_URL="/network/settings",
        )
        app.config.update({key: options.pop(key) for key in list(options) if key.isupper()})
        options.setdefault("permission", lambda action: True)
        HSMXCluster(app, **options)
        return app

    return make


@pytest.fixture
def app(make_app: Callable[..., Flask]) -> Flask:
    return make_app(WTF_CSRF_ENABLED=False)


@pytest.fixture
def client(app: Flask) -> FlaskClient:
    return app.test_client()


@pytest.fixture
def run(app: Flask) -> Callable[..., Result]:
    """Return a function that runs ``flask cluster ...`` and asserts its exit code."""

    def run(*arguments: str, code: int = 0) -> Result:
        result = app.test_cli_runner().invoke(args=["cluster", *arguments])
        assert result.exit_code == code, result.output
        return result

    return run
