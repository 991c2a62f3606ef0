"""A session with its real core and codec, on a clock that only the fuzzer moves; shared by what comes from the wire."""

from collections.abc import Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any
from unittest import mock

from flask_hsmx_cluster.core.decision.model import Heartbeat, MessageType, PortReport, Role, Term
from flask_hsmx_cluster.core.heartbeat import runtime, transport
from flask_hsmx_cluster.core.heartbeat.datagram import ChallengeGenerator, Codec, EvictionNotice, path_identifier_byte
from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime
from flask_hsmx_cluster.core.heartbeat.transport import EthernetPath, UdpEndpoints, UdpPath
from flask_hsmx_cluster.core.linux.packet_socket import PortSocket
from tests.unit.heartbeat.runtimes import MAC, PEER_MAC, core_at, runtime_of

A = b"\xaa" * 16
B = b"\xbb" * 16
CLUSTER = b"c" * 8
KEY = b"k" * 32
RETIRED = b"o" * 32
TAGS = {"sync": path_identifier_byte("sync"), "ethernet": path_identifier_byte("ethernet")}
BEAT = Heartbeat(
    MessageType.BEAT,
    Role.PASSIVE,
    Term(3, "aa" * 16),
    lease_left_ms=0,
    revision=1,
    ports=(PortReport(PEER_MAC, carrier=True, peer_seen=True),),
)


class _SequentialChallenges(ChallengeGenerator):
    """Draws the same challenges in each run: an input must do the same again."""

    def __init__(self) -> None:
        self._drawn = 0

    def draw(self) -> bytes:
        self._drawn += 1
        return self._drawn.to_bytes(8, "big")


class Socket:
    """A socket whose datagrams are handed in."""

    def __init__(self) -> None:
        self.waiting: list[Any] = []

    def recv(self, size: int) -> bytes:
        if not self.waiting:
            raise BlockingIOError
        return bytes(self.waiting.pop(0)[:size])

    def take(self, most: int) -> list[bytes]:
        """Stand in for its inbox, too."""
        return [self.recv(2048) for _ in range(min(most, len(self.waiting)))]

    recvmsg: Any = None

    def send(self, data: bytes) -> int:
        return len(data)


class Heartbeats:
    """Gateway A's session and gateway B's codec, which know each other."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.core = core_at(self.now)
        self.runtime: NodeRuntime = runtime_of(self.core, frozenset({"10.0.0.254"}))
        self.codec = self.runtime.codec = Codec(CLUSTER, A, B, {1: KEY}, 1, b"incarn-A", _SequentialChallenges())
        self.other = Codec(CLUSTER, B, A, {1: KEY}, 1, b"incarn-B", _SequentialChallenges())
        self.udp = UdpPath("sync", TAGS["sync"], UdpEndpoints("sync0", "10.9.0.1", "10.9.0.2", 5555))
        self.udp_socket = Socket()
        self.wire_socket = Socket()
        self.udp._socket = self.udp._inbox = self.udp_socket  # type: ignore[assignment]
        self.port = self.runtime.watched["lan0"]
        self.port.wire = wire = object.__new__(PortSocket)
        wire.mac = MAC
        wire._socket = wire._inbox = self.wire_socket  # type: ignore[assignment]
        self.port.shared = frozenset({"10.0.0.100", "10.0.0.101", "2001:db8::1"})
        self.runtime.udp["sync"] = self.udp
        self.runtime.ethernet["lan0"] = EthernetPath("ethernet lan0", TAGS["ethernet"], wire)
        self.runtime.former = {}
        self.runtime.eviction = EvictionNotice(CLUSTER, {1: KEY}, {2: RETIRED})
        self.evicted = 0
        self.runtime.on_evicted = self._evict
        self.runtime.membership = SimpleNamespace()  # type: ignore[assignment]

    def _evict(self) -> None:
        self.evicted += 1

    def greet(self) -> None:
        """Let both believe each other."""
        for _ in range(3):
            with self.clock():
                self.hear(self.other.encode(BEAT, TAGS["sync"], self.now))
                self.other.decode(self.codec.encode(BEAT, TAGS["sync"], self.now), TAGS["sync"], self.now)

    @contextmanager
    def clock(self) -> Iterator[None]:
        """Let the session see the fuzzer's time."""
        with (
            mock.patch.object(runtime, "boot_time_s", lambda: self.now),
            mock.patch.object(transport, "boot_time_s", lambda: self.now),
        ):
            yield

    def hear(self, data: bytes) -> bool:
        """Hand in a datagram that came over the synchronisation link; tell whether it was believed."""
        before = self.codec.counters["received"]
        self.udp_socket.waiting.append(data)
        self.runtime.receive_udp(self.udp)
        return self.codec.counters["received"] > before

    def receive_frame(self, data: bytes) -> None:
        """Hand in a frame that came in on the port."""
        self.wire_socket.waiting.append(data)
        self.runtime.receive_frames(self.port)

    def state(self) -> tuple[Any, ...]:
        """Return what only a believed message may change."""
        paths = tuple((tag, path.heard, path.response) for tag, path in sorted(self.codec._paths.items()))
        core = self.core
        return (
            paths,
            self.codec._peer_incarnation,
            self.codec._newest,
            core.role,
            core.term,
            core.peer,
            core.peer_at,
            self.evicted,
        )
