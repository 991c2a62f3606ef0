"""Compares the two gateways by what their faults would cost guests, as far as the active gateway knows.

A fixed priority per fault would not do: a dead port matters only as much as the guests behind it. So a set of faults
becomes a :class:`Loss`, and the gateway with the smaller one is the better. :mod:`.fault_rules` and :mod:`.handback`
use that to decide on a failover.
"""

from collections.abc import Collection
from typing import NamedTuple

from .guest_ports import GuestPorts
from .model import (
    DATABASE_DOWN,
    DISK_FULL,
    FAILED_CHECKS,
    HARD_FAULTS,
    NOT_FORWARDING,
    REFUSED,
    UPLINK_DOWN,
    WEB_APP_DOWN,
    Cause,
    CauseKind,
    Heartbeat,
    select,
)
from .state import GatewayState
from .suspicions import Suspicions
from .tables import total_weight

#: A network counts as in use if a guest was served there within this many seconds.
IN_USE_S = 60.0
#: The faults with which a port certainly serves nobody.
DEAD_PORT = (CauseKind.NO_CARRIER, CauseKind.ENSLAVED)


class Loss(NamedTuple):
    """What a gateway's faults cost. Losses compare as tuples, so each field outweighs all later ones.

    Both gateways use the same order. Otherwise each could find the other one better, and the role would flap.
    """

    guests: int  #: the present guests behind dead ports
    unreachable: bool  #: guests do not even reach the portal, which they do without an uplink
    all_ports: bool  #: every guest port is dead
    forwarding: bool  #: IP forwarding is off
    ports_with_guests: int  #: the dead ports that have ever had guests
    database: bool  #: the database is down
    disk_full: bool  #: the database has no room for writes
    web_app: bool  #: the web app does not answer
    ports_with_hosts: int  #: the dead ports on which either gateway hears any host
    checks: int  #: the total weight of the failed health checks
    ports: int  #: all dead ports
    hard_faults: int  #: the total weight of the hard faults


class HealthComparison:
    """Weighs faults by the guests whom they affect. It keeps no state of its own."""

    def __init__(self, state: GatewayState, guest_ports: GuestPorts, suspicions: Suspicions) -> None:
        self.state = state
        self.guest_ports = guest_ports
        self.suspicions = suspicions

    def weigh(self, causes: frozenset[Cause], lost: Collection[str] = ()) -> Loss:
        """Return the cost of a gateway that has these faults, and that would not serve the ``lost`` ports either."""
        dead = self.find_dead_ports(causes).union(lost)
        in_use = self.suspicions.served_ports(IN_USE_S) | self.suspicions.unanswered_by_peer.intersection(lost)
        with_hosts = {
            name
            for (name, port), report in zip(self.state.ports.items(), self.state.peer_ports(), strict=False)
            if report.strangers or port.hears_other_hosts(self.state.now)
        }
        unplugged = self.find_dead_ports(causes - {UPLINK_DOWN}) - self.state.origin.accepted_dead_ports
        with_guests = self.guest_ports.with_guests()
        if self.state.is_peer_app_down:  # a port without any sign of life must not outweigh the guests' login portal
            with_guests = self.guest_ports.ever_served() or with_hosts
        return Loss(
            guests=self.count_guests(dead & in_use),
            unreachable=bool(unplugged) and unplugged >= self.guest_ports.with_guests(),
            all_ports=bool(dead) and dead >= self.guest_ports.all(),
            forwarding=NOT_FORWARDING in causes,
            ports_with_guests=len(dead & with_guests),
            database=DATABASE_DOWN in causes,
            disk_full=DISK_FULL in causes,
            web_app=WEB_APP_DOWN in causes,
            ports_with_hosts=len(dead & with_hosts),
            checks=total_weight(select(causes, FAILED_CHECKS)),
            ports=len(dead),
            hard_faults=total_weight(select(causes, HARD_FAULTS)),
        )

    def count_guests(self, ports: set[str]) -> int:
        """Return how many guests these ports have. A port with a suspected fault has at least one."""
        suspicions = self.suspicions
        in_use = (
            suspicions.served_ports(IN_USE_S)
            | self.state.plan.suspected_ports(suspicions.current)
            | suspicions.unanswered_by_peer
        )
        return sum(suspicions.guests.get(port) or 1 for port in ports & in_use)

    def cuts_all_guests_off(self, causes: frozenset[Cause]) -> bool:
        """Return whether these faults of this gateway leave no guest online."""
        if NOT_FORWARDING in causes and not self.suspicions.served_ports():  # forwarding may be off only in part
            return True
        dead = self.find_dead_ports(causes)
        return bool(dead) and dead >= (self.suspicions.served_ports(IN_USE_S) or self.guest_ports.with_guests())

    def is_peer_better_than_read_only(self, peer: Heartbeat) -> bool:
        """Return whether guests are better off with the peer than with this gateway while it is read-only."""
        mine = frozenset(self.state.health.causes)
        if (peer.causes - mine) & {REFUSED, Cause(CauseKind.NO_REFERENCE)} or peer.causes & {DATABASE_DOWN, DISK_FULL}:
            return False
        if self.state.is_peer_app_down and self.state.plan.is_lossless:  # this gateway fetches the rows instead
            return False
        lost = self.find_ports_lost_with(peer) | self.state.ports_without_peer()
        return self.weigh(peer.causes, lost) < self.weigh(mine | {DATABASE_DOWN})

    def find_dead_ports(self, causes: Collection[Cause]) -> set[str]:
        """Return the guest ports that these faults put out of service. Without an uplink, that is all of them."""
        ports = self.guest_ports.all()
        return ports if UPLINK_DOWN in causes else ports & self.state.plan.faulty_ports(causes, DEAD_PORT)

    def find_ports_lost_with(self, peer: Heartbeat) -> set[str]:
        """Return the guest ports that the peer, by its own report, might not serve."""
        if NOT_FORWARDING in peer.causes - self.state.health.causes:
            return self.guest_ports.all()
        return self.find_dead_ports(peer.causes) | self.state.plan.suspected_ports(peer.causes)

    def are_idle(self, ports: set[str]) -> bool:
        """Return whether no guest would miss these ports, because they have never had any."""
        return ports <= self.guest_ports.idle()

    def find_unused_ports(self) -> set[str]:
        """Return the idle ports, and those that have lately served nobody while another one has."""
        in_use = self.suspicions.served_ports(IN_USE_S)
        is_known = in_use and self.state.now - self.state.since >= IN_USE_S  # each term begins without observations
        return self.guest_ports.all() - in_use if is_known else self.guest_ports.idle()

    def is_peer_port_blocked(self) -> bool:
        """Return whether the peer hears nothing on a port where this gateway hears hosts.

        Spanning tree blocks a switch port for a while after its carrier has come up.
        """
        state = self.state
        return any(
            port.hears_other_hosts(state.now) and not (report.strangers or report.answered or report.peer_seen)
            for port, report in zip(state.ports.values(), state.peer_ports(), strict=False)
            if port.port not in self.guest_ports.idle()
        )
