"""Guest checks: each gateway probes portal, DHCP, DNS and uplink as a guest would.

``served`` is what the shared address gives: the active gateway asks itself, the passive one asks through the guests'
network. ``standby`` is the self-test, which both roles run alike: the check's command, and a request to the gateway's
own server if that runs on both.
"""

import contextlib
import os
import re
import socket
import struct
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from ..core.health.proofs import MAX_AGE_S, Proof
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.linux.clock import boot_time_s
from ..core.linux.packets import ETH_ALL, PROBE_HOP_LIMIT, attach_filter
from ..core.values import read, write
from ..errors import cause_of
from .api import GuestCheckStatus, ProbeResult
from .config import GUEST_CHECK_AGENT, describe_guest_check
from .interface import Participant
from .subprocesses import CommandFailed, Program
from .worker_api import GUEST_CHECKS, GuestChecksReport, GuestChecksSetup, GuestCheckTarget

#: A second attempt may take this many seconds longer than one that has just worked.
RETRY_MARGIN_S = 0.2
_DNS_PORT = 53
_DHCP_SERVER = 67
_DHCP_CLIENT = 68
_DNS_ERRORS = {2: "SERVFAIL", 3: "NXDOMAIN", 5: "REFUSED"}
#: The record type and class of a DNS question.
_A = (1, 1)
_AAAA = (28, 1)
_CHAOS_TXT = (16, 3)
_DHCP_COOKIE = bytes((99, 130, 83, 99))
_DHCP_ROUTER = 3
_DHCP_TYPE = 53
_DHCP_WANTED = 55
_DHCP_END = 255
#: ICMP echo requests without a payload. The kernel computes the checksum only for IPv6.
_ECHO = bytes.fromhex("0800 b0ae 4750 0001")
_ECHO_6 = bytes.fromhex("8000 0000 4750 0001")
#: This classic BPF filter accepts only packets to DHCP clients, so other guest traffic never reaches this process.
#: The filter's offsets count from the start of the IP header.
_TO_DHCP_CLIENTS = (
    (0x30, 0, 0, 9),
    (0x15, 0, 4, socket.IPPROTO_UDP),
    (0xB1, 0, 0, 0),
    (0x48, 0, 0, 2),
    (0x15, 0, 1, _DHCP_CLIENT),
    (0x06, 0, 0, 2048),
    (0x06, 0, 0, 0),
)
#: The number of consecutive failures that count as a fault, and the retry interval after a failure, in seconds.
MAX_FAILURES = 3
RETRY_INTERVAL_S = 1.0
#: Failures are ignored for this long after a role change, while servers start and PPPoE dials, in seconds.
GRACE_S = 10.0


class GuestProbeFailed(Exception):
    """A probe has found that a guest's request would fail.

    :param upstream: the cause seems to lie beyond the gateway, so it would affect the peer too.
    """

    def __init__(self, problem: str, upstream: bool = False) -> None:
        super().__init__(problem)
        self.upstream = upstream


def probe_portal(address: str, port: int, path: str, limit_s: float) -> None:
    """Request a page by HTTP. A redirect counts as success, because captive portals answer with redirects."""
    host = (f"[{address}]" if ":" in address else address) + ("" if port == 80 else f":{port}")
    page = f"http://{host}{path}"
    head = b""
    deadline = boot_time_s() + limit_s
    with _report_socket_errors(page), socket.create_connection((address, port), limit_s) as connection:
        headers = f"Host: {host}\r\nConnection: close\r\nUser-Agent: {GUEST_CHECK_AGENT}\r\n"
        connection.sendall(f"GET {path} HTTP/1.1\r\n{headers}\r\n".encode())
        while len(head) < len("HTTP/1.1 200") and (more := _receive_before_deadline(connection, deadline)):
            head += more
        # Errors are ignored here. The rest of the reply is read only so that the server logs no early disconnect.
        with contextlib.suppress(OSError):
            while _receive_before_deadline(connection, deadline):
                pass
    status = re.match(rb"HTTP/1\.\d (\d{3})", head)
    if status is None:
        raise GuestProbeFailed(Sentence("%(page)s does not answer with HTTP.", page=page))
    # HTTP status 511 asks for a login (RFC 6585), so it is a valid reply of a captive portal.
    if (code := int(status[1])) >= 400 and code != 511:
        raise GuestProbeFailed(Sentence("%(page)s answers with status %(code)s.", page=page, code=code))


