"""Hands on Linux, against real kernels: leases, announcements, probes, packet filter, port settings."""

import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from ipaddress import ip_interface

import pytest

from flask_hsmx_cluster.core.linux.address_lease import AddressLease, build_shared_address_for_port
from flask_hsmx_cluster.core.linux.frames import FrameRequest, build_frames
from flask_hsmx_cluster.core.linux.netlink import MonitorSocket, RequestSocket
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim, HeartbeatFrame, OtherFrame, PortSocket
from flask_hsmx_cluster.core.linux.ports import Port, prepare_port, read_ports
from flask_hsmx_cluster.errors import NetworkError
from sample_app.lab import Lab, Pinger, neighbour
from tests.support.waiting import wait_until

from .wire import inside, wire_of

V4 = "10.0.0.100"
V6 = "fd00:0:0:1::100"


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab() as lab:
        yield lab


def lease_of(requests: RequestSocket, ports: dict[str, Port], lease_s: int = 60) -> AddressLease:
    wanted = [ip_interface(f"{V4}/24"), ip_interface(f"{V6}/64")]
    return AddressLease(
        requests, [build_shared_address_for_port(address, ports["lan0"]) for address in wanted], lease_s
    )


def test_the_kernel_expires_only_the_address_whose_lease_is_not_renewed(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports):
        lease = lease_of(requests, ports, lease_s=4)
        lease.hold()
        assert lab.a.holds(V4)
        assert lab.a.holds(V6)
        time.sleep(2.0)
        renewed = time.monotonic()
        lease.hold()
        wait_until(lambda: not lab.a.holds(V4) or not lab.a.holds(V6))
        assert time.monotonic() - renewed > 3.9, "a renewed lease lasts longer than the first"
        wait_until(lambda: not lab.a.holds(V4) and not lab.a.holds(V6), lambda: "the kernel ends it by itself")
        assert lab.a.holds("10.0.0.1") and lab.a.holds("fd00:0:0:1::1"), "own addresses stay (``expiry``)"
        assert "10.0.0.0/24 dev lan0" in lab.a.namespace.run("ip", "route")
        assert "default via" in lab.a.namespace.run("ip", "route")


def test_shared_address_gets_a_host_prefix_if_the_port_has_its_own_address_in_the_subnet(lab: Lab) -> None:
    with inside(lab.a) as (_requests, ports):
        assert str(build_shared_address_for_port(ip_interface(f"{V4}/24"), ports["lan0"]).interface) == f"{V4}/32"
        assert str(build_shared_address_for_port(ip_interface(f"{V6}/64"), ports["lan0"]).interface) == f"{V6}/128"
        assert (
            str(build_shared_address_for_port(ip_interface("192.0.2.7/24"), ports["lan0"]).interface) == "192.0.2.7/24"
        )


def test_releasing_a_shared_address_twice_is_not_an_error(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports):
        lease = lease_of(requests, ports)
        lease.hold()
        lease.release()
        lease.release()
        assert not lab.a.holds(V4)
        assert not lab.a.holds(V6)


def test_adding_an_address_to_a_missing_port_reports_the_port(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports):
        ghost = Port("ghost0", 9999, ports["lan0"].mac, "ethernet", 1500, True, ())
        with pytest.raises(NetworkError, match="device does not exist"):
            AddressLease(requests, [build_shared_address_for_port(ip_interface(f"{V4}/24"), ghost)], 2).hold()


def test_a_missing_port_does_not_block_the_other_addresses(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports):
        ghost = Port("ghost0", 9999, ports["lan0"].mac, "ethernet", 1500, True, ())
        wanted = [
            build_shared_address_for_port(ip_interface("192.0.2.1/24"), ghost),
            build_shared_address_for_port(ip_interface(f"{V4}/24"), ports["lan0"]),
        ]
        lease = AddressLease(requests, wanted, 60)
        lease.hold()
        assert lab.a.holds(V4)
        lease.release()


def test_an_ipv6_shared_address_is_usable_at_once(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports):
        lease = lease_of(requests, ports)
        lease.hold()
        flags = lab.a.namespace.run("ip", "-6", "addr", "show", "to", V6)
        assert "nodad" in flags and "tentative" not in flags, "no duplicate-address detection for a second"
        assert "deprecated" in flags, "never chosen as the source of what the gateway itself sends"
        with Pinger(lab.client, V6) as pinger:
            pinger.wait_for_reply(0)
        lease.release()


def test_address_announcements_update_the_mac_in_the_clients_neighbour_cache(lab: Lab) -> None:
    macs = {}
    for gateway in (lab.a, lab.b):
        with inside(gateway) as (requests, ports):
            port = ports["lan0"]
            macs[gateway.name] = port.mac
            lease = lease_of(requests, ports)
            lease.hold()
            frames = build_frames([FrameRequest(V4, port.mac), FrameRequest(V6, port.mac, router=True)])
            if gateway is lab.a:
                for address in (V4, V6):
                    lab.client.run("ping", "-c1", "-W1", address)
            with wire_of(port) as wire:
                for each in frames:
                    for frame in each.announcements:
                        assert wire.send(frame)
            for address in (V4, V6):
                wait_until(lambda address=address, port=port: neighbour(lab.client, address) == port.mac)
            lease.release()
    assert macs["a"] != macs["b"]


