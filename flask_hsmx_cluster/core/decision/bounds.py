"""Computes the guaranteed worst cases: how long a fault can leave an address on both gateways, or on neither.

No decision depends on this file. The status pages and the manual show its results, and the simulation checks them.

Each bound is a sum of named steps, the ones that the code takes. It holds for a *settled cluster*: one gateway is
active, and its passive peer is past the start-up delay, is not in maintenance, and has seen the virtual IP on its
ports. Nothing else is broken, no frame is lost by chance, and the machines react within :attr:`Site.late_s`. All times
are seconds.
"""

from dataclasses import dataclass, replace
from enum import Enum

from .active import HANDOVER_REPEAT_INTERVAL_S
from .arbiter import REPLY_TIMEOUT_S
from .evidence import OBSERVATION_S, QUIET_S, UNSEEN_PROBES_ALIVE
from .model import NEVER, RESTART_HOLD_S, ArbiterUse, Timing, grace_s, max_kernel_expiry_delay_s
from .passive import (
    MAX_DELAY_LEASES,
    MAX_LAST_PROBE_TIMEOUT_S,
    MIN_LAST_PROBE_TIMEOUT_S,
    OVERDUE_PROBE_INTERVAL_S,
    PROBE_INTERVAL_S,
    WAIT_PROBES_PER_S,
)
from .takeover import PLANNED_STOP_WRITES_TIMEOUT_S, PROMOTE_TIMEOUT_S, SERVICES_TIMEOUT_S, STOP_WRITES_TIMEOUT_S


class Fault(Enum):
    """A fault that strikes a healthy, stable cluster. It affects the active gateway unless noted."""

    POWER_OFF = "power_off"
    POWER_OFF_DIRECT = "power_off_direct"  #: a power loss that the passive gateway sees as a lost carrier
    POWER_BLINK = "power_blink"  #: the machine reboots before the peer notices its silence
    POWER_OFF_AFTER_STALL = "power_off_after_stall"  #: a power loss within an hour after a stall of the whole machine
    AGENT_DEAD = "agent_dead"  #: the agent is killed or frozen, and may be started again; the kernel keeps running
    AGENT_THAWED = "agent_thawed"  #: the agent is frozen, and resumes just when its lease has expired
    PAUSE = "pause"  #: the whole machine stalls, and resumes later
    LAN_CABLE = "lan_cable"
    DEAD_LAN = "dead_lan"  #: the port has a carrier, but sends nothing or passes nothing at all
    DEAF_LAN = "deaf_lan"  #: the port has a carrier and sends, but receives nothing
    REQUEST = "request"  #: a manual failover, maintenance, or a clean stop or reboot
    RESTART = "restart"  #: the agent is restarted on purpose, and returns in time
    RETURN = "return"  #: the preferred gateway returns after a failure
    DATABASE = "database"  #: PostgreSQL stops answering
    CABLES = "cables"  #: the sync and backup cables fail, in one direction or both
    PASSIVE = "passive"  #: one of the faults above happens to the passive gateway
    BOOT_TOGETHER = "boot_together"  #: both gateways boot; counted from the start of the later agent
    BOOT_ALONE = "boot_alone"  #: one gateway boots while its peer is gone
    SILENCED = "silenced"  #: all heartbeats are lost, but guest traffic and ARP answers pass
    TAKE_OVER = "take_over"  #: an operator forces a takeover although the active gateway is alive
    ISOLATION = "isolation"  #: nothing passes between the gateways, but both reach guests
    HEALED = "healed"  #: contact is restored after one of the last three faults


@dataclass(frozen=True)
class Site:
    """The properties of a cluster and its network that determine the worst-case outage times.

    :param data: whether the database is shared.
    :param services: whether services or hooks are started and stopped with the active role.
    :param arbiter: whether an arbiter is used. The arbiter is assumed to answer both gateways.
    :param message_s: the longest time that a message is on its way, in one direction.
    :param late_s: the longest delay with which a machine runs a timer that is due.
    :param carrier_s: the longest delay with which the kernel reports a lost carrier.
    """

    timing: Timing
    data: bool = False
    services: bool = False
    arbiter: ArbiterUse = ArbiterUse.NONE
    message_s: float = 0.005
    late_s: float = 0.002
    carrier_s: float = 0.005

    @property
    def services_s(self) -> float:
        """The timeout of each wait for services and hooks, in seconds."""
        return min(SERVICES_TIMEOUT_S, self.timing.lease_s / 2) if self.services else 0.0


