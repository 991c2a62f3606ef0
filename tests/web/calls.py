"""Calls the app as its clients do."""

from typing import Any

from click.testing import Result
from flask import Flask
from flask.testing import FlaskClient

from .conftest import PREFIX, REDIRECT

HEADERS = {"X-HSMX-Cluster": "1"}
TYPE = "application/octet-stream"


def post(client: Any, path: str, **body: Any) -> Any:
    return client.post(f"{PREFIX}/api/{path}", json=body, headers=HEADERS)


def run(app: Flask, *arguments: str) -> Result:
    return app.test_cli_runner().invoke(args=["cluster", *arguments])


def log_in(app: Flask, user: str) -> FlaskClient:
    client = app.test_client()
    assert client.post("/login", data={"user": user, "password": user}).status_code == REDIRECT
    return client


def is_peer_request_answered(app: Flask) -> bool:
    """Return whether the app answers a peer request whose Host header is an IP address."""
    answer = app.test_client().post(
        f"{PREFIX}/peer", data=b"x" * 2000, content_type="application/octet-stream", base_url="http://192.168.254.1"
    )
    return (answer.status_code, answer.data) == (200, b"answer to " + b"x" * 2000)
