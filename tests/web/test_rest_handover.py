"""REST requests that take away the address to which they were sent."""

import json
import socket
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.control import VERBS
from flask_hsmx_cluster.core.web import handover, reached_address
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.status import rest as status_rest

from .calls import HEADERS
from .conftest import PREFIX
from .real_agent import Json, RealAgent
from .replies import make_cluster_settings, make_unready_status, proof

VIRTUAL_IP = "10.0.0.100"


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(handover, "ACTION_DELAY_S", 0)
    monkeypatch.setattr(status_rest, "READY_POLL_INTERVAL_S", 0)


def list_changing_calls(agent: RealAgent) -> list[str]:
    return [verb for verb, arguments in agent.calls if VERBS[verb].changes and not arguments.get("dry_run")]


def send(client: Any, agent: RealAgent, path: str, body: Json, host: str = VIRTUAL_IP, **options: Any) -> int:
    """Post a request and return its status. A 202 response must be sent before the action runs."""
    options = {"json": body, "headers": HEADERS, "base_url": f"http://{host}", "buffered": False, **options}
    with client.post(f"{PREFIX}/api/{path}", **options) as answer:
        if answer.status_code == 202:
            first_chunk = next(iter(answer.response))
            assert json.loads(first_chunk) == {"accepted": True}
            assert len(first_chunk) == answer.content_length
            assert list_changing_calls(agent) == []
        list(answer.response)
        return int(answer.status_code)


@pytest.mark.parametrize(("path", "body"), [("failover", {}), ("maintenance", {"on": True}), ("leave", {})])
@pytest.mark.parametrize(("host", "status"), [(VIRTUAL_IP, 202), ("10.0.0.1", 200)])
def test_reply_is_sent_before_the_failover_only_if_the_request_came_to_the_virtual_ip(
    client: Any, obliging: RealAgent, path: str, body: Json, host: str, status: int
) -> None:
    assert send(client, obliging, path, body, host) == status
    assert list_changing_calls(obliging) == [path]


def test_failover_refused_after_the_http_reply_was_sent_is_recorded_as_an_event(
    client: Any, obliging: RealAgent
) -> None:
    obliging.dictate(failover=RequestRefused("The last write is not confirmed.", "Try again."), record_refusal={})
    assert send(client, obliging, "failover", {}) == 202
    assert obliging.calls[-1] == ("record_refusal", {"why": "The last write is not confirmed.", "remedy": "Try again."})


def test_reply_sent_before_the_action_runs_lists_the_ignored_json_keys(client: Any, paired: RealAgent) -> None:
    paired.dictate(propose=lambda **_arguments: {"revision": 1, "moves": {VIRTUAL_IP: ""}})
    body = {"settings": {**make_cluster_settings(), "site": "Ghent"}, "base_revision": 1}
    answer = client.post(f"{PREFIX}/api/settings", json=body, headers=HEADERS, base_url=f"http://{VIRTUAL_IP}")
    assert answer.json == {"accepted": True, "ignored_keys": ["settings.site"]}


@pytest.mark.slow
def test_request_sent_to_an_ip_alias_is_answered_before_the_alias_moves(client: Any, editable: RealAgent) -> None:
    editable.save(aliases=[{"address": "2001:db8::9/64", "port": "lan0"}])
    assert send(client, editable, "failover", {}, "[2001:db8::9]:8080") == 202


@pytest.mark.parametrize("body", [{"on": False}, {"on": True, "duration_s": 1}])
def test_request_that_moves_no_ip_address_waits_for_the_agents_reply(
    client: Any, editable: RealAgent, body: Json
) -> None:
    assert send(client, editable, "maintenance", body) != 202


def test_a_failover_without_a_peer_is_refused(client: Any, alone: RealAgent) -> None:
    assert send(client, alone, "failover", {"force": True}) == 409


def test_failover_of_a_cluster_that_is_not_ready_requires_the_force_option(
    client: Any, obliging: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status_rest, "READY_TIMEOUT_S", 0)
    obliging.amend("status", readiness=make_unready_status(proof("data", "Data", "failed", "The data is behind.")))
    assert send(client, obliging, "failover", {}) == 409
    assert list_changing_calls(obliging) == []
    assert send(client, obliging, "failover", {"force": True}) == 202


def test_failover_request_waits_for_the_readiness_checks(
    client: Any, obliging: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(status_rest, "READY_TIMEOUT_S", 120)
    ready = obliging.status()
    statuses = [{**ready, "readiness": make_unready_status(proof("data", "Data", "unknown", "Not checked yet."))}] * 2
    obliging.dictate(status=lambda: statuses.pop() if statuses else ready)
    assert send(client, obliging, "failover", {}) == 202
    assert statuses == []


@pytest.mark.parametrize(("moves", "status"), [({VIRTUAL_IP: "10.0.0.101"}, 202), ({"10.0.0.99": ""}, 200)])
def test_reply_is_sent_before_saving_settings_that_remove_the_address_the_client_uses(
    client: Any, paired: RealAgent, moves: Json, status: int
) -> None:
    paired.dictate(propose=lambda **_arguments: {"revision": 1, "moves": moves})
    assert send(client, paired, "settings", {"settings": make_cluster_settings(), "base_revision": 1}) == status
    assert list_changing_calls(paired) == ["propose"]


@pytest.mark.slow
@pytest.mark.parametrize(("caller", "status"), [("10.0.0.7", 202), ("10.0.0.8", 200)])
def test_request_by_hostname_behind_a_proxy_is_mapped_to_the_ip_the_client_connected_to(
    client: Any, editable: RealAgent, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caller: str, status: int
) -> None:
    def endpoint(address: str) -> str:
        return f"{socket.htonl(int.from_bytes(socket.inet_aton(address))):08X}:0050"

    (tmp_path / "tcp").write_text(
        "sl local_address rem_address st\n"
        f"0: {endpoint(VIRTUAL_IP)} {endpoint('10.0.0.7')} 01 0\n"
        f"1: {endpoint(VIRTUAL_IP)} {endpoint('10.0.0.8')} 06 0\n"
        f"2: {endpoint('10.0.0.1')} {endpoint('10.0.0.8')} 01 0\n"
    )
    monkeypatch.setattr(reached_address, "TCP_TABLES", (tmp_path / "tcp", tmp_path / "no-ipv6"))
    headers = {**HEADERS, "X-Forwarded-For": caller}
    assert send(client, editable, "failover", {}, "gateway.example", headers=headers) == status
