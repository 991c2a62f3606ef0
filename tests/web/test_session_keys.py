"""The agents warn of different values of ``SECRET_KEY``, which only the web apps know."""

import json
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster.core.node import session_keys
from flask_hsmx_cluster.core.node.readiness import ReadinessManager

from ..unit.gateways import World
from ..unit.node.proving_world import world
from .calls import TYPE
from .conftest import PREFIX

__all__ = ["world"]


@pytest.mark.parametrize(
    ("first", "second", "warns"),
    [
        ({}, {"SECRET_KEY": b"not a secret"}, False),
        ({}, {"SECRET_KEY": "new"}, True),
        ({}, {"SECRET_KEY": "new", "SESSION_COOKIE_NAME": "apart"}, False),
        ({}, {"SECRET_KEY": "new", "SECRET_KEY_FALLBACKS": ["not a secret"]}, True),
        ({"SECRET_KEY_FALLBACKS": ["new"]}, {"SECRET_KEY": "new", "SECRET_KEY_FALLBACKS": ["not a secret"]}, False),
    ],
)
def test_both_gateways_warn_while_a_failover_would_end_the_logins(
    make_app: Any, world: World, monkeypatch: pytest.MonkeyPatch, first: Any, second: Any, warns: bool
) -> None:
    monkeypatch.setattr(session_keys, "ASK_INTERVAL_S", 0.0)
    sent: list[str] = []

    def relay_a_message(app: Flask, agent: Any) -> None:
        def call(verb: str, **arguments: Any) -> Any:
            sent.append(json.dumps(arguments))
            return agent.control.dispatch(agent.control.read(verb, arguments)) or {}

        monkeypatch.setattr(app.extensions["hsmx_cluster"].client, "call", call)
        with monkeypatch.context() as patch:
            patch.setattr(agent.rpc, "answer", lambda message, address: message)
            with app.test_client().post(f"{PREFIX}/peer", data=b"sealed", content_type=TYPE) as answer:
                assert answer.data == b"sealed"

    def list_alarms(*configs: Any) -> list[list[str]]:
        agents = (world.a.agent, world.b.agent)
        for config, agent in zip(configs, agents, strict=True):
            relay_a_message(make_app(**config), agent)
        for agent in agents:
            agent.get(ReadinessManager).fetch_peer_readiness_checks()
        return [[alarm.key for alarm in agent.get(session_keys.SessionKeyMonitor).alarms()] for agent in agents]

    assert list_alarms(first, second) == [["secret_key"] * warns] * 2
    assert list_alarms(second, second) == [[], []]
    assert "not a secret" not in "".join(sent)
