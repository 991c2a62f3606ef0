"""Probes the virtual IPs through the guest network during one failover, on a thread of its own.

It behaves like a guest, who sends to the MAC that was announced last: the gateway that gives up the role begins to ask
when it hears the other gateway's announcement. Both gateways also send each other their clocks in Ethernet frames,
which take a hundredth of the time of a request through the web app.
"""

import secrets
import select
import socket
import struct
import threading
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

from ..core.heartbeat.topology import planned_addresses, virtual_mac_of
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s
from ..core.linux.packets import (
    ECHO_REQUEST,
    ETH_ARP,
    ETH_IPV4,
    ETH_IPV6,
    ETH_MEASUREMENT,
    build_icmp_packet,
    build_neighbour_request,
    open_capture,
    pack_mac,
    send_packet,
)
from ..core.linux.ports import Port
from ..core.settings.model import Settings
from ..errors import NetworkError, cause_of
from .outage import ProbeRecord, ProbeRecorder
from .sheet import MAX_ADDRESSES

PING_INTERVAL_S = 0.002
#: Seconds between probes, over all addresses. A switch with ARP inspection may disable a port that sends much faster.
NEIGHBOUR_INTERVAL_S = 0.1
CLOCK_INTERVAL_S = 0.02
#: A prober ends automatically after this time, in seconds: the gateway that started it may have died.
MAX_DURATION_S = 60.0
#: A timestamp frame carries a rehearsal's id and the sender's boot clock time.
_CLOCK = struct.Struct("!Id")
#: The byte offsets of the packet fields that identify a probe's answer, counted from the network header.
_ARP_SENDER_AT = 14
_ECHO_AT = 24
_ECHO_6_AT = 44
_ADVERTISED_AT = 60
_PACKETS_PER_TURN = 64


@dataclass(frozen=True)
class EchoRequest:
    """The source and the target of a probe. Addresses and MACs are packed."""

    source: bytes
    source_mac: bytes
    target: bytes
    target_mac: bytes


@dataclass(frozen=True)
class ProbeTarget:
    """An address, and how this gateway probes it. ``request`` is None if it cannot."""

    record: ProbeRecord
    request: EchoRequest | None = None
    peer_mac: bytes = b""


def find_targets(
    settings: Settings, ports: Sequence[Port], peer_macs: Mapping[str, str], unpinged: Collection[str]
) -> list[ProbeTarget]:
    """Return the addresses to measure, in the same order on both gateways: virtual IPs, then guest networks.

    :param unpinged: addresses that do not answer pings.
    """
    shared = planned_addresses(settings)
    by_name = {port.name: port for port in ports}
    targets = []
    shared_ips = {planned.address.ip for planned in shared}
    measured = {entry.address.ip: entry for entry in shared if not entry.alias and not entry.address.is_link_local}
    for ip, planned in list(measured.items())[:MAX_ADDRESSES]:
        port = by_name.get(planned.port)
        peer_mac = peer_macs.get(planned.port)
        own = (
            [assigned.interface.ip for assigned in port.addresses if assigned.interface.ip not in shared_ips]
            if port
            else []
        )
        sources = [address for address in own if address in planned.address.network]
        sources += [address for address in own if address.version == ip.version == 6 and address.is_link_local]
        if port is None or peer_mac is None or (ip.version == 6 and not sources):
            targets.append(ProbeTarget(ProbeRecord(str(ip), planned.port)))
            continue
        pings = bool(sources) and str(ip) not in unpinged
        mac = virtual_mac_of(settings, port.name) if planned.virtual_mac else peer_mac
        source = sources[0].packed if sources else bytes(4)  # An ARP probe can be sent from 0.0.0.0.
        request = EchoRequest(source, pack_mac(port.mac), ip.packed, pack_mac(mac))
        record = ProbeRecord(str(ip), port.name, "ping" if pings else "neighbour")
        targets.append(ProbeTarget(record, request, pack_mac(peer_mac)))
    return targets


class _AddressProbe:
    """Probes one address while the other gateway holds it."""

    def __init__(self, record: ProbeRecord, request: EchoRequest, token: int, active: bool, neighbours: int) -> None:
        self.recorder = ProbeRecorder(record)
        self.request = request
        self._pings = record.method == "ping"
        self._interval_s = PING_INTERVAL_S if self._pings else NEIGHBOUR_INTERVAL_S * neighbours
        if self._pings:
            ping = struct.pack("!B3xI", ECHO_REQUEST[len(request.target)], token)  # its reply repeats the token
            self.packet = build_icmp_packet(request.source, request.target, ping, hops=255)
        else:
            self.packet = build_neighbour_request(request.source, request.source_mac, request.target)
        self._was_active = active
        self.is_probing = not active
        self.due = 0.0

    def schedule_next_probe(self, now: float) -> None:
        self.recorder.record_probe(now, self.is_probing)
        self.due = now + (self._interval_s if self.is_probing else PING_INTERVAL_S)

    def handle_address_announcement(self, now: float, own: bool) -> None:
        """Handle an ARP packet or a neighbour advertisement in which a gateway uses the address."""
        if own:
            self.is_probing &= self._was_active
            return
        if self._was_active and not self.is_probing:
            self.is_probing = True
            self.due = now
        if self.is_probing and not self._pings:
            self.recorder.record_answer(now)

    def handle_ping_reply(self, now: float) -> None:
        if self._pings:
            self.recorder.record_answer(now)


