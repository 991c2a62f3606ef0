"""The history has every outage of a simulated pair, and none in which one of the gateways served."""

from collections.abc import Iterator
from typing import Any

import pytest
from flask import Flask

from flask_hsmx_cluster import HSMXCluster
from flask_hsmx_cluster.history import text
from flask_hsmx_cluster.testing import Gateway, SimulatedPair

from .conftest import PREFIX


@pytest.fixture
def firmware() -> Flask:
    app = Flask("firmware")
    app.config.update(SECRET_KEY="not a secret", HSMX_CLUSTER_FIRMWARE_VERSION="6.0")
    HSMXCluster(app, permission=lambda action: True)
    return app


@pytest.fixture
def pair(firmware: Flask) -> Iterator[SimulatedPair]:
    with SimulatedPair(firmware) as pair:
        yield pair


def list_incidents(gateway: Gateway) -> list[dict[str, Any]]:
    gateway.call("incident")  # it fetches the other gateway's events
    return gateway.call("history", span="hour")["incidents"][::-1]


def list_outages_s(gateway: Gateway) -> list[float]:
    return [each["outage"]["ms"] / 1000 for each in list_incidents(gateway) if each["kind"] == "guests_offline"]


def about_30_s() -> list[Any]:
    """Each deed lets the simulated pair settle for 5 s."""
    return [pytest.approx(35, abs=4)]


@pytest.mark.slow
def test_a_lone_gateway_without_its_guest_cable_has_an_outage(firmware: Flask, pair: SimulatedPair) -> None:
    pair.a.power_off()
    pair.wait(20)
    failover, no_spare = list_incidents(pair.b)
    pair.b.cut("lan")
    pair.wait(30)
    pair.b.restore("lan")
    *same, outage = list_incidents(pair.b)
    assert same == [failover, no_spare]
    assert text.describe_incident(outage) == "Guests were offline"
    assert list_outages_s(pair.b) == about_30_s()
    pair.a.power_on()
    assert list_incidents(pair.a) == list_incidents(pair.b)
    assert list_incidents(pair.a)[::2] == [failover, outage]
    opened = pair.b.call("incident", id=outage["id"])
    assert text.describe_figure(opened) == text.describe_figure(outage)
    assert [event for event in opened["events"] if "lasted" in event["text"]] == [], "no event has another length"
    page = firmware.test_client().get(f"{PREFIX}/history/incidents/{failover['id']}").text
    assert f'{outage["id"]}">Guests were offline</a>' in page


@pytest.mark.slow
@pytest.mark.parametrize("is_plugged_in_first", [False, True])
def test_a_takeover_without_a_guest_cable_is_an_outage_once_the_gateways_meet(
    pair: SimulatedPair, is_plugged_in_first: bool
) -> None:
    pair.b.cut("lan")
    pair.a.power_off()
    pair.wait(30)
    if is_plugged_in_first:
        pair.b.restore("lan")
    assert list_outages_s(pair.b) == []
    figures = {line["kind"]: text.describe_figure(line) for line in list_incidents(pair.b)}
    assert figures["active"] == figures["cut_off"] == "Length unknown"
    pair.a.power_on()
    pair.wait(10)
    assert list_outages_s(pair.a) == list_outages_s(pair.b) == about_30_s()


@pytest.mark.slow
def test_a_cut_off_is_no_outage_while_the_other_gateway_serves(pair: SimulatedPair) -> None:
    pair.a.cut()
    pair.wait(60)
    pair.b.power_off()
    pair.wait(30)
    pair.a.restore()
    assert list_outages_s(pair.a) == [], "it can't know yet"
    pair.b.power_on()
    assert list_outages_s(pair.a) == list_outages_s(pair.b) == about_30_s()


def list_faults(gateway: Gateway) -> list[tuple[str, str, int | None]]:
    return [
        (each["kind"], each["severity"], each["lasted_s"]) for each in list_incidents(gateway) if not each["failover"]
    ]


def about(seconds: int) -> Any:
    return pytest.approx(seconds, abs=2)


