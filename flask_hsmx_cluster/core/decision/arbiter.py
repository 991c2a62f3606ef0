"""The optional arbiter (witness): a gateway that does not hear its peer asks it for permission to serve.

The permission, or *grant*, is a leased key in etcd that only one gateway can hold. Gateways that hear each other never
ask: each heartbeat echoes the last one received, which confirms the active role just as well. If the arbiter is
*required*, an active gateway that gets neither confirmation must step down.

This part only says when to ask and what follows from a reply. A worker process talks to etcd, and :mod:`.active` and
:mod:`.passive` act on the results. ``README.md`` explains why the timing is safe.
"""

from typing import NamedTuple

from ..i18n.sentence import Sentence
from . import tables
from .events import ArbiterAnswered, AskArbiter, GiveArbiterGrantBack
from .model import NEVER, RENEWAL_LATE_S, ArbiterReply, ArbiterUse, MessageType, Phase, Role
from .peer_restart import PeerRestart
from .state import GatewayState

#: Timeout for the arbiter's reply, in seconds.
REPLY_TIMEOUT_S = 1.0
#: The active gateway asks the arbiter if the peer is silent for this many seconds after a direct cable went down.
#: The passive gateway probes before it asks, so a live active gateway gets the grant first.
CARRIER_LOSS_DELAY_S = 0.015
#: A probe from the peer after a pause of this many seconds starts a new probe round.
#: A round that lasts ``UNANSWERED_ROUND_S`` shows that the peer does not receive our answers.
MIN_ROUND_GAP_S = 0.1
UNANSWERED_ROUND_S = 0.011
#: The phases in which a passive gateway may need the arbiter.
PEER_SILENT_PHASES = (Phase.SUSPECTING, Phase.HOLDING, Phase.WAITING)


class Dismissal(NamedTuple):
    """Why the active gateway must step down, with the evidence for the event log."""

    why: str
    evidence: tuple[str, ...]


