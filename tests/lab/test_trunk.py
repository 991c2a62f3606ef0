"""VLANs on the same cable, with a real kernel. A raw socket sends the tags, so the kernel needs no VLAN ports."""

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from flask_hsmx_cluster.core.linux.packet_socket import _FILTER, GROUP_MAC, Frame, HeartbeatFrame, parse_frame
from sample_app.lab import Lab, Pinger, form, wait_for_roles

from ..fuzz.targets.frame import arp
from ..simulation.kernel import SERVICE_TAG, add_vlan_tag, received
from ..support.waiting import within
from .wire import inside, wire_of

GUEST = b"\2\0\0\0\0\x77"
#: How a frame is tagged, and whether it belongs to the port's own network.
TAGS: dict[str, tuple[Callable[[bytes], bytes], bool]] = {
    "untagged": (lambda frame: frame, True),
    "VLAN 0": (lambda frame: add_vlan_tag(frame, 0), True),
    "a priority alone": (lambda frame: add_vlan_tag(frame, 0, 7), True),
    "802.1ad, a priority alone": (lambda frame: add_vlan_tag(frame, 0, 5, SERVICE_TAG), True),
    "VLAN 1": (lambda frame: add_vlan_tag(frame, 1), False),
    "VLAN 2048 with a priority": (lambda frame: add_vlan_tag(frame, 2048, 5), False),
    "802.1ad": (lambda frame: add_vlan_tag(frame, 100, kind=SERVICE_TAG), False),
    "QinQ": (lambda frame: add_vlan_tag(add_vlan_tag(frame, 7), 100, kind=SERVICE_TAG), False),
    "a VLAN behind a priority": (lambda frame: add_vlan_tag(add_vlan_tag(frame, 100), 0, 5), False),
}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab() as lab:
        yield lab


@contextmanager
def cable_to(lab: Lab, name: str) -> Iterator[socket.socket]:
    """Open the switch's end of a gateway's cable to the guests."""
    with lab.switch.socket(socket.AF_PACKET, socket.SOCK_RAW) as cable:
        with lab.switch.entered():
            cable.bind((f"lan-{name}", 0))
        yield cable


def heartbeat(payload: bytes) -> bytes:
    return GROUP_MAC + GUEST + b"\x88\xb5" + len(payload).to_bytes(2, "big") + payload


def neighbour_discovery(kind: int) -> bytes:
    head = bytes.fromhex("86dd 60000000 0018 3a ff") + bytes(32)
    return bytes.fromhex("333300000001") + GUEST + head + bytes((kind,)) + bytes(23)


@pytest.mark.parametrize("name", TAGS)
def test_a_port_receives_only_its_own_vlan(lab: Lab, name: str) -> None:
    tag, ours = TAGS[name]
    frames = [arp(GUEST, "10.0.0.77", 1), neighbour_discovery(135), neighbour_discovery(136), heartbeat(b"beat")]
    expected = [*(map(parse_frame, frames) if ours else ()), HeartbeatFrame(GUEST, b"last")]
    heard: list[Frame] = []

    def all_heard() -> bool:
        heard.extend(frame for frame in wire.receive() if frame.mac == GUEST)
        return len(heard) >= len(expected)

    with cable_to(lab, "a") as cable, inside(lab.a) as (_requests, ports), wire_of(ports["lan0"]) as wire:
        for frame in (*map(tag, frames), heartbeat(b"last")):
            cable.send(frame)
        assert within(2, all_heard)
    assert set(heard) == set(expected)
    assert all(bool(received(_FILTER, tag(frame))) is ours for frame in frames), "the simulator's kernel agrees"


@pytest.mark.thorough
def test_guests_are_served_when_the_active_gateway_loses_the_native_vlan(lab: Lab) -> None:
    lab.start()
    form(lab)
    active = wait_for_roles(lab)
    passive = lab.other(active)

    def moved() -> bool:
        cable.send(add_vlan_tag(arp(GUEST, "10.100.0.77", 1), 100))
        return passive.role() == "active"

    with cable_to(lab, active.name) as cable, Pinger(lab.client, lab.virtual_ip) as pinger:
        pinger.wait_for_reply(0)
        assert not within(0.3, moved), "a tagged guest alone moves nothing"
        lab.faults.wrong_vlan(active)
        assert within(8, moved), active.log("agent")
        pinger.wait_for_reply(time.monotonic())
