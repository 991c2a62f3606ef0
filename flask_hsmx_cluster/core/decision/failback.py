"""Failback (preemption): the role returns to the preferred gateway once that has been healthy for a delay.

The active gateway runs this timer, and :mod:`.active` hands over when it ends. Throughout the delay the peer must be
heard, healthy, out of maintenance and have every write. A failback that fails or lasts less than a day doubles the
delay (hard case ``reboots``). An operator's failover suspends failback until the role moves again or the setting
changes.
"""

from ..i18n.sentence import Sentence
from . import tables
from .commit_mode import CommitMode
from .guest_ports import GuestPorts
from .model import NEVER, WEB_APP_DOWN, Cause, CauseKind, HandoverReason, Role
from .questions import Questions
from .state import GatewayState

#: A failback has succeeded if the preferred gateway keeps the role this many seconds.
STABLE_PERIOD_S = 24 * 3600.0
#: The failback delay doubles after each failed failback, up to this many seconds.
MAX_DELAY_S = 24 * 3600.0
#: Lasting reasons that block a failback; they are built once, because each heartbeat needs them.
REQUESTED = Sentence("an operator requested the last failover")
IN_MAINTENANCE = Sentence("a gateway is in maintenance")


class Failback:
    """The timer that hands the role back to a preferred peer."""

    def __init__(
        self, state: GatewayState, guest_ports: GuestPorts, commit_mode: CommitMode, questions: Questions
    ) -> None:
        self.state = state
        self.guest_ports = guest_ports
        self.commit_mode = commit_mode
        self.questions = questions
        #: why the agent blocks a failback, such as a renewal of certificates; "" if it does not
        self.blocked = ""
        self.reset(state.start.asked)

    def reset(self, asked: bool = False) -> None:
        """Begin afresh, as after a change of the preferred gateway or of its delay."""
        #: whether an operator made this gateway active
        self.asked = asked
        #: consecutive failbacks that did not last
        self.failed = 0
        self._healthy_since: float | None = None
        self._failed_back_at = -NEVER

    def is_active_although_peer_is_preferred(self) -> bool:
        """Return whether this gateway is active although the peer is preferred."""
        plan = self.state.plan
        return bool(plan.peer) and plan.preferred == plan.peer and self.state.role is Role.ACTIVE

    def delay_s(self) -> float:
        """Return how long the peer must be healthy before a failback, in seconds."""
        delay_s = self.state.plan.preferred_delay_s
        return max(delay_s, min(delay_s * 2.0**self.failed, MAX_DELAY_S))

    def left_s(self) -> float | None:
        """Return how long until the role is handed back, in seconds; None if the timer is not running."""
        if not self.is_active_although_peer_is_preferred() or self._healthy_since is None:
            return None
        return max(0.0, self._healthy_since + self.delay_s() - self.state.now)

    def blocking_reason(self) -> str:
        """Return why the failback timer is not running, or "" if it is running."""
        state = self.state
        peer = self.state.peer
        if self.asked:
            return REQUESTED
        if self.blocked:
            return self.blocked
        if state.maintenance or (peer is not None and peer.maintenance):
            return IN_MAINTENANCE
        if peer is None or state.peer_lost or not state.is_peer_fresh():
            return Sentence("no heartbeats arrive from %(peer)s", peer=state.plan.peer_name)
        if peer.role is not Role.PASSIVE or peer.listening or state.renewed_at is None:
            return Sentence("the roles are still changing")
        if peer.failed_takeover:
            return Sentence("the last failover to %(peer)s did not work", peer=state.plan.peer_name)
        common = self.guest_ports.list_common_faults()
        lost = state.ports_without_peer().union(self.questions.find_ports_with_one_answer(is_own=True))
        unreached = {
            Cause(CauseKind.UNSEEN, state.plan.ports.index(port))
            for port in lost - {state.plan.port_name(cause.port) for cause in common}
        }
        if causes := peer.causes - common or ({WEB_APP_DOWN} if state.is_peer_app_down else unreached):
            return Sentence(
                "%(peer)s is not healthy: %(causes)s",
                peer=state.plan.peer_name,
                causes=tables.describe_health_faults(causes, state.plan),
            )
        if state.plan.data and not (
            self.commit_mode.commits_wait_for_peer() if state.plan.synchronous else self.commit_mode.caught_up
        ):
            return Sentence("%(peer)s has not received all writes yet", peer=state.plan.peer_name)
        return ""

    def step(self, is_handing_over: bool) -> bool:
        """Advance the failback timer with each heartbeat, and return whether to offer the role to the peer now."""
        state = self.state
        if not self.is_active_although_peer_is_preferred() or self.blocking_reason():
            self._healthy_since = None
        elif self._healthy_since is None:
            self._healthy_since = state.now
        elif self.left_s() == 0 and not is_handing_over:
            self._healthy_since = None
            return True
        return False

    def set_blocked(self, why: str) -> None:
        self.blocked = why

    def on_failback_granted(self) -> None:
        """Record the time of a failback."""
        self._failed_back_at = self.state.now

    def on_failback_refused(self) -> None:
        """Count a failback that the peer refused."""
        self.failed += 1

    def on_term_started(self, motive: HandoverReason | None) -> None:
        """Update the failback state when this gateway becomes active.

        :param motive: why the peer handed the role over, or None if this gateway took over by itself.
        """
        self.asked = motive is HandoverReason.REQUEST
        self._healthy_since = None
        lasted_s = self.state.now - self._failed_back_at
        self._failed_back_at = -NEVER
        if lasted_s > STABLE_PERIOD_S:
            self.failed = 0
        elif not self.asked:
            self.failed += 1
