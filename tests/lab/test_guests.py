"""The sample's portal and the guest checks on a real pair. The tour shows the plain case; these are the others."""

import contextlib
import os
import signal
import time
from collections.abc import Iterator

import pytest

from sample_app.demo.tour import UNLIMITED_MBIT
from sample_app.lab import Gateway, Lab, LabError, wait_for_roles
from sample_app.lab.guest import Guest, sell_voucher
from sample_app.machines import Machines
from tests.bench.guests import hotel_with_portal, move, wrong
from tests.support.waiting import wait_until

from .hotel import connect, needs_postgres

pytestmark = needs_postgres
#: Longer than a fault takes to move the role after its alarm, s.
WATCH_S = 15


@pytest.fixture(scope="module")
def machines() -> Iterator[Machines]:
    with hotel_with_portal() as machines:
        yield machines


@pytest.fixture
def lab(machines: Machines) -> Lab:
    """The pair, when each gateway finds that guests are served."""
    active = wait_for_roles(machines.lab)
    passive = machines.lab.other(active)
    wait_until(
        lambda: served(active) == ["good"] * 4 and served(passive) == ["good"] * 3 + ["unknown"],
        lambda: str([gateway.call("status")["services"]["guest_checks"] for gateway in (active, passive)]),
    )
    return machines.lab


def served(gateway: Gateway) -> list[str]:
    return [check["served"]["state"] for check in gateway.call("status")["services"]["guest_checks"]]


def wait_for_alarm(gateway: Gateway, *words: str) -> None:
    def said() -> list[str]:
        return [f"{alarm['text']} {alarm['remedy']}" for alarm in gateway.call("status")["alarms"]]

    wait_until(lambda: any(all(word in line for word in words) for line in said()), lambda: str(said()))


def stays(active: Gateway) -> None:
    term = active.call("status")["node"]["term"]
    time.sleep(WATCH_S)
    assert active.role() == "active"
    assert active.call("status")["node"]["term"] == term


def by_hand(lab: Lab) -> None:
    """Fail over on request, after which a move for health does not wait."""
    wait_for_roles(lab).call("failover")


@contextlib.contextmanager
def dropping(gateway: Gateway, what: str) -> Iterator[None]:
    rules = f"table inet fault {{ chain input {{ type filter hook input priority 0; {what} drop; }}; }}"
    gateway.namespace.run("nft", rules)
    try:
        yield
    finally:
        gateway.namespace.run("nft", "delete table inet fault")


@contextlib.contextmanager
def broken_dhcp(*gateways: Gateway) -> Iterator[None]:
    """Give the DHCP servers a bad option, and end the one that runs."""
    for gateway in gateways:
        (gateway.state / "broken.dhcp").write_text("no-such-option\n")
        for pid, command in gateway.namespace.processes().items():
            if "--dhcp-range" in command and "--test" not in command:
                os.kill(pid, signal.SIGKILL)
    try:
        yield
    finally:
        for gateway in gateways:
            (gateway.state / "broken.dhcp").unlink()


def test_a_login_just_before_a_failover_stays_valid(lab: Lab, machines: Machines) -> None:
    assert not wrong(move(machines, "request", 101))


@pytest.mark.thorough
def test_voucher_grants_access_only_within_its_device_limit_and_duration(lab: Lab, machines: Machines) -> None:
    assert machines.internet is not None
    active = wait_for_roles(lab)
    first, second = (Guest(lab, machines.internet, number) for number in (102, 103))
    with pytest.raises(LabError, match="not known"):
        first.log_in("\0 ü'")
    first.log_in((code := sell_voucher(active)).lower().replace("-", " "))
    assert not first.portal()
    with pytest.raises(LabError, match="all its devices"):
        second.log_in(code)
    with connect(active) as connection:
        connection.execute("UPDATE guest_login SET ends_at = now() WHERE voucher = %s", (code,))
    first.voucher = code
    wait_until(lambda: "stop" in [record.status for record in first.records()])
    wait_until(lambda: "10.0.0.102" not in active.namespace.run("nft", "list set inet firmware_portal permitted"))
    assert first.portal()


