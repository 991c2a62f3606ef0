"""The address lease: shared addresses held with a kernel lifetime, in prebuilt netlink batches.

If the agent dies, freezes or starves, the kernel drops the addresses within the lease. Measured: an address
with a lifetime of 2 s is gone after 2.01 s. Routes through a shared network go with its address: an IPv4 route
names it as its source, and the kernel removes it then; an IPv6 route has a lifetime of its own.
"""

import contextlib
import errno
import socket
import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_interface
from pathlib import Path

from pyroute2.netlink import NLM_F_CREATE, NLM_F_REPLACE
from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_DELROUTE, RTM_NEWADDR, RTM_NEWROUTE
from pyroute2.netlink.rtnl.ifaddrmsg import IFA_F_NODAD, ifaddrmsg
from pyroute2.netlink.rtnl.rtmsg import RTNH_F_ONLINK

from ...errors import NetworkError, cause_of_errno
from ..i18n.sentence import Sentence
from ..values import Interface
from .clock import wait_until
from .macvlan import build_up_down_message
from .netlink import KernelAddress, RequestSocket, encode, get_address_family
from .ports import Port, write_sysctl
from .routes import build_route_message, look_up_route

#: The kernel identifies an address by its interface index and IP address.
Key = tuple[int, str]
#: The metric of shared routes, which win over netplan's and NetworkManager's routes (100 and up) but not over metric 0.
#: A distinct metric ensures that the machine's own routes are never replaced or deleted.
ROUTE_METRIC = 50
#: An otherwise unused routing protocol number (``ip route show proto 72``).
ROUTE_PROTOCOL = 72
#: The metric and protocol of the fallback route to a shared address's own network.
#: The kernel's own route disappears with the port's own address, or when routes are flushed.
FALLBACK_METRIC = 4096
FALLBACK_PROTOCOL = 74
#: Aliases are split into this many groups, and each renewal covers one.
#: That halves the cost of a thousand aliases, and a missed renewal still leaves a quarter of the lease.
ALIAS_GROUPS = 2
#: How long a takeover waits for the kernel to accept packets for a new IPv6 address, and how often it asks, in seconds.
_LOCAL_TIMEOUT_S = 0.05
_LOCAL_INTERVAL_S = 0.0002
_UNIQUE_LOCAL = IPv6Network("fc00::/7")
#: The errors for deleting an address that is gone.
ABSENT = frozenset({errno.EADDRNOTAVAIL, errno.ENODEV})
_NO_ROUTE = frozenset({errno.ESRCH, errno.ENODEV, errno.ENETUNREACH})
#: Offset of IFA_LOCAL's value, after the message, address and attribute headers. IFA_ADDRESS follows.
_LOCAL_AT = 16 + 8 + 4


@dataclass(frozen=True)
class SharedAddress:
    """A shared address on a local port, with the prefix length that it gets there.

    :param index: interface index of the port, or of its macvlan.
    :param switched: whether the device is a macvlan that is up only while this gateway holds the address.
    :param alias: aliases are renewed less often and announced last.
    :param network: the connected network; None for host and link-local addresses.
    :param preferred: the kernel may choose this IPv6 address as a source. The others are deprecated.
    """

    interface: Interface
    port: str = field(compare=False)  # not compared, so that renaming a port does not change the address
    index: int
    switched: bool = False
    alias: bool = field(default=False, compare=False)
    network: IPv4Network | IPv6Network | None = field(default=None, compare=False)
    preferred: bool = field(default=False, compare=False)

    @cached_property
    def key(self) -> Key:
        return self.index, str(self.interface.ip)


@dataclass(frozen=True)
class KernelRefusal:
    """The kernel's reason for rejecting an address, and the number of consecutive rejections."""

    why: str
    times: int = 1


@dataclass(frozen=True)
class SharedRoute:
    """A route that is added and removed together with a shared address.

    :param via: the router; None for the shared address's own network.
    :param source: the shared address that reaches the router.
    :param index: the device that has that address's network.
    :param on_link: the router is on that device's link, although it is outside the network.
    """

    destination: IPv4Network | IPv6Network
    via: IPv4Address | IPv6Address | None
    source: IPv4Address | IPv6Address
    index: int
    on_link: bool = False


