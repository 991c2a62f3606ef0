"""Decides whether commits wait for the peer: only while it is heard and its database keeps up."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..i18n.sentence import Sentence
from .events import FollowerStateReported, SetSynchronous
from .model import DATABASE_DOWN, NEVER, HandoverReason, Heartbeat, MessageType, Position, Term

if TYPE_CHECKING:
    from .core import Core

#: Commits wait this many seconds for a peer that lags or is silent.
DEGRADE_AFTER_S = 0.4
#: With slow heartbeats, commits wait for a silent peer for two heartbeat intervals plus this many seconds.
SILENCE_MARGIN_S = 0.2
#: Seconds for the peer to acknowledge the switch to asynchronous commits.
#: Without that notice, the peer could take over unaware that it lacks data.
ACKNOWLEDGE_TIMEOUT_S = 0.2
#: A request that is unanswered after this many seconds counts as lost, because the worker has ended.
REPLY_TIMEOUT_S = 2.0
#: After a planned handover, commits wait up to this many seconds for the peer. The release starts sooner.
MAX_FIRST_WAIT_S = 2.0
FOLLOW_TIMEOUT_S = 1.7
_PLANNED = (HandoverReason.REQUEST, HandoverReason.MAINTENANCE, HandoverReason.PREFERRED)


class DatabaseState:
    """The core's view of the shared database, and the choice of its commit mode."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self.reset(core.start.degraded_since)

    def reset(self, degraded_since: float | None = None) -> None:
        """Forget the state of the term that has ended."""
        self.writable = False
        self.synchronous = False  #: a commit was seen waiting for the peer
        self._may_wait = False  #: the database was told to make commits wait
        self.degraded_since = degraded_since  #: when commits stopped waiting for the peer, or None
        self.caught_up = False  #: the peer had all writes a moment ago
        self._lost_since: float | None = None
        self._requested_mode: bool | None = None
        self._requested_at = NEVER
        self._refused = self._released = False
        self._consent_until = NEVER
        self._follow_by = NEVER  #: until when the first commits of a term wait for the peer to follow
        self.has_always_waited = False  #: in this term, although no test commit has ended yet

    def deadline(self) -> float:
        """Return the boot-clock time at which commits stop waiting for the peer."""
        waits = self._may_wait and self._requested_mode is not False and self.core.arbiter.is_role_secure()
        if waits and self.core.peer_at is not None:
            silent_at = NEVER if self._is_peer_restarting() else self.core.peer_at + self._silence_timeout_s()
            return min(silent_at, self._consent_until, self._follow_by)
        return NEVER

    def _silence_timeout_s(self) -> float:
        return max(DEGRADE_AFTER_S, 2 * self.core.plan.timing.interval_s + SILENCE_MARGIN_S)

    def _is_peer_restarting(self) -> bool:
        """Return whether the peer's agent is restarting while its database still confirms commits."""
        return self.core.restart.is_peer_restarting() and self.caught_up

    def step(self) -> None:
        core = self.core
        silent = self._may_wait and core.peer_at is not None and core.now - core.peer_at >= self._silence_timeout_s()
        if silent and not self._is_peer_restarting():
            self._enter_degraded_mode(core.describe_silence())
        elif core.now >= self._follow_by:
            self._follow_by = NEVER
            if self._may_wait:
                self._enter_degraded_mode(Sentence("its database is not replicating"))
        self.switch_to_async_if_due()

    def on_claim(self, grant: Heartbeat | None) -> None:
        """Expect the peer to follow at once after a planned handover."""
        core = self.core
        is_planned = grant is not None and grant.motive in _PLANNED and DATABASE_DOWN not in grant.causes
        if is_planned and core.newest.is_strict() and not core.newest.behind and not core.newest.writes_wait():
            self._follow_by = core.now + FOLLOW_TIMEOUT_S

    def first_commits_wait_until(self) -> float:
        """Return until when a commit may wait for the former active gateway, on the boot clock; 0 if none does."""
        return self.core.since + MAX_FIRST_WAIT_S if self._follow_by < NEVER else 0.0

    def begin_awaiting_follower(self) -> bool:
        """Return whether the first commits of this term must wait from now on. The caller tells the database."""
        begins = self._follow_by < NEVER and not self._may_wait
        self._may_wait |= begins
        return begins

    def on_follower_report(self, event: FollowerStateReported) -> None:
        """Choose the commit mode from the peer's replication state."""
        core = self.core
        if not core.is_active() or not core.plan.peer:
            return
        self.caught_up = event.caught_up
        core.newest.on_follower_report(event.caught_up)
        lost = self._requested_mode is not None and core.now - self._requested_at > REPLY_TIMEOUT_S
        if self._refused or lost:  # wait before retrying, because a full disk would refuse again
            self._requested_mode = None
            self._refused = False
        if not core.plan.synchronous:
            if self._may_wait or not self._released:  # an earlier agent may have left synchronous commits on
                self._request_commit_mode(False)
            return
        if event.caught_up:
            self._lost_since = None
            self._consent_until = NEVER
            if not self.commits_wait_for_peer() and core.is_peer_fresh():
                self._request_commit_mode(True)
        elif self._follow_by == NEVER:
            if self._lost_since is None:
                self._lost_since = core.now
            # A handover accepts no writes, and has its own timeout for the last ones.
            if self._may_wait and core.now - self._lost_since >= DEGRADE_AFTER_S and not core.takeover.yielding:
                self._enter_degraded_mode(
                    Sentence("its database is too slow")
                    if event.streaming
                    else Sentence("its database is not replicating")
                )

    def commits_wait_for_peer(self) -> bool:
        """Return whether commits wait for the peer and will continue to."""
        return self.synchronous and self.degraded_since is None

    def on_promoted(self, term: Term) -> None:
        """Record a promotion. One that comes after the end of its term gives no right to write."""
        self.writable = self.core.term == term and self.core.is_active()

    def on_yield(self) -> None:
        self.writable = False

    def on_writes_stopped(self) -> None:
        if DATABASE_DOWN not in self.core.health.present():  # a database that is down keeps its commit mode
            self.synchronous = self.has_always_waited = False

    def on_following(self) -> None:
        self.degraded_since = None

    def on_first_commits_waiting(self) -> None:
        """Tell the peer that this term has confirmed no write without it."""
        if self._follow_by < NEVER:
            self.has_always_waited = True
            self.core.send(MessageType.BEAT)

    def is_peer_in_step(self) -> bool:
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
        core = self.core
        if not self._may_wait or self._requested_mode is False:
            return
        if not waited:
            if self.synchronous or self.has_always_waited:
                self.synchronous = False
                self._tell_peer_about_degraded_mode(Sentence("PostgreSQL does not make commits wait"))
            return
        if self.commits_wait_for_peer() or self._consent_until != NEVER:
            return
        self.synchronous = True
        self.has_always_waited = False
        self._follow_by = NEVER
        since = self.degraded_since
        self.degraded_since = None
        details: tuple[str, ...] = ()
        if since is not None:
            seconds = f"{core.now - since:.0f}"
            details = (Sentence("writes were confirmed by this gateway only for %(seconds)s s", seconds=seconds),)
        core.log_event("synchronous", "info", Sentence("Every write is confirmed by both gateways"), details)
        core.send(MessageType.BEAT)  # until the peer knows, it would let writes wait after a takeover

    def _enter_degraded_mode(self, why: str) -> None:
        if self._requested_mode is False:
            return
        self._tell_peer_about_degraded_mode(why)
        if self._consent_until == NEVER:
            self._consent_until = self.core.now + ACKNOWLEDGE_TIMEOUT_S
        self.switch_to_async_if_due()

    def _tell_peer_about_degraded_mode(self, why: str) -> None:
        core = self.core
        self.has_always_waited = False
        self._follow_by = NEVER
        if self.degraded_since is None:
            self.degraded_since = core.now
            core.log_event(
                "degraded",
                "critical",
                Sentence("Writes are no longer confirmed by %(peer)s: %(why)s", peer=core.plan.peer_name, why=why),
                (Sentence("term %(term)s", term=core.term), Sentence("new writes are stored on this gateway only")),
            )
            core.send(MessageType.BEAT)

    def switch_to_async_if_due(self) -> None:
        """Switch to asynchronous commits once the peer has been told or is unreachable (hard case ``degraded``)."""
        core = self.core
        if self._consent_until == NEVER or not self.core.arbiter.is_role_secure():
            return
        knows = core.peer is not None and core.peer.position == Position.BEHIND
        if knows or not core.is_peer_fresh() or core.now >= self._consent_until:
            self._consent_until = NEVER
            self._request_commit_mode(False)

    def _request_commit_mode(self, on: bool) -> None:
        if self._requested_mode is not on:
            self._requested_mode = on
            self._requested_at = self.core.now
            self._may_wait |= on
            self.core.emit(SetSynchronous(on))

    def forget_peer(self) -> None:
        """Stop waiting for a peer that has left the cluster."""
        self._lost_since = None
        self.degraded_since = None
        self._consent_until = NEVER
        if self._may_wait:
            self._request_commit_mode(False)
