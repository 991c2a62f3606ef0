"""Tells the decision core by which ports guests' packets leave, and whether these have a carrier."""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address

from ..decision import events
from ..decision.model import Role
from ..health.alarms import Alarm
from ..linux.netlink import KernelLink
from ..linux.routes import DefaultRoute, read_default_routes
from ..linux.virtual_mac import device_name
from ..settings.model import find_router_network
from .reachability import SETTLE_DELAY_S, build_carrier_alarm
from .runtime import NodeRuntime
from .topology import Membership, planned_addresses

#: Seconds between two readings of the default routes.
INTERVAL_S = 5.0
#: A port without carrier and route stays an uplink for this many seconds beside another. It may have been retired.
RETIRED_AFTER_S = 86400.0

#: The router of each uplink, by port; None if the provider names it.
Routers = dict[str, IPv4Address | None]


class Uplinks:
    """Finds the uplinks in either role, from the settings and the IPv4 default routes. Survives settings changes."""

    def __init__(self) -> None:
        self._runtime: NodeRuntime | None = None
        self._due_at = 0.0
        #: A long routing table is read over several ticks, so that it delays no heartbeat.
        self._reading: Iterator[list[DefaultRoute] | None] | None = None
        #: When each port last had an own default route. A route may vanish together with the carrier.
        self._routed_at: dict[str, float] = {}
        #: The ports among these that only take over when a route of lower metric is gone.
        self._spare: set[str] = set()
        self._links: dict[str, KernelLink] = {}
        self._shared: Routers = {}
        self._own: frozenset[IPv4Address | None] = frozenset()  #: the routers of the own default routes
        self._ports: frozenset[str] = frozenset()

    def tick(self, runtime: NodeRuntime, now: float) -> None:
        """Find the uplinks anew if that is due, and report them.

        :raises NetworkError: the kernel did not answer.
        """
        if runtime is not self._runtime:
            self._links = runtime.requests.carriers()
            self._shared = _find_shared_uplinks(runtime.membership)
            self._runtime = runtime
        elif now < self._due_at:
            return
        self._read_routes(runtime, now)
        if self._shared:  # an own default route then serves the gateway itself
            self._ports = frozenset(
                port for port, via in self._shared.items() if not _carries_guests(runtime, port, via)
            )
        else:
            self._ports = frozenset(self._routed_at.keys() - self._spare)
        for port in self._ports:
            self._report_carrier(runtime, port)
        self._report_uplinks(runtime)

    def on_link_changed(self, runtime: NodeRuntime, link: KernelLink) -> None:
        """Report an uplink's carrier at once. Routes come and go with any link, so the next tick reads them."""
        is_switched_off = self._has_carrier(link.name) and not link.is_up
        self._links[link.name] = link
        self._due_at = 0.0
        self._reading = None
        if is_switched_off and link.name not in self._shared and _may_be_retiring(runtime):
            self._routed_at.pop(link.name, None)  # it is an uplink of the active role only
            self._ports -= {link.name}
            self._report_uplinks(runtime)
        elif link.name in self._ports:
            self._report_carrier(runtime, link.name)

    def alarms(self, runtime: NodeRuntime) -> Iterator[Alarm]:
        """Yield an alarm for each uplink without a carrier. A port with shared addresses has one already."""
        plan = runtime.core.plan
        is_cut_off = not any(map(self._has_carrier, self._ports))
        for port in (*self._shared, *self._routed_at):
            if not self._has_carrier(port) and port not in plan.ports + plan.further_ports:
                yield build_carrier_alarm(port, "critical" if is_cut_off and port in self._ports else "warning")

    def _read_routes(self, runtime: NodeRuntime, now: float) -> None:
        reading, self._reading = self._reading or read_default_routes(), None  # one that fails cannot go on
        if (routes := next(reading)) is None:
            self._reading = reading
            return
        if own := list(_select_own_routes(runtime, self._links, routes)):
            self._remember(own, now)
        self._due_at = now + INTERVAL_S

    def _has_carrier(self, port: str) -> bool:
        return port in self._links and self._links[port].carrier

    def _report_uplinks(self, runtime: NodeRuntime) -> None:
        routers = self._shared.values() or self._own
        runtime.dispatch(events.UplinksFound(self._ports, frozenset(str(router) for router in routers if router)))

    def _report_carrier(self, runtime: NodeRuntime, port: str) -> None:
        if port not in runtime.link_index:  # the runtime reports the others
            runtime.dispatch(events.Carrier(port, self._has_carrier(port)))

    def _remember(self, routes: list[tuple[str, DefaultRoute]], now: float) -> None:
        live = [route for _port, route in routes if not route.is_dead]
        in_use = {
            port
            for port, route in routes
            if not any(other.table == route.table and other.metric < route.metric for other in live)
        }
        routed = {port for port, _route in routes}
        unplugged = {
            port: at
            for port, at in self._routed_at.items()
            if not self._has_carrier(port) and now - at < RETIRED_AFTER_S
        }
        self._routed_at = unplugged | dict.fromkeys(routed, now)
        self._spare = (self._spare | routed) - in_use
        self._own = frozenset(route.via for _port, route in routes)


def _may_be_retiring(runtime: NodeRuntime) -> bool:
    """Return whether the firmware's services and hooks may be ending the active role just now."""
    core = runtime.core
    has_stepped_down = core.role is Role.PASSIVE and core.now - core.since < SETTLE_DELAY_S
    return runtime.services.firmware_follows and (has_stepped_down or core.active.handover is not None)


def _find_shared_uplinks(membership: Membership) -> Routers:
    """Return the uplinks that follow the role: those of shared default routes, of PPPoE and of DHCP."""
    settings = membership.settings
    routers: Routers = {connection.port: None for connection in settings.pppoe if connection.enabled}
    if membership.leased_port:
        routers[membership.leased_port.name] = None
    for route in settings.routes:
        is_default = route.destination.prefixlen == 0
        if is_default and isinstance(route.via, IPv4Address) and (network := find_router_network(settings, route)):
            routers[network[0]] = route.via
    return routers


def _select_own_routes(
    runtime: NodeRuntime, links: Mapping[str, KernelLink], routes: list[DefaultRoute]
) -> Iterator[tuple[str, DefaultRoute]]:
    """Yield the default routes that lead to a provider, each with its port."""
    plan = runtime.core.plan
    settings = runtime.membership.settings
    # A tunnel or a PPP session has no MAC, and keeps its carrier when the cable is pulled.
    ports = {link.device: link.name for link in links.values() if len(link.mac) == 6}
    below = {device_name(port): port for port in plan.ports + plan.further_ports}
    cables = {path.port for path in plan.paths if path.direct}
    peers = {address.ip for entry in settings.interfaces for address in entry.addresses.get(plan.peer, ())}
    for route in routes:
        name = ports.get(route.device, "")
        port = below.get(name, name)
        via_peer = port in cables or route.via in peers or str(route.via) in runtime.reconciler.shared
        if port and not via_peer and not _carries_guests(runtime, port, route.via):
            yield port, route


def _carries_guests(runtime: NodeRuntime, port: str, router: IPv4Address | None) -> bool:
    """Return whether guests share a port with the router. Without its carrier, no other uplink would help them."""
    plan = runtime.core.plan
    if port not in plan.ports + plan.further_ports:
        return False
    if plan.ports == (port,) or any(path.kind == "service" and path.port == port for path in plan.paths):
        return True
    return any(
        entry.port == port and not entry.alias and (router is None or router not in entry.address.network)
        for entry in planned_addresses(runtime.membership.settings)
        if entry.address.version == 4 and entry.address.network.num_addresses >= 4
    )