def probe_dns(address: str, name: str, limit_s: float) -> None:
    """Resolve a name through the gateway's DNS server."""
    server = Sentence("DNS at %(address)s", address=address)
    with _report_socket_errors(server):
        try:
            code, answers = _query_dns(address, name, _AAAA if ":" in address else _A, limit_s)
        except TimeoutError:
            # DNS servers answer this query themselves.
            # A reply shows that the server is alive and its upstream is at fault.
            _query_dns(address, "version.bind", _CHAOS_TXT, limit_s)
            raise GuestProbeFailed(
                Sentence("%(server)s gets no answer for %(name)s from its upstream servers.", server=server, name=name),
                upstream=True,
            ) from None
    if code or not answers:
        why = _DNS_ERRORS.get(code, f"RCODE {code}") if code else Sentence("the answer is empty")
        raise GuestProbeFailed(
            Sentence("%(server)s has no address for %(name)s: %(why)s.", server=server, name=name, why=why),
            upstream=True,
        )


def probe_dhcp(device: str, router: str, limit_s: float) -> None:
    """Request a DHCP offer that names this router (RFC 2131). The offer is not accepted, so no lease is taken."""
    deadline = boot_time_s() + limit_s
    number = os.urandom(4)
    offered = False
    with (
        _report_socket_errors(Sentence("DHCP on %(device)s", device=device)),
        _open_dhcp_listener(device) as listener,
        socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP) as sender,
    ):
        # The kernel delivers a broadcast both to the network and to this machine's own servers.
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, os.fsencode(device))
        sender.sendto(_build_dhcp_discover(number, mac=listener.getsockname()[4]), ("255.255.255.255", 0))
        with contextlib.suppress(TimeoutError):
            while packet := _receive_before_deadline(listener, deadline):
                reply = packet[(packet[0] & 15) * 4 + 8 :]
                if (
                    reply[4:8] == number
                    and (options := dict(_parse_dhcp_options(reply[240:]))).get(_DHCP_TYPE) == b"\2"
                ):
                    if options.get(_DHCP_ROUTER, b"")[:4] == socket.inet_aton(router):
                        return
                    offered = True
    if offered:
        raise GuestProbeFailed(
            Sentence("DHCP on %(device)s does not name %(router)s as the router.", device=device, router=router)
        )
    raise GuestProbeFailed(Sentence("DHCP on %(device)s offers no address.", device=device))


def probe_uplink(device: str, address: str, targets: Sequence[tuple[str, int]], limit_s: float) -> None:
    """Connect to an internet host from an address in the guests' network, so that the guests' routes and NAT apply."""
    switch = "net/ipv6/conf/all/forwarding" if ":" in address else f"net/ipv4/conf/{device}/forwarding"
    with _report_socket_errors(Sentence("Interface %(device)s", device=device)):
        if Path("/proc/sys", switch).read_text().strip() == "0":
            raise GuestProbeFailed(
                Sentence("The kernel does not forward guests' packets: %(switch)s is 0.", switch=switch)
            )
    with contextlib.suppress(GuestProbeFailed):
        return probe_internet(targets, limit_s, source=address)
    began_at = boot_time_s()
    probe_internet(targets, limit_s)
    # The line may have come back between the two attempts. Then it answers about as quickly as it has just done.
    took_s = boot_time_s() - began_at
    try:
        probe_internet(targets, max(0.01, min(limit_s - took_s, len(targets) * (RETRY_MARGIN_S + took_s))), address)
    except GuestProbeFailed:
        raise GuestProbeFailed(
            Sentence(
                "The gateway reaches the internet, but not from %(address)s: NAT or a route is wrong.", address=address
            )
        ) from None


