"""Ethernet frames on a virtual-IP port: ARP, neighbour discovery, raw heartbeats."""

from collections.abc import Hashable
from ipaddress import ip_address

from flask_hsmx_cluster.core.decision import evidence
from flask_hsmx_cluster.core.heartbeat.datagram import Codec
from flask_hsmx_cluster.core.linux.packet_socket import GROUP_MAC, AddressClaim, OtherFrame, parse_frame
from tests.unit.heartbeat.runtimes import PEER_MAC

from ..target import InvariantViolated, Target
from .heartbeats import BEAT, KEY, TAGS, Heartbeats, _SequentialChallenges

_STRANGER = b"\2\0\0\0\0\x77"


def arp(mac: bytes, address: str, operation: int = 2) -> bytes:
    head = b"\xff" * 6 + mac + b"\x08\x06\x00\x01\x08\x00\x06\x04" + operation.to_bytes(2, "big")
    return head + mac + ip_address(address).packed + bytes(6) + ip_address(address).packed


def advertisement(mac: bytes, address: str) -> bytes:
    target = ip_address(address).packed
    ipv6 = b"\x60\0\0\0" + (24).to_bytes(2, "big") + b"\x3a\xff" + target + ip_address("ff02::1").packed
    return b"\x33\x33\0\0\0\1" + mac + b"\x86\xdd" + ipv6 + b"\x88\0\0\0\x20\0\0\0" + target


class FuzzTarget(Target):
    name = "frame"
    longest = 1514
    words = (b"\x08\x06\x00\x01\x08\x00\x06\x04", b"\x86\xdd", b"\x88\xb5", PEER_MAC, ip_address("10.0.0.100").packed)

    def __init__(self) -> None:
        self._system = Heartbeats()
        self._system.greet()
        self._clock = self._system.clock()
        self._clock.__enter__()

    def seeds(self) -> list[bytes]:
        beat = Codec(b"c" * 8, b"\xbb" * 16, b"\xaa" * 16, {1: KEY}, 1, b"before-B", _SequentialChallenges())
        payload = beat.encode(BEAT, TAGS["ethernet"], 1.0)
        return [
            arp(_STRANGER, "10.0.0.100"),
            arp(PEER_MAC, "10.0.0.100"),
            arp(_STRANGER, "0.0.0.0", 1),
            arp(_STRANGER, "10.0.0.254"),
            advertisement(_STRANGER, "2001:db8::1"),
            GROUP_MAC + PEER_MAC + b"\x88\xb5" + len(payload).to_bytes(2, "big") + payload,
        ]

    def take(self, data: bytes) -> bool:
        self._system.now += 0.001
        self._system.receive_frame(data)
        self._system.runtime.turn()
        return isinstance(parse_frame(data), AddressClaim | OtherFrame)

    def state(self) -> Hashable:
        runtime = self._system.runtime
        port = self._system.core.ports["lan0"]
        return len(runtime._seen), tuple(port.neighbours), runtime._reference_at, self._system.core.role

    def check_bounds(self) -> None:
        if (
            len(self._system.runtime._seen) > 257
            or len(self._system.core.ports["lan0"].neighbours) > evidence.MAX_NEIGHBOURS
        ):
            raise InvariantViolated("strangers fill the memory")

    def close(self) -> None:
        self._clock.__exit__(None, None, None)