@dataclass(frozen=True)
class Step:
    """One waiting time that contributes to a :class:`Bound`.

    :param name: what is waited for.
    :param formula: a description of how the duration follows from the settings.
    """

    name: str
    formula: str
    seconds: float


@dataclass(frozen=True)
class Bound:
    """The worst case of a fault: the steps during which both gateways hold an address, and those while neither does."""

    fault: Fault
    two: tuple[Step, ...]  #: split-brain: two gateways hold the address
    none: tuple[Step, ...]  #: outage: no gateway holds it

    @property
    def two_s(self) -> float:
        return sum(step.seconds for step in self.two)

    @property
    def none_s(self) -> float:
        return sum(step.seconds for step in self.none)


# Steps ------------------------------------------------------------------------------------------------------

_PROMOTION = Step("database", "at most 100 ms until it is writable", PROMOTE_TIMEOUT_S)
_LAST_WRITES = Step("last writes", "at most 200 ms until they are confirmed", STOP_WRITES_TIMEOUT_S)
_PLANNED_LAST_WRITES = Step(
    "last writes, if planned", "at most 1 s until they are confirmed", PLANNED_STOP_WRITES_TIMEOUT_S
)
_REPEATED_GRANT = Step(
    "repeated message",
    "20 ms for an offer, 10 ms for a grant that was overtaken by a later message",
    HANDOVER_REPEAT_INTERVAL_S / 2,
)
_REPEATED_OFFER_AND_GRANT = replace(_REPEATED_GRANT, seconds=HANDOVER_REPEAT_INTERVAL_S + _REPEATED_GRANT.seconds)


def message_transit_delay(site: Site, times: int = 1) -> Step:
    one_s = site.message_s + site.late_s
    return Step(
        "message" if times == 1 else f"{times} messages", "each: transit time plus processing time", times * one_s
    )


def silence_detection_delay(site: Site) -> Step:
    return Step("silence", "1.25 × heartbeat + 5 ms", site.timing.absent_s)


def early_detection_delays(site: Site) -> tuple[Step, Step]:
    """Return the silence and the probe round that reveal a dead machine. Quick heartbeats shorten both."""
    timing = site.timing
    if not timing.is_quick:
        return silence_detection_delay(site), probe_round_delay(site)
    saved_s = (timing.round_probes - 1) * (timing.probe_spacing_s - timing.early_probe_spacing_s(site.arbiter))
    formula = "(failed probes − 1) × a tenth of the heartbeat + twice the usual round trip (5 to 100 ms)"
    return (
        Step("silence", "1.25 × heartbeat + at most 5 ms", timing.suspect_s),
        Step("probes", formula, probe_round_delay(site).seconds - saved_s),
    )


def last_probe_timeout_s(site: Site) -> float:
    """The wait for the last answer of a probe round: twice the usual round trip, within bounds."""
    return min(max(4 * site.message_s, MIN_LAST_PROBE_TIMEOUT_S), MAX_LAST_PROBE_TIMEOUT_S)


def probe_round_delay(site: Site) -> Step:
    spacing_s = site.timing.probe_spacing_s + site.late_s
    return Step(
        "probes",
        "(failed probes − 1) × 6 ms + twice the usual round trip (5 to 100 ms)",
        (site.timing.round_probes - 1) * spacing_s + last_probe_timeout_s(site) + site.late_s,
    )


def probing_delay_after_lease_expiry(site: Site) -> Step:
    """Return the time from the expiry of the peer's lease to the end of an unanswered probe round."""
    timing = site.timing
    seconds = (
        OVERDUE_PROBE_INTERVAL_S
        + max(timing.round_probes - 2, 0) * (timing.probe_spacing_s + site.late_s)
        + 2 * (last_probe_timeout_s(site) + site.late_s)
    )
    formula = "75 ms + (failed probes − 2) × 6 ms + 4 usual round trips (10 to 200 ms)"
    return Step("probes after the lease", formula, seconds)


