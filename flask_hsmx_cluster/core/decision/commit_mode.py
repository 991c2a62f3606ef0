"""Switches the active gateway's PostgreSQL between synchronous and asynchronous commits.

Commits wait for the peer while it is heard and its database, the *follower*, keeps up. Otherwise the pair becomes
*degraded*: this gateway first tells the peer that it is behind, and then commits alone. The mode counts as synchronous
again only after a test commit was seen waiting.

Three state variables say how far that has got: the :class:`Request` that the database has yet to answer, its
:class:`Setting`, and what is known of commits really :class:`Waiting`. This is the usual way through them:

===============================================  ============  ============  ===============  ========
what has happened                                request       setting       waiting          degraded
===============================================  ============  ============  ===============  ========
a term has begun                                 NONE          UNKNOWN       UNPROVEN         no
the follower has caught up                       SYNCHRONOUS   SYNCHRONOUS   UNPROVEN         no
the database has answered                        NONE          SYNCHRONOUS   UNPROVEN         no
a test commit has waited                         NONE          SYNCHRONOUS   TESTED           no
the peer lags or is silent, and is told so       NONE          SYNCHRONOUS   TESTED           yes
it has acknowledged that, or its time is up      ASYNCHRONOUS  SYNCHRONOUS   TESTED           yes
the database has answered                        NONE          ASYNCHRONOUS  UNPROVEN         yes
===============================================  ============  ============  ===============  ========

From there it goes on at the second row, but stays degraded until the fourth. A term that begins with a planned handover
has a shorter way to the fourth row, on which no commit is confirmed alone:

===============================================  ============  ============  ===============  ========
the takeover has told the database to wait       NONE          SYNCHRONOUS   UNPROVEN         no
a test commit has waited before the first write  NONE          SYNCHRONOUS   SINCE_PROMOTION  no
===============================================  ============  ============  ===============  ========

:mod:`.core` passes the replication worker's reports here. :mod:`.newest_data` and :mod:`.takeover` read the result.
"""

from enum import Enum, auto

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


class Request(Enum):
    """The commit mode for which the database was asked, until it answers."""

    NONE = auto()
    SYNCHRONOUS = auto()
    ASYNCHRONOUS = auto()


class Setting(Enum):
    """The database's commit mode. In doubt it counts as synchronous, because then commits may need releasing."""

    UNKNOWN = auto()  #: it has not said in this term; an earlier agent may have left it synchronous
    SYNCHRONOUS = auto()  #: it has said so, or was told to be
    ASYNCHRONOUS = auto()  #: it has said so, and was told nothing else since