def test_address_probe_is_answered_only_by_the_holder_and_does_not_claim_the_address(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports_a):
        lease = lease_of(requests, ports_a)
        lease.hold()
        with wire_of(ports_a["lan0"]) as announcer:
            for frames in build_frames([FrameRequest(address, ports_a["lan0"].mac) for address in (V4, V6)]):
                for frame in frames.announcements:
                    announcer.send(frame)
        with inside(lab.b) as (_requests, ports_b), wire_of(ports_b["lan0"]) as wire:
            mac = ports_b["lan0"].mac
            for address, frames in zip(
                (V4, V6), build_frames([FrameRequest(V4, mac), FrameRequest(V6, mac)]), strict=True
            ):
                wire.send(frames.probe)
                heard: list[object] = []
                wait_until(
                    lambda heard=heard, address=address: (
                        heard.extend(wire.receive())
                        or any(  # type: ignore[misc]
                            isinstance(frame, AddressClaim) and frame.address == address for frame in heard
                        )
                    )
                )
                claims = {
                    frame.mac.hex(":")
                    for frame in heard
                    if isinstance(frame, AddressClaim) and frame.address == address
                }
                assert claims == {ports_a["lan0"].mac}
                assert neighbour(lab.client, address) == ports_a["lan0"].mac
        lease.release()


@contextmanager
def both_ends(lab: Lab) -> Iterator[tuple[PortSocket, PortSocket]]:
    """A sender on one gateway's LAN port, and a receiver on the other's."""
    with ExitStack() as stack:
        wires = []
        for gateway in (lab.a, lab.b):
            with inside(gateway) as (_requests, ports):
                wires.append(stack.enter_context(wire_of(ports["lan0"])))
        yield wires[0], wires[1]


def test_packet_socket_receives_ethernet_heartbeats_and_filters_out_other_traffic(lab: Lab) -> None:
    with both_ends(lab) as (sender, receiver):
        receiver.receive()
        sender.send_heartbeat(b"to the group", None)
        sender.send_heartbeat(b"to one", receiver.mac)
        lab.client.run("ping", "-c2", "-i0.01", "10.0.0.2")
        heard = []
        wait_until(lambda: heard.extend(receiver.receive()) or len(heard) >= 2)
    payloads = [frame.payload for frame in heard if isinstance(frame, HeartbeatFrame)]
    assert payloads == [b"to the group", b"to one"]
    assert all(isinstance(frame, HeartbeatFrame | AddressClaim | OtherFrame) for frame in heard)


def test_malformed_ethernet_frames_are_ignored(lab: Lab) -> None:
    with both_ends(lab) as (sender, receiver):
        head = b"\xff" * 6 + sender.mac
        for rest in (
            b"\x88\xb5",
            b"\x88\xb5\xff\xff1",
            b"\x88\xb5\0\0" + b"x" * 50,
            b"\x08\x06" + b"\0" * 28,
            b"\x08\x06" + b"\xff" * 60,
            b"\x86\xdd" + b"\0" * 6 + b"\x3a" + b"\xff" * 60,
        ):
            sender.send(head + rest)
        sender.send_heartbeat(b"last", None)
        heard: list[object] = []
        wait_until(lambda: heard.extend(receiver.receive()) or any(isinstance(f, HeartbeatFrame) for f in heard))  # type: ignore[func-returns-value]
    assert [frame.payload for frame in heard if isinstance(frame, HeartbeatFrame)] == [b"last"]
    assert not any(isinstance(frame, AddressClaim) for frame in heard)


def test_the_ports_sysctls_are_set(lab: Lab) -> None:
    with inside(lab.a):
        assert lab.a.namespace.run("sysctl", "-n", "net.ipv4.conf.lan0.arp_ignore").strip() == "1"
        assert lab.a.namespace.run("sysctl", "-n", "net.ipv4.conf.lan0.arp_announce").strip() == "2"
        assert lab.a.namespace.run("sysctl", "-n", "net.ipv4.conf.lan0.promote_secondaries").strip() == "1"
        with pytest.raises(NetworkError, match="ghost0"):
            prepare_port("ghost0")


def test_netlink_events_for_carrier_and_address_changes_are_received(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports):
        monitor = MonitorSocket()
        lease = lease_of(requests, ports)
        kinds: list[int] = []

        def heard(kind: int) -> bool:
            kinds.extend(kind for kind, _sequence, _body in monitor.receive())
            return kinds.count(kind) >= 2

        lease.hold()
        wait_until(
            lambda: heard(20), lambda: "the kernel tells of an IPv6 address a little later; gone by then, not at all"
        )
        lease.release()
        wait_until(lambda: heard(21))
        lab.faults.pull(lab.a, "lan")
        wait_until(lambda: any(kind == 16 for kind, _sequence, _body in monitor.receive()))
        assert not {port.name: port for port in read_ports(requests)}["lan0"].carrier
        lab.faults.plug(lab.a, "lan")
        monitor.close()


def test_a_lease_renewal_produces_no_netlink_event_for_its_own_process(lab: Lab) -> None:
    with inside(lab.a) as (requests, ports):
        monitor = MonitorSocket()
        lease = lease_of(requests, ports)
        monitor.watch_added_addresses(False)
        lease.hold()
        lease.renew()
        lease.release()
        kinds = [kind for kind, _sequence, _body in monitor.receive()]
        assert 20 not in kinds and kinds.count(21) >= 2, "what is taken away is heard all the same"
        monitor.watch_added_addresses(True)
        monitor.watch_added_addresses(True)
        lease.hold()
        assert 20 in [kind for kind, _sequence, _body in monitor.receive()]
        lease.release()
        monitor.close()


def test_a_packet_socket_on_a_missing_port_reports_the_port(lab: Lab) -> None:
    with lab.a.namespace.entered(), pytest.raises(NetworkError, match="ghost0"):
        PortSocket("ghost0", 9999, b"\0" * 6)
    assert socket.if_nameindex()
