"""When the active gateway *announces* its addresses: it tells the network which MAC has them.

Nobody confirms an announcement, and a guest who misses it keeps sending to the former gateway. So each takeover's
announcement is *repeated* twice soon, and then at the refresh interval.

A switch that pauses or restarts can move the role and swallow all of these. Spanning tree may then block a trunk for
50 s more. So there are also *follow-ups* for a minute: after a takeover, and after a sign that the switch is back.
"""

from .events import Announce, Carrier
from .evidence import PathEvidence
from .model import NEVER, Heartbeat
from .state import GatewayState

#: Neighbours ignore a changed MAC for 1 s (the ARP lock time). A follow-up keeps this distance from the schedule's
#: other rounds, so that a flapping link floods no switch (hard case ``announcements``).
SPACING_S = 1.1
#: The seconds from the first announcement to each repeat, and to each follow-up.
REPEAT_DELAYS_S = (SPACING_S, 5.0)
FOLLOW_UP_DELAYS_S = (SPACING_S, *range(5, 61, 5))
#: A peer that was silent for longer, in seconds, may have served, and have forgotten that term at a reboot.
BRIEF_SILENCE_S = 10.0


class Announcements:
    """The schedule of repeats and follow-ups. It is empty while this gateway has no addresses."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self._repeats: list[float] = []
        self._follow_ups: list[float] = []
        self._last_at = -NEVER
        self._moved_at = -NEVER  #: the last time at which guests may have learned the peer's MAC

    def announce(self, again: bool = False) -> None:
        """Announce the addresses at once."""
        self._last_at = self.state.now
        self.state.emit(Announce(again))

    def begin(self) -> None:
        """Schedule what follows the announcement that this gateway is making as the only active one."""
        now = self._moved_at = self._last_at = self.state.now
        self._repeats = [now + delay for delay in REPEAT_DELAYS_S]
        self._follow_ups = [now + delay for delay in FOLLOW_UP_DELAYS_S]

    def stop(self) -> None:
        self._repeats = []
        self._follow_ups = []

    def on_link_back(self, link: PathEvidence) -> None:
        """Begin the follow-ups anew if the link has been silent since the addresses moved, and so has a port.

        That is the link's own port, or a guest port. A port with heartbeats has passed the announcements too, and a
        loose cable changes no MAC. The first follow-up waits for a heartbeat, so that a split-brain is resolved first.
        """
        state = self.state
        moved_s = state.now - self._moved_at
        ports = (port for name, port in state.ports.items() if name == link.path.port or name not in state.uplinks)
        is_first_return = link.silent_s(state.now) >= moved_s
        if is_first_return and any(port.carrier and not port.hears_peer(state.now, moved_s) for port in ports):
            self._follow_up(min(state.plan.timing.pace_s, SPACING_S))

    def on_peer_back(self, beat: Heartbeat) -> None:
        """Announce if the peer may have served during its silence. Call this before the state records its message."""
        state = self.state
        is_brief = state.peer_at is not None and state.now - state.peer_at <= BRIEF_SILENCE_S
        if not (is_brief and state.peer and beat.term <= state.peer.term):
            self._moved_at = state.now
            self.announce()
            self._follow_up()

    def on_carrier(self, event: Carrier) -> None:
        """Announce at once if a port's carrier is back, before the port's evidence records that.

        Follow-ups begin too: the peer may be dead, and then no heartbeat shows when frames pass.
        """
        port = self.state.ports.get(event.port)
        if port and event.up and not port.carrier and self.state.is_active():
            self.announce()
            self._follow_up()

    def _follow_up(self, *first_delays_s: float) -> None:
        if self._repeats:
            self._follow_ups = [self.state.now + delay for delay in (*first_delays_s, *FOLLOW_UP_DELAYS_S)]

    def deadline(self, is_handing_over: bool) -> float:
        """Return when the next announcement is due, in seconds on the boot clock. Follow-ups wait for a handover."""
        repeat_at = self._repeats[0] if self._repeats else NEVER
        if is_handing_over or not self._follow_ups:
            return repeat_at
        follow_up_at = max(self._follow_ups[0], self._last_at + SPACING_S)
        return follow_up_at if follow_up_at + SPACING_S <= repeat_at else repeat_at

    def step(self, is_handing_over: bool) -> None:
        """Send the announcement that is due. A repeat also stands for the follow-ups that have waited for it."""
        now = self.state.now
        if now < self.deadline(is_handing_over):
            return
        self._follow_ups = [at for at in self._follow_ups if at > now]
        if now >= self._repeats[0]:
            self._repeats = self._repeats[1:] or [now + self.state.plan.timing.refresh_s]
        self.announce(again=True)
