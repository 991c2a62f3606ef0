"""The hotel's other guests, and their connections through the active gateway's NAT."""

import re
import socket
import struct
import time
from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Address
from pathlib import Path

from sample_app.lab import Gateway, Lab, LabError

CONNECTIONS_PER_GUEST = 10
#: Each guest has a source port of its own, so that the NAT keeps it.
_FIRST_PORT = 10_000
MAX_GUESTS = 50_000
_FIRST_GUEST = IPv4Address("10.0.16.1")
#: Each guest has one connection to each of ten servers. The lab's router discards what is sent to them.
_SERVERS = "198.51.100.128/25"
_FIRST_SERVER = IPv4Address("198.51.100.129")
_HTTPS = 443
#: Before a run, at most this many connections are closed and opened again.
_RENEWED = 20_000
#: conntrackd's socket buffers hold the events of this many new connections.
_BATCH = 200
_PACKET = struct.Struct("!B7xBB2xIIHHIIBBH4x")  # the headers of IPv4 and TCP, without length and checksums
_NETLINK_NETFILTER = 12
_SYN = 0x02
_RST = 0x04
_ACK = 0x10
_ENTRY = re.compile(
    r"ESTABLISHED src=\S+ dst=\S+\.(\d+) sport=(\d+) dport=443 .*?src=\S+ dst=(\S+) sport=443 dport=\2 "
)


class Crowd:
    """Guests who have no devices in the lab. A connection's number is ten times its guest's, plus its server's."""

    def __init__(self, lab: Lab, guests: int) -> None:
        self._lab = lab
        self._guests = guests
        self.connections = guests * CONNECTIONS_PER_GUEST
        self._next_renewed = 0
        limit = int(Path("/proc/sys/net/netfilter/nf_conntrack_max").read_text())
        if self.connections > 0.9 * limit:
            raise LabError(f"net.netfilter.nf_conntrack_max is {limit}, too low for {guests} guests. Choose fewer.")
        lab.router.ip(f"route add blackhole {_SERVERS}")

    def list_devices(self) -> list[tuple[str, str]]:
        """Return each guest's MAC and address."""
        addresses = (_FIRST_GUEST + number for number in range(self._guests))
        return [(f"02:00:{address.packed.hex(':')}", str(address)) for address in addresses]

    def connect(self, active: Gateway) -> None:
        """Open the connections that the active gateway lacks, and renew others in turn.

        So its kernel has translated them itself, as in a hotel, and conntrackd has not just copied them there.
        """
        renewed = {(self._next_renewed + step) % self.connections for step in range(_RENEWED)}
        self._next_renewed += _RENEWED
        numbers = sorted(renewed | self._find_missing(active))
        with active.namespace.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW) as sender:
            for start in range(0, len(numbers), _BATCH):
                for packet, destination in self._build_handshakes(numbers[start : start + _BATCH]):
                    sender.sendto(packet, (destination, 0))
                self._wait_for_conntrackd()
        if (count := _count_in_kernel(active)) < self.connections:
            raise LabError(f"{active.node_name} tracks only {count} of {self.connections} new connections")

    def wait_until_replicated(self, passive: Gateway) -> int:
        """Wait until the passive gateway knows all connections, and return how many it lacks if it never does."""
        return self._wait_for_all(lambda: _count_replicated(passive), patience_s=10)

    def count_lost(self, active: Gateway) -> int:
        """Return how many connections a new active gateway's kernel lacks when conntrackd has stopped adding them."""
        self._wait_for_all(lambda: _count_in_kernel(active), patience_s=1)
        return len(self._find_missing(active))

    def _find_missing(self, gateway: Gateway) -> set[int]:
        """Return the connections that a kernel does not have as established and translated to the WAN's address."""
        listing = gateway.namespace.run("conntrack", "--dump", "--family", "ipv4")
        first_server = _FIRST_SERVER.packed[-1]
        return set(range(self.connections)) - {
            (int(port) - _FIRST_PORT) * CONNECTIONS_PER_GUEST + int(server) - first_server
            for server, port, translated in _ENTRY.findall(listing)
            if translated == self._lab.wan_ip
        }

    def _wait_for_all(self, count: Callable[[], int], patience_s: float) -> int:
        most = 0
        grown_at = time.monotonic()
        while (now := count()) < self.connections and time.monotonic() < grown_at + patience_s:
            if now > most + 10:  # the gateways' own connections come and go
                most = now
                grown_at = time.monotonic()
            time.sleep(0.1)
        return max(0, self.connections - now)

    def _build_handshakes(self, numbers: Sequence[int]) -> Iterator[tuple[bytes, str]]:
        """Yield the packets that reset each connection and open it again, with their destinations.

        The gateway sends both directions itself. So they pass its NAT, but not the guests' bandwidth limits.
        """
        wan_ip = self._lab.wan_ip
        wan = int(IPv4Address(wan_ip))
        servers = [(int(each), str(each)) for each in (_FIRST_SERVER + n for n in range(CONNECTIONS_PER_GUEST))]
        for number in numbers:
            guest, which = divmod(number, CONNECTIONS_PER_GUEST)
            server, server_ip = servers[which]
            out = (int(_FIRST_GUEST) + guest, server, _FIRST_PORT + guest, _HTTPS)
            yield _build_packet(*out, 2, 2, _RST | _ACK), server_ip
            yield _build_packet(*out, 1, 0, _SYN), server_ip
            yield _build_packet(server, wan, _HTTPS, _FIRST_PORT + guest, 1, 2, _SYN | _ACK), wan_ip
            yield _build_packet(*out, 2, 2, _ACK), server_ip

    def _wait_for_conntrackd(self) -> None:
        """Wait until both daemons have read what is queued. Real guests do not all connect within one second."""
        deadline = time.monotonic() + 0.5
        while any(map(_is_conntrackd_behind, self._lab.gateways)) and time.monotonic() < deadline:
            time.sleep(0.002)


def _count_in_kernel(gateway: Gateway) -> int:
    with gateway.namespace.entered():
        return int(Path("/proc/sys/net/netfilter/nf_conntrack_count").read_text())


def _count_replicated(passive: Gateway) -> int:
    """Return the size of conntrackd's external cache, or of the kernel's table where it has no such cache."""
    for command in passive.namespace.processes().values():
        if match := re.fullmatch(r"\S*conntrackd -C (\S+)", command):
            statistics = passive.namespace.run("conntrackd", "-C", match[1], "-s")
            cache = re.search(r"cache external:\s*current active connections:\s*(\d+)", statistics)
            return int(cache[1]) if cache else _count_in_kernel(passive)
    return 0


def _is_conntrackd_behind(gateway: Gateway) -> bool:
    with gateway.namespace.entered():
        netlink, udp = (Path("/proc/thread-self/net", name).read_text() for name in ("netlink", "udp"))
    events = re.findall(rf"^\S+ {_NETLINK_NETFILTER} +\d+ +\S+ (\d+)", netlink, re.MULTILINE)
    messages = re.findall(r":0EC4 \S+ \S+ \S+:(\S+)", udp)  # port 3780
    return any(map(int, events)) or any(int(size, 16) for size in messages)


def _build_packet(source: int, to: int, source_port: int, port: int, sequence: int, ack: int, flags: int) -> bytes:
    return _PACKET.pack(0x45, 64, socket.IPPROTO_TCP, source, to, source_port, port, sequence, ack, 0x50, flags, 65535)
