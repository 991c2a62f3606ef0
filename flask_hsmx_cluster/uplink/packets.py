"""Builds test packets, and captures them where they leave the gateway. Addresses and MACs are packed."""

import secrets
import select
import socket
import struct
import threading
from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from ..core.linux.clock import boot_time_s
from ..core.linux.netlink import get_address_family
from ..core.linux.packets import (
    ADVERTISEMENT,
    ARP_REPLY,
    ECHO_REPLY,
    ECHO_REQUEST,
    ETH_ARP,
    ETH_IPV4,
    ETH_IPV6,
    Filter,
    build_icmp_packet,
    build_ip_packet,
    open_capture,
    send_packet,
)

#: Size of a large test packet, in bytes. It equals the minimum MTU of IPv6, so the test detects a smaller MTU.
LARGE_SIZE = 1280
_WEB_PORT = 80
_DISCARD_PORT = 9
_TCP_SYN = 0x02
_TCP_HEADER_SIZE = 20
_IP_HEADER_SIZE = {4: 20, 16: 40}
_IPV6_TRANSPARENT = 75
_SKF_AD_PROTOCOL = 0xFFFFF000
#: Number of bytes captured per packet: enough for the headers and the bytes that identify a test packet.
_CAPTURED_SIZE = 80
#: Offsets of the bytes that identify a test packet: TCP's sequence and acknowledgement numbers, or the payload.
_TOKEN_AT = (24, 28, 44, 48)


class Kind(Enum):
    ECHO_REQUEST = auto()
    ECHO_REPLY = auto()
    LARGE_SYN = auto()
    TCP_REPLY = auto()
    DATAGRAM = auto()
    NEIGHBOUR_REPLY = auto()


class Packet(NamedTuple):
    """A captured packet.

    :param source: its source after NAT, or the address that a neighbour reply claims.
    :param mac: its source MAC; b"" on a point-to-point device.
    :param hops: the TTL of an IP packet.
    :param identifier: the ICMP echo identifier, after NAT.
    """

    kind: Kind
    device: str
    outgoing: bool
    source: bytes
    mac: bytes
    hops: int
    identifier: int = 0


def _pad_payload(payload: bytes, target: bytes) -> bytes:
    return payload.ljust(LARGE_SIZE - _IP_HEADER_SIZE[len(target)], b"\0")


class ProbePacketCapture:
    """Captures the packets of one trace, and neighbour replies, on all devices. An open capture slows all traffic.

    :raises OSError: CAP_NET_RAW is missing.
    """

    def __init__(self) -> None:
        self._token = 1 + secrets.randbelow(2**32 - 1)
        self._packets: list[Packet] = []
        self._socket = open_capture(_build_bpf_filter(self._token))
        self._poll = select.poll()
        self._poll.register(self._socket, select.POLLIN)

    def close(self) -> None:
        """Close the capture in the background, because the kernel takes several times as long as a whole test."""
        threading.Thread(target=self._socket.close, name="close capture", daemon=True).start()

    def build_echo(self, kind: Kind, source: bytes, target: bytes, hops: int, identifier: int | None = None) -> bytes:
        """Build an ICMP echo request or reply.

        Each trace has a new identifier, so that conntrack has no entry for it.
        """
        types = ECHO_REQUEST if kind is Kind.ECHO_REQUEST else ECHO_REPLY
        identifier = self._token & 0xFFFF if identifier is None else identifier
        message = struct.pack("!B3xH2xI", types[len(target)], identifier, self._token)
        return build_icmp_packet(source, target, _pad_payload(message, target), hops)

    def build_syn(self, source: bytes, target: bytes, hops: int, large: bool = False) -> bytes:
        """Build a TCP SYN packet to a web server."""
        port = 0x8000 | self._token & 0x7FFF
        segment = struct.pack("!HHI4xBBH4x", port, _WEB_PORT, self._token - 1, 5 << 4, _TCP_SYN, 1024)
        segment = _pad_payload(segment, target) if large else segment
        return build_ip_packet(source, target, socket.IPPROTO_TCP, segment, hops)

    def send_datagram(self, source: bytes, target: bytes) -> None:
        """Send a UDP datagram through the local network stack. The source need not be an address of this gateway.

        :raises OSError: the kernel has no route for it, or the firewall forbids it.
        """
        family = get_address_family(target)
        with socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
            if family == socket.AF_INET:
                sender.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
                sender.setsockopt(socket.SOL_IP, socket.IP_TTL, 1)
            else:
                sender.setsockopt(socket.IPPROTO_IPV6, _IPV6_TRANSPARENT, 1)
                sender.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, 1)
            sender.bind((socket.inet_ntop(family, source), 0))
            sender.sendto(self._token.to_bytes(4), (socket.inet_ntop(family, target), _DISCARD_PORT))

    def send(self, port: str, target_mac: bytes, packet: bytes) -> None:
        """Send a packet through a port. The packet is silently lost if the port is down or congested."""
        send_packet(self._socket, port, target_mac, packet)

    def wait_for(self, matches: Callable[[Packet], bool], timeout_s: float) -> Packet | None:
        """Return the first matching packet since the capture began; None if none comes in time."""
        deadline = boot_time_s() + timeout_s
        match = next(filter(matches, self._packets), None)
        while match is None and (left_s := deadline - boot_time_s()) > 0 and self._poll.poll(1000 * left_s):
            data, (device, ethertype, direction, _hardware, mac) = self._socket.recvfrom(_CAPTURED_SIZE)
            if content := parse_packet(ethertype, data, self._token):
                kind, source, identifier = content
                hops = data[7 if ethertype == ETH_IPV6 else 8]
                packet = Packet(kind, device, direction == socket.PACKET_OUTGOING, source, mac, hops, identifier)
                self._packets.append(packet)
                match = packet if matches(packet) else None
        return match