def probe_internet(targets: Sequence[tuple[str, int]], limit_s: float, source: str = "") -> None:
    """Connect to one of the targets by TCP."""
    problems = []
    for host, port in targets:
        try:
            return socket.create_connection((host, port), limit_s / len(targets), (source, 0)).close()
        except OSError as error:
            problems.append(Sentence("%(host)s port %(port)s: %(why)s", host=host, port=port, why=cause_of(error)))
    raise GuestProbeFailed(
        Sentence("The internet is not reachable (%(problems)s).", problems=join_sentences(problems, "; ")),
        upstream=True,
    )


def answers_ping(address: str, limit_s: float) -> bool:
    """Return whether an address answers an echo request."""
    is_ipv6 = ":" in address
    deadline = boot_time_s() + limit_s
    family, protocol = (socket.AF_INET6, socket.IPPROTO_ICMPV6) if is_ipv6 else (socket.AF_INET, socket.IPPROTO_ICMP)
    with contextlib.suppress(OSError), socket.socket(family, socket.SOCK_RAW, protocol) as connection:
        connection.connect((address, 0))
        connection.send(_ECHO_6 if is_ipv6 else _ECHO)
        while packet := _receive_before_deadline(connection, deadline):
            if packet[-8:].startswith(b"\x81" if is_ipv6 else b"\0") and packet.endswith(_ECHO[4:]):
                return True
    return False


def find_own_address_in_network(address: str, device: str) -> str:
    """Return this machine's address in the network of another address; empty if it has none."""
    with contextlib.suppress(OSError), _open_udp_socket(address) as connection:
        if ":" in address:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, os.fsencode(device))
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_DONTROUTE, 1)
        connection.connect((address, _DNS_PORT))  # a UDP connect sends no packet
        return "" if (own := str(connection.getsockname()[0])).startswith("fe80:") else own
    return ""


@contextlib.contextmanager
def _report_socket_errors(server: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise GuestProbeFailed(
            Sentence("%(whom)s does not answer: %(why)s.", whom=server, why=cause_of(error))
        ) from None


def _open_udp_socket(address: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)


def _receive_before_deadline(connection: socket.socket, deadline: float) -> bytes:
    if (left_s := deadline - boot_time_s()) <= 0:
        raise TimeoutError
    connection.settimeout(left_s)
    return connection.recv(65536)


def _query_dns(address: str, name: str, kind: tuple[int, int], limit_s: float) -> tuple[int, int]:
    """Return the code of a DNS server's response, and how many answers it has (RFC 1035)."""
    deadline = boot_time_s() + limit_s
    number = os.urandom(2)
    labels = b"".join(bytes([len(label)]) + label for label in name.rstrip(".").encode().split(b"."))
    with _open_udp_socket(address) as connection:
        if ":" in address:
            connection.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, PROBE_HOP_LIMIT)
        else:
            connection.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, PROBE_HOP_LIMIT)
        connection.connect((address, _DNS_PORT))
        connection.send(number + struct.pack("!HH6x", 0x0100, 1) + labels + struct.pack("!xHH", *kind))
        while len(response := _receive_before_deadline(connection, deadline)) < 12 or response[:2] != number:
            pass
    return response[3] & 15, int.from_bytes(response[6:8])


@contextlib.contextmanager
def _open_dhcp_listener(device: str) -> Iterator[socket.socket]:
    """Capture incoming and outgoing packets to DHCP clients on a port."""
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0) as listener:
        attach_filter(listener, _TO_DHCP_CLIENTS)
        listener.bind((device, ETH_ALL))
        yield listener


