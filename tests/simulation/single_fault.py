"""The documented outage and split-brain limits for each single fault."""

from __future__ import annotations

from dataclasses import dataclass, replace

from flask_hsmx_cluster.core.decision import bounds
from flask_hsmx_cluster.core.decision.model import ArbiterUse
from flask_hsmx_cluster.core.decision.passive import PROBE_INTERVAL_S

from .arbiter import ROUND_TRIP_S
from .faults import NEEDS_ARBITER, Fault

#: The documented fault that each simulated single fault corresponds to.
STATED: dict[str, bounds.Fault] = {
    "power_off": bounds.Fault.POWER_OFF,
    "kill": bounds.Fault.AGENT_THAWED,
    "late_lease": bounds.Fault.AGENT_THAWED,
    "crash_between": bounds.Fault.AGENT_THAWED,
    "freeze": bounds.Fault.AGENT_THAWED,
    "freeze_between": bounds.Fault.AGENT_THAWED,
    "agent_restart": bounds.Fault.AGENT_THAWED,
    "kernel_refuses": bounds.Fault.REQUEST,
    "kernel_refuses_one": bounds.Fault.REQUEST,
    "leave_and_join": bounds.Fault.POWER_OFF,
    "cut": bounds.Fault.CABLES,
    "loss": bounds.Fault.CABLES,
    "jitter": bounds.Fault.CABLES,
    "late": bounds.Fault.CABLES,
    "duplicates": bounds.Fault.CABLES,
    "reordering": bounds.Fault.CABLES,
    "corruption": bounds.Fault.CABLES,
    "guest_has_address": bounds.Fault.PASSIVE,
    "own_address_lost": bounds.Fault.PASSIVE,
    "wall_step": bounds.Fault.PASSIVE,
    "reference_dead": bounds.Fault.PASSIVE,
    "take_over": bounds.Fault.PASSIVE,
    "disk_slow": bounds.Fault.PASSIVE,
    "disk_full": bounds.Fault.PASSIVE,
    "database_slow": bounds.Fault.PASSIVE,
    "replicator_deaf": bounds.Fault.PASSIVE,
    "services_hang": bounds.Fault.PASSIVE,
    "settings": bounds.Fault.PASSIVE,
    "fail_over": bounds.Fault.REQUEST,
    "maintenance": bounds.Fault.REQUEST,
    "agent_stop": bounds.Fault.REQUEST,
    "check_fails": bounds.Fault.REQUEST,
    "lan_cable": bounds.Fault.LAN_CABLE,
    "bounce": bounds.Fault.LAN_CABLE,
    "lan_dead": bounds.Fault.DEAD_LAN,
    "native_vlan_dead": bounds.Fault.DEAD_LAN,
    "wrong_vlan": bounds.Fault.DEAD_LAN,
    "lan_deaf": bounds.Fault.DEAF_LAN,
    "pause": bounds.Fault.PAUSE,
    "database_crash": bounds.Fault.DATABASE,
    "database_silent": bounds.Fault.DATABASE,
    "boot_both": bounds.Fault.BOOT_TOGETHER,
    "isolation": bounds.Fault.ISOLATION,
}
#: The faults after which the peer takes over alone, and so asks the arbiter.
ALONE = {bounds.Fault.POWER_OFF, bounds.Fault.AGENT_THAWED, bounds.Fault.PAUSE}
#: The faults that affect the pair rather than one gateway.
MOVES_ALWAYS = {"fail_over", "boot_both", "isolation"}
#: A restarted agent counts as back in time if this much of its announced time is left, s.
IN_TIME_S = 0.3
#: Allowance for an agent that dies between a renewal and the heartbeat that reports it.
WRONG_MOMENT_S = 0.5


@dataclass(frozen=True)
class Limits:
    """The documented longest outage and longest split-brain of a single fault, s.

    :param two_after_s: the longest split-brain after the fault's end, if both gateways serve while it lasts.
    """

    none_s: float
    two_s: float
    two_after_s: float = bounds.NEVER


def cuts_all_heartbeats(fault: Fault) -> bool:
    """Return whether a fault blocks all heartbeats in one direction, but leaves the guests' network intact."""
    return fault.kind == "cut" and fault.which == "all"