@pytest.mark.slow
def test_a_fault_that_returns_has_a_line_and_a_length_each_time_at_once(pair: SimulatedPair) -> None:
    for _ in range(3):
        pair.cut("sync")
        pair.wait(10)
        pair.restore("sync")
        pair.wait(10)
    assert [(kind, seconds) for kind, _, seconds in list_faults(pair.a)] == 3 * [("alarm_path_sync", about(15))]


@pytest.mark.slow
def test_a_later_power_cut_does_not_lengthen_a_fault(pair: SimulatedPair) -> None:
    for seconds in (0, 15):
        pair.b.cut("lan")
        pair.wait(seconds)
        pair.b.restore("lan")
    pair.wait(78)
    pair.b.power_off()
    pair.wait(130)
    cable = "alarm_carrier_lan0", "critical"
    assert list_faults(pair.a) == [(*cable, about(5)), (*cable, about(20)), ("alarm_peer", "critical", None)]


@pytest.mark.slow
def test_a_guest_cable_of_the_active_gateway_is_one_fault_and_one_failover(pair: SimulatedPair) -> None:
    pair.a.cut("lan")
    pair.wait(15)
    pair.a.restore("lan")
    for gateway in pair.gateways:
        assert sorted(each["kind"] for each in list_incidents(gateway)) == ["active", "alarm_carrier_lan0"]


@pytest.mark.slow
def test_both_uplinks_are_one_outage(pair: SimulatedPair) -> None:
    with pair.act():
        pair.a.cut("wan")
        pair.b.cut("wan")
    pair.wait(13)
    pair.restore("wan")
    assert [(each["kind"], each["cause"]) for each in list_incidents(pair.a)] == [("guests_offline", "carrier_wan0")]


@pytest.mark.slow
def test_a_power_cut_says_how_long_there_was_no_spare(pair: SimulatedPair) -> None:
    pair.a.power_off()
    pair.wait(55)
    pair.a.power_on()
    assert list_faults(pair.a) == list_faults(pair.b) == [("alarm_peer", "critical", about(60))]


@pytest.mark.slow
def test_a_maintenance_that_ended_while_the_other_gateway_was_off_explains_nothing(pair: SimulatedPair) -> None:
    pair.a.call("maintenance", on=True, duration_s=3600)
    pair.b.power_off()
    pair.a.call("maintenance", on=False)
    pair.b.power_on()
    pair.b.make_active()
    pair.a.power_off()
    pair.a.power_on()
    for gateway in pair.gateways:
        assert [line[:2] for line in list_faults(gateway)] == 2 * [("alarm_peer", "critical")]


@pytest.mark.slow
def test_an_absence_that_outlasts_its_maintenance_becomes_critical(pair: SimulatedPair) -> None:
    pair.b.call("maintenance", on=True, duration_s=60)
    pair.b.power_off()
    pair.wait(100)
    assert [line[:2] for line in list_faults(pair.a)] == [("alarm_peer", "info"), ("alarm_peer", "critical")]


@pytest.mark.slow
def test_a_cable_that_stays_out_after_its_maintenance_becomes_a_warning(pair: SimulatedPair) -> None:
    pair.b.call("maintenance", on=True, duration_s=60)
    pair.cut("sync")
    pair.wait(150)
    for gateway in pair.gateways:
        assert list_faults(gateway)[-1] == ("alarm_path_sync", "warning", None)


@pytest.mark.slow
def test_a_reboot_in_maintenance_is_not_red(pair: SimulatedPair) -> None:
    pair.b.call("maintenance", on=True)
    pair.b.power_off()
    [incident] = list_incidents(pair.a)
    assert (incident["severity"], incident["maintenance"]) == ("info", True)


def test_the_list_has_the_other_gateways_half_of_a_failover_at_once(pair: SimulatedPair) -> None:
    former = pair.active
    former.call("failover")
    assert former.call("history")["incidents"][0]["outage"]["node"] == pair.active.name


@pytest.mark.slow
def test_a_reboot_beside_a_spare_without_cables_has_its_whole_length(pair: SimulatedPair) -> None:
    """All this happens before the first regular sample after the join."""
    pair.b.cut()
    pair.a.power_off()
    pair.wait(25)
    pair.a.power_on()
    pair.b.restore()
    pair.a.call("incident")
    [gap] = pair.a.call("history")["gaps"]
    assert [text.seconds_between(gap["since"], gap["until"])] == about_30_s()
