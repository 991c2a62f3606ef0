"""The bounds: for how long a fault can leave two gateways on one address, or none, computed from the timing.

Each bound is a sum of named steps, the ones that the code takes. It holds for a *settled cluster*: one gateway active,
the peer passive and past its start-up delay, not in maintenance, with the virtual IP seen on its ports, nothing else
broken, no frame lost by chance, and machines that react within :attr:`Site.late_s`. All times are seconds.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum

from .active import HANDOVER_REPEAT_INTERVAL_S
from .arbiter import REPLY_TIMEOUT_S
from .evidence import UNSEEN_PROBES, UNSEEN_PROBES_ALIVE
from .model import NEVER, ArbiterUse, Timing, grace_s, kernel_late_s
from .passive import (
    GATE_LEASES,
    MAX_LAST_PROBE_TIMEOUT_S,
    MIN_LAST_PROBE_TIMEOUT_S,
    OVERDUE_PROBE_INTERVAL_S,
    PROBE_INTERVAL_S,
    WAIT_PROBES_PER_S,
)
from .takeover import PROMOTE_TIMEOUT_S, SERVICES_TIMEOUT_S, YIELD_TIMEOUT_S


class Fault(Enum):
    """A fault of a settled cluster. It affects the active gateway unless noted."""

    POWER_OFF = "power_off"
    POWER_OFF_DIRECT = "power_off_direct"  #: and the passive sees the carrier of a cable go
    POWER_BLINK = "power_blink"  #: its machine is back before its silence was noticed
    POWER_OFF_AFTER_STALL = "power_off_after_stall"  #: its whole machine had stalled within the hour
    AGENT_DEAD = "agent_dead"  #: killed or frozen; its kernel goes on
    AGENT_THAWED = "agent_thawed"  #: frozen, and it resumes just when its lease has expired
    PAUSE = "pause"  #: the whole machine stalls, and resumes later
    LAN_CABLE = "lan_cable"
    DEAD_LAN = "dead_lan"  #: the carrier is up, nothing goes out, or nothing at all passes
    DEAF_LAN = "deaf_lan"  #: the carrier is up, what it sends arrives, nothing comes in
    REQUEST = "request"  #: an operator's failover, maintenance, a stop or a reboot in good order
    RESTART = "restart"  #: its agent is restarted on purpose, and is back in time
    RETURN = "return"  #: the peer is back after a failure, and is the preferred one
    DATABASE = "database"  #: its PostgreSQL does not answer any more
    CABLES = "cables"  #: the sync and the backup cable, or one direction of them
    PASSIVE = "passive"  #: any of these at the passive gateway
    BOOT_TOGETHER = "boot_together"  #: counted from when the agent of the later one starts
    BOOT_ALONE = "boot_alone"  #: the same, and the peer is gone
    SILENCED = "silenced"  #: every heartbeat is lost, guests and the wire's answers are not
    TAKE_OVER = "take_over"  #: an operator ends the wait of the passive one, and the active one is alive after all
    ISOLATION = "isolation"  #: nothing at all passes between the two, both reach guests
    HEALED = "healed"  #: the end of the last three


@dataclass(frozen=True)
class Site:
    """The properties of a cluster and its network that the bounds depend on.

    :param data: the database is shared; ``services``: services or hooks follow the role.
    :param arbiter: how one is used; it answers both gateways.
    :param message_s: the longest time that a message is on its way, in one direction.
    :param late_s: how late a machine does what is due.
    :param carrier_s: how late a kernel reports that a carrier is gone.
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
        """The longest wait for services and hooks, each time that they are waited for."""
        return min(SERVICES_TIMEOUT_S, self.timing.lease_s / 2) if self.services else 0.0


@dataclass(frozen=True)
class Step:
    """A part of a bound.

    :param name: what is waited for.
    :param formula: how long, from the settings and the code's constants.
    """

    name: str
    formula: str
    seconds: float


