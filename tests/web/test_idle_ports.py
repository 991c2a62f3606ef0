"""A port that never had guests gets a warning, and makes no guest offline. One that both lack bars nothing."""

from collections.abc import Iterator

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.core.health.idle_ports import list_proofs_for_guests
from flask_hsmx_cluster.status.nagios import Level, evaluate_status
from flask_hsmx_cluster.testing import SimulatedPair, site
from flask_hsmx_cluster.testing.machine.loader import load

from .conftest import PREFIX


@pytest.fixture
def firmware() -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="6.0")
    HSMXCluster(app, permission=lambda action: True)
    return app


@pytest.fixture
def pair(firmware: Flask, monkeypatch: pytest.MonkeyPatch) -> Iterator[SimulatedPair]:
    """A pair with a second guest port, lan1. Only lan0 has had guests."""
    monkeypatch.setitem(site.NETWORKS, "office", site.Network("lan1", "10.5.0.{}/24", False))
    with SimulatedPair(firmware) as pair:
        held = pair.a.call("settings")
        networks = [{"address": "10.6.0.1/24", "port": "lan1"}]
        pair.a.call("propose", settings={**held["settings"], "networks": networks}, base_revision=held["revision"])
        serve_guest(pair, "lan0")
        yield pair


def serve_guest(pair: SimulatedPair, port: str) -> None:
    event = load("core.decision.events").PortsServed(frozenset({port}))
    pair.active.inspector._call(lambda agent: agent.heartbeat.report_guests(event))
    pair.wait(20)


def switch_off(pair: SimulatedPair, link: str) -> list[dict]:
    pair.b.cut(link)
    pair.a.cut(link)
    pair.wait(12)
    return [gateway.status() for gateway in pair.gateways]


@pytest.mark.slow
def test_the_switch_of_an_idle_port_is_a_warning_on_both_gateways(pair: SimulatedPair) -> None:
    for status in switch_off(pair, "office"):
        assert (status["verdict"]["state"], status["verdict"]["alarm"]) == ("protected", "carrier_lan1")
        assert status["verdict"]["cause"].startswith("A switch seems to be off")
        assert {alarm["severity"] for alarm in status["alarms"]} == {"warning"}
        assert {proof["state"] for proof in list_proofs_for_guests(status)} <= {"proven", "untested"}
        assert evaluate_status(status)[0] is Level.WARNING


def test_an_idle_port_is_not_critical_before_its_alarm_either(pair: SimulatedPair) -> None:
    pair.b.cut("office")
    for _ in range(15):
        pair.wait(0.2)
        assert [evaluate_status(gateway.status())[0] for gateway in pair.gateways] == [Level.WARNING] * 2


@pytest.mark.slow
def test_both_gateways_say_why_the_role_stays_until_the_spares_app_is_back(
    firmware: Flask, pair: SimulatedPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    why = "No failover: the web app of gateway-b does not answer."
    with monkeypatch.context() as dead_app:
        dead_app.setattr(load("core.node.web_app").WebAppMonitor, "_ask_peer_app", lambda _: False)
        pair.a.cut("office")
        pair.wait(12)
        for gateway in pair.gateways:
            assert gateway.status()["active"]["why_stays"] == why
            with gateway.serve():
                assert why in firmware.test_client().get(f"{PREFIX}/").text
                assert why in firmware.test_cli_runner().invoke(args=["cluster", "status"]).output
    pair.wait_until(lambda: pair.active is pair.b)
    assert pair.b.status()["active"]["why_stays"] == ""


@pytest.mark.slow
def test_all_guests_are_offline_if_only_an_idle_port_is_left(pair: SimulatedPair) -> None:
    assert {status["verdict"]["state"] for status in switch_off(pair, "lan")} == {"offline"}


@pytest.mark.slow
def test_both_gateways_remember_a_ports_first_guest_through_a_blackout(pair: SimulatedPair) -> None:
    serve_guest(pair, "lan1")
    pair.b.power_off()
    pair.a.power_off()
    pair.b.power_on()
    assert pair.b.status()["guest_path"]["ever_served"] == ["lan0", "lan1"]
    pair.a.power_on()
    pair.wait_until_ready()
    for status in switch_off(pair, "office"):
        assert status["verdict"]["state"] == "partly_offline"
        assert evaluate_status(status)[0] is Level.CRITICAL


@pytest.mark.slow
def test_a_closed_wing_bars_neither_failover_nor_maintenance(pair: SimulatedPair) -> None:
    serve_guest(pair, "lan1")
    assert all(status["readiness"]["ready"] for status in switch_off(pair, "office"))
    pair.a.call("failover")
    pair.wait(30)
    assert pair.active is pair.b
    pair.b.call("maintenance", on=True)
    pair.wait(30)
    assert pair.active is pair.a


@pytest.mark.slow
def test_a_closed_wing_bars_no_failback(pair: SimulatedPair) -> None:
    _, spare = switch_off(pair, "office")
    held = pair.a.call("settings")
    advanced = {**held["settings"]["advanced"], "preferred": spare["node"]["id"], "preferred_delay_min": 1}
    pair.a.call("propose", settings={**held["settings"], "advanced": advanced}, base_revision=held["revision"])
    pair.wait(80)
    assert pair.active is pair.b


@pytest.mark.slow
@pytest.mark.parametrize("on_both", [True, False], ids=["closed wing", "only the spare"])
def test_a_dead_app_moves_the_role_unless_guests_would_lose_a_port(
    pair: SimulatedPair, monkeypatch: pytest.MonkeyPatch, on_both: bool
) -> None:
    serve_guest(pair, "lan1")
    for gateway in (pair.b, pair.a)[: 1 + on_both]:
        gateway.cut("office")
    monitor = load("core.node.web_app").WebAppMonitor
    monkeypatch.setattr(monitor, "_fails_guests", lambda self: self._config.node_name == "gateway-a")
    pair.wait(30)
    assert pair.active is (pair.b if on_both else pair.a)


@pytest.mark.slow
@pytest.mark.parametrize("on_both", [True, False], ids=["closed wing", "only the spare"])
def test_an_unused_network_can_be_removed_as_the_remedy_says(
    firmware: Flask, pair: SimulatedPair, on_both: bool
) -> None:
    for gateway in (pair.b, pair.a)[: 1 + on_both]:
        gateway.cut("office")
    pair.wait(12)
    for status in (gateway.status() for gateway in pair.gateways):
        assert status["readiness"]["ready"] is on_both
        for advice in (status["verdict"], *(alarm for alarm in status["alarms"] if "carrier" in alarm["key"])):
            assert "`flask cluster network remove`" in advice["remedy"]
    with pair.a.serve():
        result = firmware.test_cli_runner().invoke(args=["cluster", "network", "remove", "10.6.0.1"])
    assert result.exit_code == 0, result.output
    pair.wait(30)
    assert [gateway.status()["alarms"] for gateway in pair.gateways] == [[], []]
