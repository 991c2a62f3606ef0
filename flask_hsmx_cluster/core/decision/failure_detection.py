"""Failure detection: whether silence means a dead gateway, a broken guests' network, or a stall."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..i18n.sentence import Sentence
from .events import AddressSeen, Announce, Carrier, OtherHostSeen, UplinksFound
from .model import NEVER, UPLINK_DOWN, Cause, CauseKind, Heartbeat, MessageType, Phase, Role

if TYPE_CHECKING:
    from .core import Core
    from .evidence import PortEvidence

#: Minimum seconds between announcements on a port with an address conflict (hard case ``announcements``).
CONFLICT_ANNOUNCE_INTERVAL_S = 10.0
#: A peer of version 0.1 may use a new MAC for this many seconds before its heartbeats report that MAC.
MAC_SIGNING_TIMEOUT_S = 3.0
#: Unknown MACs remembered per port; the number is limited, because a guest can forge any number.
MAX_UNSIGNED = 8
#: The silence required before a takeover is the longest observed stall times this factor.
STALL_MARGIN = 1.25
#: A stall of the peer is remembered for this many seconds.
#: A short cut of all cables looks like a stall, and must not slow failovers forever.
MAX_STALL_AGE_S = 3600.0
#: Announced settings arrive within this many seconds. The peer has 12 s to apply a change.
SETTINGS_TIMEOUT_S = 15.0


class PortMonitor:
    """Turns what is seen on the ports into evidence (:mod:`.evidence`) and health."""

    def __init__(self, core: Core) -> None:
        self.core = core
        self._carrier_lost_at: dict[str, float] = {}  #: since when each port has no carrier
        self.uplinks: frozenset[str] = frozenset()

    def on_heartbeat(self, name: str, beat: Heartbeat) -> None:
        """Record a message of the peer, if it arrived on a watched port."""
        core = self.core
        port = core.ports.get(name)
        if port is not None:
            port.peer_heard_at = core.now
            port.record_traffic(core.now)
            index = core.plan.ports.index(name)
            if beat.revision in core.compatible_revisions and index < len(beat.ports) and beat.ports[index].peer_seen:
                port.both_ways_at = core.now

    def on_carrier(self, event: Carrier) -> None:
        """Handle a carrier change of a watched port, an uplink or a direct cable."""
        core = self.core
        if event.up:
            self._carrier_lost_at.pop(event.port, None)
        else:
            self._carrier_lost_at.setdefault(event.port, core.now)
        if port := core.ports.get(event.port):
            if event.up and not port.carrier and core.role is Role.ACTIVE:
                core.emit(Announce())
            port.set_carrier(event.up, core.now)
        self._report_carriers()
        if not event.up and any(path.direct and path.port == event.port for path in core.plan.paths):
            core.arbiter.on_carrier_lost()
            core.passive.on_direct_cable_down(event.port)

    def on_uplinks_found(self, event: UplinksFound) -> None:
        self.uplinks = event.ports
        self._report_carriers()

    def _report_carriers(self) -> None:
        """Turn carriers into health, and act on a change at once."""
        core = self.core
        before = frozenset(core.health.causes)
        for index, name in enumerate(core.plan.ports):
            core.health.report(Cause(CauseKind.NO_CARRIER, index), name in self._carrier_lost_at, core.now)
        core.health.report(UPLINK_DOWN, bool(self.uplinks) and self.uplinks <= self._carrier_lost_at.keys(), core.now)
        if core.health.causes != before:
            core.send(MessageType.BEAT)
            core.active.fail_over_for_fault()

    def direct_cables_down_since(self) -> float | None:
        """Return when the last direct cable lost its carrier; None if one still has it, or if there is none."""
        direct = {path.port for path in self.core.plan.paths if path.direct}
        if not direct or not direct <= self._carrier_lost_at.keys():
            return None
        return max(self._carrier_lost_at[port] for port in direct)

    def on_address_seen(self, event: AddressSeen) -> None:
        """Handle an answer for a virtual IP, from the peer or a foreign device."""
        core = self.core
        port = core.ports.get(event.port)
        if port is None:
            return
        if event.mac == (core.peer_mac(event.port) or event.mac) and core.plan.peer:
            core.stalls.on_sign_of_life()
            port.answered(core.now)
            if core.role is Role.ACTIVE and core.active.handover is None and not core.passive.adopting:
                core.active.on_duplicate_address(port)
        elif not port.is_former_peer_mac(event.mac, core.now):
            if event.mac == port.conflict_mac and port.conflict(core.now):
                port.conflict_at = core.now
            elif len(port.unsigned) < MAX_UNSIGNED:
                port.unsigned.setdefault(event.mac, (core.now, event.address))
            self._report_conflicts(port)
            if core.role is Role.ACTIVE and core.now - port.conflict_announced_at >= CONFLICT_ANNOUNCE_INTERVAL_S:
                port.conflict_announced_at = core.now
                core.emit(Announce())

    def record_peer_macs(self) -> None:
        """Record the MACs that the peer reports in its latest signed heartbeat."""
        for port, report in zip(self.core.ports.values(), self.core.peer_ports(), strict=False):
            # The same MAC again changes nothing, unless it may clear a conflict.
            if (report.mac != port.signed_mac or port.unsigned or port.conflict_mac) and any(report.mac):
                port.record_signed_mac(report.mac, self.core.now)

    def _report_conflicts(self, port: PortEvidence) -> None:
        """Raise a conflict alarm for an unknown MAC, once the peer has had time to report that MAC as its own."""
        core = self.core
        for mac, (seen_at, address) in list(port.unsigned.items()):
            if core.now - seen_at < MAC_SIGNING_TIMEOUT_S and (core.is_peer_fresh() or core.phase is Phase.LISTENING):
                continue
            del port.unsigned[mac]
            if not port.conflict(core.now):
                core.log_event(
                    "conflict",
                    "critical",
                    Sentence(
                        "Another device (%(mac)s) uses %(address)s on %(port)s",
                        mac=mac.hex(":"),
                        address=address,
                        port=port.port,
                    ),
                    (
                        Sentence(
                            "the MAC address belongs to neither gateway; it delays no failover, and the active "
                            "gateway announces the address again"
                        ),
                    ),
                )
            port.conflict_at = core.now
            port.conflict_mac = mac

    def on_other_host(self, event: OtherHostSeen) -> None:
        """Record a frame from a host other than the two gateways."""
        port = self.core.ports.get(event.port)
        if port is not None and not port.is_former_peer_mac(event.mac, self.core.now):
            port.record_other_host(event.mac, event.is_guest, self.core.now)

    def step(self) -> None:
        """Report the address conflicts that the peer has had time to explain."""
        for port in self.core.ports.values():
            self._report_conflicts(port)

    def ports_without_peer(self) -> set[str]:
        """Return the guest ports on which the peer used to be heard, and now does not reach the virtual IP.

        A peer that still hears guests, but not this gateway, is only isolated from it.
        """
        core = self.core
        return {
            name
            for (name, port), report in zip(core.ports.items(), core.peer_ports(), strict=False)
            if port.both_ways_at is not None and not report.answered and (report.peer_seen or not report.unseen)
        } - self.uplinks


class StallTracker:
    """Lengthens the silence required before a takeover while the peer may be stalled or may use other addresses.

    A machine has stalled only if its kernel was silent too. The kernel of a busy machine still answers probes.
    """

    def __init__(self, core: Core) -> None:
        self.core = core
        self.longest_s = 0.0
        self.at = -NEVER  #: when the last stall was seen, in seconds on the boot clock
        self._expects_settings_until = -NEVER
        self.alive_at = -NEVER  #: when the peer's agent or kernel was last heard
        self._probes = 0  #: probes sent since then
        self._silent_s = 0.0  #: the longest silence of the whole machine since its last heartbeat

    def required_silence_before_takeover_s(self) -> float:
        """Return the minimum silence before a claim: longer than any stall seen (hard case ``stalls``).

        It is a whole lease if the peer may have other addresses, because probes prove nothing then.
        """
        core = self.core
        if core.now - self.at > MAX_STALL_AGE_S:
            self.longest_s = 0.0
        if core.now < self._expects_settings_until or (
            core.peer and core.peer.revision not in core.compatible_revisions
        ):
            return core.plan.timing.lease_s
        return min(self.longest_s * STALL_MARGIN, core.plan.timing.lease_s)

    def expect_settings(self) -> None:
        """Require a longer silence before a takeover, because the peer is about to change its addresses."""
        self._expects_settings_until = self.core.now + SETTINGS_TIMEOUT_S

    def on_settings_applied(self) -> None:
        """Return to the normal silence before a takeover, because this gateway now probes the new addresses too."""
        self._expects_settings_until = -NEVER

    def on_probe_sent(self) -> None:
        self._probes += 1

    def on_sign_of_life(self) -> None:
        """Measure the silence that has just ended. After a pause, the kernel answers before the agent does."""
        core = self.core
        unanswered = max((port.unanswered for port in core.ports.values() if port.carrier), default=0)
        if self._probes and min(self._probes, unanswered) >= core.required_probes():
            self._silent_s = max(self._silent_s, core.now - self.alive_at)
        self.alive_at = core.now
        self._probes = 0

    def on_heartbeat(self, beat: Heartbeat) -> None:
        """Record a silence as a stall once a signed message shows that the peer is still active in the same term."""
        core = self.core
        self.on_sign_of_life()
        silent_s = self._silent_s
        self._silent_s = 0.0
        still_active = core.peer is not None and beat.role is Role.ACTIVE and beat.term == core.peer.term
        if still_active and core.plan.timing.suspect_s < silent_s < core.plan.timing.lease_s:
            self.at = core.now
            if silent_s > self.longest_s:
                self.longest_s = silent_s
                core.log_event(
                    "stall",
                    "warning",
                    Sentence(
                        "%(peer)s's machine stalled for %(ms)s ms",
                        peer=core.plan.peer_name,
                        ms=f"{silent_s * 1000:.0f}",
                    ),
                    (
                        Sentence(
                            "a takeover now requires %(ms)s ms without heartbeats",
                            ms=f"{self.required_silence_before_takeover_s() * 1000:.0f}",
                        ),
                    ),
                )