def parse_packet(ethertype: int, data: bytes, token: int) -> tuple[Kind, bytes, int] | None:
    """Return kind, source and identifier of a test packet or a neighbour reply; None for anything else."""
    if ethertype == ETH_ARP and len(data) >= 28 and data[7] == ARP_REPLY:
        return Kind.NEIGHBOUR_REPLY, data[14:18], 0
    if ethertype == ETH_IPV4 and len(data) >= 32:
        protocol = data[9]
        source = data[12:16]
        payload = data[20:]
    elif ethertype == ETH_IPV6 and len(data) >= 52:
        protocol = data[6]
        source = data[8:24]
        payload = data[40:]
    else:
        return None
    if protocol == socket.IPPROTO_ICMPV6 and payload[0] == ADVERTISEMENT:
        return Kind.NEIGHBOUR_REPLY, payload[8:24], 0
    if protocol == socket.IPPROTO_TCP and int.from_bytes(payload[4:8]) == token - 1 and len(payload) > _TCP_HEADER_SIZE:
        return Kind.LARGE_SYN, source, 0
    if int.from_bytes(payload[8:12]) != token:
        return None
    if protocol == socket.IPPROTO_TCP:
        return Kind.TCP_REPLY, source, 0
    if protocol == socket.IPPROTO_UDP:
        return Kind.DATAGRAM, source, 0
    is_request = payload[0] == ECHO_REQUEST[len(source)]
    return Kind.ECHO_REQUEST if is_request else Kind.ECHO_REPLY, source, int.from_bytes(payload[4:6])


def _build_bpf_filter(token: int) -> Filter:
    """Return a classic BPF program that captures only test packets and neighbour replies, not the guests' traffic."""
    accept = (0x06, 0, 0, _CAPTURED_SIZE)
    drop = (0x06, 0, 0, 0)
    program = [
        (0x20, 0, 0, _SKF_AD_PROTOCOL),
        (0x15, 0, 4, ETH_ARP),
        (0x28, 0, 0, 6),  # load the ARP operation
        (0x15, 0, 1, ARP_REPLY),
        accept,
        drop,
        (0x15, 0, 5, ETH_IPV6),
        (0x30, 0, 0, 6),  # load the IPv6 next-header field
        (0x15, 0, 3, socket.IPPROTO_ICMPV6),
        (0x30, 0, 0, 40),  # load the ICMPv6 type
        (0x15, 0, 1, ADVERTISEMENT),
        accept,
    ]
    for offset in _TOKEN_AT:
        program += [(0x20, 0, 0, offset), (0x15, 1, 0, token), (0x15, 0, 1, token - 1), accept]
    return [*program, drop]