def build_shared_address_for_port(
    address: Interface, port: Port, device: Port | None = None, alias: bool = False
) -> SharedAddress:
    """Return the address as it is configured on the port, or on the port's macvlan.

    If the port has its own address in the subnet, the shared one is a /32 (/128): the connected route already exists
    and does not depend on the lease. Link-local subnets are per device.
    """
    beside = device if device is not None and address.is_link_local else port
    has_own = address.network in beside.own_networks
    interface = ip_interface((address.ip, address.max_prefixlen)) if has_own else address
    alone = address.is_link_local or address.network.prefixlen == address.max_prefixlen
    network = None if alone else address.network
    return SharedAddress(interface, port.name, (device or port).index, device is not None, alias, network)


def mark_preferred_ipv6_source_addresses(
    addresses: Sequence[SharedAddress], ports: Mapping[str, Port]
) -> list[SharedAddress]:
    """Mark a shared IPv6 address as preferred if its port has no other usable source address.

    Otherwise the kernel and ``masquerade`` would send from another port's address, because they avoid deprecated ones.
    """
    sources = {
        name: [own.interface for own in port.addresses if own.valid_s is None and _is_routed_ipv6(own.interface)]
        for name, port in ports.items()
    }
    chosen = []
    for address in addresses:
        others = sources[address.port]
        preferred = _is_routed_ipv6(address.interface) and not any(
            _can_be_source_for(other, address) for other in others
        )
        if preferred:
            others.append(address.interface)
        chosen.append(replace(address, preferred=True) if preferred else address)
    return chosen


def _is_routed_ipv6(interface: Interface) -> bool:
    return interface.version == 6 and not interface.is_link_local


def _can_be_source_for(source: Interface, address: SharedAddress) -> bool:
    """Return whether a source address is in the shared address's network. For an alias, the same scope is enough."""
    same_reach = (source.ip in _UNIQUE_LOCAL) == (address.interface.ip in _UNIQUE_LOCAL)
    return address.interface.ip in source.network or (address.alias and same_reach)


