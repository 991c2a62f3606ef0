"""If traffic stops when a link fails, the verdict must not say that guests are online."""

from collections.abc import Iterator

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.core.web.live import hash_status
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.status.nagios import Level, evaluate_status
from flask_hsmx_cluster.status.text import describe_last_served
from flask_hsmx_cluster.testing import SimulatedPair
from flask_hsmx_cluster.testing.machine.loader import load

from .conftest import PREFIX


@pytest.fixture
def firmware() -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="6.0")
    HSMXCluster(app, permission=lambda action: True)
    return app


@pytest.fixture
def pair(firmware: Flask) -> Iterator[SimulatedPair]:
    """A pair that has just served a guest."""
    with SimulatedPair(firmware) as pair:
        report_traffic(pair, served=True)
        yield pair


def report_traffic(pair: SimulatedPair, **counts: int) -> None:
    traffic = load("core.decision.model").Traffic("lan0", **counts)
    event = load("core.decision.events").TrafficObserved((traffic,), False)
    pair.active.inspector._call(lambda agent: agent.heartbeat.report_guests(event))
    pair.wait(0.5)


def read_states(pair: SimulatedPair, after_s: float = 7) -> set[str]:
    pair.wait(after_s)
    return {gateway.status()["verdict"]["state"] for gateway in pair.gateways if gateway.is_on}


def read_levels(pair: SimulatedPair) -> set[Level]:
    return {evaluate_status(gateway.status())[0] for gateway in pair.gateways if gateway.is_on}


def reload_agents(pair: SimulatedPair) -> None:
    for gateway in pair.gateways:
        gateway.call("restart")
        read_states(pair, 9)


@pytest.mark.slow
def test_neither_gateway_can_tell_behind_a_hung_switch_until_a_guest_is_served(pair: SimulatedPair) -> None:
    read_states(pair, 0)
    pair.cut("lan")
    for level in [Level.WARNING] * 5 + [Level.CRITICAL]:
        assert (read_states(pair), read_levels(pair)) == ({"unknown"}, {level})
    reload_agents(pair)
    assert (read_states(pair), read_levels(pair)) == ({"unknown"}, {Level.CRITICAL})
    assert "fallen silent" in pair.passive.status()["verdict"]["cause"]
    report_traffic(pair, served=True)
    assert read_states(pair) == {"unprotected"}
    with pytest.raises(RequestRefused, match="Heartbeats over lan0"):
        pair.active.call("failover")

    assert "reboot both" in pair.active.status()["verdict"]["remedy"]
    for switch in (pair.b.power_off, pair.a.power_off, pair.a.power_on, pair.b.power_on):
        switch()
    assert read_states(pair) == {"protected"}


@pytest.mark.slow
def test_a_reload_is_never_critical_and_sends_nothing(
    firmware: Flask, pair: SimulatedPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    queued = []
    monkeypatch.setattr(load("notify.policy").TargetState, "_enqueue", lambda _, notice, _now: queued.append(notice))
    with pair.a.serve():
        firmware.test_cli_runner().invoke(args=["cluster", "notify", "add", "syslog", "log", "--address", "127.0.0.1"])
    read_states(pair)
    for gateway in pair.gateways:
        gateway.call("restart")
        pair.wait(0.4)  # nobody answers there meanwhile
        for _ in range(14):
            pair.wait(0.4)
            assert Level.CRITICAL not in read_levels(pair)
    assert (read_states(pair), queued) == ({"protected"}, [])
    pair.b.power_off()
    assert read_levels(pair) == {Level.CRITICAL}
    pair.wait_until(lambda: queued)


@pytest.mark.slow
def test_a_takeover_is_not_called_online_until_a_guest_is_served(pair: SimulatedPair) -> None:
    read_states(pair)
    pair.a.power_off()
    assert read_states(pair) == {"unknown"}
    report_traffic(pair, served=True)
    assert read_states(pair, 30) == {"unprotected"}


@pytest.mark.slow
def test_a_trial_is_not_called_online_until_a_guest_is_served(pair: SimulatedPair) -> None:
    for _ in range(60):
        report_traffic(pair, trying=3, unanswered=3, in_site_outage=True)
        if pair.active is pair.b:
            break
    assert read_states(pair, 0) == read_states(pair) == {"unknown"}
    assert all("trial" in gateway.status()["node"]["why"] for gateway in pair.gateways)
    report_traffic(pair, served=True)
    assert read_states(pair) == {"protected"}


def restart_modem(pair: SimulatedPair, seconds: float = 5, lag_of_a_s: float = 0) -> None:
    for gateway in pair.gateways:
        gateway.cut("wan")
    assert read_states(pair, seconds) == {"offline"}
    pair.b.restore("wan")
    pair.wait(lag_of_a_s)
    pair.a.restore("wan")


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "lag_of_a_s"), [(5, 0), (90, 0), (5, 10)])
def test_a_modems_carrier_is_not_called_online_until_a_guest_is_served(
    pair: SimulatedPair, seconds: float, lag_of_a_s: float
) -> None:
    read_states(pair)
    restart_modem(pair, seconds, lag_of_a_s)
    for _ in range(15):
        assert read_states(pair, 1) == {"unknown"}
    report_traffic(pair, served=True)
    assert read_states(pair) == {"protected"}


@pytest.mark.slow
@pytest.mark.parametrize(("before_s", "after_s"), [(0, 70), (70, 7)])
def test_an_empty_hotel_is_online_after_a_modems_restart(pair: SimulatedPair, before_s: float, after_s: float) -> None:
    pair.wait(before_s)
    restart_modem(pair)
    assert read_states(pair, after_s) == {"protected"}


def test_the_spares_cable_explains_no_silence(pair: SimulatedPair) -> None:
    pair.b.cut("lan")
    assert read_states(pair) == {"unprotected"}


@pytest.mark.slow
def test_an_empty_hotel_is_healthy_and_says_when_a_guest_was_last_served(firmware: Flask, pair: SimulatedPair) -> None:
    busy = pair.a.status()
    assert describe_last_served(busy) == ("A guest was last served just now.", None)
    pair.wait(60)
    assert hash_status(pair.a.status()) != hash_status(busy), "an open page must notice it"
    pair.fail_over()
    assert read_states(pair) == {"protected"}
    for gateway in pair.gateways:
        assert evaluate_status(gateway.status())[0] is Level.OK
        with gateway.serve():
            assert "A guest was last served <span data-age=" in firmware.test_client().get(f"{PREFIX}/").text
    pair.cut("lan")
    reload_agents(pair)
    assert (read_states(pair, 30), read_levels(pair)) == ({"unprotected"}, {Level.WARNING})