def delay_of_heartbeat_intervals(site: Site, times: int, why: str) -> Step:
    return Step(why, f"{times} × heartbeat" if times > 1 else "heartbeat", times * site.timing.pace_s)


def delays_after_return(site: Site, has_rebooted: bool) -> tuple[Step, ...]:
    """Return what a takeover also takes if a new agent of the failed gateway is heard just before it.

    The passive gateway then waits for two more heartbeats, and probes again. If the new agent's start-up delay ends
    meanwhile, both choose the active gateway as at start-up.
    """
    timing, probes = site.timing, probe_round_delay(site)
    hold_s = timing.boot_hold_s if has_rebooted else min(timing.boot_hold_s, RESTART_HOLD_S)
    claim_s = 2 * timing.pace_s + min(timing.interval_s, PROBE_INTERVAL_S) + probes.seconds + site.message_s
    listening = Step("the new agent listens", "its start-up delay, if that ends before the takeover", hold_s)
    return (listening,) * (hold_s < claim_s) + (delay_of_heartbeat_intervals(site, 4, "peer discovery"), probes)


# Bounds -----------------------------------------------------------------------------------------------------


def _list_outages(site: Site) -> dict[Fault, tuple[Step, ...]]:
    """Return the steps of each fault's longest outage, without those of an arbiter. The other faults cause none."""
    timing = site.timing
    message = message_transit_delay(site)
    round_trip = message_transit_delay(site, 2)
    carrier = Step("carrier", "until the kernel reports the lost carrier", site.carrier_s)
    silence = silence_detection_delay(site)
    probes = probe_round_delay(site)
    discovery = delay_of_heartbeat_intervals(site, 4, "peer discovery")
    rebooted, restarted = delays_after_return(site, has_rebooted=True), delays_after_return(site, has_rebooted=False)
    reported = delay_of_heartbeat_intervals(site, 2, "report and reaction")
    services = Step("starting services", "at most 1 s, or half a lease", site.services_s)
    claim = (_PROMOTION,) * site.data + (services,) * site.services
    release = (replace(services, name="stopping services"),) * site.services + (_LAST_WRITES,) * site.data
    # A handover whose outage begins with the fault has three messages: offer, answer, grant.
    handover = (message_transit_delay(site, 3), _REPEATED_OFFER_AND_GRANT, *release, *claim)
    # Otherwise the active gateway serves until it releases.
    # But connection draining, which runs as a service, silences the addresses first. The wait for the last writes then
    # counts as part of the outage.
    waits_in_silence = site.services and site.data
    grant = (message, _REPEATED_GRANT, *claim)
    planned = (_PLANNED_LAST_WRITES,) * waits_in_silence + grant
    return {
        Fault.POWER_OFF: (message, *early_detection_delays(site), *claim),
        Fault.POWER_OFF_DIRECT: (carrier, early_detection_delays(site)[1], *claim),
        Fault.POWER_BLINK: (message, silence, probes, *rebooted, *claim),
        Fault.POWER_OFF_AFTER_STALL: (
            message,
            Step(
                "stall allowance",
                "1.25 × the observed stall, at most the lease",
                max(timing.lease_s, silence.seconds + probes.seconds),
            ),
            *rebooted,
            *claim,
        ),
        Fault.AGENT_DEAD: (message, probing_delay_after_lease_expiry(site), *restarted, *claim),
        Fault.AGENT_THAWED: (
            probing_delay_after_lease_expiry(site),
            Step(
                "listening again",
                "the longer of half a lease and 3 heartbeats",
                max(timing.lease_s / 2, 3 * timing.pace_s),
            ),
            discovery,
            round_trip,
            *claim,
        ),
        Fault.PAUSE: (message, silence, probes, *claim),
        Fault.LAN_CABLE: (carrier, *handover),
        Fault.DEAD_LAN: (
            round_trip,
            Step(
                "no guest is served",
                "5 s and one observation, or 10 heartbeats if that is longer",
                max(QUIET_S + OBSERVATION_S, timing.path_down_s),
            ),
            reported,
            *handover,
        ),
        Fault.DEAF_LAN: (
            round_trip,
            Step(
                "unanswered probes while heartbeats arrive", "21 × 0.5 s", (UNSEEN_PROBES_ALIVE + 1) * PROBE_INTERVAL_S
            ),
            reported,
            *handover,
        ),
        Fault.REQUEST: planned,
        Fault.RETURN: planned,
        Fault.DATABASE: (_LAST_WRITES,) * waits_in_silence + grant,
        Fault.BOOT_TOGETHER: (Step("listening", "start-up delay", timing.boot_hold_s), discovery, round_trip, *claim),
        Fault.BOOT_ALONE: (*_delays_before_probing_alone(timing), probes, *claim),
    }