def _build_dhcp_discover(number: bytes, mac: bytes) -> bytes:
    """Return a DHCPDISCOVER with its UDP header. It asks for the answer as a broadcast."""
    message = struct.pack("!BBBx4s2xH16x16s192x", 1, 1, 6, number, 0x8000, mac) + _DHCP_COOKIE
    message = (message + bytes((_DHCP_TYPE, 1, 1, _DHCP_WANTED, 1, _DHCP_ROUTER, _DHCP_END))).ljust(300, b"\0")
    return struct.pack("!HHH2x", _DHCP_CLIENT, _DHCP_SERVER, 8 + len(message)) + message


def _parse_dhcp_options(data: bytes) -> Iterator[tuple[int, bytes]]:
    while len(data := data.lstrip(b"\0")) >= 2 and data[0] != _DHCP_END:
        yield data[0], data[2 : 2 + data[1]]
        data = data[2 + data[1] :]


@dataclass
class ProbeState:
    """The results of one probe since the last role change."""

    state: str = "unknown"  # The probe's result: ``unknown``, ``good``, ``doubtful`` or ``bad``.
    problem: str = ""
    upstream: bool = False
    failures: int = 0
    since: float = field(default_factory=boot_time_s)
    settled_at: float | None = None  # When the probe last had a definite result (good or bad).

    def run(self, probe: Callable[[], None]) -> None:
        try:
            probe()
        except GuestProbeFailed as error:
            self.problem = error.args[0]
            self.upstream = error.upstream
            self.failures = self.failures + 1
            self.state = (
                "bad" if self.failures >= MAX_FAILURES and boot_time_s() - self.since >= GRACE_S else "doubtful"
            )
        else:
            self.state = "good"
            self.problem = ""
            self.upstream = False
            self.failures = 0
        if self.state != "doubtful":
            self.settled_at = boot_time_s()

    def result(self) -> ProbeResult:
        return {"state": self.state, "problem": self.problem, "upstream": self.upstream}


class _GuestCheckProber:
    """Runs one guest check in one role. It has its own threads, so a hanging server delays no other check.

    :param own: this gateway's own address in the network of each shared address. Only a passive gateway can look these
        addresses up.
    :param in_use: the pairs of check name and address for which the check has passed at least once.
    """

    def __init__(
        self, active: bool, own: dict[str, str], in_use: set[tuple[str, str]], target: GuestCheckTarget
    ) -> None:
        self.check = target.check
        self.active = active
        self.address = target.address
        self._own = own
        self._in_use = in_use
        self._fallback = target.fallback
        self._device = target.device if active else self.check.port
        self.served = ProbeState()
        self.standby = ProbeState()
        self.ended = threading.Event()
        for probe in (
            (self._probe_as_guest, self._run_and_record_self_test)
            if self.check.has_self_test
            else (self._probe_as_guest,)
        ):
            if self.address:
                threading.Thread(target=self._run_probe_loop, args=(probe,), name=self.check.name, daemon=True).start()

    def proof(self) -> Proof | None:
        """Return the result of the passive gateway's self-test as evidence that it is ready to take over.

        Return None if the check has no self-test, or can never cause a failover.
        """
        check = self.check
        standby = self.standby
        if self.active or not self.address or not check.has_self_test or check.moves_role is False:
            return None
        name = describe_guest_check(check.name, check.port)
        if standby.settled_at is None:
            text = Sentence("Check %(name)s has not passed on the passive gateway yet.", name=name)
        elif standby.state == "bad":
            text = Sentence("Check %(name)s fails on the passive gateway.", name=name)
        else:
            text = Sentence("Check %(name)s passes on the passive gateway.", name=name)
        return Proof(
            key=f"guests_{check.name}",
            subject=Sentence("Check %(name)s", name=name),
            holds=standby.settled_at is not None and standby.state != "bad",
            text=text,
            observed_at=standby.settled_at,
            max_age_s=MAX_AGE_S + check.every_s + MAX_FAILURES * 2 * check.limit_s,
        )

    def _run_probe_loop(self, probe: Callable[[], ProbeState]) -> None:
        wait_s = retry_s = min(RETRY_INTERVAL_S, self.check.every_s)
        while not self.ended.wait(wait_s):
            wait_s = retry_s if probe().state == "doubtful" else self.check.every_s

    def _probe_as_guest(self) -> ProbeState:
        if self.active or self._can_ping_active_gateway():
            self.served.run(lambda: self._probe_address_or_fallback(self.address))
        else:
            self.served = ProbeState()
        return self.served

    def _can_ping_active_gateway(self) -> bool:
        """Ping the active gateway. Without a reply, the fault may be in this gateway's own cable or switch port."""
        if self.check.kind == "uplink" or not find_own_address_in_network(self.address, self._device):
            return False
        return answers_ping(self.address, self.check.limit_s)

    def _run_and_record_self_test(self) -> ProbeState:
        self.standby.run(self._run_self_test)
        return self.standby

    def _run_self_test(self) -> None:
        check = self.check
        if check.command:
            try:
                Program(check.command, "guest_checks").wait_for_success(check.limit_s)
            except CommandFailed as error:
                raise GuestProbeFailed(error.message) from None
        if check.runs_on == "both" and check.kind == "uplink":
            probe_internet(check.targets(), check.limit_s)
        elif check.runs_on == "both":
            if not self.active:
                loopback = "::1" if check.ipv6 else "127.0.0.1"
                self._own[self.address] = find_own_address_in_network(self.address, self._device) or loopback
            self._probe_address_or_fallback(self._own.get(self.address, self.address))

    def _probe_address_or_fallback(self, address: str) -> None:
        try:
            self._probe_address(address)
        except GuestProbeFailed:
            if not self._fallback or address != self.address or (self.check.name, address) in self._in_use:
                raise
            self._probe_address(self._fallback)
        else:
            self._in_use.add((self.check.name, address))

    def _probe_address(self, address: str) -> None:
        check = self.check
        match check.kind:
            case "portal":
                probe_portal(address, *check.portal_address(), check.limit_s)
            case "dns":
                probe_dns(address, check.ask, check.limit_s)
            case "dhcp":
                probe_dhcp(self._device, address, check.limit_s)
            case _:
                probe_uplink(self._device, address, check.targets(), check.limit_s)


