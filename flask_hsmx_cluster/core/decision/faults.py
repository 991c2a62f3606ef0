"""Whether a fault moves the role. With each heartbeat, the active gateway asks who would serve more guests.

It weighs its facts against the peer's faults first, then its doubts (:mod:`.doubts`), then its failed checks.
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
    CHECKS,
    DATABASE_DOWN,
    DISK_FULL,
    DOUBTS,
    FACTS,
    NEVER,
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
#: A flapping line or a forging guest must cause no row of trials. Each gateway guesses twice in this many seconds.
GUESS_INTERVAL_S = 600.0
#: A network counts as in use if a guest was served there within this many seconds.
IN_USE_S = 60.0
#: These doubts compare the two gateways. The others are guesses.
_COMPARED = frozenset({Doubt.OWN_FAULT, Doubt.GUESTS_UNHEARD})
_DEAD_PORT = (CauseKind.NO_CARRIER, CauseKind.ENSLAVED)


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
        #: this gateway alone has failed guests after a failover, and no failover to it has worked since
        self.failed_takeover = core.start.failed_takeover
        self.check_damping = FailoverDamping()
        self.trial_damping = FailoverDamping(MIN_TRIAL_INTERVAL_S)
        self.began_by: Move | None = None
        self.unanswered_by_peer: set[str] = set()  #: these ports' guests got no answers when the peer handed over
        self._grant: Heartbeat | None = None
        self._may_return = False
        self._guessed_at = (-NEVER, -NEVER)
        self._accepted: frozenset[Cause] = frozenset()  #: the role came to this gateway despite these faults
        self._blamed_for: set[str] = set()  #: the ports behind a new ``failed_takeover``

    def choose_move(self) -> Move | None:
        """Return the rule by which the active gateway hands over now; None if it keeps the role."""
        core = self.core
        peer = core.peer
        if not core.health.causes or peer is None:  # the usual case, checked with each message
            return None
        mine = core.health.lasting(core.now) - self._accepted
        dead = self._find_dead_ports(mine)
        # A peer that lacks writes would sell as little as one without a database. It can fetch from a full disk.
        stops_selling = DATABASE_DOWN in mine or (DISK_FULL in mine and core.newest.has_data_link())
        sells_alone = core.plan.waits_when_behind and not stops_selling and not self._has_peer_writes()
        theirs = peer.causes | {DATABASE_DOWN} if sells_alone else peer.causes
        lost = self._find_ports_lost_with(peer, core.lan.ports_without_peer()) - dead
        is_new = core.now - core.since < QUIET_S  # it has not seen yet which networks are in use
        if is_new and lost:
            return None
        peer_loss = self._weigh(theirs, lost)
        if peer_loss < self._weigh(_select(mine, FACTS) | (mine & theirs), set()):
            in_use = core.doubts.served_ports(IN_USE_S) or self.guest_ports()
            cuts_all_off = (dead and dead >= in_use) or (NOT_FORWARDING in mine and not core.doubts.served_ports())
            return Move.FACT if cuts_all_off or not peer.maintenance else None
        if peer.maintenance:
            return None
        if move := self._choose_move_in_doubt(peer, dead):
            return move
        if is_new or self.began_by is Move.RETURN or peer.failed_takeover or core.doubts.served_ports():
            mine -= {Cause(CauseKind.NO_REFERENCE)}  # the reference addresses are a guess too
        # A check may follow the role, and a peer that has just caught up may fall behind again.
        is_unconfirmed = core.newest.is_strict() and core.data.writable and not core.data.is_peer_in_step()
        if not self.check_damping.allows(core.now) or (is_unconfirmed and DATABASE_DOWN not in mine):
            mine &= theirs | _select(mine, {CauseKind.DISK})
        return Move.CHECK if peer_loss < self._weigh(mine, set()) else None

    def _choose_move_in_doubt(self, peer: Heartbeat, dead: set[str]) -> Move | None:
        core = self.core
        doubted = self._name_ports(core.doubts.current) - dead
        suspect = core.lan.ports_without_peer() | (self.unanswered_by_peer if peer.failed_takeover else set())
        lost = self._find_ports_lost_with(peer, suspect - doubted) - dead
        is_refused = REFUSED in core.doubts.current.keys() - self._accepted
        if self._count_guests(lost) >= self._count_guests(doubted) + is_refused or lost & core.doubts.served_ports():
            return None
        doubts = {doubt for cause, doubt in core.doubts.current.items() if cause not in self._accepted}
        served = core.doubts.served_ports(NEVER)
        if not self._has_peer_writes():  # a guess must not stop sales
            doubts &= _COMPARED if core.newest.is_strict() and doubted & served else {Doubt.GUESTS_UNHEARD}
        elif self.is_on_probation() or (self._may_return and self.unanswered_by_peer and not served):
            if served & self.unanswered_by_peer:  # the failover has helped
                doubts.discard(Doubt.COMMON_OUTAGE)
            by_failover = doubts & {Doubt.ADDRESS_SILENT, Doubt.GUESTS_DROPPED, Doubt.GUESTS_UNHEARD}
            if by_failover or (doubts - {Doubt.GUESTS_VANISHED} and self.began_by is Move.TRIAL):
                return Move.RETURN
        doubts.discard(Doubt.COMMON_OUTAGE)
        if self.unanswered_by_peer and self.began_by is Move.RETURN and not core.doubts.reached:
            doubts.discard(Doubt.GUESTS_UNHEARD)  # the peer has failed them during this same fault
        if self.unanswered_by_peer and core.now - core.since < GUESS_INTERVAL_S:
            doubts.discard(Doubt.TRAFFIC)
        if core.now - self._guessed_at[0] < GUESS_INTERVAL_S:
            doubts &= _COMPARED
        return Move.TRIAL if doubts and self.trial_damping.allows(core.now) else None

    def would_peer_sell(self, peer: Heartbeat) -> bool:
        """Return whether guests are better off with the peer than with this gateway, whose writes wait."""
        mine = frozenset(self.core.health.causes)
        if (peer.causes - mine) & {REFUSED, Cause(CauseKind.NO_REFERENCE)} or peer.causes & {DATABASE_DOWN, DISK_FULL}:
            return False
        lost = self._find_ports_lost_with(peer, self.core.lan.ports_without_peer())
        return self._weigh(peer.causes, lost) < self._weigh(mine | {DATABASE_DOWN}, set())

    def _weigh(self, causes: frozenset[Cause], lost: set[str]) -> tuple[int, ...]:
        """Return what a gateway's faults cost guests, the worst first. One order for both lets the role rest."""
        core = self.core
        dead = self._find_dead_ports(causes) | lost
        with_hosts = {
            name
            for (name, port), report in zip(core.ports.items(), core.peer_ports(), strict=False)
            if report.strangers or port.hears_other_hosts(core.now)
        }
        return (
            self._count_guests(dead & (core.doubts.served_ports(IN_USE_S) | self.unanswered_by_peer & lost)),
            bool(dead) and dead >= self.guest_ports(),
            NOT_FORWARDING in causes,
            len(dead & with_hosts),
            DATABASE_DOWN in causes,
            DISK_FULL in causes,
            tables.total_weight(_select(causes, CHECKS)),
            len(dead),
            tables.total_weight(_select(causes, FACTS)),
        )

    def _count_guests(self, ports: set[str]) -> int:
        doubts = self.core.doubts
        in_use = doubts.served_ports(IN_USE_S) | self._name_ports(doubts.current) | self.unanswered_by_peer
        return sum(doubts.guests.get(port) or 1 for port in ports & in_use)

    def guest_ports(self) -> set[str]:
        return {*self.core.plan.ports, *self.core.plan.further_ports} - self.core.lan.uplinks

    def _name_ports(
        self, causes: Collection[Cause], kinds: Collection[CauseKind] = DOUBTS - {REFUSED.kind}
    ) -> set[str]:
        return {self.core.plan.port_name(cause.port) for cause in causes if cause.kind in kinds}

    def _find_dead_ports(self, causes: Collection[Cause]) -> set[str]:
        """Return the guest ports that a gateway with these facts cannot serve. Forwarding may be off only in part."""
        ports = self.guest_ports()
        return ports if UPLINK_DOWN in causes else ports & self._name_ports(causes, _DEAD_PORT)

    def _find_ports_lost_with(self, peer: Heartbeat, suspect: set[str]) -> set[str]:
        if NOT_FORWARDING in peer.causes - self.core.health.causes:
            return self.guest_ports()
        return self._find_dead_ports(peer.causes) | self._name_ports(peer.causes) | suspect

    def _has_peer_writes(self) -> bool:
        core = self.core
        return not core.plan.data or core.data.caught_up or core.newest.writes_wait()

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
        """End each mark and each wait with its cause."""
        core = self.core
        if self._blamed_for and core.peer and core.now - core.since < PROBATION_S and self._fails_too(core.peer):
            self._set_failed_takeover(False)
        if core.role is not Role.ACTIVE or core.doubts.current:
            return
        is_settled = core.now - core.doubts.serving_since >= PROBATION_S
        if self.failed_takeover and (is_settled or core.doubts.served_ports() >= self.guest_ports()):
            self._set_failed_takeover(False)
        if is_settled and core.peer and core.is_peer_fresh() and not core.lan.ports_without_peer():
            self.trial_damping.release()
            # A peer that still names its fault will also tell of its repair.
            self._accepted &= set() if self._name_ports(core.peer.causes) else core.health.causes

    def _fails_too(self, peer: Heartbeat) -> bool:
        return not self._blamed_for.isdisjoint(self._name_ports(peer.causes))

    def on_role_granted(self, move: Move | None, motive: HandoverReason) -> None:
        """Record a handover by this gateway. If guests got nothing through either gateway, neither is to blame."""
        doubts = self.core.doubts.current
        if move is Move.TRIAL and _COMPARED.isdisjoint(doubts.values()):
            self._guessed_at = (self._guessed_at[1], self.core.now)
        elif move is Move.RETURN and not self.failed_takeover and Doubt.COMMON_OUTAGE not in doubts.values():
            self._blamed_for = self._name_ports(doubts)
            self._set_failed_takeover(not (self._grant and self._fails_too(self._grant)))
        self._record(move, motive)

    def on_term_started(self, grant: Heartbeat | None, resumed: bool) -> None:
        """Record that this gateway has become active, by the peer's grant or by itself."""
        self._grant = grant
        self._blamed_for = set()
        self.began_by = _infer_move(grant) if grant else Move.FACT
        self._may_return = self.core.peer_was_active and not resumed and self.began_by is not Move.RETURN
        theirs = grant.causes if grant else frozenset()
        self.unanswered_by_peer = self._name_ports(theirs, {CauseKind.UNREACHABLE}) if self.began_in_doubt() else set()
        self._accepted = frozenset() if self.began_by is Move.TRIAL else theirs & {REFUSED}
        if self.unanswered_by_peer:
            self._accepted |= _select(self.core.health.causes - theirs, _DEAD_PORT)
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
            self._guessed_at = (-NEVER, -NEVER)

    def _set_failed_takeover(self, failed: bool) -> None:
        if failed != self.failed_takeover:
            self.failed_takeover = failed
            self.core.emit(RecordFailedTakeover(failed))


def _select(causes: Collection[Cause], kinds: Collection[CauseKind]) -> frozenset[Cause]:
    return frozenset(cause for cause in causes if cause.kind in kinds)


def _infer_move(grant: Heartbeat) -> Move | None:
    """Return the rule by which the peer handed over. A grant names only the peer's faults."""
    if grant.motive is not HandoverReason.HEALTH:
        return None
    if _select(grant.causes, DOUBTS):
        return Move.RETURN if grant.failed_takeover else Move.TRIAL
    return Move.FACT if _select(grant.causes, FACTS) else Move.CHECK
