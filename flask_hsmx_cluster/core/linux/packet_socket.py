"""One packet socket per virtual-IP port, for ARP, neighbour discovery and Ethernet heartbeats."""

import errno
import socket
import struct
from dataclasses import dataclass, field

from ...errors import NetworkError, cause_of
from ..i18n.sentence import Sentence
from .inbox import Inbox
from .packets import (
    ADVERTISEMENT,
    ANNOUNCEMENT_FLOW_LABEL,
    ARP_REPLY,
    ETH_ALL,
    ETH_ARP,
    ETH_HEARTBEAT,
    ETH_IPV6,
    SOLICITATION,
    attach_filter,
)

#: The multicast MAC for Ethernet heartbeats, used until the peer's MAC is known and to detect clones.
GROUP_MAC = bytes.fromhex("0348534d5801")
_ALL_NODES_MAC = bytes.fromhex("333300000001")
#: The virtual MACs of redundant IPv4 routers, by VRRP (RFC 9568, 7.3) or CARP, without their last byte.
_VIRTUAL_ROUTER_PREFIX = bytes.fromhex("00005e0001")
_SOL_PACKET = 263
_PACKET_ADD_MEMBERSHIP = 1
_PACKET_IGNORE_OUTGOING = 23
_PACKET_MR_MULTICAST = 0
_SKF_AD_VLAN_TAG = 0xFFFFF02C
_SKF_AD_VLAN_TAG_PRESENT = 0xFFFFF030
#: Frames read from a port per loop iteration. A flood must not starve the lease renewal.
FRAMES_PER_TURN = 64

#: A classic BPF filter that accepts only ARP, Ethernet heartbeats, and neighbour solicitations and advertisements.
#: The kernel also delivers the frames of every VLAN on the cable, with their 802.1Q or 802.1ad tag stripped.
#: The filter drops those frames, because they belong to other networks.
_FILTER = (
    # Check first whether a VLAN tag is present, because older kernels leave a stale tag value on VLAN ports.
    (0x20, 0, 0, _SKF_AD_VLAN_TAG_PRESENT),
    (0x15, 2, 0, 0),  # untagged: go on with the EtherType
    (0x20, 0, 0, _SKF_AD_VLAN_TAG),
    (0x45, 10, 0, 0x0FFF),  # drop every VLAN except VLAN 0, which only carries a priority
    (0x28, 0, 0, 12),  # load EtherType
    (0x15, 7, 0, ETH_ARP),  # ARP: accept
    (0x15, 6, 0, ETH_HEARTBEAT),  # accept Ethernet heartbeats
    (0x15, 0, 6, ETH_IPV6),  # not IPv6: drop
    (0x30, 0, 0, 20),  # load next header
    (0x15, 0, 4, 58),  # not ICMPv6: drop
    (0x30, 0, 0, 54),  # load ICMPv6 type
    (0x15, 1, 0, SOLICITATION),  # solicitation: accept
    (0x15, 0, 1, ADVERTISEMENT),  # not an advertisement: drop
    (0x06, 0, 0, 0xFFFF),  # accept
    (0x06, 0, 0, 0),  # drop
)


@dataclass(frozen=True, slots=True)
class AddressClaim:
    """A frame in which ``mac`` uses ``address`` as its own."""

    mac: bytes
    address: str
    replies_to: bytes = field(default=b"", compare=False)  #: the MAC that an ARP reply is meant for
    is_unasked: bool = field(default=False, compare=False)  #: an ARP request or an announcement, and so no answer


@dataclass(frozen=True, slots=True)
class OtherFrame:
    """An ARP or neighbour-discovery frame that claims no address. It shows that ``mac`` is alive."""

    mac: bytes
    is_arp_probe: bool = field(default=False, compare=False)  #: an ARP request from 0.0.0.0 (RFC 5227)


@dataclass(frozen=True, slots=True)
class HeartbeatFrame:
    """An Ethernet heartbeat; ``payload`` is not yet authenticated."""

    mac: bytes
    payload: bytes


Frame = AddressClaim | OtherFrame | HeartbeatFrame


class FrameSender:
    """A send-only socket for all ports.

    :raises NetworkError: CAP_NET_RAW is missing.
    """

    def __init__(self) -> None:
        try:
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        except OSError as error:
            raise NetworkError(
                Sentence("A packet socket cannot be opened: %(why)s", why=cause_of(error)),
                Sentence("The agent needs CAP_NET_RAW."),
            ) from error

    def close(self) -> None:
        self._socket.close()

    def send(self, port: str, frame: bytes) -> bool:
        """Send a frame; False if the queue is full. A port that is missing or down counts as success."""
        try:
            self._socket.sendto(frame, (port, 0))
        except OSError as error:
            return error.errno not in (errno.ENOBUFS, errno.EAGAIN)
        return True


