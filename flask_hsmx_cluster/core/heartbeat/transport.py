"""The paths over which heartbeats go: connected UDP sockets, and Ethernet frames on the virtual-IP ports."""

import socket
from dataclasses import dataclass

from ...errors import cause_of
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from ..linux.inbox import Inbox
from ..linux.packet_socket import PortSocket

#: Datagrams taken from a path in one turn of the loop.
DATAGRAMS_PER_TURN = 32
#: Interval of multicast Ethernet heartbeats, in seconds: a clone must hear them too (hard case ``clones``).
GROUP_INTERVAL_S = 1.0


@dataclass(frozen=True)
class UdpEndpoints:
    """The local and the remote IP address of a UDP path, without prefix length. ``port`` is the UDP port."""

    device: str
    local: str
    remote: str
    port: int


class UdpPath:
    """A heartbeat path over UDP, bound to its device and own address, connected to the peer's.

    An unbound socket would send from the virtual IP after a takeover, and the peer would refuse those packets
    (hard case ``expiry``).
    """

    def __init__(self, name: str, tag: int, ends: UdpEndpoints) -> None:
        self.name = name
        self.tag = tag
        self.ends = ends
        self._socket: socket.socket | None = None
        self._inbox: Inbox  #: assigned when the socket is opened
        self.problem: str = Sentence("not opened yet")
        #: True if the link's addresses are being changed and the peer already uses the new ones. Nothing is sent then.
        self.quiet = False

    def fileno(self) -> int | None:
        return None if self._socket is None else self._socket.fileno()

    def open(self) -> None:
        """Open the socket if it is closed. If the kernel refuses, set :attr:`problem`."""
        if self._socket is not None:
            return
        family = socket.AF_INET6 if ":" in self.ends.local else socket.AF_INET
        try:
            connection = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        except OSError as error:  # a kernel without IPv6, or no descriptor left
            self.problem = cause_of(error)
            return
        try:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, self.ends.device.encode() + b"\0")
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, 6)
            connection.bind((self.ends.local, self.ends.port))
            connection.connect((self.ends.remote, self.ends.port))
        except OSError as error:
            self.problem = Sentence(
                "%(address)s on %(device)s: %(cause)s",
                address=self.ends.local,
                device=self.ends.device,
                cause=cause_of(error),
            )
            connection.close()
            return
        self._socket = connection
        self._inbox = Inbox(connection)
        self.problem = ""

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None
            self.problem = Sentence("the socket is closed")

    def send(self, data: bytes) -> None:
        if self._socket is not None and not self.quiet:
            try:
                self._socket.send(data)
            except OSError as error:  # no carrier, or refused by the peer's kernel; the path then counts as silent
                self.problem = cause_of(error)

    def receive(self) -> list[bytes]:
        """Return the waiting datagrams, at most :data:`DATAGRAMS_PER_TURN`."""
        return [] if self._socket is None else self._inbox.take(DATAGRAMS_PER_TURN)


@dataclass
class EthernetPath:
    """A heartbeat path of raw Ethernet frames on one port; it needs no address of its own."""

    name: str
    tag: int
    wire: PortSocket
    peer_mac: bytes | None = None
    _to_group_at: float = float("-inf")

    def send(self, data: bytes) -> None:
        """Send to the other gateway, and once a second to the group."""
        now = boot_time_s()
        if now - self._to_group_at >= GROUP_INTERVAL_S:
            self.send_to_group(data)
            self._to_group_at = now
        else:
            self.wire.send_heartbeat(data, self.peer_mac)

    def send_to_group(self, data: bytes) -> None:
        """Send to the multicast group."""
        self.wire.send_heartbeat(data, None)