class GuestChecks(Participant):
    """Runs the guest checks, and restarts them at each change of role."""

    name = GUEST_CHECKS.name
    order = 80

    def __init__(self) -> None:
        self._setup = GuestChecksSetup()
        self._active = False
        self._probers: list[_GuestCheckProber] = []
        self._own: dict[str, str] = {}
        self._in_use: set[tuple[str, str]] = set()
        self._reached: set[str] = set()  #: the addresses on which the peer has answered at least once

    def configure(self, data: Mapping[str, object]) -> None:
        self._setup = read(GuestChecksSetup, data)
        self._restart_probers(self._active)

    def after_active(self) -> None:
        self._restart_probers(active=True)

    def after_passive(self) -> None:
        self._restart_probers(active=False)

    def tick(self, now_s: float) -> None:
        self._reached |= {
            prober.address for prober in self._probers if not prober.active and prober.served.state == "good"
        }

    def status(self) -> GuestChecksReport:
        probers = self._probers
        return {
            "checks": [self._build_check_status(prober) for prober in probers],
            "proofs": [write(proof) for prober in probers if (proof := prober.proof())],
        }

    def _build_check_status(self, prober: _GuestCheckProber) -> GuestCheckStatus:
        # A firewall may separate the gateways, so a missing reply counts only if the address answered earlier.
        served = prober.served if prober.active or prober.address in self._reached else ProbeState()
        return {
            "name": prober.check.name,
            "kind": prober.check.kind,
            "port": prober.check.port,
            "address": prober.address,
            "active": prober.active,
            "served": served.result(),
            "standby": prober.standby.result(),
        }

    def _restart_probers(self, active: bool) -> None:
        for prober in self._probers:
            prober.ended.set()
        self._active = active
        self._probers = [_GuestCheckProber(active, self._own, self._in_use, target) for target in self._setup.checks]