@dataclass(frozen=True)
class Bound:
    """The longest time with two gateways on one address, and the longest outage, as the steps that they consist of."""

    fault: Fault
    two: tuple[Step, ...]
    none: tuple[Step, ...]

    @property
    def two_s(self) -> float:
        return sum(step.seconds for step in self.two)

    @property
    def none_s(self) -> float:
        return sum(step.seconds for step in self.none)


# Steps ------------------------------------------------------------------------------------------------------


def message(site: Site, times: int = 1) -> Step:
    one_s = site.message_s + site.late_s
    return Step(
        "message" if times == 1 else f"{times} messages", "each: transit time plus processing time", times * one_s
    )


def repeated_message(offered: bool) -> Step:
    """The repetition of a message that was ignored because a later one overtook it on another path.

    :param offered: the outage has begun before the offer; else the grant alone can cost something.
    """
    grant_s = HANDOVER_REPEAT_INTERVAL_S / 2
    formula = "20 ms for an offer, 10 ms for a grant that was overtaken by a later message"
    return Step("repeated message", formula, HANDOVER_REPEAT_INTERVAL_S + grant_s if offered else grant_s)


def silence(site: Site) -> Step:
    return Step("silence", "1.25 × heartbeat + 5 ms", site.timing.suspect_s)


def carrier(site: Site) -> Step:
    return Step("carrier", "until the kernel reports the lost carrier", site.carrier_s)


def last_probe_timeout_s(site: Site) -> float:
    """The wait for the last answer of a probe round: twice the usual round trip, within bounds."""
    return min(max(4 * site.message_s, MIN_LAST_PROBE_TIMEOUT_S), MAX_LAST_PROBE_TIMEOUT_S)


def probing_s(site: Site) -> float:
    """A whole probe round, the wait for its last answer included."""
    timing = site.timing
    return (timing.round_probes - 1) * (timing.probe_spacing_s + site.late_s) + last_probe_timeout_s(site) + site.late_s


def probing(site: Site) -> Step:
    return Step("probes", "(failed probes − 1) × 6 ms + twice the usual round trip (5 to 100 ms)", probing_s(site))


def claim_steps(site: Site) -> tuple[Step, ...]:
    """The timeouts before the addresses are claimed."""
    data = Step("database", "at most 100 ms until it is writable", PROMOTE_TIMEOUT_S)
    services = Step("starting services", "at most 1 s, or half a lease", site.services_s)
    return (*((data,) if site.data else ()), *((services,) if site.services else ()))


def release_steps(site: Site) -> tuple[Step, ...]:
    """The timeouts of a handover before the addresses are released."""
    services = Step("stopping services", "at most 1 s, or half a lease", site.services_s)
    data = Step("last writes", "at most 200 ms until they are confirmed", YIELD_TIMEOUT_S)
    return (*((services,) if site.services else ()), *((data,) if site.data else ()))


def unanswered(site: Site) -> Step:
    """From the end of the lease in the kernel to a full probe round without an answer."""
    timing = site.timing
    seconds = (
        OVERDUE_PROBE_INTERVAL_S
        + max(timing.round_probes - 2, 0) * (timing.probe_spacing_s + site.late_s)
        + 2 * (last_probe_timeout_s(site) + site.late_s)
    )
    formula = "75 ms + (failed probes − 2) × 6 ms + 4 usual round trips (10 to 200 ms)"
    return Step("probes after the lease", formula, seconds)


def unseen(site: Site) -> Step:
    seconds = max((UNSEEN_PROBES + 1) * PROBE_INTERVAL_S, site.timing.path_down_s)
    return Step("unanswered probes", "4 × 0.5 s, or 10 heartbeats if that is longer", seconds)


def unseen_despite_heartbeats() -> Step:
    seconds = (UNSEEN_PROBES_ALIVE + 1) * PROBE_INTERVAL_S
    return Step("unanswered probes while heartbeats arrive", "21 × 0.5 s", seconds)


