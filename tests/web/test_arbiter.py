"""What page, command line and metrics say of an arbiter."""

from typing import Any

import pytest
from flask import Flask
from flask.testing import FlaskClient

from .conftest import PREFIX
from .real_agent import RealAgent

TOLD = {"required": False, "answers": True, "since_s": 7300.0, "text": "", "word": None}
CASES = [
    ({}, "✓ Arbiter: reachable for 2 h 1 min; it is used only if the gateways lose contact."),
    ({"word": "granted"}, "! Arbiter: No heartbeats arrive from gateway-b. The arbiter lets this gateway serve."),
    (
        {"word": "denied"},
        "! Arbiter: No heartbeats arrive from gateway-b. The arbiter lets gateway-b serve instead of this gateway.",
    ),
    (
        {"answers": False, "text": "192.0.2.7:2379 cannot be reached"},
        "! Arbiter: has not answered for 2 h 1 min (192.0.2.7:2379 cannot be reached). This has no effect while the "
        "gateways are in contact.",
    ),
    (
        {"answers": False, "required": True, "text": "<b>"},
        "✕ Arbiter: has not answered for 2 h 1 min (<b>). If the gateways lose contact now, neither serves guests.",
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(("arbiter", "line"), CASES)
def test_the_status_shows_each_arbiter_state_in_one_line(
    app: Flask, client: FlaskClient, paired: RealAgent, arbiter: dict[str, Any], line: str
) -> None:
    arbiter = {**TOLD, **arbiter}
    paired.amend("status", arbiter=arbiter)
    printed = app.test_cli_runner().invoke(args=["cluster", "status"]).output
    sign, _, text = line.partition(" Arbiter: ")
    assert f"Arbiter        {sign} {text}" in printed.splitlines()
    page = client.get(f"{PREFIX}/").text
    assert f'aria-hidden="true">{sign}</span> <strong>Arbiter:</strong>' in page
    assert text.replace("<b>", "&lt;b&gt;") in page
    answers = int(arbiter["answers"])
    granted = int(arbiter["word"] == "granted")
    metrics = client.get(f"{PREFIX}/metrics").text.splitlines()
    assert f"hsmx_cluster_arbiter_answers {answers}" in metrics
    assert f"hsmx_cluster_arbiter_granted {granted}" in metrics
    assert client.get(f"{PREFIX}/api/status").get_json()["arbiter"] == arbiter


def test_the_status_omits_an_unconfigured_arbiter(app: Flask, client: FlaskClient, paired: RealAgent) -> None:
    assert "rbiter" not in app.test_cli_runner().invoke(args=["cluster", "status"]).output
    assert "rbiter" not in client.get(f"{PREFIX}/").text
    assert "arbiter" not in client.get(f"{PREFIX}/metrics").text
