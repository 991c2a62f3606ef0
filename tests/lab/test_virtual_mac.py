"""The virtual MAC: a device of its own for shared addresses, up only where they are held."""

import json
import time
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address, ip_interface, ip_network

import pytest

from flask_hsmx_cluster.core.heartbeat.devices import create_address_lease
from flask_hsmx_cluster.core.heartbeat.topology import Membership
from flask_hsmx_cluster.core.linux.address_lease import AddressLease, build_shared_address_for_port
from flask_hsmx_cluster.core.linux.frames import FrameRequest, build_frames
from flask_hsmx_cluster.core.linux.macvlan import ensure_device, remove_device
from flask_hsmx_cluster.core.linux.netlink import RequestSocket
from flask_hsmx_cluster.core.linux.packet_socket import FrameSender
from flask_hsmx_cluster.core.linux.ports import prepare_port, read_ports
from flask_hsmx_cluster.core.linux.virtual_mac import device_name, virtual_mac
from flask_hsmx_cluster.core.settings.model import Node, Settings, VirtualIP
from flask_hsmx_cluster.core.settings.networks import Route
from flask_hsmx_cluster.services import drain
from sample_app.lab import ArpWatch, Gateway, Lab, Pinger, form, neighbour, wait_for_roles
from tests.support.waiting import wait_until


def link(gateway: Gateway, name: str) -> dict[str, object]:
    data: list[dict[str, object]] = json.loads(gateway.namespace.run("ip", "-d", "-j", "link", "show"))
    return next((link for link in data if link["ifname"] == name), {})


def test_virtual_mac_devices_have_stable_names_and_macs() -> None:
    assert virtual_mac("c", "lan0") == virtual_mac("c", "lan0") != virtual_mac("c", "lan1")
    assert int(virtual_mac("c", "lan0").split(":")[0], 16) & 3 == 2, "locally administered, unicast"
    assert device_name("lan0") == "vm-lan0"
    assert len(device_name("enp0s31f6np0123")) <= 15
    assert device_name("enp0s31f6np0123") != device_name("enp0s31f6np0124")


def test_virtual_mac_device_is_up_only_while_the_gateway_holds_the_address() -> None:
    with Lab() as lab, lab.a.namespace.entered():
        requests = RequestSocket()
        ports = {port.name: port for port in read_ports(requests)}
        mac = virtual_mac("cluster", "lan0")
        prepare_port("lan0")
        device = ensure_device(requests, ports["lan0"], mac)
        assert ensure_device(requests, ports["lan0"], mac).index == device.index
        lease = AddressLease(
            requests, [build_shared_address_for_port(ip_interface("10.0.0.100/24"), ports["lan0"], device)], 600
        )
        assert "UP" not in link(lab.a, device.name)["flags"]  # type: ignore[operator]
        lease.hold()
        assert "UP" in link(lab.a, device.name)["flags"]  # type: ignore[operator]
        with Pinger(lab.client, "10.0.0.100") as pinger:
            pinger.wait_for_reply(0)
        assert neighbour(lab.client, "10.0.0.100") == mac
        assert "fe80" not in lab.a.namespace.run("ip", "-6", "addr", "show", "dev", device.name)
        lease.release()
        assert "UP" not in link(lab.a, device.name)["flags"]  # type: ignore[operator]
        other = ensure_device(requests, ports["lan0"], virtual_mac("another", "lan0"))
        assert other.mac != mac
        remove_device(requests, other)
        remove_device(requests, other)
        assert not link(lab.a, device.name)
        requests.close()


@pytest.mark.parametrize("address", ["10.0.0.100", "fe80::1"])
@pytest.mark.parametrize("sign", ["announcement", "request for a neighbour"])
def test_hidden_virtual_mac_shows_only_after_a_sign(monkeypatch: pytest.MonkeyPatch, sign: str, address: str) -> None:
    monkeypatch.setattr(drain, "MARGIN_S", 600)
    mac = virtual_mac("cluster", "lan0")
    (frames,) = build_frames([FrameRequest(address, mac)])
    with Lab() as lab, lab.a.namespace.entered(), closing(RequestSocket()) as requests:
        port = next(port for port in read_ports(requests) if port.name == "lan0")
        prepare_port("lan0")
        device = ensure_device(requests, port, mac)
        chain = f"chain seen {{ type filter hook ingress device lan0 priority 0; ether saddr {mac} counter; }}"
        lab.client.run("nft", f"table netdev watch {{ {chain}; }}")

        def count_frames() -> int:
            return int(lab.client.run("nft", "list table netdev watch").partition("packets")[2].split()[0])

        lab.a.namespace.run("nft", "-f", "-", stdin=drain.render_takeover_table(read_ports(requests), ""))
        shared = [build_shared_address_for_port(ip_interface(ip), port, device) for ip in ("10.0.0.100", "fe80::1/64")]
        AddressLease(requests, shared, 600).hold()
        with ArpWatch(lab.client, "10.0.0.100") as arp, closing(FrameSender()) as sender:
            wait_until(lambda: len(arp.answers()) > 3)
            assert count_frames() == 0
            if sign == "announcement":
                assert sender.send("lan0", frames.announcements[0])
            else:
                lab.a.namespace.ip(f"neigh add {ip_address(address) + 1} dev {device.name} use nud none")
            wait_until(lambda: count_frames() > 10)


