"""Whether a fault moves the role. The active gateway asks these rules in order, with each heartbeat.

1. A *fact* moves it at once, every time. A gateway knows a fact of itself in either role.
2. A gateway that has just become active *returns* the role if guests get nothing from it.
3. In doubt, the peer gets a *trial*. Real traffic outranks every guess (:mod:`.doubts`).
4. A failed check may follow the role to the peer, so its failovers are damped.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum, auto
from typing import TYPE_CHECKING

from . import tables
from .doubts import Doubt
from .events import RecordFailedTakeover
from .evidence import QUIET_S
from .health import FailoverDamping
from .model import (
    DATABASE_DOWN,
    DOUBTS,
    FACTS,
    NOT_FORWARDING,
    REFUSED,
    UPLINK_DOWN,
    Cause,
    CauseKind,
    HandoverReason,
    Heartbeat,
    Role,
)

if TYPE_CHECKING:
    from .core import Core

#: A gateway may return the role for this many seconds after a failover. Then the failover has worked.
PROBATION_S = 20.0
#: The wait after a trial, in seconds. It doubles until the fault is repaired.
MIN_TRIAL_INTERVAL_S = 15.0
#: One guest can fake bad traffic, so a failover for it bars a trial for traffic alone for this many seconds.
TRAFFIC_TRIAL_INTERVAL_S = 600.0
#: A network counts as in use if a guest was served there within this many seconds.
IN_USE_S = 60.0


class Move(Enum):
    """The rule by which a fault moves the role."""

    FACT = auto()
    RETURN = auto()
    TRIAL = auto()
    CHECK = auto()


class FaultRules:
    """Chooses the failovers for faults, and remembers the earlier ones."""

    def __init__(self, core: Core) -> None:
        self.core = core
        #: this gateway has returned the role, and no failover to it has worked since
        self.failed_takeover = core.start.failed_takeover
        self.check_damping = FailoverDamping()
        self.trial_damping = FailoverDamping(MIN_TRIAL_INTERVAL_S)
        self._may_return = False
        self.began_by: Move | None = None
        self.unanswered_by_peer: set[str] = set()  #: the peer handed over because these ports' guests got no answers
        self._accepted: frozenset[Cause] = frozenset()  #: a refusal that the peer had too, at a planned failover

    def choose_move(self) -> Move | None:
        """Return the rule by which the active gateway hands over now; None if it keeps the role."""
        core = self.core
        peer = core.peer
        if not core.health.causes or peer is None:  # the usual case, checked with each message
            return None
        mine = core.health.lasting(core.now)
        cut_off = self._ports_cut_off_by(mine)
        unreached = core.lan.ports_without_peer() - cut_off
        stops_forwarding = NOT_FORWARDING in peer.causes - mine
        lost = (self.guest_ports() if stops_forwarding else self._ports_cut_off_by(peer.causes)) - cut_off
        is_new = core.now - core.since < QUIET_S  # it has not seen yet which networks are served
        in_use = self.guest_ports() if is_new else core.doubts.served_ports(IN_USE_S)
        # A peer that lacks writes would sell as little as one without a database.
        sells_alone = core.plan.waits_when_behind and DATABASE_DOWN not in mine and not self._has_peer_writes()
        theirs = peer.causes | {DATABASE_DOWN} if sells_alone else peer.causes
        peer_does_better = self._weigh_facts(theirs, unreached) < self._weigh_facts(mine, set())
        if peer_does_better and not (lost | unreached) & in_use:
            return Move.FACT
        doubted = {core.plan.port_name(cause.port) for cause in core.doubts.current if cause != REFUSED}
        if lost or (unreached - doubted) & in_use:
            return None
        is_explained = bool(doubted) and doubted <= cut_off  # by a fact, in which the peer does no better
        if not is_explained and (move := self._choose_move_in_doubt(peer)):
            return move
        if is_new or peer.failed_takeover or core.doubts.served_ports():  # the reference addresses are a guess too
            mine -= {Cause(CauseKind.NO_REFERENCE)}
        # A peer that has just caught up may fall behind again. A full disk may keep commits from waiting for it.
        is_unconfirmed = core.newest.is_strict() and core.data.writable and not core.data.is_peer_in_step()
        if sells_alone or (is_unconfirmed and mine.isdisjoint({Cause(CauseKind.DISK), DATABASE_DOWN})):
            return None
        is_fit = not unreached and _facts(peer.causes) <= core.health.causes
        is_healthier = tables.is_healthier(frozenset(cause for cause in mine if cause.kind not in DOUBTS), peer.causes)
        return Move.CHECK if is_fit and is_healthier and self.check_damping.allows(core.now) else None

    def _has_peer_writes(self) -> bool:
        core = self.core
        return not core.plan.data or core.data.caught_up or core.newest.writes_wait()

    def would_peer_sell(self, peer: Heartbeat) -> bool:
        """Return whether guests are better off with the peer than with this gateway, whose writes wait."""
        core = self.core
        mine = frozenset(core.health.causes)
        if (peer.causes - mine) & {REFUSED, Cause(CauseKind.NO_REFERENCE)} or DATABASE_DOWN in peer.causes:
            return False
        theirs = self._weigh_facts(peer.causes, core.lan.ports_without_peer())
        return theirs < self._weigh_facts(mine | {DATABASE_DOWN}, set())

    def guest_ports(self) -> set[str]:
        return {*self.core.plan.ports, *self.core.plan.further_ports} - self.core.lan.uplinks

    def _ports_cut_off_by(self, causes: Collection[Cause]) -> set[str]:
        """Return the guest ports that a gateway with these faults cannot serve. Forwarding may be off only in part."""
        if UPLINK_DOWN in causes:
            return self.guest_ports()
        dead = (cause.port for cause in causes if cause.kind in (CauseKind.NO_CARRIER, CauseKind.ENSLAVED))
        return self.guest_ports().intersection(map(self.core.plan.port_name, dead))

    def _weigh_facts(self, causes: frozenset[Cause], unreached: set[str]) -> tuple[int, ...]:
        """Return what a gateway's facts cost guests, the worst first. One order for both lets the role come to rest."""
        core = self.core
        dead = self._ports_cut_off_by(causes) | unreached
        with_hosts = {
            name
            for (name, port), report in zip(core.ports.items(), core.peer_ports(), strict=False)
            if report.strangers or port.hears_other_hosts(core.now)
        }
        return (
            len(dead & core.doubts.served_ports(IN_USE_S)),
            bool(dead) and dead >= self.guest_ports(),
            NOT_FORWARDING in causes,
            len(dead & with_hosts),
            DATABASE_DOWN in causes,
            len(dead),
            tables.total_weight(_facts(causes)),
        )

    def _choose_move_in_doubt(self, peer: Heartbeat) -> Move | None:
        core = self.core
        doubts = {doubt for cause, doubt in core.doubts.current.items() if cause not in self._accepted}
        # A guess must not stop sales. After a migration, the peer lacks them until it is migrated too.
        has_writes = self._has_peer_writes()
        if has_writes and self.is_on_probation():
            by_failover = doubts & {Doubt.ADDRESS_SILENT, Doubt.GUESTS_DROPPED, Doubt.GUESTS_UNHEARD}
            if by_failover or (doubts - {Doubt.GUESTS_VANISHED} and self.began_by is Move.TRIAL):
                return Move.RETURN
        if not self.trial_damping.allows(core.now):
            return None
        # Guests whom only the peer hears have nothing to lose, unless the peer has failed them during this same fault.
        was_tried = peer.failed_takeover and self.unanswered_by_peer and not core.doubts.reached
        if Doubt.GUESTS_UNHEARD in doubts and not was_tried:
            return Move.TRIAL
        if self.unanswered_by_peer and core.now - core.since < TRAFFIC_TRIAL_INTERVAL_S:
            doubts.discard(Doubt.TRAFFIC)
        return Move.TRIAL if doubts and has_writes and not peer.failed_takeover else None

    def is_on_probation(self) -> bool:
        """Return whether this gateway has just taken the role from its peer, and may still return it."""
        return self._may_return and self.core.now - self.core.doubts.serving_since < PROBATION_S

    def is_planned_term(self) -> bool:
        """Return whether the peer still worked, as far as it knew, when it handed the role over."""
        return self.began_by is not Move.FACT

    def began_in_doubt(self) -> bool:
        """Return whether the peer handed over because guests may have got nothing from it."""
        return self.began_by in (Move.TRIAL, Move.RETURN)

    def step(self) -> None:
        """Conclude that a failover has worked, and that a fault is repaired."""
        core = self.core
        if core.role is not Role.ACTIVE or core.doubts.current:
            return
        is_settled = core.now - core.doubts.serving_since >= PROBATION_S
        if self.failed_takeover and (is_settled or core.doubts.served_ports() >= self.guest_ports()):
            self._set_failed_takeover(False)
        if is_settled and core.is_peer_fresh() and not core.lan.ports_without_peer():
            self.trial_damping.release()

    def on_role_granted(self, move: Move | None, motive: HandoverReason) -> None:
        """Record a handover by this gateway."""
        if move is Move.RETURN:
            self._set_failed_takeover(True)
        self._record(move, motive)

    def on_term_started(self, grant: Heartbeat | None, resumed: bool) -> None:
        """Record that this gateway has become active, by the peer's grant or by itself."""
        self.began_by = _infer_move(grant) if grant else Move.FACT
        self._may_return = self.core.peer_was_active and not resumed and self.began_by is not Move.RETURN
        peer_faults = grant.causes if grant and grant.motive is HandoverReason.HEALTH else ()
        unanswered = (cause.port for cause in peer_faults if cause.kind is CauseKind.UNREACHABLE)
        self.unanswered_by_peer = set(map(self.core.plan.port_name, unanswered))
        self._accepted = grant.causes & {REFUSED} if grant and self.began_by is None else frozenset()
        if grant:
            self._record(self.began_by, grant.motive)

    def _record(self, move: Move | None, motive: HandoverReason) -> None:
        now = self.core.now
        if move is Move.TRIAL:
            self.trial_damping.record_failover(now)
        elif move is Move.CHECK:
            self.check_damping.record_failover(now)
        elif motive in (HandoverReason.REQUEST, HandoverReason.MAINTENANCE):  # the operator may have repaired it
            self.trial_damping.release()
            self.check_damping.release()

    def _set_failed_takeover(self, failed: bool) -> None:
        if failed != self.failed_takeover:
            self.failed_takeover = failed
            self.core.emit(RecordFailedTakeover(failed))


def _facts(causes: Collection[Cause]) -> frozenset[Cause]:
    return frozenset(cause for cause in causes if cause.kind in FACTS)


def _infer_move(grant: Heartbeat) -> Move | None:
    """Return the rule by which the peer handed over. A grant names only the peer's faults."""
    if grant.motive is not HandoverReason.HEALTH:
        return None
    if any(cause.kind in DOUBTS for cause in grant.causes):
        return Move.RETURN if grant.failed_takeover else Move.TRIAL
    return Move.FACT if _facts(grant.causes) else Move.CHECK
