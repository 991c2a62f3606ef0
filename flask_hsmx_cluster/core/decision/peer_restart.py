"""Tracks an announced restart of the peer's agent, during which its silence is no failure.

The peer first sends a restart offer, and then a shutdown notice. Both say how long it will be away.
:mod:`.graceful_restart` has the whole procedure.
"""

from .model import MAX_RESTART_S, NEVER, HandoverReason, Heartbeat, MessageType, grace_s
from .state import GatewayState

#: The longest time between a restart offer and its shutdown notice, in seconds.
#: A peer that misses the notice waits this much longer.
OFFER_MARGIN_S = 2.0


def reported_lease_s(beat: Heartbeat) -> float:
    """Return the remaining lease that the peer reports, capped at the longest possible lease, in seconds."""
    return min(beat.lease_left_ms / 1000, MAX_RESTART_S + OFFER_MARGIN_S)


class PeerRestart:
    """How long the peer's agent may stay away."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self.until = -NEVER  #: when the agent must be back, in seconds on the boot clock
        self._announced_at = -NEVER
        self._has_left = False  #: its shutdown notice has arrived

    def on_heartbeat(self, beat: Heartbeat) -> None:
        state = self.state
        restarts = beat.motive is HandoverReason.RESTART
        if restarts and beat.kind in (MessageType.OFFER, MessageType.BYE):
            self.until = state.now + reported_lease_s(beat)
            self._announced_at = state.now
            self._has_left = beat.kind is MessageType.BYE
        elif (
            beat.kind is MessageType.BEAT
            and not (restarts or beat.listening)
            # An early heartbeat may predate the restart, but one with a lease after the notice is from the new agent.
            and (state.now - self._announced_at > OFFER_MARGIN_S or (self._has_left and beat.lease_left_ms > 0))
        ):
            self.until = -NEVER  # the restart was aborted, or is over

    def is_under_way(self) -> bool:
        """Return whether the peer's agent is being restarted, and has time left."""
        return self.state.now < self.until

    def lease_expiry_margin_s(self) -> float:
        """Return how many seconds the peer's addresses can outlast their lease. A restart increases this margin."""
        extended_s = self.until - self._announced_at if self.until > -NEVER else 0.0
        return grace_s(max(self.state.plan.timing.lease_s, extended_s))

    def forget_peer(self) -> None:
        self.until = -NEVER