def test_shared_route_uses_the_device_that_holds_the_subnet_of_its_next_hop() -> None:
    addresses = ("10.0.0.100/24", "fd00:0:0:1::100/64", "192.0.2.1/24")  # the port has its own in the first two
    routes = (("10.77.0.0/16", "10.0.0.9"), ("fd00:77::/64", "fd00:0:0:1::9"), ("10.78.0.0/16", "192.0.2.9"))
    settings = Settings(
        "c" * 32,
        (Node("a" * 32, "A"),),
        tuple(VirtualIP(ip_interface(address), "lan0", virtual_mac=True) for address in addresses),
        (),
        routes=tuple(Route(ip_network(to), ip_address(via)) for to, via in routes),
    )
    with Lab() as lab, lab.a.namespace.entered():
        requests = RequestSocket()
        ports = {port.name: port for port in read_ports(requests)}
        device = ensure_device(requests, ports["lan0"], virtual_mac("cluster", "lan0"))
        lease = create_address_lease(Membership("a" * 32, settings, 1, ()), requests, ports, {"lan0": device})
        lease.hold()
        lease.renew()
        assert lease.route_problem == ""
        told = lab.a.namespace.run("ip", "route") + lab.a.namespace.run("ip", "-6", "route")
        for (to, via), name in zip(routes, ("lan0", "lan0", device.name), strict=True):
            assert f"{to} via {via} dev {name} " in told
        lease.release()
        told = lab.a.namespace.run("ip", "route") + lab.a.namespace.run("ip", "-6", "route")
        assert not any(to in told for to, _via in routes)
        requests.close()


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch") as lab:
        lab.virtual_ip_options = ",virtual-mac"
        lab.start()
        form(lab)
        yield lab


@pytest.mark.thorough
def test_deleted_virtual_mac_device_is_recreated(lab: Lab) -> None:
    lab.b.namespace.ip("link del vm-lan0")
    wait_until(lambda: "vm-lan0" in lab.b.namespace.run("ip", "link"))
    wait_for_roles(lab, lab.a)


@pytest.mark.thorough
def test_failover_with_a_virtual_mac_leaves_the_clients_neighbour_cache_unchanged(lab: Lab) -> None:
    with Pinger(lab.client, lab.virtual_ip) as pinger, ArpWatch(lab.client, lab.virtual_ip) as arp:
        pinger.wait_for_reply(0)
        mac = neighbour(lab.client, lab.virtual_ip)
        assert mac == link(lab.a, "vm-lan0")["address"] == link(lab.b, "vm-lan0")["address"]
        lab.a.call("failover")
        wait_for_roles(lab, lab.b)
        pinger.wait_for_reply(time.monotonic())
        assert neighbour(lab.client, lab.virtual_ip) == mac
        at = lab.faults.power_off(lab.b)
        pinger.wait_for_reply(at + 0.5)
        assert lab.a.role() == "active"
        assert {answer.mac for answer in arp.answers()} == {mac}
        lab.faults.power_on(lab.b)
        wait_for_roles(lab, lab.a)


@pytest.mark.thorough
def test_a_killed_agent_fails_over_with_a_virtual_mac(lab: Lab) -> None:
    lab.faults.kill_agent(lab.a)
    wait_until(lambda: lab.b.role() == "active", lambda: lab.b.log("agent")[-1500:])
    assert lab.b.holds(lab.virtual_ip)
    assert not lab.a.holds(lab.virtual_ip)
    with Pinger(lab.client, lab.virtual_ip) as pinger:
        pinger.wait_for_reply(0)


@pytest.mark.thorough
def test_firewall_rules_for_the_port_match_virtual_mac_traffic_on_either_active_gateway(lab: Lab) -> None:
    rules = """table inet firmware { chain input { type filter hook input priority 0;
        iifname != "lan0" meta l4proto { icmp, ipv6-icmp } meta length > 500 drop; }; }"""

    def steered_macs(gateway: Gateway) -> str:
        return gateway.namespace.run("sh", "-c", "nft list set netdev hsmx_virtual_mac local || true")

    def ping() -> None:
        for address in (lab.virtual_ip, lab.virtual_ip6):
            lab.client.run("ping", "-c1", "-s600", "-i0.2", "-w10", address)

    for gateway in lab.gateways:
        gateway.namespace.run("nft", "-f", "-", stdin=rules)
    lab.a.start_agent()
    active = wait_for_roles(lab)
    passive = lab.other(active)
    wait_until(lambda: steered_macs(active) and steered_macs(passive))
    ping()
    assert "elements" not in steered_macs(passive)
    active.call("failover")
    wait_for_roles(lab, passive)
    ping()
    assert "elements" not in steered_macs(active)
    lab.faults.power_off(passive)
    wait_until(lambda: active.role() == "active")
    ping()
