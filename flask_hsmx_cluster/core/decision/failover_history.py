"""Remembers the earlier failovers for faults, so that the role does not flap between the gateways.

A failed health check may follow the role, and a suspected fault may lie with the provider. So the failovers for both
are rate-limited. A gateway that had to roll a failover back is also marked, which keeps the role from returning to it.
:mod:`.fault_rules` and :mod:`.handback` consult this history before they move the role.
"""

from .comparison import DEAD_PORT
from .events import RecordFailedTakeover
from .guest_ports import GuestPorts
from .health import FailoverDamping
from .model import NEVER, REFUSED, UPLINK_DOWN, Cause, CauseKind, HandoverReason, Heartbeat, Role, select
from .state import GatewayState
from .suspicions import PROBATION_S, Suspicion, Suspicions
from .term_origin import Move, TermOrigin, infer_move

#: The wait after a trial failover, in seconds. It doubles until the fault is repaired.
MIN_TRIAL_INTERVAL_S = 15.0
#: Each gateway starts at most two trial failovers in this many seconds.
#: Otherwise a flapping uplink, or a guest who forges traffic, could cause one after the other.
TRIAL_WINDOW_S = 600.0
#: That limit does not apply to these suspicions, because they come with evidence that the peer does better.
_PEER_DOES_BETTER = frozenset({Suspicion.OWN_FAULT, Suspicion.GUESTS_UNHEARD})


class FailoverHistory:
    """The limits and marks that earlier failovers have left."""

    def __init__(self, state: GatewayState, guest_ports: GuestPorts, suspicions: Suspicions) -> None:
        self.state = state
        self.guest_ports = guest_ports
        self.suspicions = suspicions
        #: guests got no answers after a failover to this gateway, it was to blame, and none to it has worked since
        self.failed_takeover = state.start.failed_takeover
        #: the role came to this gateway despite these faults, so they do not move it again
        self.tolerated: frozenset[Cause] = frozenset()
        self.check_damping = FailoverDamping()
        self.trial_damping = FailoverDamping(MIN_TRIAL_INTERVAL_S)
        # The times of the last two trial failovers. Those for a site-wide outage are counted apart.
        self._trials_at = self._site_trials_at = (-NEVER, -NEVER)
        self._granted_for: set[str] = set()  #: the ports that the peer suspected when it handed over
        self._blamed_for: set[str] = set()  #: the ports for which this gateway has just rolled a failover back

    def is_rate_limited(self, suspicion: Suspicion) -> bool:
        """Return whether it is too soon for another trial failover on this suspicion."""
        last_but_one_at, _ = self._site_trials_at if suspicion is Suspicion.SITE_OUTAGE else self._trials_at
        is_at_limit = suspicion not in _PEER_DOES_BETTER and self.state.now - last_but_one_at < TRIAL_WINDOW_S
        return is_at_limit or not self.trial_damping.allows(self.state.now)

    def step(self) -> None:
        """Lift the marks and limits whose cause is gone. This runs with each heartbeat."""
        state = self.state
        suspected_by_peer = state.plan.suspected_ports(state.peer.causes) if state.peer else set()
        if state.now - state.since < PROBATION_S and self._blamed_for & suspected_by_peer:
            self._set_failed_takeover(False)  # the peer fails on the same ports, so this gateway was not to blame
        if state.role is not Role.ACTIVE or self.suspicions.current:
            return
        is_settled = state.now - self.suspicions.serving_since >= PROBATION_S
        if self.failed_takeover and (is_settled or self.suspicions.served_ports() >= self.guest_ports.all()):
            self._set_failed_takeover(False)
        if is_settled and state.peer and state.is_peer_fresh() and not state.ports_without_peer():
            self.trial_damping.release()
            # A fault is tolerated until it ends. That is needless if the peer still reports its own faulty ports:
            # the comparison then keeps the role here until they are repaired.
            self.tolerated &= set() if suspected_by_peer else state.health.causes

    def on_role_granted(self, move: Move | None, motive: HandoverReason) -> None:
        """Record a handover by this gateway. If guests got nothing through either gateway, neither is to blame."""
        suspicions = set(self.suspicions.current.values())
        if move is Move.TRIAL:
            if Suspicion.SITE_OUTAGE in suspicions:
                self._site_trials_at = (self._site_trials_at[1], self.state.now)
            if suspicions != {Suspicion.SITE_OUTAGE} and _PEER_DOES_BETTER.isdisjoint(suspicions):
                self._trials_at = (self._trials_at[1], self.state.now)
        elif move is Move.ROLLBACK and not self.failed_takeover and Suspicion.COMMON_OUTAGE not in suspicions:
            self._blamed_for = self.state.plan.suspected_ports(self.suspicions.current)
            self._set_failed_takeover(self._blamed_for.isdisjoint(self._granted_for))
        self._record(move, motive)

    def on_term_started(self, grant: Heartbeat | None, resumed: bool) -> TermOrigin:
        """Record that this gateway has become active, and return how that came about.

        :param grant: the message with which the peer handed over; None if this gateway took over by itself.
        :param resumed: the agent was restarted, and continues its term.
        """
        state = self.state
        move = infer_move(grant) if grant else Move.HARD_FAULT
        theirs = grant.causes if grant else frozenset()
        is_on_suspicion = move in (Move.TRIAL, Move.ROLLBACK)
        unanswered = state.plan.faulty_ports(theirs, [CauseKind.UNREACHABLE]) if is_on_suspicion else set()
        self._blamed_for = set()
        self._granted_for = state.plan.suspected_ports(theirs)
        self.tolerated = frozenset() if move is Move.TRIAL else theirs & {REFUSED}
        if unanswered:
            self.tolerated |= select(state.health.causes - theirs, DEAD_PORT)
        accepted = state.plan.faulty_ports(state.health.causes, DEAD_PORT) if UPLINK_DOWN in theirs else set()
        if grant:
            self._record(move, grant.motive)
        return TermOrigin(
            move,
            may_roll_back=state.peer_was_active and not resumed and move is not Move.ROLLBACK,
            unanswered_ports=frozenset(unanswered),
            ends_site_outage_trial=move is Move.ROLLBACK and self._site_trials_at[1] > self._trials_at[1],
            accepted_dead_ports=frozenset(accepted),
        )

    def _record(self, move: Move | None, motive: HandoverReason) -> None:
        now = self.state.now
        if move is Move.TRIAL:
            self.trial_damping.record_failover(now)
        elif move is Move.CHECK:
            self.check_damping.record_failover(now)
        elif motive in (HandoverReason.REQUEST, HandoverReason.MAINTENANCE):  # the operator may have repaired the fault
            self.trial_damping.release()
            self.check_damping.release()
            self._trials_at = self._site_trials_at = (-NEVER, -NEVER)

    def _set_failed_takeover(self, failed: bool) -> None:
        if failed != self.failed_takeover:
            self.failed_takeover = failed
            self.state.emit(RecordFailedTakeover(failed))
