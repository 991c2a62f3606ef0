"""Decides when an active gateway may write: the addresses move at once, but only current data becomes writable.

Each gateway sends a :class:`.Position` in its heartbeats, which ranks how likely it is to have the newest data. If the
peer's position shows that it may have more, *writes wait*: the active gateway forwards traffic, but its database stays
read-only. The peer then compares the actual data (:class:`.DataCompared`). The wait ends when this gateway has fetched
what it lacks or has handed the role back (:mod:`.handback`). A timeout or an operator can also *overrule* the peer.

The states and transitions are in :mod:`.data_states`. This file turns events into their triggers, and times the wait.
"""

from ..i18n.sentence import Sentence
from .commit_mode import CommitMode
from .data_states import BEHIND, LEAD, SERVED, STALENESS, Lead, Staleness, Trigger
from .events import DataCompared
from .model import DATABASE_DOWN, NEVER, URGENT, HandoverReason, Heartbeat, MessageType, Phase, Position, Role
from .state import GatewayState

#: A stopping agent waits this many seconds for the peer to catch up. Its systemd unit allows 10 s for the whole stop.
DELIVERY_TIMEOUT_S = 5.0
#: After the peer's clean stop, the timeout for its data is multiplied by this, to outlast its reboot.
REBOOT_FACTOR = 10