class PortSocket:
    """The packet socket of one port.

    :raises NetworkError: the port is not there, or CAP_NET_RAW is missing.
    """

    def __init__(self, port: str, index: int, mac: bytes) -> None:
        self.mac = mac
        try:
            self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
            try:
                attach_filter(self._socket, _FILTER)
                self._socket.setsockopt(_SOL_PACKET, _PACKET_IGNORE_OUTGOING, 1)
                for group in (GROUP_MAC, _ALL_NODES_MAC):
                    self._socket.setsockopt(
                        _SOL_PACKET,
                        _PACKET_ADD_MEMBERSHIP,
                        struct.pack("=iHH8s", index, _PACKET_MR_MULTICAST, 6, group + b"\0\0"),
                    )
                self._socket.bind((port, ETH_ALL))
            except OSError:
                self._socket.close()
                raise
        except OSError as error:
            raise NetworkError(
                Sentence("Interface %(port)s cannot be opened for ARP: %(why)s", port=port, why=cause_of(error)),
                Sentence("Check that the agent has CAP_NET_RAW and that the interface exists."),
            ) from error
        self._inbox = Inbox(self._socket)

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._socket.close()

    def send(self, frame: bytes) -> bool:
        """Send a frame; False if the port is down or its queue is full."""
        try:
            self._socket.send(frame)
        except OSError:
            return False
        return True

    def send_heartbeat(self, payload: bytes, to: bytes | None) -> bool:
        """Send an Ethernet heartbeat to a MAC, or to the group."""
        return self.send((to or GROUP_MAC) + self.mac + struct.pack("!HH", ETH_HEARTBEAT, len(payload)) + payload)

    def receive(self) -> list[Frame]:
        """Return the frames that have arrived, at most :data:`FRAMES_PER_TURN`; malformed ones are left out."""
        frames: list[Frame] = []
        for data in self._inbox.take(FRAMES_PER_TURN):
            frame = parse_frame(data)
            # A clone may share our MAC. Only the signed payload distinguishes its heartbeats from ours.
            if isinstance(frame, HeartbeatFrame) or (frame is not None and data[6:12] != self.mac):
                frames.append(frame)
        return frames


def parse_frame(data: bytes) -> Frame | None:
    """Parse a frame; None if it is malformed or irrelevant."""
    source = data[6:12]
    ethertype = int.from_bytes(data[12:14])
    if ethertype == ETH_HEARTBEAT and len(data) >= 16:
        length = int.from_bytes(data[14:16], "big")
        return HeartbeatFrame(source, data[16 : 16 + length]) if 0 < length <= len(data) - 16 else None
    if ethertype == ETH_ARP and len(data) >= 42 and data[14:20] == b"\x00\x01\x08\x00\x06\x04":
        sender_mac = data[22:28]
        sender_ip = data[28:32]
        is_reply = int.from_bytes(data[20:22]) == ARP_REPLY
        # A switch's port security checks only the frame's source, so a guest could name another host's MAC inside.
        # But a redundant router rightly names its virtual MAC, and sends from its own (RFC 9568, 8.1.2).
        is_credible = sender_mac == source or sender_mac.startswith(_VIRTUAL_ROUTER_PREFIX)
        if not (any(sender_ip) and is_credible):
            return OtherFrame(source, is_arp_probe=not (any(sender_ip) or is_reply))
        is_unasked = not is_reply or data[38:42] == sender_ip
        return AddressClaim(sender_mac, socket.inet_ntoa(sender_ip), data[32:38] if is_reply else b"", is_unasked)
    if ethertype == ETH_IPV6 and len(data) >= 78 and data[20] == 58:
        # The MAC inside is not read, so a redundant router's advertisement counts whichever MAC it comes from.
        if data[54] == ADVERTISEMENT and data[21] == 255:  # a routed packet lacks its sender's MAC (RFC 4861)
            is_unasked = int.from_bytes(data[15:18]) & 0xFFFFF == ANNOUNCEMENT_FLOW_LABEL
            return AddressClaim(source, socket.inet_ntop(socket.AF_INET6, data[62:78]), is_unasked=is_unasked)
        return OtherFrame(source)
    return None
