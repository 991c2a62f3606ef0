"""What every part of the decision core may read: the time, the settings, the role, and the last news of the peer.

Only :mod:`.core` and the parts that change the role assign these fields. Any part may emit an effect, which the agent
performs afterwards. A name that ends in ``_at``, ``_since`` or ``_until`` is a time in seconds on the boot clock.
"""

from ..i18n.sentence import Sentence
from . import tables
from .events import Effect, Note, Send, Severity
from .evidence import PathEvidence, PortEvidence
from .health import Health
from .model import JUST_STARTED, NEVER, NO_TERM, Heartbeat, MessageType, Phase, Plan, PortReport, Role, Start
from .term_origin import TermOrigin


class GatewayState:
    """The state of one gateway, and the effects that wait to be returned to its agent."""

    def __init__(self, plan: Plan, start: Start, began: float) -> None:
        self.plan = plan
        #: the settings revisions that have the same ports and addresses as the current settings
        self.compatible_revisions: set[int] = set()
        self.start = start
        self.now = began
        self.began = began  #: when the agent started
        self.boot_until = began + start.hold_s  #: the end of the start-up delay

        self.role = Role.PASSIVE
        self.phase = Phase.LISTENING
        self.since = began  #: when this gateway got its role
        self.why: str = JUST_STARTED  #: why it got that role
        self.term = NO_TERM  #: its current or last period as the active gateway
        self.origin = TermOrigin()  #: how that term began
        self.renewed_at: float | None = None  #: when the address lease was last renewed; None without the addresses
        self.leased_s = 0.0  #: length of the last lease; the settings may have changed since
        self.served_since = began  #: hosts heard since then count for this gateway when a split-brain is resolved

        self.maintenance = start.maintenance
        self.health = Health()
        self.app_works = False  #: the web app answers, and its database needs no migration
        self.ports: dict[str, PortEvidence] = {}  #: the network interfaces with a virtual IP, by name
        self.uplinks: frozenset[str] = frozenset()  #: the ports that lead to the internet

        self.is_peer_app_down = False  #: of the two web apps, only this active gateway's answers
        self.contact_since = -NEVER  #: since when the peer has been heard without a long silence
        self._reset_peer()
        self._out: list[Effect] = []

    def _reset_peer(self) -> None:
        self.peer: Heartbeat | None = None  #: the peer's last message
        self.peer_at: float | None = None  #: when that message arrived
        self.peer_lost = False  #: this gateway has logged that the peer is gone, and has not heard it since
        self.peer_was_active = False  #: this agent has heard the peer in the active role
        self.peer_synchronous: bool | None = None  #: the commit mode that an active peer last reported, if it did
        self.paths: dict[str, PathEvidence] = {}  #: the links that carry heartbeats, by name

    # This gateway ---------------------------------------------------------------------------------------

    def is_active(self) -> bool:
        return self.role is Role.ACTIVE

    def is_lease_expired(self, at: float) -> bool:
        """Return whether the address lease has expired by the given time, in seconds on the boot clock."""
        return self.renewed_at is not None and at - self.renewed_at > self.leased_s

    def has_served_guests(self) -> bool:
        """Return whether any host besides the peer was heard since ``served_since``."""
        return any(
            port.other_host_at is not None and port.other_host_at >= self.served_since for port in self.ports.values()
        )

    # The peer -------------------------------------------------------------------------------------------

    def is_peer_fresh(self) -> bool:
        """Return whether the peer was heard so recently, on any path, that its agent counts as present."""
        return self.peer_at is not None and self.now - self.peer_at < self.plan.timing.absent_s

    def is_peer_shown_as_reachable(self) -> bool:
        """Return whether the peer is shown as reachable, although a heartbeat may be late."""
        recent = self.peer_at is not None and self.now - self.peer_at <= self.plan.timing.path_down_s
        return recent and not self.peer_lost

    def needs_answer_on(self, name: str) -> bool:
        """Return whether only an answer to a probe shows that the virtual IP is still reachable on a port.

        A port that receives nothing still sends ARP requests and announcements. So beside the peer's heartbeats, only
        the first such frame after a change of role counts: it shows that the addresses have arrived.
        """
        return self.is_peer_shown_as_reachable() and (self.ports[name].answered_at or -NEVER) >= self.since

    def has_data_link(self) -> bool:
        """Return whether the peer is heard on the sync link or the backup link."""
        since = self.now - self.plan.timing.path_down_s
        return any(path.path.direct and (path.heard_at or -NEVER) > since for path in self.paths.values())

    def peer_mac(self, name: str) -> bytes:
        """Return the peer's MAC on a port: from its signed heartbeats, else the last stored MAC, else b""."""
        index = self.plan.ports.index(name)
        if index < len(reports := self.peer_ports()):
            return reports[index].mac
        # Prefer the MAC from heartbeats, because the stored MAC may be outdated.
        return self.ports[name].signed_mac or (self.plan.peer_macs[index] if index < len(self.plan.peer_macs) else b"")

    def peer_ports(self) -> tuple[PortReport, ...]:
        """Return the peer's last port reports; empty if it has other ports or addresses."""
        return self.peer.ports if self.peer and self.peer.revision in self.compatible_revisions else ()

    def ports_without_peer(self) -> set[str]:
        """Return the guest ports that the peer seems to have lost: it was heard there, and now misses the virtual IP.

        A peer that still hears guests there, but not this gateway, has not lost the port. The switch only isolates the
        two gateways from each other.
        """
        return {
            name
            for (name, port), report in zip(self.ports.items(), self.peer_ports(), strict=False)
            if port.both_ways_at is not None and not report.answered and (report.peer_seen or not report.unseen)
        } - self.uplinks

    def required_probes(self) -> int:
        """Return how many consecutive unanswered probes count as silence."""
        to_guests = [path for path in self.paths.values() if path.path.port in self.plan.ports]
        lost = max((path.loss_percent(self.plan.timing.interval_s) for path in to_guests), default=0.0) / 100
        return tables.required_probe_count(lost, self.plan.timing.round_probes)

    def describe_silence(self) -> str:
        if self.peer_at is None:
            return Sentence("no heartbeat had ever arrived")
        return Sentence("no heartbeat on any link for %(ms)s ms", ms=f"{(self.now - self.peer_at) * 1000:.0f}")

    # Effects --------------------------------------------------------------------------------------------

    def send(self, kind: MessageType) -> None:
        self.emit(Send(kind))

    def log_event(
        self,
        kind: str,
        severity: Severity,
        text: str,
        evidence: tuple[str, ...] = (),
        reason: str = "",
        cause: str = "",
    ) -> None:
        self.emit(Note(kind, severity, text, evidence, reason, cause))

    def emit(self, effect: Effect) -> None:
        self._out.append(effect)

    def _drain(self) -> list[Effect]:
        out = self._out
        self._out = []
        return out
