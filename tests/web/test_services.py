"""What the page and the command line say of services and hooks."""

import json
import re
from html import unescape
from typing import Any

import pytest
from flask import Flask

from .conftest import PREFIX
from .real_agent import Json, RealAgent


def service(**changes: Any) -> Json:
    return {
        "name": "dhcp",
        "runs_on": "active",
        "when": "after",
        "wanted": True,
        "runs": True,
        "state": "runs",
        "since_s": 61.0,
        "restarts": 0,
        "problem": "",
        **changes,
    }


def hook(**changes: Any) -> Json:
    return {
        "name": "tell",
        "step": "after_active",
        "order": 0,
        "limit_s": 1.0,
        "state": "done",
        "called_s": 5.0,
        "took_ms": 12.0,
        "problem": "",
        **changes,
    }


def check(**changes: Any) -> Json:
    return {
        "name": "card",
        "moves_role": True,
        "every_s": 5.0,
        "state": "good",
        "problem": "",
        "checked_s": 3.0,
        **changes,
    }


def services_status(
    *services: Json, hooks: tuple[Json, ...] = (), checks: tuple[Json, ...] = (), problem: str = "", remedy: str = ""
) -> Json:
    return {
        "problem": problem,
        "remedy": remedy,
        "stage": "after_active",
        "services": list(services),
        "hooks": list(hooks),
        "hooks_ready": True,
        "checks": list(checks),
    }


STATES: dict[str, tuple[Json, str, str]] = {
    "in order": (services_status(service(), hooks=(hook(),)), "ok", "running for 1 min 1 s; runs on the active"),
    "on both": (services_status(service(runs_on="both")), "ok", "on both gateways"),
    "stands by": (
        services_status(service(wanted=False, runs=False, state="stopped")),
        "ok",
        "stopped; runs on the active",
    ),
    "is started": (services_status(service(runs=False, state="changes")), "info", "starting"),
    "is stopped": (services_status(service(wanted=False, state="changes")), "info", "stopping"),
    "fails": (
        services_status(service(runs=False, state="failed", problem="it <ended>.")),
        "bad",
        "not running: it <ended>.",
    ),
    "does not stop": (
        services_status(service(wanted=False, state="failed", problem="it hangs.")),
        "bad",
        "although this gateway",
    ),
    "dies again and again": (services_status(service(restarts=3, problem="it has ended.")), "bad", "Restarted 3 times"),
    "hook failed": (
        services_status(service(), hooks=(hook(state="failed", problem="no disk."),)),
        "warn",
        "failed 5 s ago: no",
    ),
    "not called": (
        services_status(hooks=(hook(state="not_called", called_s=None, took_ms=None),)),
        "ok",
        "not called yet",
    ),
    "check": (services_status(checks=(check(),)), "ok", "passed 3 s ago"),
    "check unknown": (services_status(checks=(check(state="unknown", checked_s=None),)), "ok", "not run yet"),
    "check that moves": (
        services_status(checks=(check(state="bad", problem="it is out."),)),
        "bad",
        "failed 3 s ago: it is out.",
    ),
    "check that tells": (services_status(checks=(check(state="bad", moves_role=False),)), "warn", "failed 3 s ago"),
    "problem": (
        services_status(problem="The process does not run.", remedy="See the log."),
        "bad",
        "The process does not run.",
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize("state", STATES)
def test_each_service_state_has_an_icon_and_a_description(
    client: Any, app: Flask, paired: RealAgent, state: str
) -> None:
    section, kind, text = STATES[state]
    paired.amend("status", services=section)
    part = client.get(PREFIX + "/status.json?parts=1").json["parts"]["services"]
    assert text in unescape(re.sub("<.*?>", "", part))
    assert f"hsmx-message hsmx-{kind}" in part
    assert ("hsmx-brief" in part) == (kind == "ok")
    assert "<ended>" not in part
    assert text in unescape(re.sub("<.*?>", "", client.get(PREFIX + "/").text))
    assert text in app.test_cli_runner().invoke(args=["cluster", "services"]).output
    assert "\nServices  " in app.test_cli_runner().invoke(args=["cluster", "status"]).output


def test_the_services_section_is_omitted_without_services(client: Any, app: Flask, paired: RealAgent) -> None:
    assert "hsmx-services" not in client.get(PREFIX + "/").text
    assert "declares no services" in app.test_cli_runner().invoke(args=["cluster", "services"]).output


def test_the_services_status_is_available_as_json(app: Flask, paired: RealAgent) -> None:
    paired.amend("status", services=services_status(service()))
    done = app.test_cli_runner().invoke(args=["cluster", "services", "--json"])
    assert json.loads(done.output) == services_status(service())
