"""One DHCP lease on the WAN follows the active role, and the provider sees one client."""

import os
import socket
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from sample_app.lab import AddressWatch, Gateway, Lab, wait_for_roles
from tests.support.waiting import wait_until

from .provider import Provider, get_lease, pair_with_provider, power_on, wait_for_lease
from .queries import alarms, is_online, warnings


@pytest.fixture(scope="module")
def site() -> Iterator[tuple[Lab, Provider]]:
    with pair_with_provider(heartbeat_ms=250, HSMX_CLUSTER_CONNTRACK="on") as site:
        yield site


@pytest.fixture
def lab(site: tuple[Lab, Provider]) -> Lab:
    return site[0]


@pytest.fixture
def provider(site: tuple[Lab, Provider]) -> Provider:
    return site[1]


def list_clients(gateway: Gateway) -> list[str]:
    commands = gateway.namespace.processes().values()
    return [command.split()[0] for command in commands if command.startswith(("dhclient -4", "busybox udhcpc"))]


def is_answered(guest: socket.socket, server: socket.socket) -> bool:
    """Send a datagram through a guest's tunnel, and return whether the server's answer comes back."""
    with suppress(OSError):
        guest.send(b"x")
        server.sendto(*server.recvfrom(64))
        return bool(guest.recv(64))
    return False


def is_virtual_mac_up(gateway: Gateway) -> bool:
    return bool(gateway.namespace.run("ip", "link", "show", "dev", "vm-wan0", "up").strip())


def test_the_lease_follows_the_role_without_the_providers_help(lab: Lab, provider: Provider) -> None:
    client = provider.get_client()
    first = wait_for_lease(lab, client.address)
    second = lab.other(first)
    wait_until(lambda: is_online(lab) and not warnings(lab), lambda: f"{warnings(lab)}")
    assert (get_lease(first)["mac"], get_lease(second)["dns"]) == (client.mac, [lab.outside])

    granted, searches = provider.count("DHCPACK"), provider.count("DHCPDISCOVER")
    first.call("failover")
    assert wait_for_lease(lab, client.address) is second
    wait_until(lambda: provider.count("DHCPACK") > granted and is_online(lab) and not list_clients(first))
    assert (provider.get_client(), provider.count("DHCPDISCOVER")) == (client, searches)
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
    granted, searches = provider.count("DHCPACK"), provider.count("DHCPDISCOVER")
    with AddressWatch(active.namespace) as watch:
        active.call("restart", within_s=60)
        active.agent.wait(60)
        active.start_agent()
        assert wait_for_lease(lab, address) is active
        wait_until(lambda: provider.count("DHCPACK") > granted and is_online(lab))
        assert len(watch.held(active.namespace, address)) == 1
    assert provider.count("DHCPDISCOVER") == searches


def test_a_replaced_modem_is_asked_at_once_and_a_tunnel_from_before_a_failover_goes_on(
    lab: Lab, provider: Provider
) -> None:
    former = provider.get_client().address
    provider.stop()
    provider.start(former, former, "24h")
    with (
        lab.router.socket(socket.AF_INET, socket.SOCK_DGRAM) as server,
        lab.client.socket(socket.AF_INET, socket.SOCK_DGRAM) as guest,
    ):
        server.bind((lab.outside, 4500))
        guest.connect((lab.outside, 4500))
        server.settimeout(0.5)
        guest.settimeout(0.5)
        active = lab.other(wait_for_lease(lab, former))
        wait_until(lambda: is_answered(guest, server) and "4500" in active.namespace.run("conntrack", "-L"))
        lab.other(active).call("failover")
        wait_until(lambda: get_lease(active)["left_s"] > 3600 and is_answered(guest, server))

        provider.stop()
        lab.router.ip("link set wan0 address 02:00:00:00:99:01")
        provider.start("203.0.113.200", "203.0.113.200")
        assert not wait_for_lease(lab, "203.0.113.200").holds(former)
        assert provider.count("DHCPNAK")
        wait_until(lambda: is_answered(guest, server))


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


@pytest.mark.thorough
def test_busybox_alone_asks_a_modem_with_another_network_and_follows_the_role() -> None:
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        Path(directory, "dhclient").symlink_to("/bin/false")
        with pair_with_provider(250, PATH=f"{directory}:{os.environ['PATH']}") as (lab, provider):
            provider.stop()
            lab.router.ip("addr flush dev wan0", "addr add 192.0.2.1/24 dev wan0")
            provider.start("192.0.2.20", "192.0.2.20", "24h")
            wait_until(lambda: provider.count("DHCPACK") > 1, timeout_s=120)
            wait_for_lease(lab, "192.0.2.20").call("failover")
            wait_until(lambda: provider.count("DHCPACK") > 2 and is_online(lab))
            assert list_clients(wait_for_lease(lab, "192.0.2.20")) == ["busybox"]
