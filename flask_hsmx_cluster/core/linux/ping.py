"""Builds pings, neighbour requests and TCP packets for a packet socket."""

from __future__ import annotations

import socket
import struct
from typing import NamedTuple

_ETH_IPV4 = 0x0800
_ETH_ARP = 0x0806
_ETH_IPV6 = 0x86DD
_DONT_FRAGMENT = 0x4000


class EchoRequest(NamedTuple):
    """The port, source and target of a probe. Addresses and MACs are packed."""

    port: str
    source: bytes
    source_mac: bytes
    target: bytes
    target_mac: bytes


def build_ping(echo: EchoRequest, token: int) -> tuple[int, bytes]:
    """Return the EtherType and the packet of a ping. Its reply repeats the token."""
    protocol, echo_type = (socket.IPPROTO_ICMP, 8) if len(echo.target) == 4 else (socket.IPPROTO_ICMPV6, 128)
    return _wrap_in_ip(echo, protocol, struct.pack("!B3xI", echo_type, token))


def build_neighbour_request(echo: EchoRequest) -> tuple[int, bytes]:
    """Return the EtherType and the packet of an ARP request or a neighbour solicitation."""
    if len(echo.target) == 4:
        request = struct.pack("!HHBBH", 1, _ETH_IPV4, 6, 4, 1)
        return _ETH_ARP, request + echo.source_mac + echo.source + bytes(6) + echo.target
    solicitation = struct.pack("!B7x16sBB6s", 135, echo.target, 1, 1, echo.source_mac)
    return _wrap_in_ip(echo, socket.IPPROTO_ICMPV6, solicitation)


def _wrap_in_ip(echo: EchoRequest, protocol: int, payload: bytes) -> tuple[int, bytes]:
    if len(echo.target) == 16:
        return _ETH_IPV6, build_ip_packet(echo.source, echo.target, protocol, payload, hops=255)
    return _ETH_IPV4, build_ip_packet(echo.source, echo.target, protocol, payload, hops=64)


def build_ip_packet(
    source: bytes, target: bytes, protocol: int, payload: bytes, hops: int, may_fragment: bool = True
) -> bytes:
    """Return an ICMP or TCP packet between packed addresses, with its checksums."""
    ends = source + target
    pseudo_header = b"" if protocol == socket.IPPROTO_ICMP else ends + struct.pack("!HH", protocol, len(payload))
    payload = _insert_checksum(payload, 16 if protocol == socket.IPPROTO_TCP else 2, pseudo_header)
    if len(target) == 16:
        return struct.pack("!IHBB", 6 << 28, len(payload), protocol, hops) + ends + payload
    flags = 0 if may_fragment else _DONT_FRAGMENT
    header = struct.pack("!BxH2xHBB2x", 0x45, 20 + len(payload), flags, hops, protocol) + ends
    return _insert_checksum(header, 10) + payload


def _insert_checksum(data: bytes, at: int, before: bytes = b"") -> bytes:
    checksum = -int.from_bytes(before + data) % 0xFFFF  # the ones' complement of the sum of all words (RFC 1071)
    return data[:at] + checksum.to_bytes(2) + data[at + 2 :]
