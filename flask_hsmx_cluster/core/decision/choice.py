"""The tables that decide whether a fault of the active gateway moves the role to its peer, and why.

Hard faults come first: they are certain, such as a lost carrier. Suspected faults come next: guests seem to get no
answers, which only a trial failover can pin on this gateway. Failed health checks come last.

In each table, the first row that holds decides. :mod:`.fault_rules` works out the conditions.
"""

from enum import Enum, auto
from typing import NamedTuple

from .comparison import Loss
from .evidence import QUIET_S
from .suspicions import Suspicion
from .term_origin import Move

#: An outage that both gateways had gets another trial failover after this many seconds, because the uplink may have
#: come back for the peer only.
TRIAL_RETRY_S = 3600.0


class Stay(Enum):
    """Why the role stays despite a fault."""

    NO_BETTER = auto()  #: the peer would serve no more guests
    MAINTENANCE = auto()  #: the peer is in maintenance
    LACKS_WRITES = auto()  #: the peer may lack writes, so its database would stay read-only
    APP_DOWN = auto()  #: the peer's web app does not answer
    TRIED = auto()  #: guests got nothing from the peer either
    TOO_SOON = auto()  #: the rate limit after earlier failovers applies
    UNCONFIRMED = auto()  #: the fault is too new, has just ended, or is refuted by served guests


class Costs(NamedTuple):
    """What the faults of each gateway cost guests. The smaller :class:`.Loss` is the better one."""

    peer: Loss  #: the peer's faults; missing writes or a dead web app count as a database that is down
    peer_as_reported: Loss  #: the peer's faults without those two
    hard_faults: Loss  #: this gateway's hard faults, and the faults that both have
    urgent: Loss  #: this gateway's full disk, which no rate limit delays, and the faults that both have
    confirmed: Loss  #: all faults of this gateway that have lasted long enough to count
    has_unconfirmed: bool  #: this gateway has further faults that do not count yet, or no longer
    cuts_all_off: bool  #: this gateway's faults leave no guest online
    peer_misses_port: bool  #: the peer might not serve a port that works here
    may_lose_writes: bool  #: this gateway accepts writes, and the peer has not confirmed all of them


class TrialConditions(NamedTuple):
    """What speaks for and against a trial failover, or the rollback of the last failover."""

    suspicions: tuple[Suspicion, ...]
    rate_limited: frozenset[Suspicion]  #: it is too soon for another trial failover on these
    gains_guests: bool  #: the peer could help more guests than it would lose, and would lose none who is served
    risks_writes_for_idle_ports: bool  #: only ports without guests are suspected, and the peer would refuse writes
    peer_lacks_writes: bool
    is_worth_read_only: bool  #: a suspected port had guests, and a peer that lacks writes would wait for them
    may_roll_back: bool  #: the failover to this gateway has not proved itself yet
    has_served: bool  #: a guest was served in this term
    peer_failed_and_is_cut_off: bool  #: the peer has rolled a failover back, and has not reached a virtual IP since


class Situation(NamedTuple):
    """The input of the tables. ``began_by`` and ``term_s`` say how and how long ago this gateway got the role."""

    costs: Costs
    trial: TrialConditions
    began_by: Move | None
    term_s: float
    peer_in_maintenance: bool
    is_peer_app_down: bool
    are_checks_rate_limited: bool


def choose(situation: Situation) -> Move | Stay:
    """Return why the role moves, or why it stays."""
    costs = situation.costs
    on_suspicion = [_choose_on_suspicion(situation, suspicion) for suspicion in situation.trial.suspicions]
    return _find_first(
        # A gateway that has just become active has not seen yet which networks are in use.
        (situation.term_s < QUIET_S and costs.peer_misses_port, Stay.UNCONFIRMED),
        (costs.peer < costs.hard_faults and costs.cuts_all_off, Move.HARD_FAULT),
        (situation.peer_in_maintenance, Stay.MAINTENANCE),
        (costs.peer < costs.hard_faults, Move.HARD_FAULT),
        (Move.ROLLBACK in on_suspicion, Move.ROLLBACK),
        (Move.TRIAL in on_suspicion, Move.TRIAL),
        (costs.peer < costs.urgent, Move.CHECK),
        # A check may fail on whichever gateway is active, and a peer that has just caught up may fall behind again.
        (costs.peer < costs.confirmed and situation.are_checks_rate_limited, Stay.TOO_SOON),
        (costs.peer < costs.confirmed and not costs.may_lose_writes, Move.CHECK),
        # The role stays. The other rows only say why.
        (costs.peer_as_reported < costs.confirmed and situation.is_peer_app_down, Stay.APP_DOWN),
        (costs.peer_as_reported < costs.confirmed, Stay.LACKS_WRITES),
        (costs.has_unconfirmed, Stay.UNCONFIRMED),
        otherwise=on_suspicion[0] if on_suspicion else Stay.NO_BETTER,
    )


def _choose_on_suspicion(situation: Situation, suspicion: Suspicion) -> Move | Stay:
    """Return what one suspected fault calls for: a trial failover, a rollback, or neither."""
    trial = situation.trial
    is_certain = suspicion is Suspicion.GUESTS_UNHEARD or (
        suspicion is Suspicion.OWN_FAULT and trial.is_worth_read_only
    )
    came_with_role = suspicion in (Suspicion.ADDRESS_SILENT, Suspicion.GUESTS_DROPPED, Suspicion.GUESTS_UNHEARD)
    began_in_term = suspicion in (Suspicion.GUESTS_VANISHED, Suspicion.ONLY_PEER_ANSWERED)
    outlasts_trial = situation.began_by is Move.TRIAL and not began_in_term
    return _find_first(
        (not trial.gains_guests or trial.risks_writes_for_idle_ports, Stay.NO_BETTER),
        (trial.peer_lacks_writes and not is_certain, Stay.LACKS_WRITES),
        (trial.may_roll_back and not trial.peer_lacks_writes and (came_with_role or outlasts_trial), Move.ROLLBACK),
        (suspicion in (Suspicion.SITE_OUTAGE, Suspicion.COMMON_OUTAGE) and situation.is_peer_app_down, Stay.APP_DOWN),
        (suspicion is Suspicion.COMMON_OUTAGE and (trial.has_served or situation.term_s < TRIAL_RETRY_S), Stay.TRIED),
        (suspicion is Suspicion.GUESTS_UNHEARD and trial.peer_failed_and_is_cut_off, Stay.TRIED),
        (suspicion in trial.rate_limited, Stay.TOO_SOON),
        otherwise=Move.TRIAL,
    )


def _find_first(*rows: tuple[bool, Move | Stay], otherwise: Move | Stay) -> Move | Stay:
    return next((choice for holds, choice in rows if holds), otherwise)