def get_single_fault_limits(
    fault: Fault, site: bounds.Site, passive: bool = False, stalled: bool = False, use: ArbiterUse = ArbiterUse.NONE
) -> Limits | None:
    """Return the documented limits of a single fault; None if there are none.

    :param passive: the fault affects the passive gateway.
    :param stalled: a machine has stalled within the last hour.
    :param use: how the arbiter is used; a takeover waits for its reply.
    """
    if use is not ArbiterUse.NONE and is_harmless_with_arbiter(fault):
        return Limits(0.0, 0.0)
    limit = _get_limits_without_arbiter(fault, site, passive, stalled)
    if limit is None or use is ArbiterUse.NONE or passive or STATED.get(fault.kind) not in ALONE:
        return limit
    asked_s = ROUND_TRIP_S + site.late_s
    if use is ArbiterUse.ASKED:
        return replace(limit, none_s=limit.none_s + asked_s)
    steps = (
        bounds.message_transit_delay(site),
        bounds.probe_round_delay(site),
        *bounds.delays_before_address_claim(site),
    )
    wakes_s = min(site.timing.interval_s, PROBE_INTERVAL_S)
    least_s = site.timing.unconfirmed_addresses_gone_after_s + wakes_s + asked_s + sum(step.seconds for step in steps)
    if fault.lasts < least_s:  # the gateway returns before the peer takes over
        least_s += _early_return_outage_s(site)
    return replace(limit, none_s=max(limit.none_s + asked_s, least_s))


def _early_return_outage_s(site: bounds.Site) -> float:
    """Return the outage caused by a gateway that returns just before its peer takes over, s."""
    return bounds.bound(bounds.Fault.POWER_BLINK, site).none_s - bounds.bound(bounds.Fault.POWER_OFF, site).none_s


def is_harmless_with_arbiter(fault: Fault) -> bool:
    """Return whether a fault leaves a pair with an arbiter unaffected: the arbiter or peer contact remains."""
    return fault.kind in NEEDS_ARBITER or fault.kind == "isolation" or cuts_all_heartbeats(fault)


def _classify_agent_fault(fault: Fault, site: bounds.Site) -> bounds.Fault:
    """Return the documented fault that matches an agent that is dead or frozen for this long."""
    if fault.kind == "agent_restart":
        in_time = fault.lasts < int(fault.how) - IN_TIME_S  # kernels lease whole seconds
        return bounds.Fault.RESTART if in_time else bounds.Fault.AGENT_THAWED
    taken_over_s = (
        bounds.addresses_gone_after_s(site.timing) + bounds.bound(bounds.Fault.AGENT_DEAD, site).none_s + WRONG_MOMENT_S
    )
    return bounds.Fault.AGENT_DEAD if fault.lasts > taken_over_s else bounds.Fault.AGENT_THAWED


def _get_limits_without_arbiter(fault: Fault, site: bounds.Site, passive: bool, stalled: bool) -> Limits | None:
    kind = STATED.get(fault.kind)
    if cuts_all_heartbeats(fault):
        kind = bounds.Fault.SILENCED if fault.how else None
    if kind is None:
        return None
    if passive and fault.kind not in MOVES_ALWAYS and not cuts_all_heartbeats(fault):
        kind = bounds.Fault.PASSIVE
    elif kind is bounds.Fault.AGENT_THAWED:
        kind = _classify_agent_fault(fault, site)
    documented = bounds.bound(kind, site)
    none_s = documented.none_s
    two_s = documented.two_s
    match kind:
        case bounds.Fault.POWER_OFF:
            noticed_s = bounds.bound(bounds.Fault.POWER_OFF_AFTER_STALL, site).none_s if stalled else none_s
            if fault.lasts < noticed_s:  # the agent returns before the peer takes over
                noticed_s += _early_return_outage_s(site)
            none_s = noticed_s
        case bounds.Fault.AGENT_DEAD if fault.kind == "late_lease":
            pass  # the agent dies between two turns, so it has reported its last renewal
        case bounds.Fault.AGENT_DEAD | bounds.Fault.AGENT_THAWED:
            none_s += WRONG_MOMENT_S
        case bounds.Fault.PAUSE if stalled:
            none_s = max(none_s, bounds.bound(bounds.Fault.POWER_OFF_AFTER_STALL, site).none_s)
        case bounds.Fault.BOOT_TOGETHER:  # this bound counts from the start of the later gateway
            none_s += fault.lasts + fault.how
        case bounds.Fault.SILENCED | bounds.Fault.ISOLATION:
            return Limits(none_s, two_s, bounds.bound(bounds.Fault.HEALED, site).two_s)
    return Limits(none_s, two_s)
