"""Who would serve more guests? What each gateway's faults cost them, as far as the active gateway knows."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, NamedTuple

from .model import (
    CHECKS,
    DATABASE_DOWN,
    DISK_FULL,
    FACTS,
    NOT_FORWARDING,
    REFUSED,
    UPLINK_DOWN,
    WEB_APP_DOWN,
    Cause,
    CauseKind,
    Heartbeat,
)
from .tables import total_weight

if TYPE_CHECKING:
    from .core import Core

#: A network counts as in use if a guest was served there within this many seconds.
IN_USE_S = 60.0
DEAD_PORT = (CauseKind.NO_CARRIER, CauseKind.ENSLAVED)
DOUBTED_PORT = (CauseKind.UNSEEN, CauseKind.UNREACHABLE)


class Loss(NamedTuple):
    """What a gateway's faults cost, the worst first. One order for both gateways lets the role come to rest."""

    guests: int
    all_ports: bool
    forwarding: bool
    ports_with_guests: int
    database: bool
    room_for_sales: bool
    web_app: bool
    ports_with_hosts: int
    checks: int
    ports: int
    facts: int


def weigh(core: Core, causes: frozenset[Cause], lost: Collection[str] = ()) -> Loss:
    """Return the cost of a gateway that has these faults, and that would not serve the ``lost`` ports either."""
    dead = find_dead_ports(core, causes).union(lost)
    in_use = core.doubts.served_ports(IN_USE_S) | core.faults.unanswered_by_peer.intersection(lost)
    with_hosts = {
        name
        for (name, port), report in zip(core.ports.items(), core.peer_ports(), strict=False)
        if report.strangers or port.hears_other_hosts(core.now)
    }
    with_guests = core.guest_ports.with_guests()
    if core.is_peer_app_down:  # a port without any sign of life is not worth the portal
        with_guests = core.guest_ports.ever_served() or with_hosts
    return Loss(
        guests=count_guests(core, dead & in_use),
        all_ports=bool(dead) and dead >= core.guest_ports.all(),
        forwarding=NOT_FORWARDING in causes,
        ports_with_guests=len(dead & with_guests),
        database=DATABASE_DOWN in causes,
        room_for_sales=DISK_FULL in causes,
        web_app=WEB_APP_DOWN in causes,
        ports_with_hosts=len(dead & with_hosts),
        checks=total_weight(select(causes, CHECKS)),
        ports=len(dead),
        facts=total_weight(select(causes, FACTS)),
    )


def count_guests(core: Core, ports: set[str]) -> int:
    """Return the guests of these ports. A port in doubt has at least one."""
    doubts = core.doubts
    in_use = doubts.served_ports(IN_USE_S) | name_ports(core, doubts.current) | core.faults.unanswered_by_peer
    return sum(doubts.guests.get(port) or 1 for port in ports & in_use)


def cuts_all_guests_off(core: Core, causes: frozenset[Cause]) -> bool:
    if NOT_FORWARDING in causes and not core.doubts.served_ports():  # forwarding may be off only in part
        return True
    dead = find_dead_ports(core, causes)
    return bool(dead) and dead >= (core.doubts.served_ports(IN_USE_S) or core.guest_ports.with_guests())


def would_peer_sell(core: Core, peer: Heartbeat) -> bool:
    """Return whether guests are better off with the peer than with this gateway, whose writes wait."""
    mine = frozenset(core.health.causes)
    if (peer.causes - mine) & {REFUSED, Cause(CauseKind.NO_REFERENCE)} or peer.causes & {DATABASE_DOWN, DISK_FULL}:
        return False
    if core.is_peer_app_down and core.newest.is_strict():  # this gateway fetches the rows instead
        return False
    lost = find_ports_lost_with(core, peer) | core.lan.ports_without_peer()
    return weigh(core, peer.causes, lost) < weigh(core, mine | {DATABASE_DOWN})


def find_dead_ports(core: Core, causes: Collection[Cause]) -> set[str]:
    ports = core.guest_ports.all()
    return ports if UPLINK_DOWN in causes else ports & name_ports(core, causes, DEAD_PORT)


def find_ports_lost_with(core: Core, peer: Heartbeat) -> set[str]:
    """Return the guest ports that the peer, by its own report, might not serve."""
    if NOT_FORWARDING in peer.causes - core.health.causes:
        return core.guest_ports.all()
    return find_dead_ports(core, peer.causes) | name_ports(core, peer.causes)


def name_ports(core: Core, causes: Collection[Cause], kinds: Collection[CauseKind] = DOUBTED_PORT) -> set[str]:
    return {core.plan.port_name(cause.port) for cause in select(causes, kinds)}


def select(causes: Collection[Cause], kinds: Collection[CauseKind]) -> frozenset[Cause]:
    return frozenset(cause for cause in causes if cause.kind in kinds)