class Waiting(Enum):
    """What shows that commits wait for the peer. The setting alone does not."""

    UNPROVEN = auto()  #: nothing
    SINCE_PROMOTION = auto()  #: the promotion has seen it, so every commit of this term has waited
    TESTED = auto()  #: a test commit was seen waiting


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
        self.caught_up = False  #: the peer had all writes a moment ago
        self.waiting = Waiting.UNPROVEN
        self._setting = Setting.UNKNOWN

        self._request = Request.NONE
        self._requested_at = NEVER
        self._refused = False  #: the database has refused that request

        # The steps into degraded mode, in their order
        self._follow_by = NEVER  #: until when the first commits of a term wait for the peer to follow
        self._lost_since: float | None = None  #: since when the follower has not been caught up
        self._lag = ""  #: why the follower has been behind for too long, until degraded mode begins
        self._put_off_until: float | None = None  #: degraded mode is due, but waits for the peer's answer until then
        self.degraded_since = degraded_since  #: when the peer was told that it is behind, or None
        self._acknowledge_by = NEVER  #: until when the peer may acknowledge that

    # What the states mean -------------------------------------------------------------------------------

    @property
    def synchronous(self) -> bool:
        """Whether a test commit was seen waiting for the peer, even if degraded mode is about to end that."""
        return self.waiting is Waiting.TESTED

    def commits_wait_for_peer(self) -> bool:
        """Return whether commits wait for the peer and will continue to."""
        return self.synchronous and self.degraded_since is None

    def is_peer_in_sync(self) -> bool:
        """Return whether the peer has every write that this gateway has confirmed."""
        return self.waiting is Waiting.SINCE_PROMOTION or self.commits_wait_for_peer()

    @property
    def _may_wait(self) -> bool:
        return self._setting is Setting.SYNCHRONOUS

    @property
    def _is_meant_to_wait(self) -> bool:
        return self._may_wait and self._request is not Request.ASYNCHRONOUS

    # Time -----------------------------------------------------------------------------------------------

    def deadline(self) -> float:
        """Return the boot-clock time at which commits stop waiting for the peer."""
        if self._is_meant_to_wait and self.arbiter.is_role_secure() and self.state.peer_at is not None:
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

    # Events ---------------------------------------------------------------------------------------------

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
        if begins:
            self._setting = Setting.SYNCHRONOUS
        return begins

    def on_follower_report(self, event: FollowerStateReported, is_stopping_writes: bool) -> None:
        """Choose the commit mode from the peer's replication state."""
        state = self.state
        self.caught_up = event.caught_up
        self._lag = ""
        lost = self._request is not Request.NONE and state.now - self._requested_at > REPLY_TIMEOUT_S
        if self._refused or lost:  # wait before retrying, because a full disk would refuse again
            self._request = Request.NONE
            self._refused = False
        if not state.plan.synchronous:
            if self._setting is not Setting.ASYNCHRONOUS:
                self._request_commit_mode(Request.ASYNCHRONOUS)
            return
        if event.caught_up:
            self._lost_since = None
            self._acknowledge_by = NEVER
            if not self.commits_wait_for_peer() and state.is_peer_fresh():
                self._request_commit_mode(Request.SYNCHRONOUS)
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

    def on_promoted(self, term: Term) -> None:
        """Record a promotion. One that comes after the end of its term gives no right to write."""
        self.writable = self.state.term == term and self.state.is_active()

    def on_stopping_writes(self) -> None:
        self.writable = False

    def on_writes_stopped(self) -> None:
        if DATABASE_DOWN not in self.state.health.present():  # a database that is down keeps its commit mode
            self.waiting = Waiting.UNPROVEN

    def on_following(self) -> None:
        """End degraded mode, because this gateway is passive and hears an active peer."""
        self.degraded_since = None

    def on_first_commits_waiting(self) -> None:
        """Tell the peer that this term has confirmed no write without it."""
        if self._follow_by < NEVER:
            self.waiting = Waiting.SINCE_PROMOTION
            self.state.send(MessageType.BEAT)

    def on_commit_mode_set(self, on: bool | None) -> None:
        """Record the commit mode that the database now keeps; None if it refused the change."""
        if on is None:
            self._refused = True
            return
        answered = Request.SYNCHRONOUS if on else Request.ASYNCHRONOUS
        if self._request is answered:  # otherwise a later request is pending
            self._request = Request.NONE
        self._setting = Setting.SYNCHRONOUS if on or self._request is Request.SYNCHRONOUS else Setting.ASYNCHRONOUS
        if not on:
            self.waiting = Waiting.UNPROVEN

    def on_test_commit(self, waited: bool) -> None:
        """Count commits as synchronous only while test commits wait for the peer."""
        if not self._is_meant_to_wait:
            return
        is_degrading = self._acknowledge_by != NEVER
        if waited and not self.commits_wait_for_peer() and not is_degrading:
            self._enter_synchronous_mode()
        elif not waited and self.waiting is not Waiting.UNPROVEN:
            self.waiting = Waiting.UNPROVEN
            self._tell_peer_about_degraded_mode(Sentence("PostgreSQL does not make commits wait"))

    # Changing the mode ----------------------------------------------------------------------------------

    def _enter_synchronous_mode(self) -> None:
        state = self.state
        self.waiting = Waiting.TESTED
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
        if self._request is Request.ASYNCHRONOUS:
            return
        self._tell_peer_about_degraded_mode(why)
        if self._acknowledge_by == NEVER:
            self._acknowledge_by = self.state.now + ACKNOWLEDGE_TIMEOUT_S
        self.switch_to_async_if_due()

    def _tell_peer_about_degraded_mode(self, why: str) -> None:
        state = self.state
        if self.waiting is Waiting.SINCE_PROMOTION:
            self.waiting = Waiting.UNPROVEN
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
            self._request_commit_mode(Request.ASYNCHRONOUS)

    def _request_commit_mode(self, request: Request) -> None:
        if self._request is not request:
            self._request = request
            self._requested_at = self.state.now
            if request is Request.SYNCHRONOUS:
                self._setting = Setting.SYNCHRONOUS
            self.state.emit(SetSynchronous(request is Request.SYNCHRONOUS))

    def forget_peer(self) -> None:
        """Stop waiting for a peer that has left the cluster."""
        self._lost_since = None
        self._lag = ""
        self.degraded_since = None
        self._acknowledge_by = NEVER
        if self._may_wait:
            self._request_commit_mode(Request.ASYNCHRONOUS)
