"""What an active gateway does when its passive peer has the newer data, as :mod:`.newest_data` has found.

It hands the role back if the peer can serve guests. Otherwise it keeps the role, and fetches the missing rows.
"""

from .comparison import HealthComparison
from .evidence import QUIET_S
from .failover_history import FailoverHistory
from .model import NEVER, Role
from .newest_data import NewestData
from .state import GatewayState

#: A handover to the gateway with the newer data is tried at most once in this many seconds.
RETRY_INTERVAL_S = 10.0
#: If the peer has not compared the data after this many seconds, the positions in the heartbeats alone decide.
COMPARISON_TIMEOUT_S = 35.0


class Handback:
    """Chooses between moving the role to the data, and moving the data to the role."""

    def __init__(
        self, state: GatewayState, comparison: HealthComparison, history: FailoverHistory, newest: NewestData
    ) -> None:
        self.state = state
        self.comparison = comparison
        self.history = history
        self.newest = newest
        self._offered_at = -NEVER

    def is_due(self) -> bool:
        """Return whether to offer the role to the peer now."""
        state, newest = self.state, self.newest
        if state.peer and state.peer.synchronous and not newest.writes_wait():
            return False  # the peer's rows have arrived, and it would not get the writes accepted here since
        is_presumed_newer = newest.awaits_peer() and newest.can_peer_deliver() and not self._can_peer_compare_data()
        may_retry = state.now - self._offered_at >= RETRY_INTERVAL_S
        return (newest.is_peer_newer() or is_presumed_newer) and may_retry and self.can_peer_serve()

    def on_offered(self) -> None:
        self._offered_at = self.state.now

    def may_fetch(self) -> bool:
        """Return whether this active gateway replicates from the passive one, which cannot take the role back."""
        peer = self.state.peer
        if peer is None or peer.listening or not self.newest.writes_wait():
            return False
        return self.newest.is_peer_newer() and self.newest.can_peer_deliver() and not self.can_peer_serve()

    def can_peer_serve(self) -> bool:
        """Return whether guests lose nothing if the peer gets the role."""
        state = self.state
        peer = state.peer
        if peer is None or peer.role is Role.ACTIVE or peer.listening or peer.maintenance or peer.failed_takeover:
            return False
        if self.comparison.is_peer_port_blocked():
            return False
        # After a few seconds the networks in use are known, and a quick fetch would be over.
        # From then on, a peer with a minor fault is better than a read-only gateway.
        if self.newest.writes_wait() and state.now - state.since >= QUIET_S:
            return self.comparison.is_peer_better_than_read_only(peer)
        return (
            peer.causes <= state.health.causes
            and not (state.origin.is_trial_or_rollback or state.ports_without_peer())
            and self.history.check_damping.allows(state.now)
        )

    def _can_peer_compare_data(self) -> bool:
        state = self.state
        is_overdue = state.now >= max(state.since, state.contact_since) + COMPARISON_TIMEOUT_S
        return state.has_data_link() and not is_overdue and not self.newest.lacks_copy
