"""Finds MTU black holes: paths that carry small heartbeats and drop large packets.

Each gateway listens on every path and asks the peer for probes of many sizes, counted as an MTU is. So each measures
one direction and reports the result. A peer that does not know the request is not judged.
"""

from __future__ import annotations

import fcntl
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from typing import Annotated, Any, NamedTuple

from ..agent.cluster import Cluster
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..alarms import Alarm
from ..errors import ClusterError, Finding, PeerUnavailable, RequestRefused
from ..sentence import Sentence, joined
from ..values import between, read
from .rpc import PeerRPC

#: IEEE 802 local experimental EtherType 2. Heartbeats have the first, so their socket hears no probe.
ETHERTYPE = 0x88B6
#: Common MTUs of switches, tunnels and PPPoE, bytes. The last passes wherever a heartbeat does.
SIZES = (9000, 4000, 1500, 1492, 1450, 1400, 1280, 1000, 576, 128)
#: The probe that fills the MTU is sent this often: a lost packet is no black hole.
COPIES = 4
LARGEST = 65535
_Size = Annotated[int, between(1, LARGEST)]
#: Packets that a listener reads at most: a guest may flood it.
MAX_READ = 256
_SIOCGIFMTU = 0x8921
_IFREQ = struct.Struct("16si20x")
#: Level, then the kernel's options MTU_DISCOVER and MTU.
_IPV4 = (socket.IPPROTO_IP, 10, 14)
_IPV6 = (socket.IPPROTO_IPV6, 23, 24)
_DONT_FRAGMENT = 2
JOB = "path MTU"
INTERVAL_S = 30.0
ASK_S = 4.0
#: Probes may arrive this long after the answer that says that they were sent, s.
LATE_S = 0.2
#: A black hole is believed when this many rounds in a row agree on its size. Random loss does not.
ROUNDS = 3
_TOKEN = 16
_CABLES = frozenset({"sync", "backup"})


@dataclass(frozen=True)
class OverUdp:
    """Probes to the heartbeat's UDP port, which firewalls let through.

    They come from another source port than heartbeats, so the heartbeat's connected socket hears none.
    """

    port: str
    local: str
    remote: str
    udp_port: int

    @property
    def headers(self) -> int:
        return 48 if ":" in self.local else 28

    def send(self, token: bytes) -> int:
        """Send the probes, and return the MTU. A router that has reported a smaller one is heeded."""
        level, discover, mtu_option = _IPV6 if ":" in self.local else _IPV4
        with self._bound(0) as sender:
            sender.setsockopt(level, discover, _DONT_FRAGMENT)
            sender.connect((self.remote, self.udp_port))
            return _send(sender, sender.getpeername(), token, sender.getsockopt(level, mtu_option), self.headers)

    @contextmanager
    def listener(self) -> Iterator[socket.socket]:
        with self._bound(self.udp_port) as listener:
            yield listener

    @contextmanager
    def _bound(self, udp_port: int) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_INET6 if ":" in self.local else socket.AF_INET, socket.SOCK_DGRAM) as bound:
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, bool(udp_port))
            bound.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, self.port.encode() + b"\0")
            bound.bind((self.local, udp_port))
            yield bound


@dataclass(frozen=True)
class OverEthernet:
    """Probes to the other gateway's MAC, on a port that needs no address."""

    port: str
    mac: str
    headers = 0

    def send(self, token: bytes) -> int:
        """Send the probes, and return the MTU."""
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as sender:
            _, mtu = _IFREQ.unpack(fcntl.ioctl(sender, _SIOCGIFMTU, _IFREQ.pack(self.port.encode(), 0)))
            to = (self.port, ETHERTYPE, 0, 0, bytes.fromhex(self.mac.replace(":", "")))
            return _send(sender, to, token, mtu, self.headers)

    @contextmanager
    def listener(self) -> Iterator[socket.socket]:
        with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as listener:
            listener.bind((self.port, ETHERTYPE))
            yield listener


Probe = OverUdp | OverEthernet


def largest(listener: socket.socket, token: bytes, mtu: int, headers: int, deadline: float) -> int:
    """Return the size of the largest probe that has arrived; 0 if none has.

    :param mtu: the sender's; nothing larger is waited for.
    :param deadline: by :func:`time.monotonic`. What is there by then is read, however late it is.
    """
    found = 0
    beginning = bytearray(len(token))
    with suppress(OSError):
        for _ in range(MAX_READ):
            listener.settimeout(max(0.0, deadline - time.monotonic()))
            size = listener.recv_into(beginning, 0, socket.MSG_TRUNC) + headers
            if beginning == token:
                found = max(found, size)
            if found >= mtu:
                return mtu
    return found


