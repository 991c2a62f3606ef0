"""Evidence: what was heard on each path and port, and from each neighbour."""

from __future__ import annotations

from collections import OrderedDict, deque
from dataclasses import dataclass, field
from enum import Enum

from .model import NEVER, Path

#: The number of MACs remembered per port, which is enough for a large hotel.
MAX_NEIGHBOURS = 8192
#: Neighbours are learned during this many seconds of contact with the peer. ARP caches refresh every 30-60 s.
LEARNING_PERIOD_S = 60.0
#: A frame that is read up to this many seconds before a peer's message may really have arrived after it.
MAX_READ_DELAY_S = 0.5
#: If a neighbour is still heard this many seconds after the peer's last message, the fault is at the peer.
PEER_FAULT_DELAY_S = 10.0
#: A port has traffic if a third host was heard within this many seconds. ARP caches refresh every 30-60 s.
MAX_TRAFFIC_AGE_S = 60.0
#: Heartbeats kept per path to estimate packet loss.
LOSS_WINDOW = 50
#: A conflicting MAC is shown this many seconds after it was last seen.
MAX_CONFLICT_AGE_S = 30.0
#: The peer may keep using its former MAC for this many seconds, while it rebuilds its prepared frames.
FORMER_MAC_GRACE_S = 10.0
#: A peer's port counts as cut off if neighbours are heard this many seconds after three missed heartbeats.
#: The neighbours must have been heard within the last ``MAX_NEIGHBOUR_AGE_S`` seconds.
CUT_OFF_MARGIN_S = 0.1
MAX_NEIGHBOUR_AGE_S = 10.0
#: After the peer's port was cut off, its report on the port is ignored for this many seconds plus three heartbeats.
#: The peer probes only every 0.5 s, so it cannot have had an answer sooner.
RECOVERY_S = 0.6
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


class Neighbours:
    """The hosts whose traffic proves that a port is still in the guests' network, and not in a wrong VLAN.

    A neighbour is a host that was heard on the port while the peer was heard there too. Every host counts during the
    learning period. Every host also counts once a neighbour is still heard after the peer fell silent, because the peer
    may be off for weeks while guests change.
    """

    def __init__(self) -> None:
        self._known: OrderedDict[bytes, None] = OrderedDict()
        #: When each new host was first heard, in seconds on the boot clock.
        self._newcomers: OrderedDict[bytes, float] = OrderedDict()
        self._peer_at: float | None = None
        self._contact_s = 0.0  #: total time of contact with the peer on this port
        self._settled = False

    @property
    def learned(self) -> bool:
        """Whether the learning period is over."""
        return self._contact_s >= LEARNING_PERIOD_S

    def __len__(self) -> int:
        return len(self._known) + len(self._newcomers)

    def record_host(self, mac: bytes, now: float) -> bool:
        """Record a frame from a host other than the two gateways, and return whether that host is a known neighbour."""
        if mac in self._known:
            self._known.move_to_end(mac)
            if self._peer_at is not None and now - self._peer_at > PEER_FAULT_DELAY_S and not self._settled:
                self._settled = True
                self._newcomers.clear()  # this port may have been elsewhere meanwhile
            return True
        self._newcomers.setdefault(mac, now)
        _evict_oldest(self._newcomers)
        return self._settled or not self.learned

    def record_peer(self, now: float, away_s: float) -> None:
        """Record a message from the peer. Hosts that were heard before this message become known neighbours.

        :param away_s: if the peer was silent for longer, these hosts are discarded, because the port may have been in
            another network.
        """
        if self._peer_at is not None and now - self._peer_at <= away_s:
            self._contact_s += now - self._peer_at
        elif not self._settled:
            self._newcomers.clear()
        self._peer_at = now
        self._settled = False
        while self._newcomers and next(iter(self._newcomers.values())) <= now - MAX_READ_DELAY_S:
            self._known[self._newcomers.popitem(last=False)[0]] = None
            _evict_oldest(self._known)

    def latest(self, count: int) -> list[bytes]:
        """Return the MACs that were heard most recently. Hosts that are not yet neighbours count as the most recent."""
        return [*self._known, *self._newcomers][-count:]

    def forget_peer(self) -> None:
        """Restart the learning period."""
        self._peer_at = None
        self._contact_s = 0.0