class Prober:
    """Probes the shared addresses in the background until :meth:`stop` is called.

    :param token: a random number, shared by both gateways, that identifies this rehearsal's timestamp frames.
    :param active: whether this gateway currently holds the addresses.
    :ivar delay_s: the smallest difference between arrival time and sending time of the peer's timestamp frames.
    :raises NetworkError: there is no packet socket.
    """

    def __init__(self, targets: Sequence[ProbeTarget], token: int, active: bool) -> None:
        self._targets = targets
        self._token = token
        self._echo_token = 1 + secrets.randbelow(2**32 - 1)
        neighbours = sum(target.record.method == "neighbour" for target in targets)
        self._probes = {
            (target.record.port, target.request.target): _AddressProbe(
                target.record, target.request, self._echo_token, active, neighbours
            )
            for target in targets
            if target.request
        }
        self.delay_s: float | None = None
        self._stopped = threading.Event()
        if self._probes:
            self._socket = self._open_socket()
            threading.Thread(target=self._run, name="rehearsal probe", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def records(self) -> list[ProbeRecord]:
        probes = iter(self._probes.values())
        return [next(probes).recorder.record if target.request else target.record for target in self._targets]

    def _open_socket(self) -> socket.socket:
        addresses = [address for _port, address in self._probes]
        # Sort by offset, because the packet filter drops a packet as soon as it reads beyond its end.
        patterns = sorted(
            [
                (0, self._token),
                (_ECHO_AT, self._echo_token),
                (_ECHO_6_AT, self._echo_token),
                *(
                    (_ARP_SENDER_AT if len(address) == 4 else _ADVERTISED_AT, int.from_bytes(address[-4:]))
                    for address in addresses
                ),
            ]
        )
        program = [line for at, word in patterns for line in ((0x20, 0, 0, at), (0x15, 0, 1, word), (0x06, 0, 0, 64))]
        try:
            return open_capture([*program, (0x06, 0, 0, 0)])
        except OSError as error:
            raise NetworkError(
                Sentence("The outage cannot be measured: %(cause)s.", cause=cause_of(error)),
                Sentence("The agent needs CAP_NET_RAW."),
            ) from error

    def _run(self) -> None:
        deadline = boot_time_s() + MAX_DURATION_S
        clock_due = 0.0
        peers = {(target.record.port, target.peer_mac) for target in self._targets if target.request}
        with self._socket:
            readable = select.poll()
            readable.register(self._socket, select.POLLIN)
            while not self._stopped.is_set() and boot_time_s() < deadline:
                self._receive()
                for (port, _address), probe in self._probes.items():
                    if (now := boot_time_s()) >= probe.due:
                        probe.schedule_next_probe(now)
                        if probe.is_probing:
                            send_packet(self._socket, port, probe.request.target_mac, probe.packet)
                if boot_time_s() >= clock_due:
                    clock_due = boot_time_s() + CLOCK_INTERVAL_S
                    for port, mac in peers:
                        send_packet(self._socket, port, mac, _CLOCK.pack(self._token, boot_time_s()), ETH_MEASUREMENT)
                due = min(clock_due, *(probe.due for probe in self._probes.values()))
                readable.poll(max(0.0, due - boot_time_s()) * 1000)

    def _receive(self) -> None:
        with suppress(OSError):
            for _ in range(_PACKETS_PER_TURN):
                packet, (port, ethertype, kind, *_rest) = self._socket.recvfrom(64)
                self._handle_packet(packet, port, ethertype, kind == socket.PACKET_OUTGOING, boot_time_s())

    def _handle_packet(self, packet: bytes, port: str, ethertype: int, own: bool, now: float) -> None:
        claimed = echoed = b""
        if ethertype == ETH_MEASUREMENT and len(packet) >= _CLOCK.size and not own:
            token, sent = _CLOCK.unpack_from(packet)
            if token == self._token and 0 <= sent < 1e10:
                self.delay_s = now - sent if self.delay_s is None else min(self.delay_s, now - sent)
        elif ethertype == ETH_ARP:
            claimed = packet[14:18]
        elif ethertype == ETH_IPV4 and packet[9:10] + packet[20:21] == b"\x01\x00":
            echoed = packet[12:16]
        elif ethertype == ETH_IPV6 and packet[6:7] == b"\x3a":
            claimed = packet[48:64] if packet[40:41] == b"\x88" else b""
            echoed = packet[8:24] if packet[40:41] == b"\x81" else b""
        if probe := self._probes.get((port, claimed)):
            probe.handle_address_announcement(now, own)
        elif not own and (probe := self._probes.get((port, echoed))):
            probe.handle_ping_reply(now)
