"""Pure functions that choose between the two gateways, and put the reasons into words.

:mod:`.passive` and :mod:`.active` ask here what to do about a silent peer, who wins if both gateways have the same
role, and whether a handover can be accepted. The tables for a fault of a running gateway are in :mod:`.choice`.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from enum import Enum

from ..i18n.sentence import Sentence, join_sentences
from . import reasons
from .evidence import Reading
from .model import (
    DISK_FULL,
    HARD_FAULTS,
    NOT_FORWARDING,
    REFUSED,
    UPLINK_DOWN,
    WEB_APP_DOWN,
    WEIGHTS,
    ArbiterReply,
    Cause,
    CauseKind,
    HandoverReason,
    Heartbeat,
    Plan,
    Position,
    Role,
    Term,
)


class Verdict(Enum):
    """The outcome of an unanswered probe round."""

    CLAIM = "claim"  #: become active
    HOLD = "hold"  #: the peer's kernel still has the addresses, so wait for their lease to end
    WAIT = "wait"  #: stay passive for now, and probe again
    CLAIM_UNCONFIRMED = "claim_unconfirmed"  #: claim without proof, because the peer has been silent for too long


#: The verdict when all heartbeats are gone and a full probe round was unanswered.
#: Each case matches exactly one row, and None matches any value.
#: Columns 1 and 2 say whether the peer answered on some port, and whether a clone of this gateway is heard.
#: Column 3 says whether a port that could hear the peer is silent.
#: Column 4 says whether maintenance or unreachable reference addresses postpone a claim.
#: Column 5 says whether the peer has been silent for three leases.
SILENCE_TABLE: tuple[tuple[tuple[bool | None, bool | None, bool | None, bool | None, bool | None], Verdict], ...] = (
    # The peer is alive and renews the address: only the heartbeat links are broken.
    ((True, None, None, None, None), Verdict.HOLD),
    ((False, True, None, None, None), Verdict.WAIT),  # the clone could claim as well
    ((False, False, True, False, None), Verdict.CLAIM),  # the peer is dead, or disconnected from that network
    ((False, False, True, True, False), Verdict.WAIT),
    ((False, False, True, True, True), Verdict.CLAIM_UNCONFIRMED),
    ((False, False, False, None, False), Verdict.WAIT),  # no port can observe the peer, so silence proves nothing
    ((False, False, False, None, True), Verdict.CLAIM_UNCONFIRMED),
)


def decide_action_on_peer_silence(
    readings: Collection[Reading],
    postponed: bool,
    clone: bool = False,
    overdue: bool = False,
) -> Verdict:
    """Return what to do when all heartbeats are gone and a full probe round stayed unanswered.

    :param readings: the probe result of each virtual-IP port.
    :param postponed: this gateway is in maintenance, or reaches none of the reference addresses.
    :param clone: another machine with this gateway's identity is alive.
    :param overdue: the peer has been silent for so long that ``postponed`` no longer blocks a claim.
    """
    observations = (Reading.ANSWERED in readings, clone, Reading.SILENT in readings, postponed, overdue)
    return next(
        verdict
        for pattern, verdict in SILENCE_TABLE
        if all(want is None or want == observed for want, observed in zip(pattern, observations, strict=True))
    )


def may_serve_alone(reply: ArbiterReply, required: bool) -> bool:
    """Return whether the arbiter's reply lets a gateway serve without hearing its peer."""
    if reply is ArbiterReply.SILENT:
        return not required  # unless it is required, decide as if there were no arbiter
    return reply is ArbiterReply.GRANTED  # otherwise the peer holds the grant: it serves, or is about to


def total_weight(causes: Collection[Cause]) -> int:
    """Return the total severity of these faults; 0 is healthy."""
    return sum(WEIGHTS[cause.kind] for cause in causes)


def is_healthier(mine: frozenset[Cause], theirs: frozenset[Cause]) -> bool:
    """Return whether the peer is clearly healthier. Faults that both gateways have do not count."""
    return total_weight(theirs - mine) < total_weight(mine - theirs)


@dataclass(frozen=True)
class TieBreakInfo:
    """The values that break a tie between two active or two passive gateways."""

    served: bool
    term: Term
    position: int
    causes: frozenset[Cause]
    node: str
    maintenance: bool = False

    @classmethod
    def from_heartbeat(cls, beat: Heartbeat, node: str) -> TieBreakInfo:
        return cls(beat.served, beat.term, beat.position, beat.causes, node, beat.maintenance)


#: The accepted probability that silence is random loss, and the maximum number of probes.
MAX_FALSE_SILENCE_PROBABILITY = 1e-5
MAX_PROBES = 10


def required_probe_count(lost: float, least: int) -> int:
    """Return how many consecutive unanswered probes count as silence.

    :param lost: the share of frames lost in each direction.
    :param least: the number of probes required on a network without loss.
    """
    count = least
    unanswered = 1 - (1 - lost) ** 2
    while unanswered**count > MAX_FALSE_SILENCE_PROBABILITY and count < MAX_PROBES:
        count += 1
    return count


def both_active_winner(mine: TieBreakInfo, theirs: TieBreakInfo) -> str:
    """Return the node that stays active. Criteria in order: served guests, term, data position, health, node id."""
    return max(
        mine, theirs, key=lambda one: (one.served, one.term.counter, one.position, -total_weight(one.causes), one.node)
    ).node


