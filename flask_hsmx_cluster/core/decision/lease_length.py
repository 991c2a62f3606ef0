"""How long the active gateway leases its addresses.

The lease is short, so that the peer can soon take over from a dead agent. A *lone* gateway has no peer that waits for
that, and a short lease would only cut guests off while its agent restarts. So its lease is as long as a restart may be.
The write lease always stays short.
"""

from .model import MAX_RESTART_S, ArbiterUse
from .state import GatewayState

#: After this many leases of silence, a peer that still ran would have taken over.
LONE_AFTER_LEASES = 3


class LeaseLength:
    """Measures for how long this agent has listened to the peer's silence."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self._silent_since = state.began

    def on_heartbeat(self) -> None:
        self._silent_since = self.state.now

    def on_stall(self, gap_s: float) -> None:
        """Leave out the time in which this agent didn't listen."""
        self._silent_since = min(self.state.now, self._silent_since + gap_s)

    def choose_s(self) -> float:
        """Return the length of the next lease, in seconds."""
        state = self.state
        ordinary_s = state.plan.timing.lease_s
        if state.plan.arbiter is not ArbiterUse.NONE:  # its permission outlasts only an ordinary lease
            return ordinary_s
        if state.now - self._silent_since > LONE_AFTER_LEASES * ordinary_s:
            return MAX_RESTART_S
        if state.peer_at is None and state.term == state.start.adopt:  # keep the rest, for a second restart
            return max(ordinary_s, int(state.start.adopt_until - state.now))
        return ordinary_s
