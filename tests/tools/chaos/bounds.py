"""What each kind of fault may cost in the lab: the bounds that the product states, and the machine's share.

*Two*: the longest time for which both gateways have one address. *None*: the longest time for which a client that
pings the virtual IP gets no answer. *No write*: the longest time in which a client that sells there sells nothing.
The fault is at the active gateway; at the passive one it may cost nothing but the wait of a write.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace

from flask_hsmx_cluster.core.decision.arbiter import REPLY_TIMEOUT_S
from flask_hsmx_cluster.core.decision.bounds import Fault, Site, addresses_gone_after_s
from flask_hsmx_cluster.core.decision.bounds import bound as stated
from flask_hsmx_cluster.core.decision.model import ArbiterUse, Timing
from flask_hsmx_cluster.status import guarantees
from sample_app.lab.sales import MAX_ANSWER_S as MAX_SALE_S
from tests.simulation.services import SILENT_LEASES

from .kinds import KINDS

#: What is added to each outage, ms: the lab's two processors carry two gateways, two databases and all clients, and
#: whatever else the machine does. Measured alone, 20 ms are rare.
MACHINE_MS = 500.0
#: The usual settings, with a shared database; a fault that delays frames makes the usual round trip longer.
SITE = Site(Timing(), data=True, message_s=0.025)
#: After the end of the last fault a pair has this long until it is in order again by itself, s: checks count as good
#: after 5 s, a gateway that boots listens, joins again and copies what it lacks, PostgreSQL recovers.
CONVERGED_WITHIN_S = 60.0

#: Each kind as the product names it.
FAULTS: dict[str, Fault] = {
    "power_off": Fault.POWER_OFF,
    "starved": Fault.POWER_OFF_AFTER_STALL,
    "reboot": Fault.REQUEST,
    "boot_both": Fault.BOOT_TOGETHER,
    "pause": Fault.PAUSE,
    "stop_agent": Fault.REQUEST,
    "restart_agent": Fault.RESTART,
    "failover": Fault.REQUEST,
    "maintenance": Fault.REQUEST,
    "ipv6_off": Fault.REQUEST,
    "pull_lan": Fault.LAN_CABLE,
    "cut_lan": Fault.DEAD_LAN,
    "cut_lan_out": Fault.DEAD_LAN,
    "wrong_vlan": Fault.DEAD_LAN,
    "spanning_tree": Fault.DEAD_LAN,
    "cut_lan_in": Fault.DEAF_LAN,
    "kill_agent": Fault.AGENT_THAWED,  # another one may be back just as its lease has lapsed
    "freeze_agent": Fault.AGENT_THAWED,
    "kill_any": Fault.AGENT_THAWED,  # it may be the agent
    "partition": Fault.ISOLATION,
    "pull_sync": Fault.CABLES,
    "pull_backup": Fault.CABLES,
    "cut_sync_out": Fault.CABLES,
    "cut_sync_in": Fault.CABLES,
    "cut_links": Fault.CABLES,
    "kill_replicator": Fault.DATABASE,
    "freeze_replicator": Fault.DATABASE,
    "kill_postmaster": Fault.DATABASE,
    "kill_backend": Fault.DATABASE,
    "stop_database": Fault.DATABASE,
    "immediate_stop": Fault.DATABASE,
    "freeze_database": Fault.DATABASE,
    "restore_database": Fault.DATABASE,
    "freeze_services": Fault.DATABASE,  # a check that is not answered is ill health
    "disk_full": Fault.DATABASE,
    "store_full": Fault.DATABASE,  # a full disk is ill health, too
    "clock_database": Fault.DATABASE,
}
#: What costs more where a gateway remembers that the other one's machine has stood still, and its name then.
AFTER_STALL = {"power_off": "power_off_after_stall", "pause": "pause_after_stall"}
#: What moves nothing, and why.
HARMLESS: dict[str, str] = {
    "isolated": "the other wires are left",
    "loss": "answers are lost one by one; the role stays",
    "delay": "heartbeats come late and overtake each other; the role stays",
    "hostile_guest": "nothing that it sends is signed, and its MAC is no gateway's",
    "kill_services": "the address does not depend on it",
    "kill_files": "the address does not depend on it",
    "freeze_files": "the address does not depend on it",
    "kill_messages": "the address does not depend on it",
    "kill_certificates": "the address does not depend on it",
    "kill_frames": "what was in force before stays so",
    "settings": "addresses are added and removed while the others stay",
    "leave": "the active gateway goes on alone, and the other one follows again",
    "kill_arbiter": "two that hear each other do not ask the arbiter",
    "kill_etcd": "two that hear each other do not ask the arbiter",
    "cut_etcd": "two that hear each other do not ask the arbiter",
    "kill_web": "the address does not depend on it",
    "freeze_web": "the address does not depend on it",
    "clock_agent": "no deadline is kept by the wall clock",
}


@dataclass(frozen=True)
class Bound:
    """What a fault may cost, ms. Infinite: as long as the fault lasts."""

    two_ms: float
    none_ms: float
    why: str
    no_write_ms: float = math.inf


def _guaranteed_bound(fault: Fault, site: Site = SITE) -> Bound:
    cost = stated(fault, site)
    return Bound(cost.two_s * 1000, cost.none_s * 1000, _WHY[site.arbiter][fault.value])


_SITES = {arbiter: replace(SITE, arbiter=arbiter) for arbiter in ArbiterUse}
_WHY = {
    arbiter: {guarantee.fault: guarantee.why for guarantee in guarantees.list_guarantees(site)}
    for arbiter, site in _SITES.items()
}


def _bound_of_single_fault(kind: str, arbiter: ArbiterUse = ArbiterUse.NONE, stalled: bool = True) -> Bound:
    """Return what one fault may cost at the active gateway."""
    if kind in HARMLESS:
        return Bound(0, 0, HARMLESS[kind])
    fault = FAULTS[kind]
    site = _SITES[arbiter]
    guaranteed = _guaranteed_bound(fault, site)
    if kind not in AFTER_STALL or not stalled:
        return guaranteed
    return replace(guaranteed, none_ms=_guaranteed_bound(Fault.POWER_OFF_AFTER_STALL, site).none_ms)


#: Nobody can serve while these last: the outage is counted from when both agents have started again.
NOBODY_SERVES = frozenset({"boot_both"})
#: Any fault at the passive gateway, or a whole pair's that concerns the passive only.
PASSIVE = _guaranteed_bound(Fault.PASSIVE)
#: What is left of two once the last fault is over: they hear each other again.
_HEALED_MS = stated(Fault.HEALED, SITE).two_s * 1000
#: What, whatever else of its kind is under way, costs what the worst of it costs alone.
_APART = frozenset(
    {
        "kill_services",
        "kill_files",
        "kill_web",
        "freeze_web",
        "kill_messages",
        "kill_certificates",
        "clock_agent",
        "pull_sync",
        "pull_backup",
    }
)
#: Several at once. While they last both gateways may be down; the outage is counted from the end of the last one.
OVERLAPPING = Bound(
    50,
    3000 * SITE.timing.lease_s + _bound_of_single_fault("power_off").none_ms,
    "two that decide within one heartbeat hold it some milliseconds; who has just started listens first",
)
#: An agent is dead, away or stands still, and the other gateway cannot see that its kernel still answers.
UNATTENDED = Bound(
    addresses_gone_after_s(SITE.timing) * 1000 + OVERLAPPING.two_ms,
    OVERLAPPING.none_ms,
    "the kernel of a gateway whose agent is dead ends the lease; on a dead network nobody sees it until then",
)
NOTHING = Bound(0, 0, "nothing was done to the pair")
#: A write waits for the other gateway for at most so long, ms; so long, too, may a PostgreSQL hang until that is found.
CONFIRMED_MS = 600.0
FOUND_MS = 3000.0
#: The firmware's own web app takes the writes; nobody but a service manager starts it again.
_WEB_APP = frozenset({"kill_web", "freeze_web", "kill_any"})
#: One that ends, or restarts, while nobody takes the role from it leaves its addresses with their lease, too.
_DEAD_AGENTS = frozenset({"kill_agent", "freeze_agent", "kill_any", "stop_agent", "restart_agent"})
#: Without power, or standing still, a gateway has no address that answers, however many cables that severs.
_WITHOUT_POWER = frozenset({"power_off", "reboot", "boot_both", "pause"})
_EVERY_CABLE = frozenset({"lan", "sync", "backup"})
#: What may keep the arbiter's answer from a gateway: it is on the guests' network here.
_UNANSWERED = frozenset(
    {
        "loss",
        "starved",
        *(name for name, kind in KINDS.items() if kind.arbiter or ("lan" in kind.severs and not kind.whole)),
    }
)


def bound(
    kinds: Iterable[str], at_active: bool = True, stalled: bool = True, arbiter: ArbiterUse = ArbiterUse.NONE
) -> Bound:
    """Return what one fault, or several that overlap, may cost, the machine's share included.

    :param at_active: one of them struck the gateway that was active, or both.
    :param stalled: one of the gateways remembers, or may remember, that the other one's machine has stood still: then a
        loss of power is believed later. A short cut of every wire looks like that, too.
    """
    kinds = list(kinds)
    if not kinds:
        result = NOTHING
    elif not at_active:
        result = PASSIVE
    elif len(kinds) == 1:
        result = _bound_of_single_fault(kinds[0], arbiter, stalled)
    elif apart(kinds):
        each = [_bound_of_single_fault(kind) for kind in kinds]
        result = Bound(
            max(part.two_ms for part in each), max(part.none_ms for part in each), "each of them costs no more"
        )
    else:
        result = _bound_of_overlapping_faults(kinds, arbiter)
    result = with_the_machines_share(result)
    return replace(result, no_write_ms=result.none_ms + _no_write_ms(kinds, at_active))


def _no_write_ms(kinds: Iterable[str], at_active: bool) -> float:
    """Return how much longer than pings writes may be missed, ms."""
    if at_active and _WEB_APP & set(kinds):
        return math.inf
    away_ms = [1000 * KINDS[kind].lasts_s[1] for kind in kinds if FAULTS.get(kind) is Fault.DATABASE]
    if at_active and away_ms:
        # The cluster waits 10 s for PostgreSQL, which no fault here outlasts. The client gives up hanging sales first.
        return max(FOUND_MS, *away_ms) + CONFIRMED_MS + 1000 * MAX_SALE_S
    return CONFIRMED_MS


def _bound_of_overlapping_faults(kinds: list[str], arbiter: ArbiterUse) -> Bound:
    """Return what faults may cost that overlap."""
    severed: frozenset[str] = frozenset().union(*(KINDS[kind].severs for kind in {*kinds} - _WITHOUT_POWER))
    unattended = "lan" in severed and _DEAD_AGENTS & set(kinds) and arbiter is not ArbiterUse.REQUIRED
    result = UNATTENDED if unattended else OVERLAPPING
    two_ms = max(result.two_ms, *(two for kind in kinds if math.isfinite(two := _bound_of_single_fault(kind).two_ms)))
    why = result.why
    waits_s = 0.0
    if severed >= _EVERY_CABLE:
        if arbiter is ArbiterUse.NONE or (arbiter is ArbiterUse.ASKED and _UNANSWERED & set(kinds)):
            two_ms = math.inf
            why = "together they may sever every wire: both serve while they last"
        elif arbiter is ArbiterUse.ASKED:
            two_ms = max(two_ms, 1000 * REPLY_TIMEOUT_S)
            why = "the arbiter lets one of them serve"
    if arbiter:
        waits_s = REPLY_TIMEOUT_S + (
            SITE.timing.unconfirmed_addresses_gone_after_s if arbiter is ArbiterUse.REQUIRED else 0.0
        )
    return Bound(two_ms, result.none_ms + 1000 * waits_s, why)


def with_the_machines_share(limits: Bound) -> Bound:
    """Return a bound as it is for an outage in the lab."""
    return replace(limits, none_ms=limits.none_ms + MACHINE_MS)


def moves_nothing(kinds: Iterable[str], at_active: bool) -> bool:
    """Return whether the role stays where it is, whatever faults of these kinds do."""
    kinds = set(kinds)
    still = all(kind in HARMLESS or FAULTS[kind] in (Fault.CABLES, Fault.RESTART) for kind in kinds)
    return not at_active or (still and (len(kinds) < 2 or apart(kinds)))


def served_twice_ms(limits: Bound) -> float:
    """Return how long what runs on one gateway only may run on both, ms: a dead agent's services have a watchdog."""
    return limits.two_ms + 1000 * SILENT_LEASES * SITE.timing.lease_s


def apart(kinds: Iterable[str]) -> bool:
    """Return whether faults that overlap cost no more together than the worst of them alone."""
    return set(kinds) <= _APART


def healed_ms(kinds: Iterable[str]) -> float:
    """Return how long two may have one address after the end of the last fault, ms."""
    return UNATTENDED.two_ms if _DEAD_AGENTS & set(kinds) else _HEALED_MS
