"""Data that differs, or may be outdated, is an alarm until the doubt is gone."""

import pytest

from sample_app.lab import Gateway, Lab, wait_for_roles
from sample_app.lab.gateway import CommandFailed
from tests.support.waiting import wait_until

from .hotel import Writers, connect, needs_postgres, same, sell, synchronous, vouchers, wait_for_ready_pair

pytestmark = needs_postgres


@pytest.fixture
def lab(shared_hotel: Lab) -> Lab:
    return shared_hotel


def has_alarm(gateway: Gateway, key: str) -> bool:
    return any(alarm["key"] == key for alarm in gateway.call("status")["alarms"])


def restart_agent(lab: Lab, gateway: Gateway) -> None:
    lab.faults.stop_agent(gateway)
    gateway.start_agent()
    gateway.wait_until_ready()


def spoil_a_voucher(lab: Lab, active: Gateway) -> None:
    with connect(active) as connection:
        number = sell(connection)
    wait_until(lambda: number in vouchers(lab.other(active)))  # a commit does not wait long for a stalled standby
    with lab.other(active).postgres_in_place().connect() as connection:
        connection.execute("SET session_replication_role = replica")
        connection.execute("UPDATE voucher SET note = 'spoilt' WHERE id = %s", (number,))
    with pytest.raises(CommandFailed, match="different"):
        active.cli("verify")


def test_data_difference_raises_an_alarm_on_both_gateways_until_repaired_under_write_load(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    spoil_a_voucher(lab, active)
    assert all(has_alarm(gateway, "data_differs") for gateway in lab.gateways)
    with Writers(lab, count=1):
        result = active.cli("verify", "--repair")
    assert result["repaired"] == {"tables": ["voucher"], "quarantined": 1}
    assert not any(has_alarm(gateway, "data_differs") for gateway in lab.gateways)
    assert [row["new_row"]["note"] for row in passive.cli("database", "quarantine")["rows"]] == ["spoilt"]
    same(active, passive)


@pytest.mark.thorough
def test_detected_data_difference_is_remembered_after_a_restart_and_rechecked_automatically(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    spoil_a_voucher(lab, active)
    restart_agent(lab, passive)
    assert has_alarm(passive, "data_differs")
    wait_until(lambda: passive.call("status")["data"].get("verify", {}).get("result"))
    assert passive.call("verified")["mode"] == "scheduled"
    assert passive.cli("verify", "--repair")["equal"]
    wait_until(lambda: not has_alarm(active, "data_differs"))


@pytest.mark.thorough
def test_a_gateway_that_boots_alone_reports_stale_data_until_it_hears_the_peer(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    passive = lab.other(active)
    lab.faults.power_off(passive)
    wait_until(lambda: not synchronous(active) and has_alarm(active, "degraded"))
    restart_agent(lab, active)
    wait_until(lambda: active.role() == "active" and active.call("status")["node"]["since_s"] > 6)
    assert not has_alarm(active, "stale")
    lab.faults.power_off(active)
    lab.faults.power_on(active)
    active.wait_until_ready()
    wait_until(lambda: has_alarm(active, "stale"))
    restart_agent(lab, active)
    wait_until(lambda: has_alarm(active, "stale"))
    lab.faults.power_on(passive)
    wait_for_roles(lab, active=active)
    wait_until(lambda: not has_alarm(active, "stale"))
