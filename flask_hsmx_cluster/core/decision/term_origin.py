"""How a gateway came by the active role. That decides whether it may give the role back if guests get no answers.

:mod:`.failover_history` works this out at the start of each term, from the *grant*: the peer's last handover message.
"""

from enum import Enum, auto
from typing import NamedTuple

from .model import HARD_FAULTS, SUSPECTED_FAULTS, HandoverReason, Heartbeat, select


class Move(Enum):
    """The kinds of failover that a fault can cause."""

    HARD_FAULT = auto()  #: the fault is certain, such as a lost carrier or a dead peer
    ROLLBACK = auto()  #: the role goes back, because the last failover has not helped or has done harm
    TRIAL = auto()  #: the fault is only suspected, and the failover tests whether the peer does better
    CHECK = auto()  #: a health check fails


class TermOrigin(NamedTuple):
    """The circumstances in which this gateway last became active."""

    move: Move | None = None  #: None if no fault was the cause
    may_roll_back: bool = False  #: the role came from the peer, and not by a rollback
    unanswered_ports: frozenset[str] = frozenset()  #: the peer handed over because their guests got no answers
    #: this is the rollback of a trial failover for a site-wide outage, before which no connectivity test had failed
    ends_site_outage_trial: bool = False
    #: The peer had no uplink, and handed over although these ports were dead here. To go back for them would flap.
    accepted_dead_ports: frozenset[str] = frozenset()

    @property
    def is_trial_or_rollback(self) -> bool:
        """Whether the peer handed over because guests may have got nothing from it."""
        return self.move in (Move.TRIAL, Move.ROLLBACK)


def infer_move(grant: Heartbeat) -> Move | None:
    """Return the rule by which the peer handed over. A grant names only the peer's faults."""
    if grant.motive is not HandoverReason.HEALTH:
        return None
    if select(grant.causes, SUSPECTED_FAULTS):
        return Move.ROLLBACK if grant.failed_takeover else Move.TRIAL
    return Move.HARD_FAULT if select(grant.causes, HARD_FAULTS) else Move.CHECK
