"""Keeps an active gateway that has stood still from taking its own silence for the peer's.

The peer may have taken over meanwhile, and may have confirmed writes. So the role is *in doubt* until a passive
peer has answered a message from after the stall. Meanwhile, :mod:`.commit_mode` does not hurry to confirm
writes alone, and :mod:`.active` gives way in a split-brain. A gateway that has confirmed writes alone has no such
doubt: it has data that the peer lacks, and the usual rules weigh that.
"""

from .events import HeartbeatReceived
from .model import NEVER, MessageType, Role
from .state import GatewayState


class OwnStall:
    """Whether the peer may have taken over while this gateway stood still."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self.is_role_in_doubt = False
        self.has_peer_answered = False  #: it has heard this gateway since the stall, so its message is no queued one
        self.resumed_at = -NEVER  #: when the last stall ended

    def check(self, heartbeat_due_at: float) -> None:
        """Ask the peer for an answer if the next heartbeat is so late that the peer suspects a failure."""
        state, timing = self.state, self.state.plan.timing
        if state.now - max(heartbeat_due_at, self.resumed_at) > timing.suspect_s - timing.interval_s:
            self.is_role_in_doubt = True
            self.has_peer_answered = False
            self.resumed_at = state.now
            state.send(MessageType.PROBE)

    def on_heartbeat(self, event: HeartbeatReceived) -> None:
        if event.echo_at is not None and event.echo_at >= self.resumed_at:
            self.has_peer_answered = True
            self.is_role_in_doubt &= event.beat.role is Role.ACTIVE