def heartbeats(site: Site, times: int, why: str) -> Step:
    return Step(why, f"{times} × heartbeat" if times > 1 else "heartbeat", times * site.timing.interval_s)


def unbounded_step(why: str) -> Step:
    return Step(why, "while it lasts", NEVER)


# Bounds -----------------------------------------------------------------------------------------------------


def _power_off(site: Site) -> Bound:
    return Bound(Fault.POWER_OFF, (), (message(site), silence(site), probing(site), *claim_steps(site)))


def _power_off_direct(site: Site) -> Bound:
    return Bound(Fault.POWER_OFF_DIRECT, (), (carrier(site), probing(site), *claim_steps(site)))


def _power_blink(site: Site) -> Bound:
    """The rebooted gateway listens. Its peer probes the addresses and claims first."""
    discovery = heartbeats(site, 4, "peer discovery")
    none = (message(site), silence(site), probing(site), discovery, probing(site), *claim_steps(site))
    return Bound(Fault.POWER_BLINK, (), none)


def _power_off_after_stall(site: Site) -> Bound:
    patience_s = max(site.timing.lease_s, silence(site).seconds + probing_s(site))
    patience = Step("stall allowance", "1.25 × the observed stall, at most the lease", patience_s)
    return Bound(Fault.POWER_OFF_AFTER_STALL, (), (message(site), patience, *claim_steps(site)))


def _agent_dead(site: Site) -> Bound:
    return Bound(Fault.AGENT_DEAD, (), (message(site), unanswered(site), *claim_steps(site)))


def _agent_thawed(site: Site) -> Bound:
    """The thawed gateway releases and listens. Its peer hears it again and waits."""
    timing = site.timing
    none = (
        unanswered(site),
        Step(
            "listening again",
            "the longer of half a lease and 3 heartbeats",
            max(timing.lease_s / 2, 3 * timing.interval_s),
        ),
        heartbeats(site, 4, "peer discovery"),
        message(site, 2),
        *claim_steps(site),
    )
    return Bound(Fault.AGENT_THAWED, (), none)


def _pause(site: Site) -> Bound:
    return Bound(
        Fault.PAUSE, _split_brain_steps(site), (message(site), silence(site), probing(site), *claim_steps(site))
    )


def _split_brain_steps(site: Site) -> tuple[Step, ...]:
    """Two gateways that are active and hear each other: one steps down at the peer's next message."""
    return (heartbeats(site, 1, "next heartbeat"), message(site, 2))


def _handover_steps(site: Site) -> tuple[Step, ...]:
    """A handover whose outage begins with the fault: offer, answer, grant."""
    return (message(site, 3), repeated_message(True), *release_steps(site), *claim_steps(site))


def _lan_cable(site: Site) -> Bound:
    return Bound(Fault.LAN_CABLE, (), (carrier(site), *_handover_steps(site)))


def _dead_lan(site: Site) -> Bound:
    reported = heartbeats(site, 2, "report and reaction")
    return Bound(Fault.DEAD_LAN, (), (message(site, 2), unseen(site), reported, *_handover_steps(site)))


def _deaf_lan(site: Site) -> Bound:
    reported = heartbeats(site, 2, "report and reaction")
    return Bound(Fault.DEAF_LAN, (), (message(site, 2), unseen_despite_heartbeats(), reported, *_handover_steps(site)))


def _planned_handover(fault: Fault) -> Callable[[Site], Bound]:
    """A handover by an active gateway that serves until it releases the addresses."""
    return lambda site: Bound(fault, (), (message(site), repeated_message(False), *claim_steps(site)))


def _no_outage(fault: Fault) -> Callable[[Site], Bound]:
    return lambda site: Bound(fault, (), ())


def _boot_together(site: Site) -> Bound:
    none = (
        Step("listening", "start-up delay", site.timing.boot_hold_s),
        heartbeats(site, 4, "peer discovery"),
        message(site, 2),
        *claim_steps(site),
    )
    return Bound(Fault.BOOT_TOGETHER, (message(site, 2),), none)


