"""The optional arbiter: a gateway that does not hear its peer asks it for permission to serve.

Gateways that hear each other never ask. :mod:`.tables` interprets the replies; docs/guarantees.md has the limits.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..sentence import Sentence
from . import tables
from .events import ArbiterAnswered, AskArbiter, LeaveArbiter
from .model import NEVER, RENEWAL_LATE_S, ArbiterReply, ArbiterUse, MessageType, Phase, Role

if TYPE_CHECKING:
    from .core import Core

#: An answer is waited for at most this long, s.
MAX_ANSWER_S = 1.0
#: The active gateway asks after this much silence following the loss of a direct cable, s. The passive gateway probes
#: first, so it asks later.
CARRIER_S = 0.015
#: Minimum gap between two probe rounds of the peer, s. A round that lasts ``UNHEARD_S`` was not answered.
ROUND_S = 0.1
UNHEARD_S = 0.011
#: The phases in which a passive gateway may need the arbiter.
IN_DOUBT = (Phase.SUSPECTING, Phase.HOLDING, Phase.WAITING)


class Arbiter:
    """Requests to the arbiter and their replies. The core runs its timers only if an arbiter is used."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self.word: ArbiterReply | None = None  #: the last reply since contact with the peer was lost
        self.granted_at = -NEVER  #: send time of the last granted request
        self.echoed_at = -NEVER  #: send time of the last message that the peer echoed
        self._word_at = self._asked_at = self._carrier_at = -NEVER
        self._round_at = self._probed_at = -NEVER  #: first and last probe of the peer's last probe round
        self._turn = 0
        self._open = False  #: a request is pending
        self._used = False  #: the arbiter may hold a grant for this gateway
        self.use = ArbiterUse.NONE  #: set with each plan; NONE in a cluster of one

    def deadline(self) -> float:
        """Return when the next request, its timeout, or stepping down without a proof is due."""
        core = self.core
        answer = self._asked_at + MAX_ANSWER_S if self._open else NEVER
        if core.role is not Role.ACTIVE:
            return answer
        if not self.alone():
            assert core.peer_at is not None
            carrier = self._carrier_at + CARRIER_S if self._carrier_at > core.peer_at else NEVER
            return min(carrier, core.peer_at + core.plan.timing.suspect_s)
        ask = NEVER if self._open else self._asked_at + core.plan.timing.renew_s
        return min(answer, ask, self._unproven_at() if self.use is ArbiterUse.REQUIRED else NEVER)

    # Used by the roles - -------------------------------------------------------------------------------------

    def consents(self) -> bool | None:
        """Return whether this gateway may serve although it does not hear the peer; None: it is being asked.

        A passive gateway asks only once it may claim. Otherwise one missed heartbeat could depose a healthy peer.
        """
        if self.core.role is Role.PASSIVE and self.core.now < self.not_before():
            return False
        self._ask_if_due()
        return self.verdict()

    def verdict(self) -> bool | None:
        """Like :meth:`consents`, but without sending a request."""
        if self.use is ArbiterUse.NONE:
            return True
        if self.word is None or not self._fresh():
            return None
        return tables.may_serve_alone(self.word, self.use is ArbiterUse.REQUIRED)

    def not_before(self) -> float:
        """Return when a passive gateway may claim at the earliest where the arbiter is required, boot time in s.

        An isolated active peer has released its addresses by then. Its last proof predates our last contact with it, or
        this agent's start. A restarting peer keeps them for the time that it announced.
        """
        core = self.core
        if self.use is not ArbiterUse.REQUIRED:
            return -NEVER
        given_up = max(core.peer_at or core.began, core.began) + core.plan.timing.give_up_s
        return max(given_up, core.restart.peer_until + core.restart.peer_grace_s())

    def alone(self) -> bool:
        """Return whether two-way contact with the peer is in doubt."""
        core, timing = self.core, self.core.plan.timing
        if core.peer_at is None or not core.peer_fresh():
            return True
        cut = self._carrier_at > core.peer_at and core.now >= self._carrier_at + CARRIER_S
        unheard = self.echoed_at < self._round_at < self._probed_at - UNHEARD_S
        return cut or unheard or core.now - self.echoed_at > timing.proof_s / 2

    def settled(self) -> bool:
        """Return whether this gateway can expect to stay active, so that commits may become asynchronous."""
        return self.use is ArbiterUse.NONE or not self.alone() or self.verdict() is True

    def proven(self) -> bool:
        """Return whether the addresses may be renewed: where it is required, only with a recent proof."""
        return self.use is not ArbiterUse.REQUIRED or self._unproven_s() <= self.core.plan.timing.proof_s

    def outlived(self) -> bool:
        """Return whether the last renewal was so late that the addresses could outlast the peer's wait."""
        late_s = self._unproven_s() - self.core.plan.timing.proof_s
        return self.use is ArbiterUse.REQUIRED and late_s > RENEWAL_LATE_S

    def in_words(self) -> tuple[str, ...]:
        """Return the last reply as evidence for the event log."""
        if self.use is ArbiterUse.NONE or self.word is None:
            return ()
        return (tables.reply_in_words(self.word, self.core.plan.peer_name),)

    # Events ------ ------------------------------------------------------------------------------------------

    def answered(self, event: ArbiterAnswered) -> None:
        core = self.core
        if not self._open or event.turn != self._turn:
            return  # reply to an earlier request
        self._open = False
        before, self.word, self._word_at = self.word, event.word, core.now
        if event.word is ArbiterReply.GRANTED:
            self.granted_at = self._word_at = event.at
        if core.role is Role.PASSIVE:
            core.passive.arbiter_answered()
        elif before not in (None, event.word) and event.word is not ArbiterReply.DENIED:
            self._note()

    def heard(self, kind: MessageType, echo_at: float | None) -> None:
        """Record a message of the peer. ``echo_at`` is the send time of the message that it echoes."""
        if kind is MessageType.PROBE:
            if self.core.now - self._probed_at > ROUND_S:
                self._round_at = self.core.now
            self._probed_at = self.core.now
        if echo_at is not None:
            self.echoed_at = max(self.echoed_at, echo_at)

    def forget_peer(self) -> None:
        """Count a change of peer as a proof: the new peer knows no other term."""
        self.echoed_at = self.core.now

    def carrier_lost(self) -> None:
        """The carrier of a direct cable has gone: the peer's probe round begins now."""
        self._carrier_at = self.core.now

    # Timers -------------------------------------------------------------------------------------------------

    def step(self) -> None:
        """Do what is due, before the roles do."""
        core = self.core
        if self._open and core.now >= self._asked_at + MAX_ANSWER_S:
            self.answered(ArbiterAnswered(self._turn, ArbiterReply.SILENT, core.now))
        if core.role is Role.ACTIVE:
            self._step_active()
        elif core.phase not in IN_DOUBT:
            self.leave()

    def leave(self) -> None:
        """Return the grant: contact is back, or this gateway does not serve."""
        self.word, self._open = None, False
        if self._used:
            self._used = False
            self.core.do(LeaveArbiter())

    def _step_active(self) -> None:
        core = self.core
        if not self.alone():
            self.leave()
            return
        allowed = self.consents()
        if self.word is ArbiterReply.DENIED and allowed is False:
            core.step_down(
                Sentence("the arbiter chose %(peer)s", peer=core.plan.peer_name),
                Phase.WAITING,
                (core.silence_words(), *self.in_words()),
            )
        elif self.use is ArbiterUse.REQUIRED and core.now >= self._unproven_at():
            self.give_up()

    def give_up(self) -> None:
        """Stop serving for want of a proof."""
        unproven = Sentence("no confirmation for %(seconds)s s", seconds=f"{self._unproven_s():.1f}")
        self.core.step_down(
            Sentence("neither %(peer)s nor the arbiter confirmed its role", peer=self.core.plan.peer_name),
            Phase.WAITING,
            (self.core.silence_words(), unproven, *self.in_words()),
        )

    def _unproven_s(self) -> float:
        return self.core.now - self._proven_at()

    def _proven_at(self) -> float:
        return max(self.echoed_at, self.granted_at)

    def _unproven_at(self) -> float:
        return self._proven_at() + self.core.plan.timing.proof_s + self.core.plan.timing.lease_s / 2

    def _fresh(self) -> bool:
        return self.core.now - self._word_at <= self.core.plan.timing.proof_s

    def _ask_if_due(self) -> None:
        """A passive gateway asks again when the last answer is old, an active one renews what it was granted."""
        core = self.core
        if self.use is ArbiterUse.NONE or self._open:
            return
        renews = core.role is Role.ACTIVE and core.now >= self._asked_at + core.plan.timing.renew_s
        if renews or self.word is None or not self._fresh():
            self._turn += 1
            self._open = self._used = True
            self._asked_at = core.now
            core.do(AskArbiter(self._turn))

    def _note(self) -> None:
        core = self.core
        granted = self.word is ArbiterReply.GRANTED
        goes_on = granted or self.use is not ArbiterUse.REQUIRED
        core.note(
            "arbiter",
            "info" if granted else "warning",
            Sentence("The arbiter answers again") if granted else Sentence("The arbiter has stopped answering"),
            (
                core.silence_words(),
                Sentence("this gateway stays active")
                if goes_on
                else Sentence("this gateway will soon have to stop serving"),
            ),
        )
