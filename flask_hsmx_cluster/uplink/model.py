"""The guests' paths that the settings imply, and the steps of a test packet along one."""

from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from ipaddress import collapse_addresses, ip_address

from ..core.heartbeat.topology import planned_addresses, watched_port_names
from ..core.settings.model import Settings, find_router_network
from ..core.values import AnyNetwork, Interface

#: Destinations of test packets. They are unused addresses (RFC 7526, RFC 9637) that only a default route matches.
OUTSIDE = {4: ip_address("192.88.99.254").packed, 6: ip_address("3fff:fff::fe").packed}
#: Host part of the simulated guest's IPv6 address. Zero cannot be used, because that address belongs to the routers.
_IPV6_GUEST = 0x4853_4D58_0000_FFFE


class Step(StrEnum):
    """One tested step on the way from a guest to the internet.

    A fault is named after the first step that fails. The enum values are sent to the peer.
    """

    CARRIER = "carrier"  #: the uplink has a carrier
    ROUTER = "router"  #: the uplink's router answers ARP
    SESSION = "session"  #: a PPPoE session or a DHCP lease has brought a route
    ROUTE = "route"  #: the kernel routes a guest's packet to the uplink
    LOCAL_ROUTE = "local_route"  #: the gateway's own packets to a guest leave through the guests' port
    ARP = "arp"  #: the gateway answers a guest's ARP request
    FORWARD = "forward"  #: a guest's packet leaves through the uplink
    NAT = "nat"  #: the source of a guest's packet is translated
    UPLINK_ARP = "uplink_arp"  #: the gateway answers ARP for the translated source
    REPLY = "reply"  #: the reply from outside leaves through the guests' port
    TCP = "tcp"  #: a guest's TCP SYN leaves through the uplink, as its ping does
    PING = "ping"  #: the gateway answers a guest's ping or its connection to port 80
    PEER = "peer"  #: the active gateway answers ARP on a port that carries no heartbeats


@dataclass(frozen=True)
class GuestInternetPath:
    """The path of guests' traffic from one shared network to the internet.

    :param address: the network's first shared address.
    :param virtual_mac: whether the shared address is on the port's macvlan device.
    :param has_heartbeats: whether heartbeats already monitor the port.
    :param uplink: the port of the shared default route, of PPPoE or of DHCP; "" if the gateways have own routes.
    :param router: the router of the shared default route, as packed bytes; empty if there is no such route.
    :param routed: the networks that shared routes reach through a router in this one. They have guests too.
    :param links: the ports between the gateways, which carry no guest's packet.
    :param shared: all shared addresses, as packed bytes.
    """

    port: str
    address: Interface
    virtual_mac: bool = False
    has_heartbeats: bool = True
    uplink: str = ""
    router: bytes = b""
    routed: tuple[AnyNetwork, ...] = ()
    links: frozenset[str] = field(default=frozenset(), compare=False)
    shared: frozenset[bytes] = field(default=frozenset(), compare=False)

    @cached_property
    def key(self) -> str:
        """The identifier of the path, which is the same on both gateways."""
        return f"{self.port} {self.address.network}"

    @cached_property
    def networks(self) -> list[AnyNetwork]:
        """The networks of the guests' addresses, without overlaps."""
        return list(collapse_addresses((self.address.network, *self.routed)))  # type: ignore[type-var]

    @cached_property
    def guest(self) -> bytes:
        """The source address of test packets, as packed bytes.

        No real guest has it: in IPv4 it is the network address.
        """
        network = self.address.network
        return network[0 if network.version == 4 else _IPV6_GUEST % network.num_addresses].packed

    @property
    def is_negotiated(self) -> bool:
        """Whether the active gateway gets the uplink's address from the provider, by PPPoE or DHCP."""
        return bool(self.uplink and not self.router)


@dataclass
class UplinkTestResult:
    """The results of one round of test packets on a path.

    :param results: whether each step worked. A step that could not be tested is missing.
    :param uplink: the port by which guests' packets leave, or should.
    :param faces_uplink: the default route leaves through the network's own port.
    :param router_is_dead: whether the router's silence proves a fault. A working router may ignore a request that has
        no source address.
    :param portal: whether a captive portal treats the simulated guest's web request differently from its ping.
    :param captures_web: whether the ping is forwarded, but the gateway itself answers the web request.
    """

    results: dict[Step, bool] = field(default_factory=dict)
    uplink: str = ""
    faces_uplink: bool = False
    router_is_dead: bool = False
    portal: bool = False
    captures_web: bool = False

    @property
    def passed(self) -> set[Step]:
        return {step for step, works in self.results.items() if works}

    @property
    def failed(self) -> set[Step]:
        return {step for step, works in self.results.items() if not works}


def list_guest_paths(settings: Settings, node_id: str, dhcp_uplink: str) -> list[GuestInternetPath]:
    """Return a path for each shared network that has room for guests."""
    planned = planned_addresses(settings)
    shared = frozenset(entry.address.ip.packed for entry in planned)
    watched = watched_port_names(settings)
    links = frozenset(
        link.ends[node_id].port for link in settings.links if link.kind != "service" and node_id in link.ends
    )
    uplinks = {version: _find_shared_uplink(settings, version, dhcp_uplink) for version in (4, 6)}
    paths: dict[str, GuestInternetPath] = {}
    for entry in planned:
        address = entry.address
        uplink, router = uplinks[address.version]
        if entry.alias or address.is_link_local or address.network.num_addresses < 4:
            continue
        # A route to half of all addresses stands in for a default route.
        routed = tuple(
            route.destination
            for route in settings.routes
            if route.via in address.network and route.destination.prefixlen > 3
        )
        path = GuestInternetPath(
            entry.port, address, entry.virtual_mac, entry.port in watched, uplink, router, routed, links, shared
        )
        if entry.port != uplink and path.guest not in shared:
            paths.setdefault(path.key, path)
    return list(paths.values())


def find_dialled_port(settings: Settings, dhcp_uplink: str) -> str:
    """Return the port on which the active gateway must get a session or a lease before it can serve guests, or ""."""
    port, router = _find_shared_uplink(settings, 4, dhcp_uplink)
    # Without a default route of the session's own, the firmware may route through it.
    return "" if router else port or next((connection.port for connection in settings.pppoe if connection.enabled), "")


def _find_shared_uplink(settings: Settings, version: int, dhcp_uplink: str) -> tuple[str, bytes]:
    """Return port and router of the default route that follows the active role."""
    for route in settings.routes:
        is_default = route.destination.version == version and route.destination.prefixlen == 0
        if is_default and (network := find_router_network(settings, route)):
            return network[0], route.via.packed
    for connection in settings.pppoe:
        if version == 4 and connection.enabled and connection.default_route:
            return connection.port, b""
    return dhcp_uplink if version == 4 else "", b""