def _boot_alone(site: Site) -> Bound:
    timing = site.timing
    listen_s = max(timing.boot_hold_s, GATE_LEASES * timing.lease_s)
    again_s = max(timing.lease_s / 4, timing.round_probes / WAIT_PROBES_PER_S) + min(
        timing.interval_s, PROBE_INTERVAL_S
    )
    none = (
        Step("listening alone", "start-up delay, or 3 leases if that is longer and no guest traffic is seen", listen_s),
        Step("next attempt", "the longer of a quarter of the lease and failed probes ÷ 5 s, plus a heartbeat", again_s),
        probing(site),
        *claim_steps(site),
    )
    return Bound(Fault.BOOT_ALONE, (), none)


def _take_over(site: Site) -> Bound:
    return Bound(Fault.TAKE_OVER, (unbounded_step("both serve until contact is restored"),), ())


def _silenced(site: Site) -> Bound:
    return Bound(Fault.SILENCED, (unbounded_step("both serve from two leases after the last heartbeat"),), ())


def _isolation(site: Site) -> Bound:
    return Bound(Fault.ISOLATION, (unbounded_step("both serve, because each appears dead to the other"),), ())


def _healed(site: Site) -> Bound:
    return Bound(Fault.HEALED, _split_brain_steps(site), ())


BOUNDS: Mapping[Fault, Callable[[Site], Bound]] = {
    Fault.POWER_OFF: _power_off,
    Fault.POWER_OFF_DIRECT: _power_off_direct,
    Fault.POWER_BLINK: _power_blink,
    Fault.POWER_OFF_AFTER_STALL: _power_off_after_stall,
    Fault.AGENT_DEAD: _agent_dead,
    Fault.AGENT_THAWED: _agent_thawed,
    Fault.PAUSE: _pause,
    Fault.LAN_CABLE: _lan_cable,
    Fault.DEAD_LAN: _dead_lan,
    Fault.DEAF_LAN: _deaf_lan,
    Fault.REQUEST: _planned_handover(Fault.REQUEST),
    Fault.RESTART: _no_outage(Fault.RESTART),
    Fault.RETURN: _planned_handover(Fault.RETURN),
    Fault.DATABASE: _planned_handover(Fault.DATABASE),
    Fault.CABLES: _no_outage(Fault.CABLES),
    Fault.PASSIVE: _no_outage(Fault.PASSIVE),
    Fault.BOOT_TOGETHER: _boot_together,
    Fault.BOOT_ALONE: _boot_alone,
    Fault.SILENCED: _silenced,
    Fault.TAKE_OVER: _take_over,
    Fault.ISOLATION: _isolation,
    Fault.HEALED: _healed,
}


#: A gateway claims because it hears nothing, and asks an arbiter first.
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
    base = BOUNDS[fault](site)
    if site.arbiter is ArbiterUse.NONE:
        return base
    answer = Step("the arbiter's answer", "at most 1 s", REPLY_TIMEOUT_S)
    formula = f"the longer of half a lease and 8 heartbeats, a lease, and {grace_s(site.timing.lease_s):g} s"
    proof = Step("the other gateway's last confirmation", formula, site.timing.give_up_s)
    required = site.arbiter is ArbiterUse.REQUIRED
    if fault in _CLAIMED_UNHEARD:
        return replace(base, none=(*base.none, answer, *((proof,) if required else ())))
    if base.two_s == NEVER:  # an operator's takeover asks nobody before
        return replace(base, two=() if required and fault is not Fault.TAKE_OVER else (answer,))
    return base


def addresses_gone_after_s(timing: Timing) -> float:
    """Return when the kernel of a gateway whose agent is dead has dropped its addresses at the latest, s."""
    return timing.lease_s + kernel_late_s(timing.lease_s)
