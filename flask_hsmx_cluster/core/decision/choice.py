"""Whether a fault moves the role, and why: a pure function of what the active gateway sees.

Facts come first, then doubts, then failed checks. In each table, the first row that holds decides.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from .comparison import Loss
from .evidence import QUIET_S
from .suspicions import Suspicion
from .term_origin import Move

#: The line may come back for the peer only. So an outage gets another trial after this many seconds.
TRIAL_RETRY_S = 3600.0


class Stay(Enum):
    """Why the role stays despite a fault."""

    NO_BETTER = auto()  #: the peer would serve no more guests
    MAINTENANCE = auto()  #: the peer is in maintenance
    LACKS_WRITES = auto()  #: the peer may lack writes, so it could not sell
    APP_DOWN = auto()  #: the peer's web app does not answer
    TRIED = auto()  #: guests got nothing from the peer either
    TOO_SOON = auto()  #: the wait or the limit after earlier failovers
    UNCONFIRMED = auto()  #: the fault is too new, has just ended, or is refuted by served guests


class Costs(NamedTuple):
    """What the faults of each gateway cost guests."""

    peer: Loss
    peer_as_reported: Loss  #: without the writes that it lacks, and without its dead web app
    hard_faults: Loss  #: this gateway's facts, and the faults that both have
    urgent: Loss  #: its full disk, and the faults that both have
    confirmed: Loss  #: all its faults that count by now
    has_unconfirmed: bool
    cuts_all_off: bool
    peer_misses_port: bool  #: the peer might not serve a port that works here
    may_lose_writes: bool  #: this gateway sells, and the peer has not confirmed each sale


class TrialConditions(NamedTuple):
    """What speaks for and against trying the peer."""

    suspicions: tuple[Suspicion, ...]
    rate_limited: frozenset[Suspicion]  #: these have had their trials for now
    gains_guests: bool  #: more guests are in doubt than the peer would lose, and it would lose none who is served
    risks_writes_for_idle_ports: bool
    peer_lacks_writes: bool
    is_worth_read_only: bool  #: the ports in doubt were served, and the peer would wait for the writes that it lacks
    may_roll_back: bool
    has_served: bool
    peer_failed_and_is_cut_off: bool  #: it has returned the role, and has not reached a virtual IP since


class Situation(NamedTuple):
    """All that decides. ``began_by`` and ``term_s`` say how and how long ago this gateway got the role."""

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
        # A new gateway has not seen yet which networks are in use.
        (situation.term_s < QUIET_S and costs.peer_misses_port, Stay.UNCONFIRMED),
        (costs.peer < costs.hard_faults and costs.cuts_all_off, Move.HARD_FAULT),
        (situation.peer_in_maintenance, Stay.MAINTENANCE),
        (costs.peer < costs.hard_faults, Move.HARD_FAULT),
        (Move.ROLLBACK in on_suspicion, Move.ROLLBACK),
        (Move.TRIAL in on_suspicion, Move.TRIAL),
        (costs.peer < costs.urgent, Move.CHECK),
        # A check may follow the role, and a peer that has just caught up may fall behind again.
        (costs.peer < costs.confirmed and situation.are_checks_rate_limited, Stay.TOO_SOON),
        (costs.peer < costs.confirmed and not costs.may_lose_writes, Move.CHECK),
        # The role stays. The other rows only say why.
        (costs.peer_as_reported < costs.confirmed and situation.is_peer_app_down, Stay.APP_DOWN),
        (costs.peer_as_reported < costs.confirmed, Stay.LACKS_WRITES),
        (costs.has_unconfirmed, Stay.UNCONFIRMED),
        otherwise=on_suspicion[0] if on_suspicion else Stay.NO_BETTER,
    )


def _choose_on_suspicion(situation: Situation, suspicion: Suspicion) -> Move | Stay:
    trial = situation.trial
    is_certain = suspicion is Suspicion.GUESTS_UNHEARD or (
        suspicion is Suspicion.OWN_FAULT and trial.is_worth_read_only
    )
    came_with_role = suspicion in (Suspicion.ADDRESS_SILENT, Suspicion.GUESTS_DROPPED, Suspicion.GUESTS_UNHEARD)
    outlasts_trial = situation.began_by is Move.TRIAL and suspicion is not Suspicion.GUESTS_VANISHED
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
