"""Which ports have guests. A port has them once either gateway has served one there, so a quiet night changes nothing.

The other ports are *idle*, such as an office with a printer. While no port has guests, none is idle.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from .events import RecordPortsWithGuests
from .model import Cause, CauseKind

if TYPE_CHECKING:
    from .core import Core

#: A switch that is turned off or on changes the two gateways' carriers within this many seconds.
IDLE_PORT_GRACE_S = 5.0


class GuestPorts:
    """The ports with shared addresses, other than the uplinks."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self._served: frozenset[str] = frozenset()
        self._own_faults: dict[Cause, float] = {}  #: since when only this gateway has each fault

    def all(self) -> set[str]:
        plan = self.core.plan
        return {*plan.ports, *plan.further_ports} - self.core.lan.uplinks

    def ever_served(self) -> set[str]:
        return self.all() & self._served

    def with_guests(self) -> set[str]:
        return self.ever_served() or self.all()

    def idle(self) -> set[str]:
        return self.all() - self.with_guests()

    def on_served(self, ports: Collection[str]) -> None:
        if not self._served.issuperset(ports):
            self._served = self._served.union(ports)
            self.core.emit(RecordPortsWithGuests(self._served))

    def step(self) -> None:
        core = self.core
        self._own_faults = {cause: self._own_faults.get(cause, core.now) for cause in self._list_own_faults()}

    def list_faults_in_grace(self) -> set[Cause]:
        """Return the idle ports' lost carriers that may not move the role yet."""
        core = self.core
        return {
            cause
            for cause in self._list_own_faults()
            if cause.kind is CauseKind.NO_CARRIER
            and core.plan.port_name(cause.port) in self.idle()
            and core.now - self._own_faults.get(cause, core.now) < IDLE_PORT_GRACE_S
        }

    def list_common_faults(self) -> set[Cause]:
        """Return the carriers that both gateways lack, as in a closed wing. They speak for neither gateway."""
        core = self.core
        if core.peer is None or not any(port.carrier for port in core.ports.values()):  # then neither accepts the role
            return set()
        return {
            cause
            for cause in core.health.causes & core.peer.causes
            if cause.kind is CauseKind.NO_CARRIER and core.plan.port_name(cause.port) not in core.lan.uplinks
        }

    def _list_own_faults(self) -> set[Cause]:
        core = self.core
        return core.health.causes - core.peer.causes if core.peer else set()

    def have_all_lost_carrier(self, since: float) -> bool:
        """Return whether no watched port has kept its carrier since a time on the boot clock."""
        ports = self.core.ports
        names = self.all().intersection(ports) or ports
        return not any(ports[name].carrier and ports[name].carrier_since <= since for name in names)
