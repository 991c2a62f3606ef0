"""Keeps a passive gateway from taking a paused peer for a dead one.

A virtual machine may stand still for a moment, as during a snapshot. Once the peer has come back from such a *stall*,
:mod:`.passive` waits out a silence of that length before it takes over.
"""

from ..i18n.sentence import Sentence
from .model import NEVER, Heartbeat, Role
from .state import GatewayState

#: The silence required before a takeover is the longest observed stall times this factor.
STALL_MARGIN = 1.25
#: A stall of the peer is remembered for this many seconds.
#: A short cut of all cables looks like a stall, and must not slow failovers forever.
MAX_STALL_AGE_S = 3600.0
#: Announced settings arrive within this many seconds. The peer has 12 s to apply a change.
SETTINGS_TIMEOUT_S = 15.0


class StallTracker:
    """Lengthens the silence required before a takeover while the peer may be stalled or may use other addresses.

    A machine has stalled only if its kernel was silent too. The kernel of a busy machine still answers probes.
    """

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self.longest_s = 0.0  #: the longest recent stall of the peer
        self.at = -NEVER  #: when the last stall was seen, in seconds on the boot clock
        self._expects_settings_until = -NEVER
        self.alive_at = -NEVER  #: when the peer's agent or kernel was last heard
        self._probes = 0  #: probes sent since then
        self._silent_s = 0.0  #: the longest silence of the whole machine since its last heartbeat

    def required_silence_before_takeover_s(self) -> float:
        """Return the minimum silence before a claim: longer than any stall seen (hard case ``stalls``).

        It is a whole lease if the peer may have other addresses, because probes prove nothing then.
        """
        state = self.state
        if state.now - self.at > MAX_STALL_AGE_S:
            self.longest_s = 0.0
        if state.now < self._expects_settings_until or (
            state.peer and state.peer.revision not in state.compatible_revisions
        ):
            return state.plan.timing.lease_s
        return min(self.longest_s * STALL_MARGIN, state.plan.timing.lease_s)

    def expect_settings(self) -> None:
        """Require a longer silence before a takeover, because the peer is about to change its addresses."""
        self._expects_settings_until = self.state.now + SETTINGS_TIMEOUT_S

    def on_settings_applied(self) -> None:
        """Return to the normal silence before a takeover, because this gateway now probes the new addresses too."""
        self._expects_settings_until = -NEVER

    def on_probe_sent(self) -> None:
        self._probes += 1

    def on_sign_of_life(self) -> None:
        """Measure the silence that has just ended. After a pause, the kernel answers before the agent does."""
        state = self.state
        unanswered = max((port.unanswered for port in state.ports.values() if port.carrier), default=0)
        if self._probes and min(self._probes, unanswered) >= state.required_probes():
            self._silent_s = max(self._silent_s, state.now - self.alive_at)
        self.alive_at = state.now
        self._probes = 0

    def on_heartbeat(self, beat: Heartbeat) -> None:
        """Record a silence as a stall once a signed message shows that the peer is still active in the same term."""
        state = self.state
        self.on_sign_of_life()
        silent_s = self._silent_s
        self._silent_s = 0.0
        still_active = state.peer is not None and beat.role is Role.ACTIVE and beat.term == state.peer.term
        if still_active and state.plan.timing.suspect_s < silent_s < state.plan.timing.lease_s:
            self.at = state.now
            if silent_s > self.longest_s:
                self.longest_s = silent_s
                state.log_event(
                    "stall",
                    "warning",
                    Sentence(
                        "%(peer)s's machine stalled for %(ms)s ms",
                        peer=state.plan.peer_name,
                        ms=f"{silent_s * 1000:.0f}",
                    ),
                    (
                        Sentence(
                            "a takeover now requires %(ms)s ms without heartbeats",
                            ms=f"{self.required_silence_before_takeover_s() * 1000:.0f}",
                        ),
                    ),
                )