class NewestData:
    """Tracks whether this gateway or the peer has the newer data."""

    def __init__(self, state: GatewayState, commit_mode: CommitMode) -> None:
        self.state = state
        self.commit_mode = commit_mode
        # The variables of the state machine. Only :meth:`_fire` changes them.
        self._staleness = _find_staleness_at_start(state)
        self._lead = Lead.UNKNOWN
        self.served = state.start.served
        self.behind = state.plan.data and state.start.behind

        #: this gateway was the standby before this term, and its database has not become writable yet
        self.is_unwritten = False
        self._has_followed = False  #: this agent has been passive beside an active peer, after its start-up delay
        #: the position that the peer had before its restart, if its disk has not kept it
        self._forgotten_position: int = Position.BEHIND
        self._awaited_at = -NEVER  #: when the peer's writes were last within reach; the timeout counts from then
        #: when the peer was stopped cleanly with writes that it had not delivered
        self._peer_stopped_at = state.began if state.start.awaits_reboot else -NEVER

    def _fire(self, trigger: Trigger) -> None:
        is_lossless = self.state.plan.is_lossless
        self._staleness = STALENESS.next_state(self._staleness, trigger, is_lossless)
        self._lead = LEAD.next_state(self._lead, trigger, is_lossless)
        self.served = SERVED.next_state(self.served, trigger, is_lossless)
        self.behind = BEHIND.next_state(self.behind, trigger, is_lossless)

    # What each gateway has ------------------------------------------------------------------------------

    @property
    def lacks_copy(self) -> bool:
        return self._staleness is Staleness.NO_COPY

    @property
    def has_delivered(self) -> bool:
        """Whether the peer need not wait for any row of this passive gateway."""
        return self._lead in (Lead.FILES, Lead.NONE)

    @property
    def position(self) -> Position:
        """The rank that this gateway's heartbeats report for its data."""
        if self._lead in (Lead.ROWS, Lead.FILES):
            return Position.NEWER
        return self.served or (Position.BEHIND if self.behind else Position.IN_SYNC)

    def _peer_position(self, peer: Heartbeat) -> int:
        """Return the peer's position, raised if it has forgotten its last term or this gateway has no copy yet."""
        return max(peer.position, Position.ALONE if self.lacks_copy else self._forgotten_position)

    def is_peer_lagging(self) -> bool:
        """Return whether the peer's database has not caught up with this active gateway's writes."""
        return self.state.plan.data and not self.commit_mode.caught_up and not self.writes_wait()

    def is_writing_alone(self) -> bool:
        """Return whether this gateway confirms writes without the peer, although no failover may lose one."""
        return self.state.plan.is_lossless and self.commit_mode.writable and not self.commit_mode.is_peer_in_sync()

    def is_peer_newer(self) -> bool:
        """Return whether the peer has writes that this gateway lacks, and this gateway has accepted none."""
        state = self.state
        return state.peer is not None and state.peer.position == Position.NEWER and state.is_peer_shown_as_reachable()

    def delays_stop(self, has_peer_files: bool) -> bool:
        """Return whether the peer lacks writes of this active gateway, and could get them before its clean stop."""
        state = self.state
        if not state.is_active() or self.writes_wait() or not state.has_data_link():
            return False
        lacks_rows = state.plan.is_lossless and not self.commit_mode.is_peer_in_sync()
        return not has_peer_files or (lacks_rows and DATABASE_DOWN not in state.health.present())

    # The wait -------------------------------------------------------------------------------------------

    def writes_wait(self) -> bool:
        """Return whether this gateway is active, but keeps its database read-only because the peer may be newer."""
        return self._staleness is not Staleness.CURRENT and self.state.role is Role.ACTIVE

    def wait_ends_at(self) -> float:
        """Return when this gateway gives up waiting and accepts writes, in seconds on the boot clock."""
        wait_s = self.state.plan.timing.stale_wait_s
        if self.lacks_copy or (wait_s and self.can_peer_deliver()):
            return NEVER
        ends_at = max(self.state.boot_until, self._awaited_at) + wait_s
        return max(ends_at, self._peer_stopped_at + REBOOT_FACTOR * wait_s) if wait_s < NEVER else NEVER

    def awaits_reboot(self) -> bool:
        """Return whether the peer was stopped cleanly with writes that this gateway may lack."""
        return self._staleness is not Staleness.CURRENT and self._peer_stopped_at > -NEVER

    def is_standby_starting_alone(self) -> bool:
        """Return whether this former standby has just started, and has not heard the peer yet.

        Its switch ports may still be blocked while the peer serves. So it needs proof that they work before it claims.
        """
        state = self.state
        is_early = state.now < state.boot_until + state.plan.timing.stale_wait_s
        return self._staleness is not Staleness.CURRENT and self.served is None and state.peer is None and is_early

    def awaits_peer(self) -> bool:
        """Return whether writes wait for a peer that has served later. Its rows then outrank this gateway's."""
        peer = self.state.peer
        return self.writes_wait() and peer is not None and self._peer_position(peer) > self.position

    def can_peer_deliver(self) -> bool:
        """Return whether the peer is heard, and its working database may have rows that this gateway needs."""
        state = self.state
        peer = state.peer
        if peer is None or DATABASE_DOWN in peer.causes or not state.is_peer_shown_as_reachable():
            return False
        return self.lacks_copy or (
            state.plan.is_lossless and not peer.synchronous and self._peer_position(peer) >= self.position
        )

    def _may_peer_be_newer(self) -> bool:
        """Return whether the positions leave it possible that the peer has writes worth waiting for."""
        state = self.state
        peer = state.peer
        if not state.plan.data or not state.plan.peer:
            return False
        if peer is None or self._staleness is Staleness.UNKNOWN:
            return self.position < Position.ALONE
        is_unfit = peer.maintenance or peer.causes - state.health.causes - {DATABASE_DOWN}
        if peer.synchronous and is_unfit and self._has_followed and not (peer.listening or self.lacks_copy):
            return False  # only files or bulk rows are left, and the role cannot go back for them
        # A peer that was only a standby has no writes of its own. One that served alone always may have some.
        # One that served beside its standby may have some, unless this gateway has served alone.
        return self._peer_position(peer) >= min(max(self.position, Position.SERVED), Position.ALONE)

    def _end_wait_if_due(self) -> None:
        state = self.state
        if self.can_peer_deliver():
            self._awaited_at = state.now
        if not self._may_peer_be_newer():
            is_confirmed = state.peer is not None and (state.peer.role is Role.PASSIVE or self.served is Position.ALONE)
            self._end_wait(Trigger.PEER_NOT_NEWER if is_confirmed else Trigger.WAIT_NEEDLESS)
        elif state.now >= self.wait_ends_at():
            self._end_wait(Trigger.PEER_OVERRULED)

    def end_wait_on_request(self, by: str) -> None:
        """Accept writes now, because an operator has asked for it."""
        state = self.state
        self._end_wait(Trigger.PEER_OVERRULED)
        state.log_event(
            "data_wait_ended",
            "warning",
            Sentence("%(by)s ended the wait for the data of %(peer)s", by=by, peer=state.plan.peer_name),
        )

    def _end_wait(self, trigger: Trigger) -> None:
        self._fire(trigger)
        self._peer_stopped_at = -NEVER

    # Events ---------------------------------------------------------------------------------------------

    def step(self) -> None:
        """End the wait if it is over, and record how this active gateway serves. This runs with each heartbeat."""
        state = self.state
        if self.writes_wait():
            self._end_wait_if_due()
        if self.writes_wait():
            return
        commits_wait = state.plan.data and state.plan.synchronous
        has_standby = self.commit_mode.is_peer_in_sync() if commits_wait else state.is_peer_shown_as_reachable()
        if has_standby:
            self._fire(Trigger.SERVES_IN_SYNC)
        else:
            self._fire(Trigger.SERVES_BEHIND if self.behind else Trigger.SERVES_ALONE)

    def on_heartbeat(self, beat: Heartbeat, before: Heartbeat | None) -> None:
        """Record what a message says about the peer's writes. ``before`` is the peer's previous message."""
        state = self.state
        self._fire(Trigger.PEER_HEARD)
        if state.role is Role.PASSIVE and beat.role is Role.ACTIVE:
            self._on_active_peer(beat)
        elif state.role is Role.PASSIVE and beat.synchronous:
            self._fire(Trigger.PEER_DELIVERED)
        if state.plan.is_lossless:
            self._track_forgotten_position(beat, before)
            self._track_clean_stop(beat)

    def _on_active_peer(self, beat: Heartbeat) -> None:
        state = self.state
        self._has_followed |= state.phase is not Phase.LISTENING
        if beat.synchronous:
            self._fire(Trigger.RESULT_EXPIRED)
            self._fire(Trigger.PEER_COMMITS_WAIT)
        elif not state.plan.data or self.position is Position.NEWER:
            self._fire(Trigger.PEER_IS_OLDER)
        else:
            if not self.behind:
                state.send(MessageType.BEAT)  # the peer's commits wait until this gateway reports that it is behind
            self._fire(Trigger.PEER_WRITES_ALONE)

    def _track_forgotten_position(self, beat: Heartbeat, before: Heartbeat | None) -> None:
        is_back = self.state.contact_since == self.state.now
        if beat.synchronous or beat.role is Role.ACTIVE:
            self._forgotten_position = Position.BEHIND
        elif before and is_back and _has_forgotten_term(before, beat):
            self._forgotten_position = Position.ALONE

    def _track_clean_stop(self, beat: Heartbeat) -> None:
        is_shutdown_notice = beat.kind is MessageType.BYE and beat.motive is not HandoverReason.RESTART
        if not beat.synchronous and (is_shutdown_notice or beat.motive is HandoverReason.STOP):
            self._peer_stopped_at = self.state.now
        elif beat.synchronous or (self.state.contact_since > self._peer_stopped_at and _has_started(beat)):
            self._peer_stopped_at = -NEVER

    def on_data_compared(self, event: DataCompared) -> None:
        if self.state.role is Role.ACTIVE:
            return
        self._fire(Trigger.RESULT_EXPIRED)
        if event.newer:
            self._fire(Trigger.FOUND_FILES if event.delivered else Trigger.FOUND_ROWS)
        elif event.newer is False:
            self._fire(Trigger.FOUND_NOTHING)
        elif event.delivered:
            self._fire(Trigger.ROWS_DELIVERED)

    def on_copy_completed(self) -> None:
        self._fire(Trigger.COPY_COMPLETED)

    def on_follower_report(self, caught_up: bool) -> None:
        if caught_up:
            self._fire(Trigger.PEER_CAUGHT_UP)

    def on_promoted(self) -> None:
        self.is_unwritten = False

    def on_stall(self) -> None:
        """Note that the peer may have written alone while this standby's agent did not run."""
        if self.served is None:
            self._fire(Trigger.CONTACT_LOST)

    def on_cut_off(self) -> None:
        """Note that this passive gateway's own cables explain the silence, so the peer may be writing alone."""
        if self._staleness is Staleness.CURRENT:
            self._fire(Trigger.STANDBY_CUT_OFF if self.served is None else Trigger.CONTACT_LOST)

    def on_role_granted(self, delivered: bool) -> None:
        """End a term by a handover. The peer may write at once if every confirmed write was ``delivered`` to it."""
        if not self.writes_wait():
            self._fire(Trigger.GRANTED_IN_SYNC if delivered else Trigger.GRANTED_AHEAD)

    def on_claim(self, grant: Heartbeat | None) -> None:
        """Start a term, and decide whether its writes wait. ``grant`` is the peer's message if it has handed over."""
        state = self.state
        self._fire(Trigger.CLAIMED)
        self.is_unwritten = self.served is None and state.term != state.start.adopt
        if not state.plan.is_lossless:
            if self._has_followed and not state.origin.is_trial_or_rollback:
                self._fire(Trigger.CHOSEN)
        elif grant and grant.motive not in URGENT:
            self._fire(Trigger.CHOSEN_AS_NEWER if grant.motive is HandoverReason.DATA else Trigger.CHOSEN)
        elif state.peer is not None:
            self._awaited_at = state.now
        self.step()

    def forget_peer(self) -> None:
        self._fire(Trigger.PEER_LEFT)


def _find_staleness_at_start(state: GatewayState) -> Staleness:
    start = state.start
    if state.plan.data and start.lacks_copy:
        return Staleness.NO_COPY
    return Staleness.CURRENT if start.claim or (start.adopt and not start.writes_waited) else Staleness.UNKNOWN


def _has_started(peer: Heartbeat) -> bool:
    return not peer.listening and DATABASE_DOWN not in peer.causes


def _has_forgotten_term(before: Heartbeat, after: Heartbeat) -> bool:
    """Return whether the peer served alone, and no longer says so: a full disk may not have stored that."""
    has_served = before.position >= Position.SERVED and not before.synchronous
    return has_served and after.position < min(before.position, Position.ALONE)
