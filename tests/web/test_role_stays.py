"""A waiting app and a passing failure of a health check move nothing, and both gateways say what is wrong."""

from collections import Counter
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.testing import SimulatedPair
from flask_hsmx_cluster.testing.gateway import serving
from flask_hsmx_cluster.testing.machine.loader import load


@pytest.fixture
def failures() -> Counter[str]:
    """How many more runs of the health check fail on each gateway."""
    return Counter()


@pytest.fixture
def pair(failures: Counter[str]) -> Iterator[SimulatedPair]:
    def check_card() -> bool:
        failures[serving.get().name] -= 1
        return failures[serving.get().name] < 0

    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="6.0")
    HSMXCluster(app, permission=lambda action: True).health_check("card", check_card, every_s=8, moves_role=True)
    with SimulatedPair(app, call_peer_hooks=True) as pair:
        yield pair


def test_only_a_lasting_failure_of_one_gateway_moves_the_role(pair: SimulatedPair, failures: Counter[str]) -> None:
    term = pair.a.status()["node"]["term"]
    failures["gateway-a"] = 1
    pair.wait_until(lambda: failures["gateway-a"] == 0)
    pair.wait(5)
    assert failures["gateway-a"] == -1, "the check was repeated early"
    failures["gateway-a"] = 100
    pair.wait_until(lambda: failures["gateway-a"] < 100)
    failures["gateway-b"] = 100
    pair.wait(15)
    assert (pair.active, pair.a.status()["node"]["term"]) == (pair.a, term)
    failures["gateway-b"] = 0
    pair.wait_until(lambda: pair.active is pair.b)


@pytest.mark.slow
def test_both_gateways_say_that_a_second_wait_needs_the_operator(pair: SimulatedPair) -> None:
    def block_app(agent) -> None:
        web_app = load("core.node.web_app")
        monitor = agent.get(web_app.WebAppMonitor)
        monitor._left_wait_at = web_app.boot_time_s()
        # A simulated pair sends direct requests through the app too. They must not count as its answers.
        monitor._rpc = SimpleNamespace(peer=agent.rpc.peer, relayed_at=agent.rpc.relayed_at)
        monitor._pending[monitor._answered_on].append(object())
        monitor._probe = lambda address, *_: address != monitor._answered_on

    def pass_only_direct_requests(agent) -> None:
        def transmit(target, sealed, timeout_s, kind, deliver=agent.rpc._transmit):
            if not kind.is_direct:
                raise load("errors").PeerUnavailable("no answer in time")
            return deliver(target, sealed, timeout_s, kind)

        agent.rpc._transmit = transmit

    pair.wait(6)
    pair.a.inspector._call(block_app)
    pair.b.inspector._call(pass_only_direct_requests)
    pair.b.status()  # asks for a report now
    pair.wait(24)
    assert {gateway.status()["verdict"]["state"] for gateway in pair.gateways} == {"unknown"}
    pair.wait(20)
    for status in (gateway.status() for gateway in pair.gateways):
        assert status["verdict"]["state"] == "partly_offline"
        assert "database lock" in status["verdict"]["remedy"]
        assert "in the last hour" in status["active"]["why_stays"]
    (event,) = (each for each in pair.a.call("events")["events"] if each["kind"] == "role_stays")
    assert (event["severity"], event["text"]) == ("critical", status["active"]["why_stays"])
    pair.a.call("failover")
    assert pair.active is pair.b
