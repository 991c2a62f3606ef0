"""Changes guest networks by page and by command."""

from typing import Any

from click.testing import Result
from flask import Flask
from flask.testing import FlaskClient

from .conftest import PREFIX, fetch_revision
from .real_agent import RealAgent

PAGE = f"{PREFIX}/networks"


def run(app: Flask, *arguments: str, text: str = "") -> Result:
    return app.test_cli_runner().invoke(args=["cluster", "network", *arguments], input=text)


def age_advertisements(agent: RealAgent) -> None:
    """Let each router advertisement have been sent for two hours."""
    ages = {"since_s": 7200.0, "last_s": 64.0}
    agent.amend(
        "status", router_advertisements=lambda status: [each | ages for each in status["router_advertisements"]]
    )


def add(client: FlaskClient, kind: str, revision: int | None = None, **typed: str) -> Any:
    data = {
        f"{kind}-base_revision": str(revision or fetch_revision(client)),
        **{f"{kind}-{name}": value for name, value in typed.items()},
    }
    return client.post(f"{PAGE}/add/{kind}", data=data)
