"""Connects the decision core to sockets, addresses and workers, on the heartbeat loop's thread."""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Network, ip_address, ip_interface

from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_DELLINK, RTM_NEWADDR, RTM_NEWLINK

from ...errors import NetworkError, cause_of
from ..decision import events, reasons
from ..decision.core import Core
from ..decision.model import (
    NEVER,
    REFUSED,
    ArbiterReply,
    Cause,
    CauseKind,
    HandoverReason,
    Heartbeat,
    MessageType,
    Position,
    Role,
    Term,
)
from ..health.events import EventFacts
from ..i18n.sentence import Sentence
from ..linux.address_lease import AddressLease
from ..linux.clock import boot_time_s
from ..linux.netlink import KernelLink, RequestSocket, parse_address, parse_link
from ..linux.packet_socket import AddressClaim, HeartbeatFrame, OtherFrame, PortSocket
from ..linux.packets import build_frame, build_neighbour_request
from ..rpc import direct_channel
from ..settings.model import DIRECT_LINKS
from ..store.background_writer import StoreWriter
from .announcements import Announcer, PortFrames
from .datagram import CloneDatagram, Codec, DropReason, EvictionNotice, Received
from .reconciler import Reconciler
from .router_advertiser import Advertiser
from .startup import ActiveTerm, ActiveTermFile
from .topology import Membership, UdpPlan
from .transport import EthernetPath, UdpEndpoints, UdpPath
from .worker_clients import (
    ACTIVE,
    BEFORE_ACTIVE,
    BEFORE_PASSIVE,
    DRAIN_S,
    PASSIVE,
    ArbiterClient,
    DatabaseClient,
    ServicesClient,
)

#: Minimum seconds between answers, on one path, to an agent that has not answered our challenge yet.
PROOF_INTERVAL_S = 0.01
#: Minimum seconds between answers to a clone on one path, so that a replay cannot make us flood the network.
CLONE_ANSWER_INTERVAL_S = 0.2
#: Minimum seconds between event-log entries about a clone.
CLONE_LOG_INTERVAL_S = 60.0
#: A reference address counts as reached if it was heard within this many seconds.
REFERENCE_TIMEOUT_S = 12.0
#: The maximum number of reads per second that empty the receive queue of an unwatched port.
READS_PER_TICK = 8
#: Minimum seconds between reports of an address conflict to the decision core, per port and MAC.
ADDRESS_REPORT_INTERVAL_S = 0.004


@dataclass(slots=True)
class WatchedPort:
    """A port on which the peer's addresses are probed: its packet socket and the frames of its addresses.

    :param addresses: the probed addresses, whose answers are evidence.
    :param shared: all shared addresses; any other user of one is a conflict.
    :param virtual_mac: the virtual MAC, which is the same on both gateways. The peer may use it even while this
        gateway's settings do not.
    :param networks: the shared IPv4 networks.
    """

    name: str
    mac: bytes
    wire: PortSocket
    addresses: frozenset[str]
    shared: frozenset[str] = frozenset()
    virtual_mac: bytes = b""
    networks: tuple[IPv4Network, ...] = ()
    frames: PortFrames = field(default_factory=PortFrames)

    def is_from_guest(self, frame: AddressClaim | OtherFrame) -> bool:
        """Return whether a host is in a shared network. IPv6 hosts use link-local addresses, which do not tell."""
        if not self.networks:
            return True
        return isinstance(frame, AddressClaim) and any(ip_address(frame.address) in net for net in self.networks)

    def describe_sender(self, frame: AddressClaim | OtherFrame) -> events.OtherHostSeen:
        is_guest = self.is_from_guest(frame)
        if isinstance(frame, OtherFrame):
            return events.OtherHostSeen(self.name, frame.mac, is_guest, is_probe=frame.is_arp_probe)
        address = frame.address if "." in frame.address else ""
        return events.OtherHostSeen(self.name, frame.mac, is_guest, address, is_reply=frame.replies_to == self.mac)


