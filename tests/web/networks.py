"""Changes guest networks by page and by command."""

from __future__ import annotations

from typing import Any

from click.testing import Result
from flask import Flask
from flask.testing import FlaskClient

from .conftest import PREFIX, fetch_revision
from .fake_agent import FakeAgent
from .real_agent import RealAgent

PAGE = f"{PREFIX}/networks"


def run(app: Flask, *arguments: str, text: str = "") -> Result:
    return app.test_cli_runner().invoke(args=["cluster", "network", *arguments], input=text)


def stored_settings(agent: FakeAgent | RealAgent) -> dict[str, Any]:
    assert agent.settings is not None
    return agent.settings


def saved_settings(agent: FakeAgent | RealAgent) -> dict[str, Any]:
    assert agent.settings is not None
    return agent.settings


def add(client: FlaskClient, kind: str, revision: int | None = None, **typed: str) -> Any:
    data = {
        f"{kind}-base_revision": str(revision or fetch_revision(client)),
        **{f"{kind}-{name}": value for name, value in typed.items()},
    }
    return client.post(f"{PAGE}/add/{kind}", data=data)
