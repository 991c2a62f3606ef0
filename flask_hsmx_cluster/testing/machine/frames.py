"""The Ethernet frames that a kernel answers: ARP, neighbour discovery and pings. Nobody reads their checksums."""

import struct
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from socket import IPPROTO_ICMP, IPPROTO_ICMPV6

from ...core.linux.frames import FrameRequest, Frames
from ...core.linux.packets import (
    ADVERTISEMENT,
    ANNOUNCEMENT_FLOW_LABEL,
    ARP_REPLY,
    ARP_REQUEST,
    BROADCAST_MAC,
    ECHO_REQUEST,
    ETH_ARP,
    ETH_IPV4,
    ETH_IPV6,
    SOLICITATION,
    build_arp,
    build_frame,
    build_icmp_packet,
    build_neighbour_request_frame,
    pack_mac,
)


def build_frames(requests: Sequence[FrameRequest]) -> list[Frames]:
    """Return the agent's announcement and probe of each address."""
    frames = []
    for request in requests:
        address = ip_address(request.address).packed
        probe = build_neighbour_request_frame(bytes(len(address)), pack_mac(request.asker or request.mac), address)
        frames.append(Frames((build_announcement(address, pack_mac(request.mac)),), probe))
    return frames


def build_announcement(address: bytes, mac: bytes) -> bytes:
    """Return a frame which tells all hosts that a MAC has an address."""
    if len(address) == 4:
        return build_frame(BROADCAST_MAC, mac, build_arp(ARP_REPLY, mac, address, BROADCAST_MAC, address))
    packet = _build_advertisement(address)
    return build_frame(BROADCAST_MAC, mac, packet[:1] + ANNOUNCEMENT_FLOW_LABEL.to_bytes(3) + packet[4:])


def _build_advertisement(address: bytes) -> bytes:
    message = struct.pack("!B7x16s", ADVERTISEMENT, address)
    return build_icmp_packet(address, ip_address("ff02::1").packed, message, hops=255)


def build_answer(frame: bytes, find_mac: Callable[[bytes], bytes | None]) -> bytes | None:
    """Return a kernel's answer to a frame, if it has one.

    :param find_mac: returns the MAC on which the kernel has an address.
    """
    sender = frame[6:12]
    kind = int.from_bytes(frame[12:14])
    packet = frame[14:]
    if kind == ETH_ARP and packet[7] == ARP_REQUEST and (mac := find_mac(packet[24:28])):
        return build_frame(sender, mac, build_arp(ARP_REPLY, mac, packet[24:28], sender, packet[14:18]))
    if (
        kind == ETH_IPV4
        and (packet[9], packet[20]) == (IPPROTO_ICMP, ECHO_REQUEST[4])
        and (mac := find_mac(packet[16:20]))
    ):
        return build_frame(sender, mac, packet[:12] + packet[16:20] + packet[12:16] + b"\0" + packet[21:])
    if kind == ETH_IPV6 and packet[6] == IPPROTO_ICMPV6:
        if packet[40] == SOLICITATION and (mac := find_mac(packet[48:64])):
            return build_frame(sender, mac, _build_advertisement(packet[48:64]))
        if packet[40] == ECHO_REQUEST[16] and (mac := find_mac(packet[24:40])):
            return build_frame(sender, mac, packet[:8] + packet[24:40] + packet[8:24] + b"\x81" + packet[41:])
    return None
