"""Watches this gateway's network interfaces: their carriers, who is heard on them, and address conflicts.

:mod:`.core` passes the events of each port here. They are recorded in the port's :class:`.PortEvidence`, by which a
passive gateway tells a dead peer from a broken network. A *direct* cable joins the two gateways without a switch.

A MAC is *signed* once the peer has named it as its own in a heartbeat, which a guest cannot forge. An *announcement*
tells the network which MAC has the shared addresses.
"""

from ..i18n.sentence import Sentence
from .events import AddressSeen, Announce, Carrier, OtherHostSeen
from .evidence import PortEvidence
from .model import UPLINK_DOWN, Cause, CauseKind, Heartbeat, Phase, Role
from .state import GatewayState

#: Minimum seconds between announcements on a port with an address conflict (hard case ``announcements``).
CONFLICT_ANNOUNCE_INTERVAL_S = 10.0
#: The peer may use a new MAC for this many seconds before its heartbeats report that MAC.
MAC_SIGNING_TIMEOUT_S = 3.0
#: Unknown MACs remembered per port; the number is limited, because a guest can forge any number.
MAX_UNKNOWN_MACS = 8


class PortMonitor:
    """Records what is seen on the ports, and defends the virtual IPs against foreign devices."""

    def __init__(self, state: GatewayState) -> None:
        self.state = state
        self._carrier_lost_at: dict[str, float] = {}  #: since when each port has no carrier

    def on_heartbeat(self, name: str, beat: Heartbeat) -> None:
        """Record a message of the peer, if it arrived on a watched port."""
        state = self.state
        port = state.ports.get(name)
        if port is not None:
            port.peer_heard_at = state.now
            port.record_traffic(state.now)
            index = state.plan.ports.index(name)
            # Does the peer hear this gateway here too? It lists its ports by position, so its settings must match.
            if beat.revision in state.compatible_revisions and index < len(beat.ports) and beat.ports[index].peer_seen:
                port.both_ways_at = state.now

    def on_carrier(self, event: Carrier) -> None:
        """Handle a carrier change of a watched port, an uplink or a direct cable."""
        state = self.state
        if event.up:
            self._carrier_lost_at.pop(event.port, None)
        else:
            self._carrier_lost_at.setdefault(event.port, state.now)
        if port := state.ports.get(event.port):
            port.set_carrier(event.up, state.now)

    def check_carriers(self) -> dict[Cause, bool]:
        """Return each health fault that a lost carrier can cause, and whether it is present."""
        state, down = self.state, self._carrier_lost_at.keys()
        reports = {Cause(CauseKind.NO_CARRIER, index): name in down for index, name in enumerate(state.plan.ports)}
        return reports | {UPLINK_DOWN: bool(state.uplinks) and state.uplinks <= down}

    def direct_cables_down_since(self) -> float | None:
        """Return when the last direct cable lost its carrier; None if one still has it, or if there is none."""
        direct = {path.port for path in self.state.plan.paths if path.direct}
        if not direct or not direct <= self._carrier_lost_at.keys():
            return None
        return max(self._carrier_lost_at[port] for port in direct)

    def on_address_conflict(self, port: PortEvidence, event: AddressSeen) -> None:
        """Handle an answer for a virtual IP from a MAC that is not the peer's current one."""
        state = self.state
        if not port.is_former_peer_mac(event.mac, state.now):
            if event.mac == port.conflict_mac and port.conflict(state.now):
                port.conflict_at = state.now
            elif len(port.unknown_macs) < MAX_UNKNOWN_MACS:
                port.unknown_macs.setdefault(event.mac, (state.now, event.address))
            self._report_conflicts(port)
            if state.role is Role.ACTIVE and state.now - port.conflict_announced_at >= CONFLICT_ANNOUNCE_INTERVAL_S:
                port.conflict_announced_at = state.now
                state.emit(Announce())

    def record_peer_macs(self) -> None:
        """Record the MACs that the peer reports in its latest signed heartbeat."""
        for port, report in zip(self.state.ports.values(), self.state.peer_ports(), strict=False):
            # The same MAC again changes nothing, unless it may clear a conflict. All zeros mean no MAC.
            if (report.mac != port.signed_mac or port.unknown_macs or port.conflict_mac) and any(report.mac):
                port.record_signed_mac(report.mac, self.state.now)

    def _report_conflicts(self, port: PortEvidence) -> None:
        """Raise a conflict alarm for an unknown MAC, once the peer has had time to report that MAC as its own."""
        state = self.state
        for mac, (seen_at, address) in list(port.unknown_macs.items()):
            if state.now - seen_at < MAC_SIGNING_TIMEOUT_S and (
                state.is_peer_fresh() or state.phase is Phase.LISTENING
            ):
                continue
            del port.unknown_macs[mac]
            if not port.conflict(state.now):
                state.log_event(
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
            port.conflict_at = state.now
            port.conflict_mac = mac

    def on_other_host(self, event: OtherHostSeen) -> None:
        """Record a frame from a host other than the two gateways."""
        port = self.state.ports.get(event.port)
        if port is not None and not port.is_former_peer_mac(event.mac, self.state.now):
            port.record_other_host(event.mac, event.is_guest, self.state.now)

    def step(self) -> None:
        """Report the unknown MACs that the peer has not named as its own in time."""
        for port in self.state.ports.values():
            self._report_conflicts(port)