@pytest.mark.thorough
def test_deleted_guest_firewall_rules_are_restored(lab: Lab, machines: Machines) -> None:
    kernel = wait_for_roles(lab).namespace
    kernel.run("nft", "delete table inet firmware_portal")
    wait_until(lambda: "firmware_portal" in kernel.run("nft", "list tables"))
    wait_until(lambda: "10.0.0.60" in kernel.run("nft", "list table inet firmware_portal"))
    assert machines.guest is not None
    assert machines.guest.mbit() < UNLIMITED_MBIT


@pytest.mark.thorough
def test_disconnected_passive_gateway_does_not_report_the_active_gateway_as_faulty(lab: Lab) -> None:
    active = wait_for_roles(lab)
    with dropping(lab.other(active), 'iifname "lan0"'):
        wait_until(lambda: served(lab.other(active)) == ["unknown"] * 4)
        stays(active)
    assert "alarm_guests_" not in str(active.call("events"))


@pytest.mark.thorough
def test_internet_provider_outage_causes_no_failover(lab: Lab) -> None:
    active = wait_for_roles(lab)
    lab.router.ip(f"addr del {lab.outside}/32 dev lo")
    try:
        wait_for_alarm(active, "uplink on lan0", "upstream of both")
        wait_for_alarm(active, "DNS on lan0", "upstream of both")
        stays(active)
    finally:
        lab.router.ip(f"addr add {lab.outside}/32 dev lo")


@pytest.mark.thorough
def test_disabled_ip_forwarding_on_the_active_gateway_causes_a_failover(lab: Lab) -> None:
    active = wait_for_roles(lab)
    active.namespace.sysctl({"net/ipv4/ip_forward": 0})
    wait_for_alarm(active, "does not forward")
    wait_until(lambda: lab.other(active).role() == "active")
    active.namespace.sysctl({"net/ipv4/ip_forward": 1})
    wait_for_roles(lab, lab.other(active))


@pytest.mark.thorough
def test_firewall_rule_that_blocks_only_guest_dns_raises_an_alarm_without_a_failover(lab: Lab) -> None:
    active = wait_for_roles(lab)
    with dropping(active, 'iifname "lan0" udp dport 53'):
        wait_for_alarm(active, "DNS on lan0", "tried only if", "fail over manually")
        stays(active)


@pytest.mark.thorough
def test_hanging_portal_on_the_active_gateway_raises_an_alarm_before_any_failover(lab: Lab) -> None:
    active = wait_for_roles(lab)
    assert active.web is not None
    os.killpg(active.web.pid, signal.SIGSTOP)
    try:
        wait_for_alarm(active, "database lock")
        stays(active)
    finally:
        os.killpg(active.web.pid, signal.SIGCONT)


@pytest.mark.thorough
def test_dhcp_that_is_broken_on_the_active_gateway_fails_over(lab: Lab) -> None:
    active = wait_for_roles(lab)
    with broken_dhcp(active):
        wait_until(lambda: lab.other(active).role() == "active")
        wait_for_alarm(active, "could not serve guests after a failover", "bad option")
    assert "failed check DHCP on lan0" in str(active.call("events"))
    by_hand(lab)


@pytest.mark.thorough
def test_dhcp_that_is_broken_on_both_gateways_causes_no_failover(lab: Lab, machines: Machines) -> None:
    active = wait_for_roles(lab)
    with broken_dhcp(lab.a, lab.b):
        wait_for_alarm(active, "offers no address", "does not pass this check either", "fail over manually")
        stays(active)
        assert [fault["moves"] for fault in active.call("status")["node"]["health"]] == [False]
    assert machines.guest is not None
    assert not machines.guest.logins_lost
    assert machines.guest.accounted_once()