def _evict_oldest(macs: OrderedDict[bytes, None] | OrderedDict[bytes, float]) -> None:
    if len(macs) > MAX_NEIGHBOURS:
        macs.popitem(last=False)


class Reading(Enum):
    """The result of probing the peer's virtual IP on a port."""

    NO_CARRIER = "no_carrier"
    ANSWERED = "answered"
    SILENT = "silent"
    BLIND = "blind"


@dataclass(slots=True)
class PathEvidence:
    """Observations on one path."""

    path: Path
    heard_at: float | None = None
    first_at: float | None = None
    rtt_s: float | None = None
    rtts: deque[float] = field(default_factory=lambda: deque(maxlen=LOSS_WINDOW))
    #: Arrival times of recent heartbeats, each with the running count of heartbeat intervals.
    beats: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=LOSS_WINDOW))

    def record_message(self, now: float, rtt_s: float | None, every: int) -> None:
        """Record a message that arrived on this path.

        :param every: the number of heartbeat intervals between regular heartbeats on this path; 0 for other messages.
        """
        self.heard_at = now
        if self.first_at is None:
            self.first_at = now
        if every:
            self.beats.append((now, every + (self.beats[-1][1] if self.beats else 0)))
        if rtt_s is not None:
            self.rtt_s = rtt_s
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
    stranger_at: float | None = None
    neighbours: Neighbours = field(default_factory=Neighbours)
    neighbour_at: float | None = None  #: when a neighbour was last heard
    #: the peer's last signed MAC, its previous MAC, and the time of the change
    signed_mac: bytes = b""
    former_mac: bytes = b""
    mac_changed_at: float = float("-inf")
    #: Unknown MACs that used a shared address and may turn out to be the peer's: first time seen and address, by MAC.
    unsigned: dict[bytes, tuple[float, str]] = field(default_factory=dict)
    conflict_at: float | None = None
    conflict_mac: bytes = b""
    conflict_announced_at: float = float("-inf")
    probed_at: float | None = None
    #: probes sent since the peer last answered
    unanswered: int = 0
    #: when another host was first heard after the virtual IP fell silent here
    heard_since: float | None = None
    #: when other hosts were heard here while the peer was not
    cut_off_at: float = float("-inf")
    #: when a probe last failed to be sent
    probe_unsent_at: float = float("-inf")

    def set_carrier(self, up: bool, now: float) -> None:
        """Record the carrier. A port that has just come up provides no evidence yet."""
        if up != self.carrier:
            self.carrier = up
            self.carrier_since = now
            self.heard_since = None

    def record_probe(self, now: float) -> None:
        self.probed_at = now
        self.unanswered += 1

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
        self.heard_since = None
        self.unanswered = 0

    def forget_peer(self) -> None:
        """Discard the evidence about a former peer. Carrier, other hosts and conflicts are kept."""
        self.answered_at = self.both_ways_at = self.peer_heard_at = None
        self.unanswered = 0
        self.neighbours.forget_peer()
        self.signed_mac = self.former_mac = b""

    def record_signed_mac(self, mac: bytes, now: float) -> None:
        """Record the MAC that the peer reports in signed heartbeats, and clear address conflicts blamed on that MAC."""
        if mac != self.signed_mac:
            self.former_mac = self.signed_mac
            self.signed_mac = mac
            self.mac_changed_at = now
        self.unsigned.pop(mac, None)
        if mac == self.conflict_mac:
            self.conflict_at = None

    def is_former_peer_mac(self, mac: bytes, now: float) -> bool:
        """Return whether the peer had this MAC until a moment ago."""
        return bool(mac) and mac == self.former_mac and now - self.mac_changed_at < FORMER_MAC_GRACE_S

    def record_other_host(self, mac: bytes, now: float) -> None:
        """Record a frame from a host other than the two gateways."""
        self.stranger_at = now
        if self.neighbours.record_host(mac, now):
            self.neighbour_at = now
        self.record_traffic(now)

    def hears_other_hosts(self, now: float) -> bool:
        """Return whether hosts other than the gateways were heard on this port recently, since its carrier came up."""
        return self._is_recent(self.stranger_at, now)

    def _is_recent(self, at: float | None, now: float) -> bool:
        return at is not None and at >= self.carrier_since and now - at <= MAX_TRAFFIC_AGE_S

    def hears_neighbours_but_not_peer(self, now: float, silent_s: float) -> bool:
        """Return whether neighbours were still heard on this port well after the peer fell silent.

        The fault is then at the peer's port.
        """
        return (
            self.peer_heard_at is not None
            and self.neighbour_at is not None
            and self._is_recent(self.neighbour_at, now)
            and self.neighbour_at > self.peer_heard_at + silent_s
            and now - self.neighbour_at < MAX_NEIGHBOUR_AGE_S
        )

    def track_peer_cut_off(self, now: float, interval_s: float, contact_since: float) -> None:
        """Record the time if the peer's port seems cut off: neighbours are heard here, but the peer is not.

        :param contact_since: since when the peer has been heard on any path.
        """
        missed_at = -NEVER if self.peer_heard_at is None else self.peer_heard_at + 3 * interval_s + CUT_OFF_MARGIN_S
        if self._is_recent(self.neighbour_at, now) and (self.neighbour_at or -NEVER) > max(missed_at, contact_since):
            self.cut_off_at = now

    def peer_was_cut_off(self, now: float, interval_s: float) -> bool:
        """Return whether the peer's port is cut off from this network, or was until a moment ago."""
        return now - self.cut_off_at < 3 * interval_s + RECOVERY_S

    def record_traffic(self, now: float) -> None:
        """Record that this port receives frames."""
        if self.heard_since is None and (self.answered_at is None or now > self.answered_at + ANSWER_GRACE_S):
            self.heard_since = now

    def was_probed_since_other_hosts_were_heard(self, now: float) -> bool:
        """Return whether the silent virtual IP was probed again after other hosts were heard here."""
        return self.heard_since is not None and now - self.heard_since >= REPROBE_DELAY_S

    def has_received_any_frame(self) -> bool:
        """Return whether this port has received any frame since its carrier came up."""
        latest = max(
            (at for at in (self.stranger_at, self.peer_heard_at, self.answered_at) if at is not None), default=None
        )
        return self.carrier and latest is not None and latest >= self.carrier_since

    def is_silence_evidence(self, cold: bool) -> bool:
        """Return whether silence on this port proves that the peer is gone (hard case ``blind_port``).

        :param cold: whether this agent has never heard the peer as the active gateway.
        """
        if not self.carrier:
            return False
        proofs = [self.answered_at, self.both_ways_at]
        if cold:
            proofs.append(self.stranger_at)
        return any(at is not None and at >= self.carrier_since for at in proofs)

    def may_be_deaf(self, peer_at: float) -> bool:
        """Return whether this port may have stopped receiving frames.

        That is suspected if the virtual IP fell silent here before the peer did, and no other host was heard since.

        :param peer_at: when the peer was heard last, on any path.
        """
        latest = max(self.answered_at or float("-inf"), self.peer_heard_at or float("-inf"))
        return self.heard_since is None and peer_at - latest > DEAF_PORT_LEAD_S

    def reading(self, since: float, cold: bool, peer_at: float | None = None) -> Reading:
        """Return the probe result of this port, from the answers since ``since``.

        :param peer_at: when the peer was last heard, or None if it never was.
        """
        if not self.carrier:
            return Reading.NO_CARRIER
        if self.answered_at is not None and self.answered_at >= since:
            return Reading.ANSWERED
        if not self.is_silence_evidence(cold) or self.probe_unsent_at >= since:
            return Reading.BLIND
        deaf = not cold and peer_at is not None and self.may_be_deaf(peer_at)
        return Reading.BLIND if deaf else Reading.SILENT

    def conflict(self, now: float) -> bool:
        """Return whether a MAC of neither gateway used the virtual IP lately."""
        return self.conflict_at is not None and now - self.conflict_at <= MAX_CONFLICT_AGE_S
