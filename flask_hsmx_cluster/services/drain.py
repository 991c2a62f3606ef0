"""Silences the shared addresses at a planned failover, so that this gateway can keep them and go on forwarding.

Removing an address would remove its routes and its masqueraded connections, and lose the packets that are under way.
The silence ends by itself, but only after the addresses' lease has.

The new gateway hides its virtual MACs until it announces them, or asks for a neighbour. A macvlan sends multicast
reports as soon as it is up, which would draw the traffic before the routes are set.
"""

import logging
import math
import os
import re
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import closing, suppress

from ..core.decision.model import MAX_RESTART_S
from ..core.linux import nftables
from ..core.linux.clock import boot_time_s
from ..core.linux.netlink import RequestSocket
from ..core.linux.ports import Port, read_ports
from ..core.linux.virtual_mac import device_name
from ..core.values import Address, read
from .conntrack_nat import read_local_addresses
from .interface import Participant, Stage, Transition
from .worker_api import DRAIN, DrainSetup

log = logging.getLogger(__name__)
TABLE = "hsmx_drain"
#: The silence outlasts the addresses by this many seconds. Their lease may be renewed once more, and may end late.
MARGIN_S = 4
#: Accepted web requests may finish until this many seconds into the handover. The files of the stopped services are
#: copied meanwhile.
REQUEST_TIMEOUT_S = 0.7
#: TLS and HTTP/2 send session tickets and acknowledgements within this many milliseconds of a request.
#: An answer that is as quick looks the same, so it is waited for in vain.
_HTTPS_ACKNOWLEDGEMENT_MS = 20
_POLL_INTERVAL_S = 0.005
_FAMILIES = ("arp", "inet", "netdev")
#: A request names its sender too, and would turn the neighbour back to this gateway.
_ARP_CHAIN = """
chain sent {
    type filter hook output priority 300;
    arp saddr ip @ipv4 drop
}"""
#: The client of a dropped connection tries again, and then finds a writable database.
_INET_CHAINS = """
chain sent {
    type filter hook output priority 300;
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } ip6 saddr @ipv6 drop
}
chain received {
    type filter hook input priority 300;
    tcp flags & (syn | ack) == syn ip daddr @ipv4 drop
    tcp flags & (syn | ack) == syn ip6 daddr @ipv6 drop
}"""
#: A frame from the virtual MAC would turn the switch to this gateway. The chain names the port, because a saved rule
#: set would never find the virtual MAC's device at boot. It comes before the chain of ``network/steering.py``, which
#: learns from these frames.
_NETDEV_CHAIN = """
chain sent_{index} {{
    type filter hook egress device "{port}" priority 299;
    {exceptions}
    ether saddr @macs ether saddr set {mac}
}}"""
#: A draining agent's announcements must pass if the role comes back.
_DRAIN_EXCEPTIONS = """
    meta skuid {uid} ether type arp accept
    meta skuid {uid} icmpv6 type {{ nd-neighbor-advert, nd-router-advert }} accept"""
#: An announcement ends the hiding. So does a request for a neighbour, or its answer would go to the former gateway.
_TAKEOVER_EXCEPTIONS = """
    arp operation request delete @macs {{ ether saddr }} accept
    icmpv6 type nd-neighbor-solicit delete @macs {{ ether saddr }} accept
    meta skuid {uid} icmpv6 type nd-neighbor-advert delete @macs {{ ether saddr }} accept"""


class Drain(Participant):
    """Keeps the kernel from naming a shared address or a virtual MAC to its neighbours."""

    name = DRAIN
    order = 45  # a handover then waits for the files of the last requests
    handover_timeout_s = REQUEST_TIMEOUT_S + 0.1

    def __init__(self, transition: Transition) -> None:
        self._transition = transition
        self._setup = DrainSetup()
        self._addresses: Collection[Address] | None = None  # None while there are no tables

    def configure(self, setup: Mapping[str, object]) -> None:
        self._setup = read(DrainSetup, setup)
        if not self._transition.silenced:
            with suppress(nftables.ToolFailed):
                self._end_silence()  # of a worker that was killed, or of a saved rule set

    def is_awaited(self, stage: Stage) -> bool:
        return self._transition.drains

    def before_passive(self) -> None:
        self._transition.silenced = False
        if self._transition.drains:
            ports = _read_ports()
            self._addresses = leases = _list_short_leases(ports)
            try:
                nftables.run("nft", "-f", "-", stdin=render_tables(leases, ports, self._setup.leased_port))
                self._transition.silenced = True
            except nftables.ToolFailed as error:
                log.warning("The shared addresses are released without draining: %s", error.message)
            else:
                _await_answers(self._setup.http_port, self._transition.at + REQUEST_TIMEOUT_S)

    def after_passive(self) -> None:
        # An agent that hangs or has died leaves its addresses until they expire.
        if self._addresses is not None and read_local_addresses().keys().isdisjoint(self._addresses):
            self._end_silence()

    def before_active(self) -> None:
        self.after_active()
        if self._transition.drains and (script := render_takeover_table(_read_ports(), self._setup.leased_port)):
            self._addresses = ()
            try:
                nftables.run("nft", "-f", "-", stdin=script)
            except nftables.ToolFailed as error:
                log.warning("The virtual MACs are not hidden during the takeover: %s", error.message)

    def after_active(self) -> None:
        if self._addresses is not None:
            self._end_silence()

    def _end_silence(self) -> None:
        self._transition.silenced = False
        nftables.run("nft", "-f", "-", stdin="".join(nftables.build_replace_script(TABLE, "", f) for f in _FAMILIES))
        self._addresses = None