class Arbiter:
    """Requests to the arbiter and their replies. The core runs its timers only if an arbiter is used."""

    def __init__(self, state: GatewayState, peer_restart: PeerRestart) -> None:
        self.state = state
        self.peer_restart = peer_restart
        self.reply: ArbiterReply | None = None  #: the last reply since contact with the peer was lost
        self.granted_at = -NEVER  #: send time of the last granted request
        self.echoed_at = -NEVER  #: send time of the last message that the peer echoed
        self._reply_at = self._asked_at = self._carrier_at = -NEVER
        self._round_at = self._probed_at = -NEVER  #: arrival times of the first and last probe in the peer's last round
        self._request_id = 0
        self._pending = False  #: a request is pending
        self._may_hold_grant = False  #: the arbiter may hold a grant for this gateway
        self.use = ArbiterUse.NONE  #: how the arbiter is used; NONE in a cluster of one gateway

    def deadline(self) -> float:
        """Return when the next timer is due: a request, its timeout, or stepping down for lack of confirmation."""
        state = self.state
        answer = self._asked_at + REPLY_TIMEOUT_S if self._pending else NEVER
        if state.role is not Role.ACTIVE:
            return answer
        if not self.is_isolated():
            assert state.peer_at is not None
            carrier = self._carrier_at + CARRIER_LOSS_DELAY_S if self._carrier_at > state.peer_at else NEVER
            return min(carrier, state.peer_at + state.plan.timing.suspect_s)
        ask = NEVER if self._pending else self._asked_at + state.plan.timing.renew_s
        return min(answer, ask, self._role_confirmation_expires_at() if self.use is ArbiterUse.REQUIRED else NEVER)

    # Used by the roles ---------------------------------------------------------------------------------------

    def may_serve(self) -> bool | None:
        """Return whether this gateway may serve without hearing the peer; None while the arbiter is being asked.

        A passive gateway asks only once it may claim. Otherwise one missed heartbeat could depose a healthy peer.
        """
        if self.state.role is Role.PASSIVE and self.state.now < self.earliest_claim_at():
            return False
        self._send_request_if_due()
        return self.verdict()

    def verdict(self) -> bool | None:
        """Return whether the arbiter's last reply lets this gateway serve alone; None if there is no recent reply."""
        if self.use is ArbiterUse.NONE:
            return True
        if self.reply is None or not self._is_reply_fresh():
            return None
        return tables.may_serve_alone(self.reply, self.use is ArbiterUse.REQUIRED)

    def earliest_claim_at(self) -> float:
        """Return the earliest boot-clock time at which a passive gateway may claim if the arbiter is required.

        By then an isolated active peer has released its addresses, because nobody has confirmed its role since our last
        contact or since this agent started. A restarting peer keeps its addresses for the time that it announced.
        """
        state = self.state
        if self.use is not ArbiterUse.REQUIRED:
            return -NEVER
        given_up = max(state.peer_at or state.began, state.began) + state.plan.timing.unconfirmed_addresses_gone_after_s
        return max(given_up, self.peer_restart.until + self.peer_restart.lease_expiry_margin_s())

    def is_isolated(self) -> bool:
        """Return whether this gateway no longer hears the peer, or the peer seems not to hear this gateway."""
        state = self.state
        timing = self.state.plan.timing
        if state.peer_at is None or state.now - state.peer_at >= timing.suspect_s:
            return True
        cut = self._carrier_at > state.peer_at and state.now >= self._carrier_at + CARRIER_LOSS_DELAY_S
        unheard = self.echoed_at < self._round_at < self._probed_at - UNANSWERED_ROUND_S
        return cut or unheard or state.now - self.echoed_at > timing.role_confirmation_validity_s / 2

    def is_role_secure(self) -> bool:
        """Return whether this gateway can expect to stay active, so that commits may become asynchronous."""
        return self.use is ArbiterUse.NONE or not self.is_isolated() or self.verdict() is True

    def is_role_confirmed(self) -> bool:
        """Return whether the addresses may be renewed. With a required arbiter, the role must be recently confirmed."""
        return (
            self.use is not ArbiterUse.REQUIRED
            or self._seconds_since_role_confirmed() <= self.state.plan.timing.role_confirmation_validity_s
        )

    def is_renewal_too_late(self) -> bool:
        """Return whether the last renewal was so late that the addresses could outlast the peer's wait."""
        late_s = self._seconds_since_role_confirmed() - self.state.plan.timing.role_confirmation_validity_s
        return self.use is ArbiterUse.REQUIRED and late_s > RENEWAL_LATE_S

    def describe_reply(self) -> tuple[str, ...]:
        """Return the last reply as evidence for the event log."""
        if self.use is ArbiterUse.NONE or self.reply is None:
            return ()
        return {
            ArbiterReply.GRANTED: (Sentence("the arbiter allowed this gateway to serve"),),
            ArbiterReply.DENIED: (
                Sentence("the arbiter had already allowed %(peer)s to serve", peer=self.state.plan.peer_name),
            ),
            ArbiterReply.SILENT: (Sentence("the arbiter did not answer"),),
        }[self.reply]

    # Events -------------------------------------------------------------------------------------------------

    def on_reply(self, event: ArbiterAnswered) -> bool:
        """Record a reply, and return whether it answers the pending request."""
        state = self.state
        if not self._pending or event.request_id != self._request_id:
            return False
        self._pending = False
        before = self.reply
        self.reply = event.reply
        self._reply_at = state.now
        if event.reply is ArbiterReply.GRANTED:
            self.granted_at = self._reply_at = event.at
        if state.role is Role.ACTIVE and before not in (None, event.reply) and event.reply is not ArbiterReply.DENIED:
            self._log_availability()
        return True

    def on_heartbeat(self, kind: MessageType, echo_at: float | None) -> None:
        """Record a message of the peer. ``echo_at`` is the send time of the message that it echoes."""
        if kind is MessageType.PROBE:
            if self.state.now - self._probed_at > min(MIN_ROUND_GAP_S, self.state.plan.timing.suspect_s):
                self._round_at = self.state.now
            self._probed_at = self.state.now
        if echo_at is not None:
            self.echoed_at = max(self.echoed_at, echo_at)

    def on_settings_applied(self) -> None:
        self.use = self.state.plan.arbiter if self.state.plan.peer else ArbiterUse.NONE

    def forget_peer(self) -> None:
        """Treat a change of peer as a confirmation of the active role, because the new peer cannot have claimed it."""
        self.echoed_at = self.state.now

    def on_carrier_lost(self) -> None:
        """Record that a cable between the gateways lost its carrier. The peer sees that too, and may soon claim."""
        self._carrier_at = self.state.now

    # Timers -------------------------------------------------------------------------------------------------

    def find_timeout(self) -> ArbiterAnswered | None:
        """Return the event that stands in for an overdue reply; None if none is overdue."""
        now = self.state.now
        is_overdue = self._pending and now >= self._asked_at + REPLY_TIMEOUT_S
        return ArbiterAnswered(self._request_id, ArbiterReply.SILENT, now) if is_overdue else None

    def step(self) -> Dismissal | None:
        """Request, renew or give back the arbiter's grant. Return why this gateway must step down, if it must."""
        if self.state.role is Role.ACTIVE:
            return self._run_active_role_timers()
        if self.state.phase not in PEER_SILENT_PHASES:
            self.leave()
        return None

    def leave(self) -> None:
        """Give the arbiter's grant back, because contact is restored or this gateway does not serve."""
        self.reply = None
        self._pending = False
        if self._may_hold_grant:
            self._may_hold_grant = False
            self.state.emit(GiveArbiterGrantBack())

    def _run_active_role_timers(self) -> Dismissal | None:
        state = self.state
        if not self.is_isolated():
            self.leave()
            return None
        allowed = self.may_serve()
        if self.reply is ArbiterReply.DENIED and allowed is False:
            return Dismissal(
                Sentence("the arbiter chose %(peer)s", peer=state.plan.peer_name),
                (state.describe_silence(), *self.describe_reply()),
            )
        if self.use is ArbiterUse.REQUIRED and state.now >= self._role_confirmation_expires_at():
            return self.describe_lack_of_confirmation()
        return None

    def describe_lack_of_confirmation(self) -> Dismissal:
        """Return the dismissal of a gateway whose role neither the peer nor the arbiter has confirmed."""
        unproven = Sentence("no confirmation for %(seconds)s s", seconds=f"{self._seconds_since_role_confirmed():.1f}")
        return Dismissal(
            Sentence("neither %(peer)s nor the arbiter confirmed its role", peer=self.state.plan.peer_name),
            (self.state.describe_silence(), unproven, *self.describe_reply()),
        )

    def _seconds_since_role_confirmed(self) -> float:
        return self.state.now - max(self.echoed_at, self.granted_at)

    def _role_confirmation_expires_at(self) -> float:
        return (
            max(self.echoed_at, self.granted_at)
            + self.state.plan.timing.role_confirmation_validity_s
            + self.state.plan.timing.lease_s / 2
        )

    def _is_reply_fresh(self) -> bool:
        return self.state.now - self._reply_at <= self.state.plan.timing.role_confirmation_validity_s

    def _send_request_if_due(self) -> None:
        """Send a request if the last reply is too old, or if an active gateway's grant is due for renewal."""
        state = self.state
        if self.use is ArbiterUse.NONE or self._pending:
            return
        renews = state.role is Role.ACTIVE and state.now >= self._asked_at + state.plan.timing.renew_s
        if renews or self.reply is None or not self._is_reply_fresh():
            self._request_id += 1
            self._pending = self._may_hold_grant = True
            self._asked_at = state.now
            state.emit(AskArbiter(self._request_id))

    def _log_availability(self) -> None:
        state = self.state
        granted = self.reply is ArbiterReply.GRANTED
        goes_on = granted or self.use is not ArbiterUse.REQUIRED
        state.log_event(
            "arbiter",
            "info" if granted else "warning",
            Sentence("The arbiter answers again") if granted else Sentence("The arbiter has stopped answering"),
            (
                state.describe_silence(),
                Sentence("this gateway stays active")
                if goes_on
                else Sentence("this gateway will soon have to stop serving"),
            ),
        )