def _send(sender: socket.socket, to: tuple[object, ...], token: bytes, mtu: int, headers: int) -> int:
    mtu = min(mtu, LARGEST)
    # The largest go first: a queue that runs full must not look like a black hole.
    for size in [mtu] * COPIES + [size for size in SIZES if size < mtu]:
        with suppress(OSError):  # it does not arrive, and that is the finding
            sender.sendto(token.ljust(size - headers, b"\0"), socket.MSG_DONTWAIT, to)
    return mtu


class MtuReading(NamedTuple):
    """One direction of a path: the sender's MTU and the largest probe that arrived, bytes."""

    sent: int
    arrived: int

    @property
    def black_hole(self) -> bool:
        return self.arrived < self.sent


class PathMtu(Manager):
    """Measures each path, reports black holes, and steers bulk traffic around them.

    A reading is valid until the next: the peer's absence does not repair a switch.

    :param soon: runs a job now.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, soon: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._soon = soon
        self._measuring = threading.Lock()  # two listeners would take each other's probes
        self._lock = threading.Lock()  # for what follows; never held while the other gateway is asked
        self._peer_name = ""
        self._probes: dict[str, Probe] = {}
        self._living: set[str] = set()
        self._inbound: dict[str, MtuReading] = {}
        self._outbound: dict[str, MtuReading] = {}
        rpc.handle("probe_mtu", self._on_probe)

    @property
    def measured(self) -> bool:
        """Whether there is a reading: an absent gateway, or one of an older version, gives none."""
        return bool(self._inbound)

    def periodic_jobs(self) -> Periodic:
        return {JOB: (INTERVAL_S, self.measure)}

    def alarms(self) -> list[Alarm]:
        """Return an alarm for each path that drops large packets."""
        with self._lock:
            return [
                Alarm(
                    f"mtu_{name}",
                    "warning",
                    Sentence("Large packets are lost over %(name)s. %(losses)s", losses=joined(losses), name=name),
                    Sentence(
                        "Give interface %(port)s the same MTU on both gateways, and allow that size on "
                        "every switch between them. Or lower the MTU on both gateways to the size that "
                        "arrives.",
                        port=probe.port,
                    ),
                )
                for name, probe in self._probes.items()
                if (losses := list(self._losses(name)))
            ]

    def findings(self) -> list[Finding]:
        """Measure now, and return the alarms as warnings of a preflight."""
        with suppress(ClusterError):
            self.measure()
        return [Finding("mtu_black_hole", text, remedy, blocking=False) for _, _, text, remedy in self.alarms()]

    def _losses(self, name: str) -> Iterator[str]:
        own = self._cluster.config.node_name
        peer = self._peer_name
        for sender, receiver, readings in ((own, peer, self._outbound), (peer, own, self._inbound)):
            if (reading := readings.get(name)) and reading.black_hole:
                yield (
                    Sentence(
                        "From %(sender)s to %(receiver)s, packets of %(arrived)s bytes arrive, but packets of "
                        "%(sent)s bytes do not.",
                        sender=sender,
                        receiver=receiver,
                        arrived=reading.arrived,
                        sent=reading.sent,
                    )
                )

    # -- measuring --------------------------------------------------------------------------------------------

    def measure(self) -> str:
        """Measure what arrives here; a periodic job. Returns its result in words."""
        with self._measuring:
            if not (probes := self._living_paths()):
                return "no heartbeats from another gateway"
            try:
                found = self._round(probes)
                for _ in range(ROUNDS - 1):
                    new = [
                        name
                        for name, reading in found.items()
                        if reading.black_hole and reading != self._inbound.get(name)
                    ]
                    again = self._round({name: probes[name] for name in new}) if new else {}
                    found = {
                        name: reading
                        for name, reading in found.items()
                        if name not in new or again.get(name) == reading
                    }
                if self._note(self._inbound, found):
                    self._round({})  # only reports the readings
            except PeerUnavailable as error:
                return f"not measured: {error.message}"
            except RequestRefused as error:  # an older version: nothing would ever end an alarm
                self._keep_only({})
                return f"not measured: {error.message}"
        return ", ".join(f"{name}: {reading.arrived}" for name, reading in found.items()) or "no probe has arrived"

    def _round(self, probes: dict[str, Probe]) -> dict[str, MtuReading]:
        """Request one round of probes. A path on which none arrives is skipped: its heartbeats raise the alarm."""
        # a token for each path: a port hears the frames of its VLANs, too
        tokens = {}
        listeners = {}
        with ExitStack() as stack:
            for name, probe in probes.items():
                with suppress(OSError):
                    listeners[name] = stack.enter_context(probe.listener())
                    tokens[name] = os.urandom(_TOKEN)
            reply = self._rpc.ask(
                "probe_mtu",
                ASK_S,
                tokens={name: token.hex() for name, token in tokens.items()},
                found=dict(self._inbound),
            )
            try:
                sent = {name: read(_Size, reply["sent"][name]) for name in tokens if name in reply["sent"]}
                self._note(self._outbound, _readings(reply["found"]))
            except (AttributeError, KeyError, TypeError, ValueError):
                raise PeerUnavailable(
                    Sentence("The other gateway's answer is invalid."),
                    Sentence("Check that both gateways run current firmware."),
                ) from None
            deadline = time.monotonic() + LATE_S
            return {
                name: MtuReading(mtu, arrived)
                for name, mtu in sent.items()
                if (arrived := largest(listeners[name], tokens[name], mtu, probes[name].headers, deadline))
            }

    def _on_probe(self, _sender: str, arguments: dict[str, Any]) -> dict[str, Any]:
        try:
            tokens = {name: bytes.fromhex(token)[:_TOKEN] for name, token in arguments["tokens"].items()}
            found = _readings(arguments["found"])
        except (AttributeError, KeyError, TypeError, ValueError):
            raise RequestRefused(
                Sentence("The request for MTU probes is invalid."),
                Sentence("Check that both gateways run current firmware."),
            ) from None
        sent = {}
        for name, probe in self._living_paths().items():
            if name in tokens:
                with suppress(OSError):
                    sent[name] = probe.send(tokens[name])
        if self._note(self._outbound, found):
            self._soon(JOB)  # most faults, and their repairs, concern both directions
        return {"sent": sent, "found": dict(self._inbound)}

    def _living_paths(self) -> dict[str, Probe]:
        """Look at the heartbeat's paths, and return how to probe those that are not down."""
        seen = self._cluster.heartbeat.snapshot()
        udp_port = self._cluster.config.heartbeat_port
        paths = seen["paths"]
        probes: dict[str, Probe] = {
            path["name"]: OverUdp(path["port"], path["local"], path["remote"], udp_port)
            for path in paths
            if path["remote"]
        }
        linked = {probe.port for probe in probes.values()}  # one cable, one alarm
        if bare := [path for path in paths if path["port"] not in linked]:
            macs = self._cluster.heartbeat.peer_macs()
            probes |= {
                path["name"]: OverEthernet(path["port"], mac) for path in bare if (mac := macs.get(path["port"]))
            }
        self._peer_name = seen["peer"]["name"] if seen["peer"] else ""
        self._living = {path["name"] for path in paths if path["state"] != "down"}
        self._keep_only(probes)
        return {name: probe for name, probe in probes.items() if name in self._living}

    # -- remembering ------------------------------------------------------------------------------------------

    def _keep_only(self, probes: dict[str, Probe]) -> None:
        """Forget the readings of paths that are gone or have other ends."""
        with self._lock:
            for name, probe in self._probes.items():
                if probes.get(name) != probe:
                    self._inbound.pop(name, None)
                    self._outbound.pop(name, None)
                    self._cluster.avoided -= {name}
            self._probes = probes

    def _note(self, readings: dict[str, MtuReading], found: dict[str, MtuReading]) -> bool:
        """Store readings of one direction; return whether any has changed."""
        with self._lock:
            news = {
                name: reading
                for name, reading in found.items()
                if name in self._probes and reading != readings.get(name)
            }
            readings.update(news)
            holes = frozenset(name for name in self._probes if any(self._losses(name)))
            # A black hole is still better than a cable that is cut.
            self._cluster.avoided = holes if (_CABLES & self._living) - holes else frozenset()
            return bool(news)


def _readings(report: Any) -> dict[str, MtuReading]:
    return {name: MtuReading(*(read(_Size, size) for size in sizes)) for name, sizes in report.items()}