class AddressLease:
    """Holds, renews and releases a fixed set of shared addresses, each in one batch, and their routes.

    :param lease_s: kernel lifetime, in whole seconds.
    :param switched: further macvlans that are up only while the lease is held, by index.
    """

    def __init__(
        self,
        requests: RequestSocket,
        addresses: Sequence[SharedAddress],
        lease_s: int,
        routes: Sequence[SharedRoute] = (),
        switched: Sequence[int] = (),
    ) -> None:
        self._requests = requests
        #: Virtual IPs come first, so that they answer before the aliases.
        self.addresses = sorted(addresses, key=lambda address: address.alias)
        self.routes = list(routes)
        self.keys = frozenset(address.key for address in self.addresses)
        #: Addresses that the kernel rejected in the last attempt.
        self.refused: dict[Key, KernelRefusal] = {}
        #: The route error of the last attempt, or "".
        self.route_problem = ""
        self._switched = list({*switched, *(address.index for address in self.addresses if address.switched)})
        deleting = _AddressMessageBuilder(lease_s, RTM_DELADDR)
        self._link_locals = [
            address
            for address in self.addresses
            if address.switched and address.interface.version == 6 and address.interface.is_link_local
        ]
        self._switches = [build_up_down_message(index, up=True) for index in self._switched]
        aliases = [address.key for address in self.addresses if address.alias]
        self._first = [address.key for address in self.addresses if not address.alias]
        self._turns = [aliases[turn::ALIAS_GROUPS] for turn in range(ALIAS_GROUPS)]
        # Delete in reverse order, or the kernel would promote each secondary address in turn.
        self._release = [deleting.build(address) for address in reversed(self.addresses)]
        self._switches_off = [build_up_down_message(index, up=False) for index in self._switched]
        self._release += self._switches_off
        self._no_routes = [_build_route_message(route, lease_s, RTM_DELROUTE) for route in self.routes]
        first = {(address.port, address.network): address for address in reversed(self.addresses) if address.network}
        #: The first address of each network.
        self.networks = list(first.values())
        self._fallback_routes = {
            address.key: SharedRoute(network, None, address.interface.ip, address.index)
            for (_port, network), address in first.items()
        }
        self._no_routes += [
            _build_route_message(route, lease_s, RTM_DELROUTE) for route in self._fallback_routes.values()
        ]
        self._turn = 0
        self._build_renewals(lease_s)

    def _build_renewals(self, lease_s: int) -> None:
        self._lease_s = lease_s
        adding = _AddressMessageBuilder(lease_s, RTM_NEWADDR)
        self._adding = {address.key: adding.build(address) for address in self.addresses}
        self._routes = [_build_route_message(route, lease_s, RTM_NEWROUTE) for route in self.routes]
        self._fallbacks = {
            key: _build_route_message(route, lease_s, RTM_NEWROUTE) for key, route in self._fallback_routes.items()
        }
        self._held = False

    def resize(self, lease_s: float) -> None:
        """Use this lifetime from now on. If it is new, the next renewal covers all aliases."""
        if int(lease_s) != self._lease_s:
            self._build_renewals(int(lease_s))

    def hold(self) -> None:
        """Add or renew all addresses with a full lease. A rejected address does not block the others.

        :raises NetworkError: the kernel refused every one.
        """
        self._prepare_neighbour_discovery()
        self._send(list(self._adding))
        self._held = True

    def renew(self) -> None:
        """Renew the virtual IPs and one group of aliases, restoring any that have disappeared.

        :raises NetworkError: the kernel refused every one.
        """
        if not self._held:
            self.hold()
            return
        self._turn = (self._turn + 1) % ALIAS_GROUPS
        self._send(self._first + self._turns[self._turn])

    def release(self) -> None:
        """Delete all addresses and routes, ignoring missing ones.

        :raises NetworkError: the kernel refused.
        """
        self._held = False
        self.refused.clear()
        self._requests.transact(self._no_routes, _NO_ROUTE)
        self._requests.transact(self._release, ABSENT)

    def switch_off(self) -> None:
        """Bring the macvlans down. They stay up when an agent dies and its addresses expire."""
        self._requests.attempt(self._switches_off)

    def remove(self, copies: Sequence[KernelAddress]) -> None:
        """Delete addresses that the kernel has listed, without deleting other addresses in the same subnet.

        :raises NetworkError: the kernel refused.
        """
        for device in {copy.device for copy in copies} - {address.index for address in self.addresses}:
            with contextlib.suppress(OSError):  # the device has gone
                write_sysctl(Path("ipv4/conf", socket.if_indextoname(device), "promote_secondaries"), "1")
        deleting = _AddressMessageBuilder(0, RTM_DELADDR)
        batch = [deleting.build(SharedAddress(ip_interface(str(copy)), "", copy.device), copy.peer) for copy in copies]
        self._requests.transact(batch[::-1], ABSENT)

    def _prepare_neighbour_discovery(self) -> None:
        """Give the macvlans their link-local addresses before they come up and get packets to forward.

        The kernel asks for neighbours from that address, but accepts packets for new addresses only a moment later,
        in their order. After a lost answer, it forwards nothing to that neighbour for a second.
        """
        refused = self._requests.attempt([self._adding[address.key] for address in self._link_locals])
        if added := [address for position, address in enumerate(self._link_locals) if position not in refused]:
            last = added[-1].interface.packed
            wait_until(lambda: look_up_route(self._requests, last).local, _LOCAL_TIMEOUT_S, _LOCAL_INTERVAL_S)

    def _send(self, keys: list[Key]) -> None:
        # A device that is down accepts addresses but does not answer for them.
        down = {self._switched[position]: number for position, number in self._requests.attempt(self._switches).items()}
        fallbacks = [self._fallbacks[key] for key in keys if key in self._fallbacks]
        answers = self._requests.attempt([self._adding[key] for key in keys] + fallbacks)
        refusals = {key: down.get(key[0]) or answers.get(position, 0) for position, key in enumerate(keys)}
        for key, number in refusals.items():
            before = self.refused.pop(key, None)
            if number not in (0, errno.ENODEV):  # a missing port is reported separately
                self.refused[key] = KernelRefusal(cause_of_errno(number), before.times + 1 if before else 1)
        if refusals and all(refusals.values()):
            raise NetworkError(
                Sentence("The kernel rejected every address: %(why)s", why=cause_of_errno(max(refusals.values()))),
                Sentence("Check that the agent has CAP_NET_ADMIN and that the interfaces exist."),
            )
        try:  # a rejected route must not fail the addresses
            refused = self._requests.transact(self._routes, _NO_ROUTE)
            self.route_problem = (
                Sentence("%(refused)s of %(all)s cannot reach their router", refused=refused, all=len(self._routes))
                if refused
                else ""
            )
        except NetworkError as error:
            self.route_problem = error.message


