"""*What this pair promises*: the page, the command line, and REST."""

import json
from collections.abc import Callable

import pytest
from flask import Flask
from flask.testing import FlaskClient

from flask_hsmx_cluster.core.decision.bounds import Fault

from .conftest import PREFIX
from .real_agent import RealAgent

PAGE = f"{PREFIX}/promise"
REST = f"{PREFIX}/api/promise"


def fetch_guarantees(client: FlaskClient) -> dict[str, tuple[int | None, int | None]]:
    return {
        guarantee["fault"]: (guarantee["none_ms"], guarantee["two_ms"])
        for guarantee in client.get(REST).get_json()["promises"]
    }


def test_failover_guarantees_page_is_linked_and_lists_each_fault(client: FlaskClient, paired: RealAgent) -> None:
    assert f'href="{PAGE}"' in client.get(f"{PREFIX}/").get_data(as_text=True)
    text = client.get(PAGE).get_data(as_text=True)
    assert all(f'id="{fault.value}"' in text for fault in Fault)
    assert "a heartbeat every 100 ms and a lease of 2 s" in text
    assert text.count("until the fault ends") == 3
    assert "waits for the database" not in text
    assert "services and hooks" not in text


@pytest.mark.slow
def test_failover_guarantees_are_computed_from_the_cluster_settings(client: FlaskClient, editable: RealAgent) -> None:
    quick = fetch_guarantees(client)
    editable.save(advanced={**editable.settings["advanced"], "heartbeat_ms": 1000, "lease_s": 4})
    slow = fetch_guarantees(client)
    assert quick["power_off"][0] == 191
    assert slow["power_off"][0] == 1316
    assert slow["isolation"] == (0, None)
    assert slow["request"] == quick["request"]
    assert "a heartbeat every 1000 ms and a lease of 4 s" in client.get(PAGE).get_data(as_text=True)


def test_guaranteed_failover_times_include_waiting_for_the_database_and_services(
    client: FlaskClient, paired: RealAgent
) -> None:
    bare = fetch_guarantees(client)["power_off"][0]
    assert bare is not None
    paired.amend("status", services={"services": [], "hooks": [], "checks": [], "conntrack": None, "internet": None})
    assert fetch_guarantees(client)["power_off"][0] == bare + 1000


@pytest.mark.parametrize("required, power_off_ms, isolation_ms", [(False, 1191, 1000), (True, 5441, 0)])
def test_failover_guarantees_take_a_configured_arbiter_into_account(
    client: FlaskClient, paired: RealAgent, required: bool, power_off_ms: int, isolation_ms: int
) -> None:
    paired.amend("status", arbiter={"answers": True, "since_s": 60, "text": "", "word": None, "required": required})
    assert fetch_guarantees(client)["power_off"] == (power_off_ms, 0)
    assert fetch_guarantees(client)["isolation"] == (0, isolation_ms)
    text = client.get(PAGE).get_data(as_text=True)
    assert "an arbiter. A gateway that loses contact" in text
    assert "both gateways then serve" not in text
    assert "until the fault ends" not in text


def test_default_failover_guarantees_are_shown_outside_a_cluster(client: FlaskClient, standalone: RealAgent) -> None:
    assert "not in a cluster yet" in client.get(PAGE).get_data(as_text=True)
    assert client.get(REST).get_json()["formed"] is False


@pytest.mark.parametrize("path", [PAGE, REST])
def test_failover_guarantees_page_requires_the_view_permission(
    make_app: Callable[..., Flask], paired: RealAgent, path: str
) -> None:
    assert make_app(permission=lambda action: False).test_client().get(path).status_code == 403


def test_cli_prints_the_failover_guarantees(app: Flask, paired: RealAgent) -> None:
    run = app.test_cli_runner().invoke
    text = run(args=["cluster", "promise"]).output
    assert "heartbeats every 100 ms and a lease of 2 s" in text
    assert "! Every connection between the gateways fails, and both reach guests" in text
    assert "longest outage: 0.20 s; longest split-brain: none" in text
    assert len(json.loads(run(args=["cluster", "promise", "--json"]).output)["promises"]) == len(Fault)


@pytest.mark.slow
@pytest.mark.parametrize(
    "assumption",
    [
        "A port reports a lost carrier within 5 ms. On gigabit copper, add up to 0.75 s",
        "Add 5 s if only other ports have had guests",
        "Messages take at most 5 ms in each direction, and timers fire at most 2 ms late.",
    ],
)
def test_the_page_and_the_command_state_what_the_times_assume(app: Flask, paired: RealAgent, assumption: str) -> None:
    assert assumption in app.test_client().get(PAGE).get_data(as_text=True)
    assert assumption in app.test_cli_runner().invoke(args=["cluster", "promise"]).output


@pytest.mark.parametrize("peer", [None, {"role": "unknown"}], ids=["it has left", "it is off"])
def test_the_guarantees_say_that_nothing_can_take_over(
    client: FlaskClient, paired: RealAgent, peer: dict | None
) -> None:
    assert "nothing can take over" not in client.get(PAGE).text
    paired.amend("status", peer=peer)
    assert "nothing can take over" in client.get(PAGE).text