def create_udp_paths(plans: list[UdpPlan], old: NodeRuntime | None) -> tuple[dict[str, UdpPath], dict[str, UdpPath]]:
    """Return the UDP paths by name, and extra paths on the old addresses of links that are being changed.

    The old addresses come from the peer's known settings, or else from the previous runtime ``old``.
    """
    paths = {}
    former = {}
    for plan in plans:
        paths[plan.name] = UdpPath(plan.name, plan.tag, plan.ends)
        before = plan.former or (old.old_path_addresses_in_use(plan.name, plan.ends) if old else None)
        if before is not None:
            former[plan.name] = UdpPath(plan.name, plan.tag, before)
    return paths, former


@dataclass(kw_only=True)
class NodeRuntime:
    """The loop's resources for one cluster membership.

    :param watched: the ports of the core's plan that this machine has, by name.
    :param link_index: index of every port under a path or an address, by name.
    :param watch_added_addresses: switches the kernel's notifications of added addresses on or off.
    :param missing: ports with networks or aliases that this machine does not have.
    :param reference_ports: unwatched ports on which only reference addresses are probed.
    :param on_evicted: called, possibly repeatedly, when this gateway has been evicted.
    :param former: paths on the old addresses of changed links; used until the peer is heard on the new ones.
    """

    membership: Membership
    core: Core

    # Heartbeat paths
    codec: Codec
    udp: dict[str, UdpPath]
    ethernet: dict[str, EthernetPath]
    former: Mapping[str, UdpPath] = field(default_factory=dict)
    eviction: EvictionNotice = field(default_factory=lambda: EvictionNotice(b"", {}, {}))

    # Ports and addresses
    requests: RequestSocket
    lease: AddressLease
    watched: dict[str, WatchedPort]
    link_index: dict[str, int]
    references: frozenset[str]
    missing: tuple[str, ...] = ()
    reference_ports: Mapping[str, WatchedPort] = field(default_factory=dict)
    announcer: Announcer
    advertiser: Advertiser = field(default_factory=lambda: Advertiser({}, None))

    # Storage and workers
    writer: StoreWriter
    term_memory: ActiveTermFile
    database: DatabaseClient
    services: ServicesClient
    arbiter: ArbiterClient = field(default_factory=lambda: ArbiterClient(None))

    # Callbacks of the loop
    watch_added_addresses: Callable[[bool], None]
    on_handover_ended: Callable[[events.HandoverEnded], None]
    on_evicted: Callable[[], None] = lambda: None
    on_direct_datagram: Callable[[bytes, str], None] = lambda _data, _address: None

    def __post_init__(self) -> None:
        self.frames: Mapping[str, PortFrames] = {}
        self.announce_waits = False  #: an announcement waits for frames that are still being built
        self.stale = False  #: a port has changed, so the membership must be applied again
        self._proof_sent: dict[str, float] = {}
        self._clone_logged_at = self.clone_at = float("-inf")
        self.peer_joining_at = -NEVER  #: when the peer joined, or was last seen to make its initial copy
        self._clone_answered: dict[str, float] = {}
        self.reconciler = Reconciler(self.requests, self.lease, self.writer)
        #: The kind of master device (bridge or bond) that each port belongs to.
        self.enslaved: dict[str, str] = {}
        self.with_carrier: set[str] = set()
        self.forwards = False  #: the kernel forwards, as :mod:`.reachability` found; sent in heartbeats
        #: The last handover delivered every row. The core forgets that as soon as the peer's commits wait.
        self.released_in_sync = False
        self._renewal_error = ""
        self._reference_at = boot_time_s()  # references count as reached until they have been probed
        self.references_unprobed = False
        self._seen: dict[tuple[str, bytes], float] = {}
        self._kept_macs: dict[str, str] = {}
        self._reported_reserved = 0
        self._claimed_at = 0.0
        self.renewal_slowest_s = 0.0

    def old_path_addresses_in_use(self, name: str, ends: UdpEndpoints) -> UdpEndpoints | None:
        """Return the old addresses on which the peer is still heard over a path that is being changed."""
        path = self.udp.get(name)
        former = self.former.get(name)
        if former is not None and not former.quiet:
            path = former
        return path.ends if path is not None and path.ends != ends else None

    def holds_addresses(self) -> bool:
        """Return whether this gateway is active and has claimed its addresses."""
        return self.core.role is Role.ACTIVE and self.core.renewed_at is not None

    def drained_at(self) -> float:
        """Return when this gateway stops forwarding for the peer and removes its silenced addresses, or NEVER."""
        return self.services.drained_at if self.core.role is Role.PASSIVE else NEVER

    def send_direct_datagrams(self, datagrams: Sequence[bytes]) -> None:
        for path in (*self.udp.values(), *self.former.values()):
            if path.name in DIRECT_LINKS:
                for datagram in datagrams:
                    path.send(datagram)

    # Input ----------------------------------------------------------------------------------------------

    def receive_udp(self, path: UdpPath) -> None:
        for data in path.receive():
            if data.startswith(direct_channel.MAGIC) and path.name in DIRECT_LINKS:
                self.on_direct_datagram(data, path.ends.remote)
            elif not self._accept_datagram(path.name, path.tag, data):
                self._handle_eviction_datagram(path.name, data, path.send)
            elif path.name in self.former:
                self.former[path.name].quiet = path is self.udp[path.name]

    def receive_frames(self, port: WatchedPort) -> None:
        """Turn the frames received on a watched port into events."""
        now = boot_time_s()
        peer_mac = self.core.peer_mac(port.name)
        peers = (peer_mac, port.virtual_mac or peer_mac)
        for frame in port.wire.receive():
            if isinstance(frame, HeartbeatFrame):
                path = self.ethernet.get(port.name)
                if path is not None and self._accept_datagram(path.name, path.tag, frame.payload):
                    # Use the signed MAC: the frame's source address can be forged.
                    mac = self.core.peer_mac(port.name)
                    path.peer_mac = mac if any(mac) else None
                else:
                    self._handle_eviction_datagram(
                        port.name, frame.payload, lambda answer: port.wire.send_heartbeat(answer, None)
                    )
                continue
            if isinstance(frame, AddressClaim):
                if frame.address in self.references:
                    self._reference_at = now
                if frame.is_unasked and frame.mac in peers and self.core.needs_answer_on(port.name):
                    continue
                probed = frame.address in port.addresses
                if probed or (frame.address in port.shared and frame.mac not in peers):
                    last = self._seen.get((port.name, frame.mac), float("-inf"))
                    if now - last >= ADDRESS_REPORT_INTERVAL_S:
                        if len(self._seen) > 256:
                            self._seen.clear()
                        self._seen[port.name, frame.mac] = now
                        # Our own frames are not received, so a frame from the virtual MAC comes from the peer.
                        mac = peer_mac or frame.mac if frame.mac in peers else frame.mac
                        self.dispatch(events.AddressSeen(port.name, mac, frame.address))
                    continue
            if frame.mac not in peers and frame.mac[0] & 1 == 0:  # a multicast MAC is not a host
                self.dispatch(port.describe_sender(frame))

    def _accept_datagram(self, name: str, tag: int, data: bytes) -> bool:
        now = boot_time_s()
        result = self.codec.decode(data, tag, now)
        if isinstance(result, Received):
            self.dispatch(events.HeartbeatReceived(name, result.beat, result.rtt_s, result.stale, result.echo_at))
            return True
        if result is DropReason.UNPROVEN and now - self._proof_sent.get(name, 0.0) >= PROOF_INTERVAL_S:
            self._proof_sent[name] = now
            self._send(MessageType.BEAT, only=(name,))
        elif isinstance(result, CloneDatagram):
            self._challenge_clone(name, result, now)
        return False

    def _handle_eviction_datagram(self, path: str, data: bytes, send: Callable[[bytes], object]) -> None:
        """Check a rejected datagram: it may be an eviction notice, or come from an evicted gateway."""
        if self.eviction.is_notice_for_us(data, self.codec.incarnation):
            self.on_evicted()
        elif answer := self.eviction.answer(data, path, boot_time_s()):
            send(answer)

    def _challenge_clone(self, name: str, clone: CloneDatagram, now: float) -> None:
        """Challenge a sender with our own identity: it is a clone, or a replay of an earlier run."""
        path = next((path for path in self.ethernet.values() if path.name == name), None)
        if path is not None and now - self._clone_answered.get(name, float("-inf")) >= CLONE_ANSWER_INTERVAL_S:
            self._clone_answered[name] = now
            beat = self._build_heartbeat(MessageType.ANSWER, HandoverReason.REQUEST)
            path.send_to_group(self.codec.encode(beat, path.tag, now, response=clone.challenge))
        if clone.proven and path is not None:
            self.dispatch(events.CloneHeard(name))
        self.clone_at = now
        if now - self._clone_logged_at > CLONE_LOG_INTERVAL_S:
            self._clone_logged_at = now
            self.writer.record(
                "clone",
                "critical",
                Sentence("Another machine uses this gateway's identity"),
                (
                    Sentence("a signed heartbeat with this gateway's node ID arrived on %(name)s", name=name),
                    Sentence(
                        "if this disk was copied, run `flask cluster leave --force` on the copy and join it again"
                    ),
                ),
            )

    def handle_netlink(self, messages: list[tuple[int, int, memoryview]]) -> list[KernelLink]:
        """Handle carrier and address events, and repair unexpected changes. Return the links that have changed."""
        changed = []
        active = self.holds_addresses()
        needs_repair = False
        for kind, _sequence, body in messages:
            if kind in (RTM_NEWLINK, RTM_DELLINK) and (link := parse_link(body)):
                self._handle_link_message(kind, link)
                changed.append(link if kind == RTM_NEWLINK else link._replace(carrier=False))
            elif kind in (RTM_NEWADDR, RTM_DELADDR):
                self.reconciler.due_at = float("-inf")
                if (active or kind == RTM_NEWADDR) and not needs_repair:
                    address = parse_address(body)
                    needs_repair = address is not None and address.address in self.reconciler.shared
        if needs_repair:  # reconcile once, however many events arrived
            self.reconcile()
        return changed

    def _handle_link_message(self, kind: int, link: KernelLink) -> None:
        for name, known in self.link_index.items():
            if known == link.device:
                self.dispatch(events.Carrier(name, kind == RTM_NEWLINK and link.carrier))
                if kind == RTM_DELLINK:
                    self.with_carrier.discard(name)
                    self.stale = True
                else:
                    self.record_link(name, link)
                return
        if kind == RTM_NEWLINK and link.name in self.link_index:
            self.stale = True
        elif kind == RTM_DELLINK:  # the device may be that of a virtual MAC
            self.stale |= any(device == link.device for device, _address in self.lease.keys)

    def record_link(self, name: str, link: KernelLink) -> None:
        """Record a port's carrier, master device and MAC."""
        if link.carrier:
            self.with_carrier.add(name)
        else:
            self.with_carrier.discard(name)
        self.enslaved.pop(name, None)
        if link.part_of:
            self.enslaved[name] = link.part_of
        # The next heartbeat reports a new MAC at once, because the kernel already uses it.
        port = self.watched.get(name) or self.reference_ports.get(name)
        # A tunnel has no MAC, or reports an IP address instead.
        if port is not None and len(link.mac) == 6 and link.mac != port.mac:
            port.mac = port.wire.mac = link.mac
            self.stale = True

    def discard_previous_term_and_addresses(self) -> None:
        """Discard the previous agent's term and addresses."""
        self._forget_term()
        self.reconcile()

    def reconcile(self) -> None:
        """Compare the shared addresses in the kernel with what the role requires, and repair the difference."""
        core = self.core
        now = boot_time_s()
        if core.restart.over:
            return  # this agent ends, and the addresses have their long lease
        if core.passive.adopting or (core.role is Role.ACTIVE and not self.holds_addresses()):
            return  # the kernel may still hold the addresses from the previous agent
        if self.drained_at() != NEVER:
            return  # a draining gateway is passive, but its addresses are no strays
        if self.holds_addresses() and core.is_lease_expired(now + 0.05):
            return  # the lease has expired or is about to; only the core may renew it
        try:
            if self.reconciler.run(self.holds_addresses(), now):
                self._announce()
        except NetworkError as error:  # the port has just gone, so the membership is applied again
            self.stale = True
            self.writer.record(
                "mend_failed", "warning", Sentence("A shared address could not be restored: %(why)s", why=error.message)
            )

    # Output ---------------------------------------------------------------------------------------------

    def deadline(self) -> float:
        """Return when the loop must next run its timers, in seconds on the boot clock."""
        return min(self.core.deadline(), self.announcer.due, self.advertiser.due, self.drained_at())

    def turn(self) -> None:
        if effects := self.core.wake(boot_time_s()):
            self.perform(effects)
        now = boot_time_s()
        if now >= self.announcer.due:  # saves two calls in nearly every turn
            self.announcer.step(now)
        if now >= self.advertiser.due:
            self.advertiser.step(now)
        self.end_drain_if_due()

    def end_drain_if_due(self) -> None:
        if (drained_at := self.drained_at()) != NEVER and boot_time_s() >= drained_at:
            self._remove_addresses()

    def withdraw_router_if_alone(self) -> None:
        """Before leaving the cluster, withdraw the IPv6 router if no peer can take over."""
        core = self.core
        if core.peer_at is None or boot_time_s() - core.peer_at > core.plan.timing.path_down_s:
            self.advertiser.withdraw_router()

    def dispatch(self, event: events.Event) -> None:
        """Pass an event to the core and perform its effects."""
        if effects := self.core.handle(event, boot_time_s()):
            self.perform(effects)

    def perform(self, effects: list[events.Effect]) -> None:
        for effect in effects:
            match effect:
                case events.Send():
                    self._send(effect.kind, effect.motive, effect.paths)
                case events.ProbeAddresses():
                    self._probe_addresses()
                case events.AskHost():
                    self._ask_host(effect)
                case events.Claim():
                    self._claim(effect)
                case events.Release():
                    self.writer.quiet_period.begin()  # jobs would send requests to the peer that is taking over
                    self._release()
                case events.Renew():
                    self._renew_lease()
                case events.ExtendAddressLease():
                    self._extend_lease(effect.lease_s)
                case events.Announce():
                    self._announce(effect.again)
                case events.ReserveTerms():
                    self._reserve_terms(effect.upto)
                case events.RecordPortsWithGuests():
                    write = partial(self.writer.store.add_ports_with_guests, effect.ports)
                    self.writer.submit_with_retry("ports_with_guests", write)
                case events.RecordFailedTakeover():
                    write = partial(self.writer.store.set_failed_takeover, effect.failed)
                    self.writer.submit_with_retry("failed_takeover", write)
                case events.PromoteDatabase():
                    self.writer.quiet_period.begin()
                    if effect.synchronous:
                        self.writer.quiet_period.defer_jobs()
                    if not self.database.promote(effect.term, self.core.plan.timing.lease_s, effect.synchronous):
                        self.dispatch(
                            events.DatabasePromoted(effect.term, False, Sentence("the replicator is not running"))
                        )
                case events.ExtendWriteLease():
                    if not self.database.extend_lease(effect.term, effect.lease_s):
                        self.dispatch(events.WriteLeaseExtended(False))
                case events.StopWrites():
                    if not self.database.stop_writes(effect.bulk, effect.search):
                        self.dispatch(events.DatabaseWritesStopped(False, Sentence("the replicator is not running")))
                case events.DemoteDatabase():
                    self.database.demote()
                case events.SetSynchronous():
                    if not self.database.set_synchronous(effect.on):
                        self.dispatch(events.CommitModeChanged(None))
                case events.PrepareServices():
                    self._prepare_services(effect.term)
                case events.RetireServices():
                    term = self.core.term
                    if not self.services.send_role_change_stage(BEFORE_PASSIVE, effect.why, term, drains=effect.drains):
                        self.dispatch(events.ServicesReady(term, True))
                case events.StartServices() if self.holds_addresses():  # the kernel may have refused them
                    self.services.writes_wait = self.core.newest.writes_wait()
                    self.services.commits_wait_until = self.core.commit_mode.first_commits_wait_until()
                    self.services.send_role_change_stage(ACTIVE, self.core.why, self.core.term, effect.released)
                    self.writer.quiet_period.end()
                case events.AskArbiter():
                    cluster_id = self.membership.settings.cluster_id
                    if not self.arbiter.ask(
                        effect.request_id, cluster_id, self.membership.node_id, self.core.plan.timing
                    ):
                        self.dispatch(events.ArbiterAnswered(effect.request_id, ArbiterReply.SILENT, boot_time_s()))
                case events.GiveArbiterGrantBack():
                    self.arbiter.leave()
                case events.Note():
                    self._record_note(effect)
                case events.HandoverEnded():
                    self.on_handover_ended(effect)

    def _send(
        self, kind: MessageType, motive: HandoverReason = HandoverReason.REQUEST, only: tuple[str, ...] = ()
    ) -> None:
        beat = self._build_heartbeat(kind, motive)
        now = boot_time_s()
        paths: list[UdpPath | EthernetPath] = [*self.udp.values(), *self.former.values(), *self.ethernet.values()]
        # Sign all datagrams before sending, so that they arrive together and wake the peer only once.
        datagrams = [(path, self.codec.encode(beat, path.tag, now)) for path in paths if not only or path.name in only]
        for path, datagram in datagrams:
            path.send(datagram)

    def _build_heartbeat(self, kind: MessageType, motive: HandoverReason) -> Heartbeat:
        return self.core.beat(kind, motive, self.watched, self.forwards)

    def _prepare_services(self, term: Term) -> None:
        self.writer.quiet_period.begin()
        why = self.core.why
        # The peer's drain needs a step on this gateway only if there is a virtual MAC to hide.
        has_virtual_mac = any(vip.virtual_mac for vip in self.membership.settings.virtual_ips)
        drains = has_virtual_mac and reasons.get_code(why) != reasons.FAULT
        if not self.services.send_role_change_stage(BEFORE_ACTIVE, why, term, drains=drains):
            self.dispatch(events.ServicesReady(term, False))

    def _claim(self, effect: events.Claim) -> None:
        self.watch_added_addresses(False)
        self.remember_term(effect.term)
        lease_s = self.core.lease_length.choose_s()
        self.lease.resize(lease_s)
        try:
            self.lease.hold()
        except NetworkError as error:
            with contextlib.suppress(NetworkError):  # the lease expires anyway
                self.lease.release()
            self._forget_term()
            self.watch_added_addresses(True)
            self.dispatch(events.Refused(error.message))
            return
        self._announce()
        announced_at = boot_time_s()
        self.advertiser.start(announced_at)
        self.perform(self.core.handle(events.AddressLeaseRenewed(boot_time_s(), lease_s=lease_s), boot_time_s()))
        self._record_outage(announced_at, effect.released)
        if self.core.plan.peer and effect.term != self.core.start.adopt:
            self.writer.submit(lambda: self.writer.store.count_takeover())

    def _record_note(self, note: events.Note) -> None:
        facts: EventFacts = {"reason": note.reason} if note.reason else {}
        if note.cause:
            facts["cause"] = note.cause
        if note.kind == "passive":
            facts["drained"] = self.drained_at() != NEVER
        self.writer.record(note.kind, note.severity, note.text, note.evidence, facts)

    def _record_outage(self, announced_at: float, released: bool) -> None:
        """Log how long no gateway was known to serve."""
        core = self.core
        before = self._claimed_at
        self._claimed_at = announced_at
        if core.peer is None or not core.peer_was_active or self.announce_waits:
            return
        # Heartbeats of a passive peer do not show that it served, but its handover grant does.
        heard_at = core.peer_at if core.peer.role is Role.ACTIVE else core.since if released else None
        last_sign = max([heard_at or 0.0, *(port.answered_at or 0.0 for port in core.ports.values())])
        if last_sign > before:
            gap_ms = round(max(0.0, announced_at - last_sign) * 1000)
            expects_drain = self.services.can_drain and reasons.get_code(core.why) != reasons.FAULT
            is_in_time = announced_at - last_sign < DRAIN_S / 2
            self.writer.record(
                "announced",
                "info",
                Sentence(
                    "The virtual IPs were announced %(ms)s ms after the last sign that %(peer)s was active",
                    ms=gap_ms,
                    peer=core.plan.peer_name,
                ),
                facts={"gap_ms": gap_ms, "drained": expects_drain and is_in_time},
            )

    def _release(self) -> None:
        self.released_in_sync = self.core.newest.served is Position.SERVED and self.core.newest.has_delivered
        if self.database.reverses_streams:  # otherwise the first writes wait for the jobs that rejoin
            self.writer.quiet_period.defer_jobs()
        self.announcer.stop()
        self.advertiser.stop()
        self._forget_term()
        if boot_time_s() < self.drained_at() < NEVER:  # a drain that is under way removes them at its end
            self.services.report_grant(self.core.why, self.core.term)
        else:
            self._remove_addresses()

    def _remove_addresses(self) -> None:
        self.watch_added_addresses(True)
        try:
            self.lease.release()
        except NetworkError as error:
            self.writer.record(
                "release_failed",
                "critical",
                Sentence("The virtual IPs could not be released: %(why)s", why=error.message),
                (Sentence("the kernel removes them when their lease expires"),),
            )
        self.services.send_role_change_stage(PASSIVE, self.core.why, self.core.term)

    def remember_term(self, term: Term) -> None:
        """Store the term before the addresses are claimed, so that a restarted agent knows which term holds them."""
        try:
            requested = self.core.failback.asked
            self.term_memory.remember(
                ActiveTerm(term.counter, term.node, self.membership.settings.cluster_id, requested)
            )
        except OSError as error:
            self.writer.record(
                "reign_not_remembered",
                "warning",
                Sentence("The current term could not be saved: %(why)s", why=cause_of(error)),
                (Sentence("a restarted agent will release the virtual IPs first"),),
            )

    def _forget_term(self) -> None:
        try:
            self.term_memory.forget()
        except OSError as error:
            self.writer.record(
                "reign_not_forgotten",
                "warning",
                Sentence("The saved term could not be deleted: %(why)s", why=cause_of(error)),
            )

    def _renew_lease(self) -> None:
        before = boot_time_s()
        refused = set(self.lease.refused)
        lease_s = self.core.lease_length.choose_s()
        self.lease.resize(lease_s)
        try:
            self.lease.renew()
        except NetworkError as error:
            # Log each error once, because the renewal is retried several times a second.
            if error.message != self._renewal_error:
                self._renewal_error = error.message
                self.writer.record(
                    "renew_failed", "critical", Sentence("The lease could not be renewed: %(why)s", why=error.message)
                )
            self._report_addresses_refused_by_kernel()
            return
        self._renewal_error = ""
        after = boot_time_s()
        if self.core.takeover.renews_write_lease():
            self.database.renew(self.core.term, self.core.plan.timing.lease_s)
        self.services.writes_wait &= not self.core.commit_mode.writable
        self.services.feed_watchdog(before, self.core.plan.timing.lease_s)
        self.renewal_slowest_s = max(self.renewal_slowest_s, after - before)
        self.dispatch(events.AddressLeaseRenewed(after, lease_s=lease_s))
        self._report_addresses_refused_by_kernel()
        if refused - self.lease.refused.keys() and self.core.role is Role.ACTIVE:
            self._announce()  # announce the addresses that the kernel accepts again

    def _report_addresses_refused_by_kernel(self) -> None:
        """Report an address that the kernel has refused twice. A single refusal may be transient."""
        if self.lease.refused or self.core.health.causes:
            again = any(refusal.times > 1 for refusal in self.lease.refused.values())
            self.dispatch(events.HealthReport(REFUSED, again))

    def _extend_lease(self, lease_s: float) -> None:
        """Extend the lease of all addresses over a restart of the agent."""
        self.lease.resize(lease_s)
        try:
            self.lease.hold()
        except NetworkError as error:
            self.writer.record(
                "renew_failed", "critical", Sentence("The lease could not be extended: %(why)s", why=error.message)
            )
            return
        self.dispatch(events.AddressLeaseRenewed(boot_time_s(), extended=True, lease_s=lease_s))

    def _probe_addresses(self) -> None:
        self._seen.clear()  # the answer counts, however soon it follows the last one
        for port in self.watched.values():
            sent = [port.wire.send(probe) for probe in port.frames.probes]
            if len(sent) < len(port.addresses) or not all(sent):
                self.dispatch(events.ProbeNotSent(port.name))

    def _ask_host(self, question: events.AskHost) -> None:
        """Ask from an own address if possible. A shared one would draw the host's traffic to this gateway."""
        port, target = self.watched.get(question.port), ip_address(question.address)
        own = (
            ip_interface((copy.address, copy.prefixlen))
            for copy in self.reconciler.own
            if copy.device == self.link_index.get(question.port)
        )
        source = next((each.ip.packed for each in own if target in each.network and target != each.ip), bytes(4))
        if port and (any(source) or not question.needs_own_address):
            request = build_neighbour_request(source, port.mac, target.packed)
            port.wire.send(build_frame(question.mac, port.mac, request))

    def _announce(self, again: bool = False) -> None:
        built = sum(len(frames.addresses) + len(frames.aliases) for frames in self.frames.values())
        self.announce_waits = built < len(self.lease.addresses)
        by_unicast = again and not self.core.questions.has_asked_within(1.0)  # both would exceed ARP inspection's rate
        neighbours = {name: tuple(port.neighbours) for name, port in self.core.ports.items() if by_unicast}
        self.announcer.announce(self.frames, neighbours, again, boot_time_s())

    def _reserve_terms(self, upto: int) -> None:
        def write() -> None:
            self.writer.store.terms.reserve(upto)
            # The core learns of the reservation within a second, even after a settings change.
            self.writer.reserved = upto

        self.writer.submit_with_retry("terms", write)

    def peer_macs(self) -> dict[str, str]:
        """Return the MACs of the peer's virtual-IP ports as far as they are known, by port name."""
        macs = {name: self.core.peer_mac(name) for name in self.watched}
        return {name: mac.hex(":") for name, mac in macs.items() if any(mac)}

    def run_once_a_second_tasks(self, now: float) -> None:
        """Once a second: reopen closed paths, probe the references, and report reserved terms."""
        if self.core.peer is not None and (macs := self.peer_macs()) != self._kept_macs:
            self._kept_macs = macs
            self.writer.submit_with_retry("peer_macs", lambda: self.writer.store.remember_peer_macs(macs))
        if (follower := self.database.follower) and not follower["filled"] and self.core.is_peer_shown_as_reachable():
            self.peer_joining_at = now
        self.core.takeover.needs_database = self.services.needs_database
        if self.core.role is Role.PASSIVE:
            self.services.feed_watchdog(now)  # an active gateway feeds the watchdog with each lease renewal instead
        for path in (*self.udp.values(), *self.former.values()):
            path.open()
        if self.writer.reserved != self._reported_reserved:
            self._reported_reserved = self.writer.reserved
            self.dispatch(events.TermsReserved(self._reported_reserved))
        if self.references or self.core.health.causes:
            self._probe_references(now)

    def _probe_references(self, now: float) -> None:
        # These sockets are not polled, so upstream broadcasts do not wake the loop.
        frames = (
            frame
            for port in self.reference_ports.values()
            for _ in range(READS_PER_TICK)
            for frame in port.wire.receive()
        )
        if self.references & {frame.address for frame in frames if isinstance(frame, AddressClaim)}:
            self._reference_at = now
        ports = (*self.watched.values(), *self.reference_ports.values())
        sent = [port.wire.send(probe) for port in ports for probe in port.frames.references]
        wanted = bool(self.references and self.frames)
        self.references_unprobed = wanted and not sent
        bad = wanted and now - self._reference_at > REFERENCE_TIMEOUT_S
        self.dispatch(events.HealthReport(Cause(CauseKind.NO_REFERENCE), bad))

    def install_prebuilt_frames(self, frames: dict[str, PortFrames]) -> None:
        """Install newly built frames, and send the announcements that waited for them."""
        self.frames = frames
        for name, port in (*self.watched.items(), *self.reference_ports.items()):
            port.frames = frames[name]
        if self.announce_waits and self.core.role is Role.ACTIVE:
            self._announce()

    def close(self) -> None:
        """Close every socket. Addresses are not touched."""
        for path in (*self.udp.values(), *self.former.values()):
            path.close()
        for port in (*self.watched.values(), *self.reference_ports.values()):
            port.wire.close()
        self.announcer.close()
        self.advertiser.close()


def run_loop_iteration(
    runtime: NodeRuntime | None, due: float, now: float, readers: Iterable[Callable[[], None]]
) -> None:
    """Run one turn of the loop or the simulator: detect a stall since ``due``, read all input, then run timers.

    Input comes first, so that no renewal overlooks a message of the peer (hard case ``stalls``).
    """
    if runtime is not None and now - due > runtime.core.plan.timing.late_s:
        runtime.perform(runtime.core.recover_from_stall(now - due, now))
    for reader in readers:
        reader()
    if runtime is not None:
        runtime.turn()
