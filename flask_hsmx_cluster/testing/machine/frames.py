"""The Ethernet frames that a kernel answers: ARP, neighbour discovery and pings. Nobody reads their checksums."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from ipaddress import ip_address

from ...core.linux.frames import FrameRequest, Frames

ARP = b"\x08\x06"
IPV4 = b"\x08\x00"
IPV6 = b"\x86\xdd"
BROADCAST = b"\xff" * 6
_ALL_NODES = bytes.fromhex("ff02" + "00" * 13 + "01")
_ARP_HEADER = bytes.fromhex("00010800060400")
_ICMP = 1
_ICMPV6 = 58
_ECHO_REQUEST = 8
_ECHO_REQUEST_6 = 128
_SOLICITATION = 135
_ADVERTISEMENT = 136


def build_frames(requests: Sequence[FrameRequest]) -> list[Frames]:
    """Return the agent's announcement and probe of each address."""
    frames = []
    for request in requests:
        address = ip_address(request.address).packed
        mac, asker = (bytes.fromhex(text.replace(":", "")) for text in (request.mac, request.asker or request.mac))
        frames.append(Frames((build_announcement(address, mac),), build_probe(address, asker)))
    return frames


def build_announcement(address: bytes, mac: bytes, to: bytes = BROADCAST) -> bytes:
    """Return a frame which says that a MAC has an address."""
    if len(address) == 4:
        return to + mac + ARP + _ARP_HEADER + b"\2" + mac + address + to + address
    return to + mac + IPV6 + _build_neighbour_message(_ADVERTISEMENT, address, address)


def build_probe(address: bytes, mac: bytes) -> bytes:
    """Return a frame that asks who has an address."""
    if len(address) == 4:
        return BROADCAST + mac + ARP + _ARP_HEADER + b"\1" + mac + bytes(10) + address
    return BROADCAST + mac + IPV6 + _build_neighbour_message(_SOLICITATION, bytes(16), address)


def _build_neighbour_message(kind: int, source: bytes, target: bytes) -> bytes:
    return bytes((0x60, 0, 0, 0, 0, 24, _ICMPV6, 255)) + source + _ALL_NODES + bytes((kind, *bytes(7))) + target


def build_answer(frame: bytes, find_mac: Callable[[bytes], bytes | None]) -> bytes | None:
    """Return a kernel's answer to a frame, if it has one.

    :param find_mac: returns the MAC on which the kernel has an address.
    """
    sender = frame[6:12]
    kind = frame[12:14]
    packet = frame[14:]
    if kind == ARP and packet[7] == 1 and (mac := find_mac(packet[24:28])):
        return build_announcement(packet[24:28], mac, sender)
    if kind == IPV4 and (packet[9], packet[20]) == (_ICMP, _ECHO_REQUEST) and (mac := find_mac(packet[16:20])):
        return sender + mac + kind + packet[:12] + packet[16:20] + packet[12:16] + b"\0" + packet[21:]
    if kind == IPV6 and packet[6] == _ICMPV6:
        if packet[40] == _SOLICITATION and (mac := find_mac(packet[48:64])):
            return build_announcement(packet[48:64], mac, sender)
        if packet[40] == _ECHO_REQUEST_6 and (mac := find_mac(packet[24:40])):
            return sender + mac + kind + packet[:8] + packet[24:40] + packet[8:24] + b"\x81" + packet[41:]
    return None
