"""Probes an address as a guest would: with a ping, or a TCP SYN to the portal.

Probes and replies bypass the local routes and firewall, so a missing reply is the target's fault.
"""

from __future__ import annotations

import secrets
import socket
import struct
from collections.abc import Iterator
from functools import lru_cache
from typing import NamedTuple

from .bpf import attach_filter
from .inbox import Inbox

_ETH_ALL = 0x0003
_ETH_IPV4 = 0x0800
_ETH_ARP = 0x0806
_ETH_IPV6 = 0x86DD
_SOL_PACKET = 263
_PACKET_IGNORE_OUTGOING = 23
_PORTAL_PORT = 80
#: The TCP source port of probes, which lies above Linux's ephemeral port range.
_SOURCE_PORT = 61999
#: The offsets at which replies repeat our probe's identifier: ICMP id and sequence, or TCP acknowledgement.
_TOKEN_AT = (24, 28, 44, 48)
_MAX_ANSWERS = 512
_DONT_FRAGMENT = 0x4000


class EchoRequest(NamedTuple):
    """The port, source and target of a probe. Addresses and MACs are packed."""

    port: str
    source: bytes
    source_mac: bytes
    target: bytes
    target_mac: bytes


class EchoSocket:
    """One packet socket for all ports. It only receives replies to its own probes.

    :raises OSError: CAP_NET_RAW is missing.
    """

    def __init__(self) -> None:
        self._token = 1 + secrets.randbelow(2**32 - 1)
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(_ETH_ALL))
        self._socket.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
        # This classic BPF filter accepts a packet only if it has our probe's identifier at one of these offsets.
        program = [line for at in _TOKEN_AT for line in ((0x20, 0, 0, at), (0x15, 0, 1, self._token), (0x06, 0, 0, 64))]
        program.append((0x06, 0, 0, 0))
        attach_filter(self._socket, program)
        self._inbox = Inbox(self._socket)
        self.answers()  # discard packets that arrived before the filter

    def close(self) -> None:
        self._socket.close()

    def ask(self, echo: EchoRequest, insist: bool) -> bool:
        """Send a ping; False if sending fails.

        :param insist: also announce our MAC first and send a TCP SYN to the portal, because a firewall may drop pings.
        """
        try:
            for ethertype, packet in _build_packets_cached(echo, self._token, insist):
                self._socket.sendto(packet, (echo.port, ethertype, 0, 0, echo.target_mac))
        except OSError:
            return False
        return True

    def answers(self) -> set[bytes]:
        """Return the addresses that have answered since the last call."""
        return {packet[12:16] if packet[:1] == b"\x45" else packet[8:24] for packet in self._inbox.take(_MAX_ANSWERS)}


@lru_cache(maxsize=64)  # cached, because the same pings are sent each second
def _build_packets_cached(echo: EchoRequest, token: int, insist: bool) -> tuple[tuple[int, bytes], ...]:
    return tuple(build_packets(echo, token, insist))


def build_packets(echo: EchoRequest, token: int, insist: bool) -> Iterator[tuple[int, bytes]]:
    ipv4 = len(echo.target) == 4
    if insist and ipv4:
        request = struct.pack("!HHBBH", 1, _ETH_IPV4, 6, 4, 1)
        yield _ETH_ARP, request + echo.source_mac + echo.source + bytes(6) + echo.target
    elif insist:
        solicitation = struct.pack("!B7x16sBB6s", 135, echo.target, 1, 1, echo.source_mac)
        yield _wrap_in_ip(echo, socket.IPPROTO_ICMPV6, solicitation)
    protocol, echo_type = (socket.IPPROTO_ICMP, 8) if ipv4 else (socket.IPPROTO_ICMPV6, 128)
    yield _wrap_in_ip(echo, protocol, struct.pack("!B3xI", echo_type, token))
    if insist:
        syn = struct.pack("!HHI4xBBH4x", _SOURCE_PORT, _PORTAL_PORT, token - 1, 5 << 4, 0x02, 1024)
        yield _wrap_in_ip(echo, socket.IPPROTO_TCP, syn)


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