def _await_answers(http_port: int, deadline: float) -> None:
    """Wait for the requests that are open now. A kept-alive connection could bring new ones for ever."""
    left_s = deadline - boot_time_s()
    requests = list_open_requests(http_port, left_s) if left_s > 0 else set()
    while requests and (left_s := deadline - boot_time_s() - _POLL_INTERVAL_S) > 0:
        time.sleep(_POLL_INTERVAL_S)
        requests &= list_open_requests(http_port, left_s, max_age_s=math.inf)


def list_open_requests(
    http_port: int, timeout_s: float = REQUEST_TIMEOUT_S, max_age_s: float = REQUEST_TIMEOUT_S
) -> set[str]:
    """Return the clients whose recent web request seems to lack its answer. An older one may be a long poll."""
    ports = f"sport = :{http_port} or sport = :80 or sport = :443"
    options = ("--no-header", "--numeric", "--tcp", "--info", "--oneline")
    try:
        listing = nftables.run("ss", *options, "state", "established", ports, timeout_s=timeout_s)
    except nftables.ToolFailed:
        return set()
    return {connection.split()[3] for connection in listing.splitlines() if _awaits_answer(connection, max_age_s)}


def _awaits_answer(connection: str, max_age_s: float) -> bool:
    # Example: "0 0 10.0.0.1:80 10.0.0.50:40000 bytes_sent:512 lastsnd:840 lastrcv:12". ss omits a named zero.
    ages_ms = dict(re.findall(r"\blast(snd|rcv):(\d+)", connection))
    sent_ms = int(ages_ms.get("snd", 0)) if "bytes_sent:" in connection else math.inf
    if connection.split()[2].endswith(":443"):
        sent_ms += _HTTPS_ACKNOWLEDGEMENT_MS
    return int(ages_ms.get("rcv", 0)) < min(sent_ms, 1000 * max_age_s)


def _read_ports() -> Sequence[Port]:
    with closing(RequestSocket()) as requests:
        return read_ports(requests)


def _list_short_leases(ports: Sequence[Port]) -> dict[Address, int]:
    """Return the shared addresses with their remaining seconds. The kernel is asked, because a set-up may be stale."""
    return {
        address.interface.ip: address.valid_s
        for port in ports
        for address in port.addresses
        if address.valid_s is not None and address.valid_s <= MAX_RESTART_S
    }


def render_tables(leases: Mapping[Address, int], ports: Sequence[Port], leased_port: str) -> str:
    """Return the script that silences these addresses, and the virtual MACs of all ports but ``leased_port``."""
    timeout_s = max(leases.values(), default=0) + MARGIN_S
    ipv4, ipv6 = (
        _render_set(f"ipv{v}", f"ipv{v}_addr", (ip for ip in leases if ip.version == v), timeout_s) for v in (4, 6)
    )
    netdev = _render_hidden_macs(ports, leased_port, timeout_s, _DRAIN_EXCEPTIONS)
    bodies = {"arp": ipv4 + _ARP_CHAIN, "inet": ipv4 + ipv6 + _INET_CHAINS, "netdev": netdev}
    return "".join(nftables.build_replace_script(TABLE, body, family) for family, body in bodies.items())


def render_takeover_table(ports: Sequence[Port], leased_port: str) -> str:
    """Return the script that hides each virtual MAC but that of ``leased_port`` until it is needed."""
    body = _render_hidden_macs(ports, leased_port, MARGIN_S, _TAKEOVER_EXCEPTIONS)
    return body and f"table netdev {TABLE} {{\n{body}\n}}\n"  # Replacing a table takes longer than adding it.


def _render_hidden_macs(ports: Sequence[Port], leased_port: str, timeout_s: int, exceptions: str) -> str:
    by_name = {port.name: port for port in ports}
    hidden = (port for port in ports if port.name != leased_port)
    virtual = {port: by_name[name] for port in hidden if (name := device_name(port.name)) in by_name}
    chains = "".join(
        _NETDEV_CHAIN.format(
            index=port.index,
            port=nftables.validate_port(port.name),
            mac=port.mac,
            exceptions=exceptions.format(uid=os.geteuid()),
        )
        for port in virtual
    )
    return chains and _render_set("macs", "ether_addr", (device.mac for device in virtual.values()), timeout_s) + chains


def _render_set(name: str, kind: str, members: Iterable[object], timeout_s: int) -> str:
    listed = ", ".join(map(str, members))
    elements = listed and f"elements = {{ {listed} }};"
    return f"set {name} {{ type {kind}; flags dynamic, timeout; timeout {timeout_s}s; {elements} }}\n"
