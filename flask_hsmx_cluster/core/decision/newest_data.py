"""The newest data wins: writes wait for a peer that may know more, and the role goes to a peer that does.

Each gateway remembers how it last served, and sends that as its :class:`.Position`. The position only says who claims
first and whose writes wait. A passive gateway then compares the data itself, and reports :class:`.DataCompared`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..i18n.sentence import Sentence
from .model import NEVER, HandoverReason, Heartbeat, MessageType, Phase, Position, Role

if TYPE_CHECKING:
    from .core import Core

#: A handover to the gateway with the newer data is tried at most once in this many seconds.
RETRY_INTERVAL_S = 10.0


class NewestData:
    """Orders this gateway's data and the peer's."""

    def __init__(self, core: Core) -> None:
        self.core = core
        #: how this gateway last served; None if it has followed the peer since
        self.served = core.start.served
        self._is_newer = False
        #: since its start, this gateway has neither accepted writes nor had all of the peer's
        self._is_starting = not core.start.claim and (core.start.adopt is None or core.start.writes_waited)
        self._has_followed = False
        self._offered_at = -NEVER

    @property
    def position(self) -> Position:
        if self._is_newer:
            return Position.NEWER
        return self.served or (Position.BEHIND if self.core.behind else Position.IN_STEP)

    def wait_ends_at(self) -> float:
        """Return until when a gateway that has just started waits for its peer, in seconds on the boot clock."""
        return self.core.passive.boot_until + self.core.plan.timing.stale_wait_s

    def writes_wait(self) -> bool:
        """Return whether this gateway is active, but keeps its database read-only for a peer that may know more."""
        return self._is_starting and self.core.role is Role.ACTIVE

    def is_standby_starting_alone(self) -> bool:
        """Return whether this former standby needs proof that its ports pass frames before it claims."""
        core = self.core
        return self._is_starting and self.served is None and core.peer is None and core.now < self.wait_ends_at()

    def is_peer_newer(self) -> bool:
        """Return whether the peer has writes that this gateway lacks, and this gateway has accepted none."""
        core = self.core
        return core.peer is not None and core.peer.position == Position.NEWER and core.is_peer_shown_as_reachable()

    def _may_peer_know_more(self) -> bool:
        core = self.core
        if not core.plan.data or not core.plan.peer:
            return False
        if core.peer is None or (core.peer.role is Role.ACTIVE and core.behind):
            return self.position < Position.ALONE
        return core.peer.position >= min(max(self.position, Position.SERVED), Position.ALONE)

    def on_claim(self) -> None:
        """Start a term. No write waits after a failover, except after one for a guess, such as a late switch port."""
        self._is_newer = False
        if self._has_followed and not self.core.faults.began_in_doubt():
            self._is_starting = False
        self._update_own_position()

    def on_active_peer(self, beat: Heartbeat) -> None:
        """Record a message of the active gateway on the passive one."""
        core = self.core
        if beat.synchronous:
            self.on_data_compared(False)
            self._is_starting = False
        self._has_followed |= core.phase is not Phase.LISTENING
        was_behind = core.behind
        core.behind = core.plan.data and not beat.synchronous and not self._is_newer
        if core.behind and not was_behind:
            core.send(MessageType.BEAT)  # the peer's commits wait for this acknowledgement

    def on_data_compared(self, newer: bool | None) -> None:
        if self.core.role is Role.PASSIVE:
            self._is_newer = newer is True
            if newer is False:
                self.served = None

    def step(self) -> None:
        """On the active gateway, with each heartbeat: end the wait, and hand the role to a peer with newer data."""
        core = self.core
        if core.active.handover is not None or core.renewed_at is None:
            return
        self._update_own_position()
        if self.is_peer_newer() and core.now - self._offered_at >= RETRY_INTERVAL_S and self._can_peer_serve():
            self._offered_at = core.now
            core.active.begin_handover(HandoverReason.DATA, forced=True)  # the peer has nothing to confirm

    def _update_own_position(self) -> None:
        core = self.core
        if self._is_starting:
            in_doubt = self._may_peer_know_more()
            if in_doubt and core.now < self.wait_ends_at():
                return
            self._end_wait(in_doubt)
        commits_wait = core.plan.data and core.plan.synchronous
        if core.data.commits_wait_for_peer() if commits_wait else core.is_peer_shown_as_reachable():
            self.served = Position.SERVED
        else:
            self.served = Position.OVERRULING if core.behind else Position.ALONE

    def _end_wait(self, in_doubt: bool) -> None:
        core = self.core
        self._is_starting = False
        if in_doubt or core.peer is not None:
            core.behind = in_doubt
        if core.renewed_at is not None:
            core.active.next_renew = core.now  # a renewal makes the database writable

    def end_wait_on_request(self, by: str) -> None:
        """Accept writes now, because an operator has asked for it."""
        core = self.core
        self._end_wait(in_doubt=True)
        core.log_event(
            "data_wait_ended",
            "warning",
            Sentence("%(by)s ended the wait for the data of %(peer)s", by=by, peer=core.plan.peer_name),
        )

    def _can_peer_serve(self) -> bool:
        """Return whether guests lose nothing if the peer gets the role."""
        core = self.core
        peer = core.peer
        if peer is None or peer.role is Role.ACTIVE or peer.listening or peer.maintenance or peer.failed_takeover:
            return False
        if core.faults.began_in_doubt() and not self.writes_wait():
            return False
        is_blocked = any(  # a switch port passes nothing for a while after its carrier has come up
            port.hears_other_hosts(core.now) and not (report.strangers or report.answered or report.peer_seen)
            for port, report in zip(core.ports.values(), core.peer_ports(), strict=False)
        )
        return (
            peer.causes <= core.health.causes
            and not (is_blocked or core.lan.ports_without_peer())
            and core.faults.check_damping.allows(core.now)
        )

    def forget_peer(self) -> None:
        self._is_newer = self._is_starting = False
