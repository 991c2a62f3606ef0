"""The optional arbiter: a gateway that does not hear its peer asks it for permission to serve.

Gateways that hear each other never ask. :mod:`.tables` interprets the replies; ``README.md`` has the limits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..i18n.sentence import Sentence
from . import tables
from .events import ArbiterAnswered, AskArbiter, GiveArbiterGrantBack
from .model import NEVER, RENEWAL_LATE_S, ArbiterReply, ArbiterUse, MessageType, Phase, Role

if TYPE_CHECKING:
    from .core import Core

#: Timeout for the arbiter's reply, in seconds.
REPLY_TIMEOUT_S = 1.0
#: The active gateway asks the arbiter if the peer is silent for this many seconds after a direct cable went down.
#: The passive gateway probes first, so it asks later.
CARRIER_LOSS_DELAY_S = 0.015
#: A probe from the peer after a pause of this many seconds starts a new probe round.
#: A round that lasts ``UNANSWERED_ROUND_S`` shows that the peer does not receive our answers.
MIN_ROUND_GAP_S = 0.1
UNANSWERED_ROUND_S = 0.011
#: The phases in which a passive gateway may need the arbiter.
IN_DOUBT = (Phase.SUSPECTING, Phase.HOLDING, Phase.WAITING)


class Arbiter:
    """Requests to the arbiter and their replies. The core runs its timers only if an arbiter is used."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self.reply: ArbiterReply | None = None  #: the last reply since contact with the peer was lost
        self.granted_at = -NEVER  #: send time of the last granted request
        self.echoed_at = -NEVER  #: send time of the last message that the peer echoed
        self._reply_at = self._asked_at = self._carrier_at = -NEVER
        self._round_at = self._probed_at = -NEVER  #: arrival times of the first and last probe in the peer's last round
        self._turn = 0
        self._pending = False  #: a request is pending
        self._may_hold_grant = False  #: the arbiter may hold a grant for this gateway
        self.use = ArbiterUse.NONE  #: how the arbiter is used; NONE in a cluster of one gateway

    def deadline(self) -> float:
        """Return when the next timer is due: a request, its timeout, or stepping down for lack of confirmation."""
        core = self.core
        answer = self._asked_at + REPLY_TIMEOUT_S if self._pending else NEVER
        if core.role is not Role.ACTIVE:
            return answer
        if not self.is_isolated():
            assert core.peer_at is not None
            carrier = self._carrier_at + CARRIER_LOSS_DELAY_S if self._carrier_at > core.peer_at else NEVER
            return min(carrier, core.peer_at + core.plan.timing.suspect_s)
        ask = NEVER if self._pending else self._asked_at + core.plan.timing.renew_s
        return min(answer, ask, self._role_confirmation_expires_at() if self.use is ArbiterUse.REQUIRED else NEVER)

    # Used by the roles ---------------------------------------------------------------------------------------

    def may_serve(self) -> bool | None:
        """Return whether this gateway may serve without hearing the peer; None while the arbiter is being asked.

        A passive gateway asks only once it may claim. Otherwise one missed heartbeat could depose a healthy peer.
        """
        if self.core.role is Role.PASSIVE and self.core.now < self.earliest_claim_at():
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
        core = self.core
        if self.use is not ArbiterUse.REQUIRED:
            return -NEVER
        given_up = max(core.peer_at or core.began, core.began) + core.plan.timing.unconfirmed_addresses_gone_after_s
        return max(given_up, core.restart.peer_until + core.restart.peer_lease_expiry_margin_s())

    def is_isolated(self) -> bool:
        """Return whether two-way contact with the peer is in doubt."""
        core = self.core
        timing = self.core.plan.timing
        if core.peer_at is None or core.now - core.peer_at >= timing.suspect_s:
            return True
        cut = self._carrier_at > core.peer_at and core.now >= self._carrier_at + CARRIER_LOSS_DELAY_S
        unheard = self.echoed_at < self._round_at < self._probed_at - UNANSWERED_ROUND_S
        return cut or unheard or core.now - self.echoed_at > timing.role_confirmation_validity_s / 2

    def is_role_secure(self) -> bool:
        """Return whether this gateway can expect to stay active, so that commits may become asynchronous."""
        return self.use is ArbiterUse.NONE or not self.is_isolated() or self.verdict() is True

    def has_recent_proof(self) -> bool:
        """Return whether the addresses may be renewed. With a required arbiter, the role must be recently confirmed."""
        return (
            self.use is not ArbiterUse.REQUIRED
            or self._seconds_since_role_confirmed() <= self.core.plan.timing.role_confirmation_validity_s
        )

    def is_renewal_too_late(self) -> bool:
        """Return whether the last renewal was so late that the addresses could outlast the peer's wait."""
        late_s = self._seconds_since_role_confirmed() - self.core.plan.timing.role_confirmation_validity_s
        return self.use is ArbiterUse.REQUIRED and late_s > RENEWAL_LATE_S

    def describe_reply(self) -> tuple[str, ...]:
        """Return the last reply as evidence for the event log."""
        if self.use is ArbiterUse.NONE or self.reply is None:
            return ()
        return {
            ArbiterReply.GRANTED: (Sentence("the arbiter allowed this gateway to serve"),),
            ArbiterReply.DENIED: (
                Sentence("the arbiter had already allowed %(peer)s to serve", peer=self.core.plan.peer_name),
            ),
            ArbiterReply.SILENT: (Sentence("the arbiter did not answer"),),
        }[self.reply]

    # Events -------------------------------------------------------------------------------------------------

    def on_reply(self, event: ArbiterAnswered) -> None:
        core = self.core
        if not self._pending or event.turn != self._turn:
            return  # reply to an earlier request
        self._pending = False
        before = self.reply
        self.reply = event.word
        self._reply_at = core.now
        if event.word is ArbiterReply.GRANTED:
            self.granted_at = self._reply_at = event.at
        if core.role is Role.PASSIVE:
            core.passive.on_arbiter_reply()
        elif before not in (None, event.word) and event.word is not ArbiterReply.DENIED:
            self._log_availability()

    def on_heartbeat(self, kind: MessageType, echo_at: float | None) -> None:
        """Record a message of the peer. ``echo_at`` is the send time of the message that it echoes."""
        if kind is MessageType.PROBE:
            if self.core.now - self._probed_at > min(MIN_ROUND_GAP_S, self.core.plan.timing.suspect_s):
                self._round_at = self.core.now
            self._probed_at = self.core.now
        if echo_at is not None:
            self.echoed_at = max(self.echoed_at, echo_at)

    def on_settings_applied(self) -> None:
        self.use = self.core.plan.arbiter if self.core.plan.peer else ArbiterUse.NONE

    def forget_peer(self) -> None:
        """Treat a change of peer as a confirmation of the active role, because the new peer cannot have claimed it."""
        self.echoed_at = self.core.now

    def on_carrier_lost(self) -> None:
        """Record that a direct cable lost its carrier, which starts the peer's probe round."""
        self._carrier_at = self.core.now

    # Timers -------------------------------------------------------------------------------------------------

    def step(self) -> None:
        """Run the arbiter's timers. Call this before the timers of the active or passive role."""
        core = self.core
        if self._pending and core.now >= self._asked_at + REPLY_TIMEOUT_S:
            self.on_reply(ArbiterAnswered(self._turn, ArbiterReply.SILENT, core.now))
        if core.role is Role.ACTIVE:
            self._run_active_role_timers()
        elif core.phase not in IN_DOUBT:
            self.leave()

    def leave(self) -> None:
        """Give the arbiter's grant back, because contact is restored or this gateway does not serve."""
        self.reply = None
        self._pending = False
        if self._may_hold_grant:
            self._may_hold_grant = False
            self.core.emit(GiveArbiterGrantBack())

    def _run_active_role_timers(self) -> None:
        core = self.core
        if not self.is_isolated():
            self.leave()
            return
        allowed = self.may_serve()
        if self.reply is ArbiterReply.DENIED and allowed is False:
            core.step_down(
                Sentence("the arbiter chose %(peer)s", peer=core.plan.peer_name),
                Phase.WAITING,
                (core.describe_silence(), *self.describe_reply()),
            )
        elif self.use is ArbiterUse.REQUIRED and core.now >= self._role_confirmation_expires_at():
            self.step_down_for_lack_of_confirmation()

    def step_down_for_lack_of_confirmation(self) -> None:
        """Step down, because neither the peer nor the arbiter has confirmed the role."""
        unproven = Sentence("no confirmation for %(seconds)s s", seconds=f"{self._seconds_since_role_confirmed():.1f}")
        self.core.step_down(
            Sentence("neither %(peer)s nor the arbiter confirmed its role", peer=self.core.plan.peer_name),
            Phase.WAITING,
            (self.core.describe_silence(), unproven, *self.describe_reply()),
        )

    def _seconds_since_role_confirmed(self) -> float:
        return self.core.now - max(self.echoed_at, self.granted_at)

    def _role_confirmation_expires_at(self) -> float:
        return (
            max(self.echoed_at, self.granted_at)
            + self.core.plan.timing.role_confirmation_validity_s
            + self.core.plan.timing.lease_s / 2
        )

    def _is_reply_fresh(self) -> bool:
        return self.core.now - self._reply_at <= self.core.plan.timing.role_confirmation_validity_s

    def _send_request_if_due(self) -> None:
        """Send a request if the last reply is too old, or if an active gateway's grant is due for renewal."""
        core = self.core
        if self.use is ArbiterUse.NONE or self._pending:
            return
        renews = core.role is Role.ACTIVE and core.now >= self._asked_at + core.plan.timing.renew_s
        if renews or self.reply is None or not self._is_reply_fresh():
            self._turn += 1
            self._pending = self._may_hold_grant = True
            self._asked_at = core.now
            core.emit(AskArbiter(self._turn))

    def _log_availability(self) -> None:
        core = self.core
        granted = self.reply is ArbiterReply.GRANTED
        goes_on = granted or self.use is not ArbiterUse.REQUIRED
        core.log_event(
            "arbiter",
            "info" if granted else "warning",
            Sentence("The arbiter answers again") if granted else Sentence("The arbiter has stopped answering"),
            (
                core.describe_silence(),
                Sentence("this gateway stays active")
                if goes_on
                else Sentence("this gateway will soon have to stop serving"),
            ),
        )
