"""Records what was heard on each path (a link for heartbeats) and each port (an interface with a virtual IP).

The passive gateway *probes* the virtual IP by ARP or neighbour discovery. The peer's kernel answers even if its agent
hangs. But a missing answer proves something only on a port that is known to work, and these records tell the cases
apart. :mod:`.port_monitor` and :mod:`.core` fill them in, and :mod:`.passive` reads them before it takes over.
"""

from collections import deque
from dataclasses import dataclass, field
from enum import Enum

from .model import NEVER, Path

#: How many hosts are remembered per port. Each gets address announcements by unicast too.
#: The number is small, because a switch with ARP inspection limits the rate of such frames.
MAX_NEIGHBOURS = 6
#: A network is quiet after this many seconds in which no guest was served or heard.
QUIET_S = 5.0
#: The guests' traffic is observed at this interval, in seconds.
OBSERVATION_S = 1.0
#: A port has traffic if a third host was heard within this many seconds. ARP caches refresh every 30-60 s.
MAX_HOST_AGE_S = 60.0
#: Heartbeats kept per path to estimate packet loss.
LOSS_WINDOW = 50
#: A conflicting MAC is shown this many seconds after it was last seen.
MAX_CONFLICT_AGE_S = 30.0
#: The peer may keep using its former MAC for this many seconds, while it rebuilds its prepared frames.
FORMER_MAC_GRACE_S = 10.0
#: Frames within this many seconds (two probes) of the last probe answer prove nothing about the virtual IP.
#: A port that receives again also needs time for one probe and its answer.
ANSWER_GRACE_S = 1.0
REPROBE_DELAY_S = 0.6
#: A port may have stopped receiving if the virtual IP fell silent there this many seconds before the peer did.
DEAF_PORT_LEAD_S = 1.25
#: Regular probes of the virtual IP that must stay unanswered before it counts as unseen (0.5 s apart).
UNSEEN_PROBES = 3
#: More probes must stay unanswered while the peer's heartbeats still arrive, because the network may only be lossy.
UNSEEN_PROBES_ALIVE = 20


class Reading(Enum):
    """The result of probing the peer's virtual IP on a port."""

    NO_CARRIER = "no_carrier"
    ANSWERED = "answered"
    SILENT = "silent"  #: no answer, on a port that is known to work
    BLIND = "blind"  #: no answer, but this gateway's own port may be to blame


