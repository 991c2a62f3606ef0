"""EtherTypes, filtered packet sockets, ARP, neighbour solicitations and pings. Addresses and MACs are packed."""

import ctypes
import socket
import struct
from collections.abc import Sequence
from contextlib import suppress

ETH_ALL = 0x0003
ETH_IPV4 = 0x0800
ETH_ARP = 0x0806
ETH_IPV6 = 0x86DD
#: The two experimental EtherTypes of IEEE 802. The second is for MTU probes and for a rehearsal's timestamps.
ETH_HEARTBEAT = 0x88B5
ETH_MEASUREMENT = 0x88B6
BROADCAST_MAC = b"\xff" * 6
ARP_REQUEST = 1
ARP_REPLY = 2
#: The ICMPv6 types of neighbour discovery.
SOLICITATION = 135
ADVERTISEMENT = 136
#: The ICMP types of a ping and of its reply, by the size of an address.
ECHO_REQUEST = {4: 8, 16: 128}
ECHO_REPLY = {4: 0, 16: 129}
#: The hop limit of a guest check's DNS query. No common system uses it, so the peer can tell the query from a guest's.
PROBE_HOP_LIMIT = 99
#: The flow label of an IPv6 announcement. Nothing else tells it from the kernel's answer to a probe, which has none.
ANNOUNCEMENT_FLOW_LABEL = ETH_HEARTBEAT
_SOLICITED_NODES = bytes.fromhex("ff0200000000000000000001ff")
_DONT_FRAGMENT = 0x4000
_SO_ATTACH_FILTER = 26

#: A classic BPF program. An instruction is: code, jump if true, jump if false, operand.
Filter = Sequence[tuple[int, int, int, int]]


def attach_filter(to: socket.socket, program: Filter) -> None:
    """Replace a socket's filter. A dropped packet does not wake the process."""
    code = ctypes.create_string_buffer(b"".join(struct.pack("=HBBI", *line) for line in program))
    to.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("@HP", len(program), ctypes.addressof(code)))


def open_capture(program: Filter) -> socket.socket:
    """Return a non-blocking socket for the packets that pass a filter, on all devices and in both directions.

    The packets, and the filter's offsets, begin at the network header.

    :raises OSError: CAP_NET_RAW is missing.
    """
    capture = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(ETH_ALL))
    attach_filter(capture, program)
    return capture


def send_packet(capture: socket.socket, port: str, mac: bytes, packet: bytes, ethertype: int = 0) -> None:
    """Send a packet, which is lost if the port is down or congested. IP and ARP need no EtherType."""
    with suppress(OSError):
        capture.sendto(packet, (port, ethertype or _get_ethertype(packet), 0, 0, mac))


def pack_mac(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def build_frame(target_mac: bytes, source_mac: bytes, packet: bytes) -> bytes:
    """Return an IP or ARP packet with its Ethernet header."""
    return target_mac + source_mac + _get_ethertype(packet).to_bytes(2) + packet


def _get_ethertype(packet: bytes) -> int:
    return {4: ETH_IPV4, 6: ETH_IPV6}.get(packet[0] >> 4, ETH_ARP)


def build_arp(operation: int, source_mac: bytes, source: bytes, target_mac: bytes, target: bytes) -> bytes:
    return struct.pack("!HHBBH6s4s6s4s", 1, ETH_IPV4, 6, 4, operation, source_mac, source, target_mac, target)


def build_neighbour_request(source: bytes, source_mac: bytes, target: bytes) -> bytes:
    """Return an ARP request or a neighbour solicitation.

    :param source: the sender's IP address. With 0.0.0.0 or ``::``, no neighbour updates its cache. A target that is
        just starting takes ``::`` for a duplicate, and gives up its address.
    """
    if len(target) == 4:
        return build_arp(ARP_REQUEST, source_mac, source, bytes(6), target)
    message = struct.pack("!B7x16s", SOLICITATION, target) + (b"\1\1" + source_mac if any(source) else b"")
    return build_ip_packet(source, _SOLICITED_NODES + target[-3:], socket.IPPROTO_ICMPV6, message, hops=255)


def get_neighbour_request_destination_mac(target: bytes) -> bytes:
    """Return the broadcast or multicast MAC for a neighbour request to a target whose MAC is unknown."""
    return BROADCAST_MAC if len(target) == 4 else b"\x33\x33\xff" + target[-3:]


def build_neighbour_request_frame(source: bytes, source_mac: bytes, target: bytes) -> bytes:
    """Return a frame that asks a whole network who has an address."""
    request = build_neighbour_request(source, source_mac, target)
    return build_frame(get_neighbour_request_destination_mac(target), source_mac, request)


def build_icmp_packet(source: bytes, target: bytes, message: bytes, hops: int) -> bytes:
    """Return an ICMP or ICMPv6 packet."""
    protocol = socket.IPPROTO_ICMP if len(target) == 4 else socket.IPPROTO_ICMPV6
    return build_ip_packet(source, target, protocol, message, hops)


def build_ip_packet(source: bytes, target: bytes, protocol: int, payload: bytes, hops: int) -> bytes:
    """Return an ICMP or TCP packet with its checksums. It must not be fragmented."""
    ends = source + target
    pseudo_header = b"" if protocol == socket.IPPROTO_ICMP else ends + struct.pack("!HH", protocol, len(payload))
    payload = _insert_checksum(payload, 16 if protocol == socket.IPPROTO_TCP else 2, pseudo_header)
    if len(target) == 16:
        return struct.pack("!IHBB", 6 << 28, len(payload), protocol, hops) + ends + payload
    header = struct.pack("!BxH2xHBB2x", 0x45, 20 + len(payload), _DONT_FRAGMENT, hops, protocol) + ends
    return _insert_checksum(header, 10) + payload


def _insert_checksum(data: bytes, at: int, before: bytes = b"") -> bytes:
    checksum = -int.from_bytes(before + data) % 0xFFFF  # the ones' complement of the sum of all words (RFC 1071)
    return data[:at] + checksum.to_bytes(2) + data[at + 2 :]
