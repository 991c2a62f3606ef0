"""One DHCP lease on the WAN follows the active role, and the provider sees one client."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Iterator

import pytest

from sample_app.lab import AddressWatch, Gateway, Lab, wait_for_roles

from .hotel import wait_until
from .provider import Provider, get_lease, pair_with_provider, power_on, wait_for_lease
from .test_uplink import alarms, is_online, warnings


@pytest.fixture(scope="module")
def site() -> Iterator[tuple[Lab, Provider]]:
    with pair_with_provider(heartbeat_ms=250) as site:
        yield site


@pytest.fixture
def lab(site: tuple[Lab, Provider]) -> Lab:
    return site[0]


@pytest.fixture
def provider(site: tuple[Lab, Provider]) -> Provider:
    return site[1]


def list_clients(gateway: Gateway) -> list[int]:
    return [pid for pid, command in gateway.namespace.processes().items() if command.startswith("busybox udhcpc")]


def is_client_bound(gateway: Gateway) -> bool:
    return "obtained" in gateway.log("agent").rpartition("udhcpc: ")[2].partition("\n")[0]


def is_virtual_mac_up(gateway: Gateway) -> bool:
    return bool(gateway.namespace.run("ip", "link", "show", "dev", "vm-wan0", "up").strip())


def test_the_lease_follows_the_role_without_the_providers_help(lab: Lab, provider: Provider) -> None:
    client = provider.get_client()
    first = wait_for_lease(lab, client.address)
    second = lab.other(first)
    wait_until(lambda: is_online(lab) and not warnings(lab), lambda: f"{warnings(lab)}")
    assert (get_lease(first)["mac"], get_lease(second)["dns"]) == (client.mac, [lab.outside])

    granted = provider.count("DHCPACK")
    first.call("failover")
    assert wait_for_lease(lab, client.address) is second
    wait_until(lambda: provider.count("DHCPACK") > granted and is_online(lab) and not list_clients(first))
    assert provider.get_client() == client
    assert not is_virtual_mac_up(first)

    provider.stop()
    lab.faults.power_off(second)
    wait_until(lambda: first.holds(client.address) and is_online(lab))
    power_on(lab, second)
    assert wait_for_lease(lab, client.address) is first, "the rebooted gateway learns the lease from the other one"
    assert not is_virtual_mac_up(second)

    provider.start()
    assert provider.get_client() == client, "a provider that has forgotten the lease is asked for the same address"
    assert provider.macs == {client.mac}
    assert not provider.count("DHCPRELEASE")


@pytest.mark.thorough
def test_reloading_the_active_agent_keeps_the_address(lab: Lab, provider: Provider) -> None:
    address = provider.get_client().address
    active = wait_for_lease(lab, address)
    # A lease that ends during the reload takes the address with it.
    wait_until(lambda: get_lease(active)["left_s"] > 60, timeout_s=120)
    with AddressWatch(active.namespace) as watch:
        active.call("restart", within_s=60)
        active.agent.wait(60)
        active.start_agent()
        assert wait_for_lease(lab, address) is active
        wait_until(lambda: bool(list_clients(active)) and is_client_bound(active) and is_online(lab))
        assert len(watch.held(active.namespace, address)) == 1


def test_a_refused_address_is_replaced_on_both_gateways(lab: Lab, provider: Provider) -> None:
    former = provider.get_client().address
    active = wait_for_lease(lab, former)
    wait_until(lambda: is_client_bound(active))
    provider.stop()
    provider.start("203.0.113.200", "203.0.113.200")
    for pid in list_clients(active):
        os.kill(pid, signal.SIGUSR1)  # renew now
    active = wait_for_lease(lab, "203.0.113.200")
    assert provider.count("DHCPNAK")
    assert not active.holds(former)
    wait_until(lambda: is_online(lab))
    active.call("failover")
    assert wait_for_lease(lab, "203.0.113.200") is lab.other(active)
    wait_until(lambda: is_online(lab))


@pytest.mark.thorough
def test_a_pulled_cable_and_a_stopped_or_killed_agent_move_the_lease(lab: Lab, provider: Provider) -> None:
    client = provider.get_client()
    for cause, mend in (
        (lambda gateway: lab.faults.pull(gateway, "wan"), lambda gateway: lab.faults.plug(gateway, "wan")),
        (lab.faults.stop_agent, Gateway.start_agent),
        (lab.faults.kill_agent, Gateway.start_agent),
    ):
        former = wait_for_lease(lab, client.address)
        cause(former)
        wait_until(lambda: lab.other(former).holds(client.address) and is_online(lab))  # noqa: B023
        mend(former)
        assert wait_for_lease(lab, client.address) is lab.other(former)
        assert not is_virtual_mac_up(former)
    assert (provider.get_client(), provider.macs) == (client, {client.mac})


@pytest.mark.thorough
def test_an_expired_lease_is_used_by_neither_gateway(lab: Lab, provider: Provider) -> None:
    address = provider.get_client().address
    active = wait_for_lease(lab, address)
    provider.stop()
    wait_until(lambda: "dhcp_renewal" in alarms(active) or "dhcp_lease" in alarms(active), timeout_s=240)
    wait_until(lambda: "dhcp_lease" in alarms(active))
    assert not active.holds(address)
    assert [get_lease(gateway)["state"] for gateway in lab.gateways] == ["missing", "missing"]
    wait_for_roles(lab, active).call("failover")
    assert not wait_for_roles(lab, lab.other(active)).holds(address)
    provider.start()
    wait_for_lease(lab, provider.get_client().address)
    wait_until(lambda: is_online(lab) and not warnings(lab), lambda: f"{warnings(lab)}")
    assert provider.macs == {provider.get_client().mac}


@pytest.mark.thorough
def test_a_dead_router_raises_an_alarm_but_causes_no_failover(lab: Lab, provider: Provider) -> None:
    address = provider.get_client().address
    active = wait_for_lease(lab, address)
    wait_until(lambda: is_online(lab) and get_lease(active)["left_s"] > 60, timeout_s=120)
    term = active.call("status")["node"]["term"]
    lab.router.ip("link set wan0 arp off")
    try:
        wait_until(lambda: "does not answer" in alarms(active).get("uplink_lan0", ""), lambda: f"{alarms(active)}")
        time.sleep(15)  # the gateways compare their results, and nothing may follow
        assert (active.role(), active.call("status")["node"]["term"]) == ("active", term)
    finally:
        lab.router.ip("link set wan0 arp on")
    wait_until(lambda: is_online(lab) and "uplink_lan0" not in alarms(active))
