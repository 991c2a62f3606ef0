"""Switches the active gateway's PostgreSQL between synchronous and asynchronous commits.

Commits wait for the peer while it is heard and its database, the *follower*, keeps up. Otherwise the pair becomes
*degraded*: this gateway first tells the peer that it is behind, and then commits alone. The mode counts as synchronous
again only after a test commit was seen waiting.

:mod:`.core` passes the replication worker's reports here. :mod:`.newest_data` and :mod:`.takeover` read the result.
"""

from ..i18n.sentence import Sentence
from .arbiter import Arbiter
from .events import FollowerStateReported, SetSynchronous
from .model import DATABASE_DOWN, NEVER, HandoverReason, Heartbeat, MessageType, Position, Term
from .own_stall import OwnStall
from .peer_restart import PeerRestart
from .state import GatewayState

#: Commits wait this many seconds for a peer that lags or is silent.
DEGRADE_AFTER_S = 0.4
#: With slow heartbeats, commits wait for a silent peer for two heartbeat intervals plus this many seconds.
SILENCE_MARGIN_S = 0.2
#: Seconds for the peer to acknowledge the switch to asynchronous commits.
#: Without that notice, the peer could take over unaware that it lacks data.
ACKNOWLEDGE_TIMEOUT_S = 0.2
#: A request that is unanswered after this many seconds counts as lost, because the worker has ended.
REPLY_TIMEOUT_S = 2.0
#: After a planned handover, commits wait up to this many seconds for the former active gateway to replicate.
MAX_FIRST_WAIT_S = 2.0
#: The switch to asynchronous commits starts after this many seconds, so that it is complete by then.
FOLLOW_TIMEOUT_S = 1.7
_PLANNED = (HandoverReason.REQUEST, HandoverReason.MAINTENANCE, HandoverReason.PREFERRED)


