"""The passive gateway learns from the active one since when and why it serves."""

from __future__ import annotations

from typing import Any

import pytest

from flask_hsmx_cluster.core.node import active_gateway
from flask_hsmx_cluster.core.node.active_gateway import ActiveGateway
from flask_hsmx_cluster.core.node.peer import UnreadableReply
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.errors import RequestRefused

ACTIVE = {"id": "b", "name": "gateway-b", "role": "active", "term": 7, "since_s": 600.0, "why": "it was asked"}
PASSIVE = {"id": "a", "name": "gateway-a", "role": "passive", "term": 6, "since_s": 5.0, "why": "has just started"}


class FakePeerRPC:
    """Answers each request with what ``handler`` returns, checked as the other gateway's reply is."""

    requests = 0

    def send(self, request: Any) -> Any:
        self.requests += 1
        try:
            return request.read_reply(write(self.handler()))
        except ValueError:
            raise UnreadableReply from None


@pytest.fixture
def wire(monkeypatch: Any) -> Any:
    monkeypatch.setattr(active_gateway, "FIRST_REPLY_TIMEOUT_S", 60)
    monkeypatch.setattr(active_gateway, "boot_time_s", lambda: 1000.0)
    return FakePeerRPC()


def test_both_gateways_name_the_same_active_gateway_and_ask_the_peer_once_per_role_change(wire: Any) -> None:
    node = dict(ACTIVE)
    passive = ActiveGateway(wire, dict)
    active = ActiveGateway(wire, lambda: {"node": node})
    wire.handler = active.get_active_term
    expected = {"id": "b", "name": "gateway-b", "since_s": 600.0, "why": "it was asked"}
    assert active.status(node, PASSIVE) == passive.status(PASSIVE, node) == passive.status(PASSIVE, node) == expected
    assert wire.requests == 1
    node |= {"term": 9, "since_s": 1.0, "why": "it was preferred"}
    assert passive.status(PASSIVE, node) == active.status(node, PASSIVE) != expected


def refuse() -> None:
    raise RequestRefused("The other gateway does not understand the request.")


@pytest.mark.parametrize("answer", [None, {}, {"term": 6}, {"since_s": -1}, {"why": "x" * 501}, {"why": 5}])
def test_status_has_only_the_active_gateways_name_if_the_peer_is_old_or_replies_badly(wire: Any, answer: Any) -> None:
    passive = ActiveGateway(wire, dict)
    good = {"term": 7, "since_s": 1.0, "why": "it was asked"}
    wire.handler = refuse if answer is None else lambda: answer and good | answer
    for _ in range(2):
        assert passive.status(PASSIVE, ACTIVE) == {"id": "b", "name": "gateway-b", "since_s": None, "why": ""}
    assert wire.requests == 1


def test_status_names_no_active_gateway_if_none_is_known(wire: Any) -> None:
    gateway = ActiveGateway(wire, dict)
    assert gateway.status(PASSIVE, None) is gateway.status(PASSIVE, ACTIVE | {"role": "unknown"}) is None