class _AddressMessageBuilder:
    """Builds address messages from one template per device, because pyroute2 takes 0.3 ms for each message."""

    def __init__(self, lease_s: int, kind: int) -> None:
        self._lease_s = lease_s
        self._kind = kind
        self._known: dict[tuple[int, int, int, bool], bytearray] = {}

    def build(self, address: SharedAddress, peer: str = "") -> bytearray:
        """Return a new message for an address, optionally with a point-to-point peer."""
        interface = address.interface
        key = (interface.version, interface.network.prefixlen, address.index, address.preferred)
        if key not in self._known:
            self._known[key] = _build_lease_message(address, self._lease_s, self._kind)
        message = bytearray(self._known[key])
        packed = interface.ip.packed
        other = ip_address(peer).packed if peer else packed
        for at, end in ((_LOCAL_AT, packed), (_LOCAL_AT + len(packed) + 4, other)):
            message[at : at + len(end)] = end
        return message


def build_address_message(kind: int, device: int, address: Interface, attributes: Mapping[str, object]) -> bytearray:
    """Return the message that adds, replaces or deletes an address."""
    return encode(
        ifaddrmsg,
        kind,
        NLM_F_CREATE | NLM_F_REPLACE if kind == RTM_NEWADDR else 0,
        {"IFA_LOCAL": str(address.ip), "IFA_ADDRESS": str(address.ip), **attributes},
        family=get_address_family(address.packed),
        prefixlen=address.network.prefixlen,
        index=device,
    )


def _build_lease_message(address: SharedAddress, lease_s: int, kind: int) -> bytearray:
    is_ipv6 = address.interface.version == 6
    preferred_s = 0 if is_ipv6 and not address.preferred else lease_s
    lease = {
        "IFA_CACHEINFO": {"ifa_preferred": preferred_s, "ifa_valid": lease_s, "cstamp": 0, "tstamp": 0},
        "IFA_FLAGS": IFA_F_NODAD if is_ipv6 else None,
    }
    return build_address_message(kind, address.index, address.interface, lease if kind == RTM_NEWADDR else {})


def _build_route_message(route: SharedRoute, lease_s: int, kind: int) -> bytearray:
    adds = kind == RTM_NEWROUTE
    attributes = {
        "RTA_OIF": route.index,
        "RTA_PRIORITY": ROUTE_METRIC if route.via else FALLBACK_METRIC,
        "RTA_GATEWAY": str(route.via) if route.via else None,
        "RTA_PREFSRC": str(route.source) if adds else None,
        "RTA_EXPIRES": struct.pack("=I", lease_s) if adds and route.destination.version == 6 else None,
    }
    protocol = ROUTE_PROTOCOL if route.via else FALLBACK_PROTOCOL
    return build_route_message(kind, route.destination, protocol, attributes, RTNH_F_ONLINK if route.on_link else 0)