def both_passive_winner(mine: TieBreakInfo, theirs: TieBreakInfo) -> str:
    """Return the node that claims when two passives hear each other.

    Criteria in order: kernel accepts the addresses, not in maintenance, health, data position, term, node id.
    """
    return max(mine, theirs, key=lambda one: (_fitness_rank(one), one.term.counter, one.node)).node


def should_claim_before_starting_peer(mine: TieBreakInfo, theirs: TieBreakInfo) -> bool:
    """Return whether a passive gateway claims the role although its peer is still in the start-up delay.

    A starting peer cannot claim yet, so waiting prolongs the outage. This gateway waits only for a better suited peer.
    A standby that has every confirmed write lacks nothing that the peer has.
    """
    if mine.position == Position.IN_SYNC:
        mine = replace(mine, position=theirs.position)
    return _fitness_rank(mine) >= _fitness_rank(theirs)


def _fitness_rank(gateway: TieBreakInfo) -> tuple[bool, bool, int, int]:
    return (REFUSED not in gateway.causes, not gateway.maintenance, -total_weight(gateway.causes), gateway.position)


def find_handover_obstacle(
    motive: HandoverReason,
    mine: frozenset[Cause],
    theirs: frozenset[Cause],
    listening: bool,
    maintenance: bool,
    role: Role,
    any_carrier: bool,
    plan: Plan | None = None,
) -> str:
    """Return why this gateway cannot accept a handover; empty if it can.

    A gateway that is about to stop hands over to any peer that can hold the address at all.
    """
    if role is not Role.PASSIVE:
        return Sentence("it is not passive")
    if not any_carrier:
        return Sentence("none of its guest interfaces has a carrier")
    if motive is HandoverReason.STOP:
        return ""
    if maintenance:
        return Sentence("it is in maintenance")
    if listening:
        return Sentence("it is still in its start-up delay")
    # Uncertain faults must not block an operator's failover. For a fault or for newer data, the active gateway has
    # compared the health already.
    mine = frozenset(cause for cause in mine if cause.kind not in (CauseKind.NO_REFERENCE, CauseKind.UNREACHABLE))
    if motive not in (HandoverReason.HEALTH, HandoverReason.DATA) and is_healthier(mine, theirs):
        return Sentence("it is less healthy: %(causes)s", causes=describe_health_faults(mine - theirs, plan))
    return ""


_NAMED_BY_INDEX = {
    UPLINK_DOWN: Sentence("no cable or carrier on the uplink"),
    DISK_FULL: Sentence("no room for the database"),
    NOT_FORWARDING: Sentence("IP forwarding switched off"),
    WEB_APP_DOWN: Sentence("no answer from the web app"),
}


def _describe_cause(cause: Cause, name: str) -> str:
    """Return a fault as text that fits both the current health and a past failover."""
    return (
        _NAMED_BY_INDEX.get(cause)
        or {
            CauseKind.NO_CARRIER: Sentence("no cable or carrier on %(port)s", port=name),
            CauseKind.UNSEEN: Sentence("virtual IP unreachable on %(port)s", port=name),
            CauseKind.NO_REFERENCE: Sentence("no answer from any reference address"),
            CauseKind.DATABASE: Sentence("database unavailable"),
            CauseKind.DISK: Sentence("disk nearly full"),
            CauseKind.SERVICE: Sentence("failed check %(name)s", name=name),
            CauseKind.REFUSED: Sentence("virtual IP rejected by the kernel"),
            CauseKind.ENSLAVED: Sentence("%(port)s in a bridge or bond", port=name),
            CauseKind.UNREACHABLE: Sentence("no replies to guests on %(port)s", port=name),
            CauseKind.NO_UPLINK: Sentence("no way to the internet for guests"),
        }[cause.kind]
    )


def describe_health_faults(causes: Collection[Cause], plan: Plan | None = None) -> str:
    """Return faults as text for people.

    :param plan: supplies the names of ports and health checks.
    """

    def describe(cause: Cause) -> str:
        checked = cause.kind is CauseKind.SERVICE
        names = () if plan is None else plan.checks if checked else plan.ports + plan.further_ports
        number = f"{cause.port + 1}" if checked else Sentence("interface %(number)s", number=cause.port + 1)
        return _describe_cause(cause, names[cause.port] if cause.port < len(names) else number)

    return join_sentences(map(describe, sorted(causes)), ", ") or Sentence("no faults")


def describe_handover_reason(grant: Heartbeat, plan: Plan, mine: Collection[Cause], follows_trial: bool) -> str:
    """Return why the peer handed its role over. The reason is shown long after the event, on both gateways."""
    if grant.motive is not HandoverReason.HEALTH or not grant.causes:
        return reasons.received(plan.peer_name)[grant.motive]
    kinds = {cause.kind for cause in grant.causes if cause.kind not in HARD_FAULTS or cause not in mine}
    # The provider or a switch may have caused a suspected fault. So the text blames the peer only if it also has a hard
    # fault, or has rolled back a failover that was no trial.
    if (
        kinds & {CauseKind.UNSEEN, CauseKind.UNREACHABLE}
        and not kinds & HARD_FAULTS
        and (follows_trial or not grant.failed_takeover)
    ):
        return Sentence("the trial of the other gateway did not help") if grant.failed_takeover else reasons.TRIED
    return Sentence(
        "%(peer)s had a fault (%(causes)s)", peer=plan.peer_name, causes=describe_health_faults(grant.causes, plan)
    )