def _delays_before_probing_alone(timing: Timing) -> tuple[Step, Step]:
    listen_s = max(timing.boot_hold_s, MAX_DELAY_LEASES * timing.lease_s)
    again_s = max(timing.lease_s / 4, timing.round_probes / WAIT_PROBES_PER_S) + min(
        timing.interval_s, PROBE_INTERVAL_S
    )
    return (
        Step("listening alone", "start-up delay, or 3 leases if that is longer and no guest traffic is seen", listen_s),
        Step("next attempt", "the longer of a quarter of the lease and failed probes ÷ 5 s, plus a heartbeat", again_s),
    )


def _list_split_brains(site: Site) -> dict[Fault, tuple[Step, ...]]:
    """Return the steps of each fault's longest split-brain, without an arbiter. The other faults cause none."""
    until_next_message = (delay_of_heartbeat_intervals(site, 1, "next heartbeat"), message_transit_delay(site, 2))
    return {
        Fault.PAUSE: until_next_message,
        Fault.HEALED: until_next_message,
        Fault.BOOT_TOGETHER: (message_transit_delay(site, 2),),
        Fault.SILENCED: (Step("both serve from two leases after the last heartbeat", "while it lasts", NEVER),),
        Fault.TAKE_OVER: (Step("both serve until contact is restored", "while it lasts", NEVER),),
        Fault.ISOLATION: (Step("both serve, because each appears dead to the other", "while it lasts", NEVER),),
    }


#: The faults in which a gateway claims because the peer is silent, and asks the arbiter first.
_CLAIMED_UNHEARD = frozenset(
    {
        Fault.POWER_OFF,
        Fault.POWER_OFF_DIRECT,
        Fault.POWER_BLINK,
        Fault.POWER_OFF_AFTER_STALL,
        Fault.AGENT_DEAD,
        Fault.AGENT_THAWED,
        Fault.PAUSE,
        Fault.BOOT_ALONE,
    }
)


def bound(fault: Fault, site: Site) -> Bound:
    """Return the longest outage and the longest split-brain that a fault can cause."""
    base = Bound(fault, two=_list_split_brains(site).get(fault, ()), none=_list_outages(site).get(fault, ()))
    if site.arbiter is ArbiterUse.NONE:
        return base
    answer = Step("the arbiter's answer", "at most 1 s", REPLY_TIMEOUT_S)
    formula = f"the longer of half a lease and 8 heartbeats, a lease, and {grace_s(site.timing.lease_s):g} s"
    proof = Step("the other gateway's last confirmation", formula, site.timing.unconfirmed_addresses_gone_after_s)
    required = site.arbiter is ArbiterUse.REQUIRED
    if fault in _CLAIMED_UNHEARD:
        return replace(base, none=(*base.none, answer, *((proof,) if required else ())))
    if base.two_s == NEVER:  # a forced takeover does not ask the arbiter first
        return replace(base, two=() if required and fault is not Fault.TAKE_OVER else (answer,))
    return base


def addresses_gone_after_s(timing: Timing) -> float:
    """Return the longest time, in seconds, for which the kernel keeps the addresses after the agent has died."""
    return timing.lease_s + max_kernel_expiry_delay_s(timing.lease_s)
