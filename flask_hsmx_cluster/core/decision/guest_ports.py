"""Remembers which network interfaces have guests, so that :mod:`.comparison` can weigh a fault on each.

A port has guests once either gateway has served one there, so a quiet night changes nothing. The other ports are
*idle*, such as an office with a printer. Until the first guest is served, every port is assumed to have guests.
"""

from collections.abc import Collection

from .events import RecordPortsWithGuests
from .model import Cause, CauseKind
from .state import GatewayState


class GuestPorts:
    """The ports with shared addresses, other than the uplinks."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self._served: frozenset[str] = frozenset()

    def all(self) -> set[str]:
        plan = self.state.plan
        return {*plan.ports, *plan.further_ports} - self.state.uplinks

    def ever_served(self) -> set[str]:
        return self.all() & self._served

    def with_guests(self) -> set[str]:
        return self.ever_served() or self.all()

    def idle(self) -> set[str]:
        return self.all() - self.with_guests()

    def on_served(self, ports: Collection[str]) -> None:
        if not self._served.issuperset(ports):
            self._served = self._served.union(ports)
            self.state.emit(RecordPortsWithGuests(self._served))

    def list_common_faults(self) -> set[Cause]:
        """Return the lost carriers that both gateways have, as when a switch is off. A failover would not cure them."""
        state = self.state
        if state.peer is None or not any(
            port.carrier for port in state.ports.values()
        ):  # A gateway without any carrier refuses the role, so that fault is never ignored.
            return set()
        return {
            cause
            for cause in state.health.causes & state.peer.causes
            if cause.kind is CauseKind.NO_CARRIER and state.plan.port_name(cause.port) not in state.uplinks
        }

    def have_all_lost_carrier(self, since: float) -> bool:
        """Return whether no watched port has kept its carrier since a time on the boot clock."""
        ports = self.state.ports
        names = self.all().intersection(ports) or ports
        return not any(ports[name].carrier and ports[name].carrier_since <= since for name in names)