@dataclass(slots=True)
class PathEvidence:
    """Observations on one path."""

    path: Path
    added_at: float
    heard_at: float | None = None
    rtts: deque[float] = field(default_factory=lambda: deque(maxlen=LOSS_WINDOW))
    is_gap_excused: bool = False  #: all paths have been silent since this one's last heartbeat
    excused_s: float = 0.0  #: the total time in which the peer's agent was too busy to send heartbeats
    #: Arrival times of recent heartbeats, minus ``excused_s``, each with the running count of heartbeat intervals.
    beats: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=LOSS_WINDOW))

    def record_message(self, now: float, rtt_s: float | None, every: int, interval_s: float) -> None:
        """Record a message that arrived on this path.

        :param every: the number of heartbeat intervals between regular heartbeats on this path; 0 for other messages.
        """
        self.heard_at = now
        if every:
            if self.is_gap_excused and self.beats:
                self.excused_s = now - self.beats[-1][0] - every * interval_s
            self.is_gap_excused = False
            self.beats.append((now - self.excused_s, every + (self.beats[-1][1] if self.beats else 0)))
        if rtt_s is not None:
            self.rtts.append(rtt_s)

    def silent_s(self, now: float) -> float:
        """Return how long the path has been silent, in seconds; infinite if it was never heard."""
        return float("inf") if self.heard_at is None else now - self.heard_at

    def usual_rtt_s(self) -> float:
        """Return the 80th percentile of the round-trip time, in seconds.

        The maximum would include late answers from a peer that was frozen, and slow a takeover from 60 to 320 ms.
        """
        return sorted(self.rtts)[len(self.rtts) * 4 // 5] if self.rtts else 0.0

    def loss_percent(self, interval_s: float) -> float:
        """Return the share of recent heartbeats that did not arrive."""
        if len(self.beats) < LOSS_WINDOW:
            return 0.0
        (first_at, first) = self.beats[0]
        (last_at, last) = self.beats[-1]
        took = (last_at - first_at) / interval_s
        return max(0.0, 100.0 * (1 - (last - first) / took)) if took > 0 else 0.0


@dataclass(slots=True)
class PortEvidence:
    """Observations on one virtual-IP port."""

    port: str
    carrier: bool = False
    carrier_since: float = 0.0
    #: when the peer last answered for the virtual IP on this port
    answered_at: float | None = None
    #: when the peer last confirmed on this port that it receives our messages
    both_ways_at: float | None = None
    #: when any message of the peer arrived on this port, by Ethernet or UDP
    peer_heard_at: float | None = None
    other_host_at: float | None = None  #: when any host besides the two gateways was last heard
    guest_at: float = -NEVER  #: when a host of a shared network was last heard
    neighbours: deque[bytes] = field(default_factory=lambda: deque(maxlen=MAX_NEIGHBOURS))
    #: the MAC that the peer last named in a signed heartbeat, its previous MAC, and the time of the change
    signed_mac: bytes = b""
    former_mac: bytes = b""
    mac_changed_at: float = float("-inf")
    #: Unknown MACs that used a shared address and may turn out to be the peer's: first time seen and address, by MAC.
    unknown_macs: dict[bytes, tuple[float, str]] = field(default_factory=dict)
    conflict_at: float | None = None  #: when a foreign device last used the virtual IP
    conflict_mac: bytes = b""
    conflict_announced_at: float = float("-inf")
    #: probes sent since the peer last answered
    unanswered: int = 0
    #: The regular probes have found the virtual IP silent. Only an answer ends that, not a reset of the count.
    was_silent: bool = False
    #: when another host was first heard after the virtual IP fell silent here
    heard_since: float | None = None
    #: when a probe last failed to be sent
    probe_unsent_at: float = float("-inf")

    def set_carrier(self, up: bool, now: float) -> None:
        """Record the carrier. A port that has just come up provides no evidence yet."""
        if up != self.carrier:
            self.carrier = up
            self.carrier_since = now
            self.heard_since = None

    def record_unsent_probe(self, now: float) -> None:
        """Do not count the last probe: it was not sent."""
        self.probe_unsent_at = now
        self.unanswered = max(0, self.unanswered - 1)

    def reset_probe_count(self) -> None:
        """Discard the unanswered probes so far."""
        self.unanswered = 0
        self.heard_since = None

    def answered(self, now: float) -> None:
        self.answered_at = now
        self.was_silent = False
        self.reset_probe_count()

    def forget_peer(self) -> None:
        """Discard the evidence about a former peer. Carrier, other hosts and conflicts are kept."""
        self.answered_at = self.both_ways_at = self.peer_heard_at = None
        self.unanswered = 0
        self.signed_mac = self.former_mac = b""

    def record_signed_mac(self, mac: bytes, now: float) -> None:
        """Record the MAC that the peer reports in signed heartbeats, and clear address conflicts blamed on that MAC."""
        if mac != self.signed_mac:
            self.former_mac = self.signed_mac
            self.signed_mac = mac
            self.mac_changed_at = now
        self.unknown_macs.pop(mac, None)
        if mac == self.conflict_mac:
            self.conflict_at = None

    def is_former_peer_mac(self, mac: bytes, now: float) -> bool:
        """Return whether the peer had this MAC until a moment ago."""
        return bool(mac) and mac == self.former_mac and now - self.mac_changed_at < FORMER_MAC_GRACE_S

    def record_other_host(self, mac: bytes, is_guest: bool, now: float) -> None:
        """Record a frame from a host other than the two gateways."""
        self.other_host_at = now
        if is_guest:
            self.guest_at = now
        if mac not in self.neighbours:
            self.neighbours.append(mac)
        self.record_traffic(now)

    def hears_other_hosts(self, now: float) -> bool:
        """Return whether hosts other than the gateways were heard on this port recently, since its carrier came up."""
        at = self.other_host_at
        return at is not None and at >= self.carrier_since and now - at <= MAX_HOST_AGE_S

    def hears_peer(self, now: float, within_s: float) -> bool:
        return self.peer_heard_at is not None and now - self.peer_heard_at < within_s

    def record_traffic(self, now: float) -> None:
        """Record that this port receives frames."""
        if self.heard_since is None and (self.answered_at is None or now > self.answered_at + ANSWER_GRACE_S):
            self.heard_since = now

    def is_address_silent(self, hears_peer: bool) -> bool:
        """Return whether the virtual IP has stopped answering (hard case ``dead_lan``)."""
        return self.unanswered > (UNSEEN_PROBES_ALIVE if hears_peer else UNSEEN_PROBES)

    def hears_guests_since_silence(self, now: float) -> bool:
        """Return whether guests are heard here although the virtual IP is silent, which points to the peer's port.

        The virtual IP must have been probed again since this port was seen to receive. The last guest must be more
        recent than :data:`QUIET_S`, so that a broadcast which both gateways hear raises no suspicion.
        """
        since = self.heard_since
        return since is not None and now - since >= REPROBE_DELAY_S and self.guest_at >= max(since, now - QUIET_S + 1)

    def is_silence_evidence(self, cold_start: bool) -> bool:
        """Return whether silence on this port proves that the peer is gone (hard case ``blind_port``).

        :param cold_start: whether this agent has never heard the peer as the active gateway.
        """
        if not self.carrier:
            return False
        proofs = (self.answered_at, self.both_ways_at, self.other_host_at if cold_start else None)
        return any(at is not None and at >= self.carrier_since for at in proofs)

    def may_be_deaf(self, peer_at: float) -> bool:
        """Return whether this port may have stopped receiving frames.

        That is suspected if the virtual IP fell silent here before the peer did, and no other host was heard since.

        :param peer_at: when the peer was heard last, on any path.
        """
        latest = max(self.answered_at or float("-inf"), self.peer_heard_at or float("-inf"))
        return self.heard_since is None and peer_at - latest > DEAF_PORT_LEAD_S

    def reading(self, since: float, cold_start: bool, peer_at: float | None = None) -> Reading:
        """Return the probe result of this port, from the answers since ``since``.

        :param peer_at: when the peer was last heard, or None if it never was.
        """
        if not self.carrier:
            return Reading.NO_CARRIER
        if self.answered_at is not None and self.answered_at >= since:
            return Reading.ANSWERED
        if not self.is_silence_evidence(cold_start) or self.probe_unsent_at >= since:
            return Reading.BLIND
        deaf = not cold_start and peer_at is not None and self.may_be_deaf(peer_at)
        return Reading.BLIND if deaf else Reading.SILENT

    def conflict(self, now: float) -> bool:
        """Return whether a MAC of neither gateway used the virtual IP lately."""
        return self.conflict_at is not None and now - self.conflict_at <= MAX_CONFLICT_AGE_S