class CommitMode:
    """Whether the database is writable, which commit mode it is in, and which one it should be in."""

    def __init__(self, state: GatewayState, arbiter: Arbiter, peer_restart: PeerRestart, own_stall: OwnStall) -> None:
        self.state = state
        self.arbiter = arbiter
        self.peer_restart = peer_restart
        self.own_stall = own_stall
        self.reset(state.start.degraded_since)

    def reset(self, degraded_since: float | None = None) -> None:
        """Forget the state of the term that has ended."""
        self.writable = False
        self.synchronous = False  #: a commit was seen waiting for the peer
        self._may_wait = False  #: the database was told to make commits wait
        self.degraded_since = degraded_since  #: when commits stopped waiting for the peer, or None
        self.caught_up = False  #: the peer had all writes a moment ago
        self._lost_since: float | None = None  #: since when the follower has not been caught up
        #: the pending request: True for synchronous commits, None if there is none
        self._requested_mode: bool | None = None
        self._requested_at = NEVER
        self._refused = False  #: the database has refused that request
        self._released = False  #: the database has confirmed that commits do not wait
        self._acknowledge_by = NEVER  #: until when the peer may acknowledge that it is behind
        self._follow_by = NEVER  #: until when the first commits of a term wait for the peer to follow
        self._lag = ""  #: why the follower has been behind for too long, until degraded mode begins
        self._put_off_until: float | None = None  #: degraded mode is due, but waits for the peer's answer until then
        self.has_always_waited = False  #: every commit of this term has waited, although no test commit has ended yet

    def deadline(self) -> float:
        """Return the boot-clock time at which commits stop waiting for the peer."""
        waits = self._may_wait and self._requested_mode is not False and self.arbiter.is_role_secure()
        if waits and self.state.peer_at is not None:
            silent_at = NEVER if self._is_peer_restarting() else self.state.peer_at + self._silence_timeout_s()
            due_at = min(silent_at, self._follow_by)
            return min(max(due_at, self._put_off_until or due_at), self._acknowledge_by)
        return NEVER

    def _silence_timeout_s(self) -> float:
        return max(DEGRADE_AFTER_S, 2 * self.state.plan.timing.interval_s + SILENCE_MARGIN_S)

    def _is_peer_restarting(self) -> bool:
        """Return whether the peer's agent is restarting while its database still confirms commits."""
        return self.peer_restart.is_under_way() and self.caught_up

    def step(self) -> None:
        """Enter degraded mode if the peer is silent, or has not begun to replicate in time."""
        state = self.state
        if not self.may_be_replaced():
            self._put_off_until = None
        silent = self._may_wait and state.peer_at is not None and state.now - state.peer_at >= self._silence_timeout_s()
        if silent and not self._is_peer_restarting():
            self._enter_degraded_mode(state.describe_silence())
        elif self._lag:
            self._enter_degraded_mode(self._lag)
        elif state.now >= self._follow_by and not self._put_off_degraded_mode():
            self._follow_by = NEVER
            if self._may_wait:
                self._enter_degraded_mode(Sentence("its database is not replicating"))
        self.switch_to_async_if_due()

    def may_be_replaced(self) -> bool:
        """Return whether the peer may have taken over, with every confirmed write, while this gateway stood still."""
        return self.own_stall.is_role_in_doubt and self.is_peer_in_sync()

    def _put_off_degraded_mode(self) -> bool:
        """Return whether commits first wait for the peer's answer after a stall. More stalls do not prolong that."""
        if not self.may_be_replaced():
            return False
        self._put_off_until = self._put_off_until or self.own_stall.resumed_at + DEGRADE_AFTER_S
        return self.state.now < self._put_off_until

    def on_claim(self, grant: Heartbeat | None, has_newest_data: bool) -> None:
        """Start a term. After a planned handover the peer replicates at once, so even the first commits can wait."""
        state = self.state
        is_planned = grant is not None and grant.motive in _PLANNED and DATABASE_DOWN not in grant.causes
        if is_planned and state.plan.is_lossless and has_newest_data:
            self._follow_by = state.now + FOLLOW_TIMEOUT_S

    def first_commits_wait_until(self) -> float:
        """Return until when a commit may wait for the former active gateway, on the boot clock; 0 if none does."""
        return self.state.since + MAX_FIRST_WAIT_S if self._follow_by < NEVER else 0.0

    def begin_awaiting_follower(self) -> bool:
        """Return whether the first commits of this term must wait from now on. The caller tells the database."""
        begins = self._follow_by < NEVER and not self._may_wait
        self._may_wait |= begins
        return begins

    def on_follower_report(self, event: FollowerStateReported, is_stopping_writes: bool) -> None:
        """Choose the commit mode from the peer's replication state."""
        state = self.state
        self.caught_up = event.caught_up
        self._lag = ""
        lost = self._requested_mode is not None and state.now - self._requested_at > REPLY_TIMEOUT_S
        if self._refused or lost:  # wait before retrying, because a full disk would refuse again
            self._requested_mode = None
            self._refused = False
        if not state.plan.synchronous:
            if self._may_wait or not self._released:  # an earlier agent may have left synchronous commits on
                self._request_commit_mode(False)
            return
        if event.caught_up:
            self._lost_since = None
            self._acknowledge_by = NEVER
            if not self.commits_wait_for_peer() and state.is_peer_fresh():
                self._request_commit_mode(True)
        elif self._follow_by == NEVER:
            if self._lost_since is None:
                self._lost_since = state.now
            # A handover accepts no writes, and has its own timeout for the last ones.
            if self._may_wait and state.now - self._lost_since >= DEGRADE_AFTER_S and not is_stopping_writes:
                self._lag = (
                    Sentence("no confirmation has arrived in time")  # a pulled cable looks like a slow database
                    if event.streaming
                    else Sentence("its database is not replicating")
                )
                self._enter_degraded_mode(self._lag)

    def commits_wait_for_peer(self) -> bool:
        """Return whether commits wait for the peer and will continue to."""
        return self.synchronous and self.degraded_since is None

    def on_promoted(self, term: Term) -> None:
        """Record a promotion. One that comes after the end of its term gives no right to write."""
        self.writable = self.state.term == term and self.state.is_active()

    def on_stopping_writes(self) -> None:
        self.writable = False

    def on_writes_stopped(self) -> None:
        if DATABASE_DOWN not in self.state.health.present():  # a database that is down keeps its commit mode
            self.synchronous = self.has_always_waited = False

    def on_following(self) -> None:
        """End degraded mode, because this gateway is passive and hears an active peer."""
        self.degraded_since = None

    def on_first_commits_waiting(self) -> None:
        """Tell the peer that this term has confirmed no write without it."""
        if self._follow_by < NEVER:
            self.has_always_waited = True
            self.state.send(MessageType.BEAT)

    def is_peer_in_sync(self) -> bool:
        """Return whether the peer has every write that this gateway has confirmed."""
        return self.has_always_waited or self.commits_wait_for_peer()

    def on_commit_mode_set(self, on: bool | None) -> None:
        """Record the commit mode that the database now keeps; None if it refused the change."""
        if on is None:
            self._refused = True
            return
        if self._requested_mode in (on, None):  # a reply for another mode means that a later request is pending
            self._requested_mode = None
        self._released = not on
        self._may_wait = on or self._requested_mode is True
        self.synchronous &= on
        self.has_always_waited &= on

    def on_test_commit(self, waited: bool) -> None:
        """Count commits as synchronous only while test commits wait for the peer."""
        state = self.state
        if not self._may_wait or self._requested_mode is False:
            return
        if not waited:
            if self.synchronous or self.has_always_waited:
                self.synchronous = False
                self._tell_peer_about_degraded_mode(Sentence("PostgreSQL does not make commits wait"))
            return
        if self.commits_wait_for_peer() or self._acknowledge_by != NEVER:
            return
        self.synchronous = True
        self.has_always_waited = False
        self._follow_by = NEVER
        since = self.degraded_since
        self.degraded_since = None
        details: tuple[str, ...] = ()
        if since is not None:
            seconds = f"{state.now - since:.0f}"
            details = (Sentence("writes were confirmed by this gateway only for %(seconds)s s", seconds=seconds),)
        state.log_event("synchronous", "info", Sentence("Every write is confirmed by both gateways"), details)
        state.send(MessageType.BEAT)  # until the peer knows that it is in sync, a takeover would leave it read-only

    def _enter_degraded_mode(self, why: str) -> None:
        if self._put_off_degraded_mode():
            return
        self._lag = ""
        if self._requested_mode is False:
            return
        self._tell_peer_about_degraded_mode(why)
        if self._acknowledge_by == NEVER:
            self._acknowledge_by = self.state.now + ACKNOWLEDGE_TIMEOUT_S
        self.switch_to_async_if_due()

    def _tell_peer_about_degraded_mode(self, why: str) -> None:
        state = self.state
        self.has_always_waited = False
        self._follow_by = NEVER
        if self.degraded_since is None:
            self.degraded_since = state.now
            state.log_event(
                "degraded",
                "critical",
                Sentence("Writes are no longer confirmed by %(peer)s: %(why)s", peer=state.plan.peer_name, why=why),
                (Sentence("term %(term)s", term=state.term), Sentence("new writes are stored on this gateway only")),
            )
            state.send(MessageType.BEAT)

    def switch_to_async_if_due(self) -> None:
        """Switch to asynchronous commits once the peer has been told or is unreachable (hard case ``degraded``)."""
        state = self.state
        if self._acknowledge_by == NEVER or not self.arbiter.is_role_secure():
            return
        knows = state.peer is not None and state.peer.position == Position.BEHIND
        if knows or not state.is_peer_fresh() or state.now >= self._acknowledge_by:
            self._acknowledge_by = NEVER
            self._request_commit_mode(False)

    def _request_commit_mode(self, on: bool) -> None:
        if self._requested_mode is not on:
            self._requested_mode = on
            self._requested_at = self.state.now
            self._may_wait |= on
            self.state.emit(SetSynchronous(on))

    def forget_peer(self) -> None:
        """Stop waiting for a peer that has left the cluster."""
        self._lost_since = None
        self._lag = ""
        self.degraded_since = None
        self._acknowledge_by = NEVER
        if self._may_wait:
            self._request_commit_mode(False)
