"""What a single fault may cost: of nobody, or of two, on the address, as the product states it."""

from __future__ import annotations

from dataclasses import dataclass, replace

from flask_hsmx_cluster.core.decision import bounds
from flask_hsmx_cluster.core.decision.model import ArbiterUse
from flask_hsmx_cluster.core.decision.passive import PROBE_INTERVAL_S

from .arbiter import ROUND_TRIP_S
from .faults import NEEDS_ARBITER, Fault

#: What a single fault is to the product, which states what it may cost with everything else whole.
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
#: What leaves the other gateway to take over alone, and so to ask the arbiter.
ALONE = {bounds.Fault.POWER_OFF, bounds.Fault.AGENT_THAWED, bounds.Fault.PAUSE}
#: What is meant for, or happens to, the pair, not one gateway.
MOVES_ALWAYS = {"fail_over", "boot_both", "isolation"}
#: An agent that is restarted on purpose is back in time if so much of the time that it named is left, s.
IN_TIME_S = 0.3
#: An agent that dies between a renewal and the heartbeat that tells of it: "a death in the wrong moment" there.
WRONG_MOMENT_S = 0.5


@dataclass(frozen=True)
class Limits:
    """The longest outage, and the longest time on two, that the product states for a single fault, s.

    :param two_after_s: the same, counted from the end of the fault, where two serve while it lasts.
    """

    none_s: float
    two_s: float
    two_after_s: float = bounds.NEVER


def parts(fault: Fault) -> bool:
    """Return whether a fault takes every heartbeat of a direction, and leaves guests' network as it is."""
    return fault.kind == "cut" and fault.which == "all"


def single_fault(
    fault: Fault, site: bounds.Site, passive: bool = False, stalled: bool = False, use: ArbiterUse = ArbiterUse.NONE
) -> Limits | None:
    """Return what a single fault may cost; None where nothing is stated.

    :param passive: it happens to the passive gateway.
    :param stalled: a machine has stood still within the last hour.
    :param use: of an arbiter, whose question and answer a take-over waits for.
    """
    if use is not ArbiterUse.NONE and nothing_to(fault):
        return Limits(0.0, 0.0)
    limit = _without_arbiter(fault, site, passive, stalled)
    if limit is None or use is ArbiterUse.NONE or passive or STATED.get(fault.kind) not in ALONE:
        return limit
    asked_s = ROUND_TRIP_S + site.late_s
    if use is ArbiterUse.ASKED:
        return replace(limit, none_s=limit.none_s + asked_s)
    steps = (bounds.message(site), bounds.probing(site), *bounds.claim_steps(site))
    wakes_s = min(site.timing.interval_s, PROBE_INTERVAL_S)
    least_s = site.timing.give_up_s + wakes_s + asked_s + sum(step.seconds for step in steps)
    if fault.lasts < least_s:  # it is back before that
        least_s += _back_early_s(site)
    return replace(limit, none_s=max(limit.none_s + asked_s, least_s))


def _back_early_s(site: bounds.Site) -> float:
    """Return what a gateway costs that is back just before the other one takes over, s."""
    return bounds.bound(bounds.Fault.POWER_BLINK, site).none_s - bounds.bound(bounds.Fault.POWER_OFF, site).none_s


def nothing_to(fault: Fault) -> bool:
    """Return whether a pair with an arbiter goes on as it is: it has the arbiter or itself left."""
    return fault.kind in NEEDS_ARBITER or fault.kind == "isolation" or parts(fault)


def _of_an_agent(fault: Fault, site: bounds.Site) -> bounds.Fault:
    """Return what it is that an agent ends or stands still for so long."""
    if fault.kind == "agent_restart":
        in_time = fault.lasts < int(fault.how) - IN_TIME_S  # kernels lease whole seconds
        return bounds.Fault.RESTART if in_time else bounds.Fault.AGENT_THAWED
    taken_over_s = (
        bounds.addresses_gone_after_s(site.timing) + bounds.bound(bounds.Fault.AGENT_DEAD, site).none_s + WRONG_MOMENT_S
    )
    return bounds.Fault.AGENT_DEAD if fault.lasts > taken_over_s else bounds.Fault.AGENT_THAWED


def _without_arbiter(fault: Fault, site: bounds.Site, passive: bool, stalled: bool) -> Limits | None:
    kind = STATED.get(fault.kind)
    if parts(fault):
        kind = bounds.Fault.SILENCED if fault.how else None
    if kind is None:
        return None
    if passive and fault.kind not in MOVES_ALWAYS and not parts(fault):
        kind = bounds.Fault.PASSIVE
    elif kind is bounds.Fault.AGENT_THAWED:
        kind = _of_an_agent(fault, site)
    documented = bounds.bound(kind, site)
    none_s = documented.none_s
    two_s = documented.two_s
    match kind:
        case bounds.Fault.POWER_OFF:
            noticed_s = bounds.bound(bounds.Fault.POWER_OFF_AFTER_STALL, site).none_s if stalled else none_s
            if fault.lasts < noticed_s:  # it is back before that
                noticed_s += _back_early_s(site)
            none_s = noticed_s
        case bounds.Fault.AGENT_DEAD if fault.kind == "late_lease":
            pass  # it dies between two turns, so it has told of its last renewal
        case bounds.Fault.AGENT_DEAD | bounds.Fault.AGENT_THAWED:
            none_s += WRONG_MOMENT_S
        case bounds.Fault.PAUSE if stalled:
            none_s = max(none_s, bounds.bound(bounds.Fault.POWER_OFF_AFTER_STALL, site).none_s)
        case bounds.Fault.BOOT_TOGETHER:  # which is counted from when the later one starts
            none_s += fault.lasts + fault.how
        case bounds.Fault.SILENCED | bounds.Fault.ISOLATION:
            return Limits(none_s, two_s, bounds.bound(bounds.Fault.HEALED, site).two_s)
    return Limits(none_s, two_s)
