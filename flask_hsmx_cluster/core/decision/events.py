"""The inputs (events) and outputs (effects) of :class:`.core.Core`.

The agent's heartbeat loop turns packets, kernel notices and its worker processes' replies into events. It performs each
effect, and reports the result as another event. Nobody modifies these values; frozen dataclasses would only be slower.
"""

from dataclasses import dataclass
from typing import Literal

from .model import ArbiterReply, Cause, CheckResult, HandoverReason, Heartbeat, MessageType, Term, Traffic

Severity = Literal["info", "warning", "critical"]


# Events ------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class HeartbeatReceived:
    """An authenticated, fresh message of the peer."""

    path: str
    beat: Heartbeat
    #: the round-trip time measured with this message, in seconds, or None
    rtt_s: float | None = None
    #: True if this or a later message already arrived on another path; it then proves only that its path works.
    stale: bool = False
    #: When we sent the message that the peer echoes, in seconds on the boot clock; None if unknown.
    echo_at: float | None = None


@dataclass(slots=True)
class Carrier:
    """The carrier state of a port, reported at the agent's start and at each change."""

    port: str
    up: bool


@dataclass(slots=True)
class AddressSeen:
    """Another machine used a virtual IP as its own on a port, in an ARP or neighbour-discovery frame."""

    port: str
    mac: bytes
    address: str


@dataclass(slots=True)
class OtherHostSeen:
    """A frame from a third host arrived on a virtual-IP port.

    :param is_guest: the host is in one of the port's shared networks. The hosts of a wrong VLAN are not.
    :param address: the IPv4 address that the host uses in this frame, if any.
    :param is_reply: the frame is an ARP reply to this gateway.
    :param is_probe: the frame is an ARP probe, with which a host tests whether an address is free.
    """

    port: str
    mac: bytes
    is_guest: bool = True
    address: str = ""
    is_reply: bool = False
    is_probe: bool = False


@dataclass(slots=True)
class CloneHeard:
    """A live machine with this gateway's own identity (a clone) has just answered our challenge."""

    path: str


@dataclass(slots=True)
class ProbeNotSent:
    """:class:`ProbeAddresses` could not be sent on a port: its frames are not built yet, or its queue is full."""

    port: str


@dataclass(slots=True)
class HealthReport:
    """The current result of a health check. It replaces the previous result.

    :param age_s: how long the check has waited for an answer. That time counts towards the fault's grace period.
    :param has_grace: False if waiting cannot cure the fault.
    """

    cause: Cause
    bad: bool
    age_s: float = 0.0
    has_grace: bool = True


@dataclass(slots=True)
class PortsServed:
    """The node store or the peer says that guests were once served on these ports."""

    ports: frozenset[str]


@dataclass(slots=True)
class UplinksFound:
    """The ports by which guests' packets leave, or would leave. :class:`Carrier` reports their carriers.

    :param routers: the IPv4 addresses of their routers, as far as the settings or the routes name them.
    """

    ports: frozenset[str]
    routers: frozenset[str] = frozenset()


@dataclass(slots=True)
class TrafficObserved:
    """What guests get from the active gateway, about once a second. It replaces the previous observation.

    :param dialling: this gateway has just become active, and waits for the provider's session or lease.
    """

    networks: tuple[Traffic, ...]
    dialling: bool = False


@dataclass(slots=True)
class GuestsChecked:
    """The result of a connectivity test: the test packets, or one of the host app's guest checks.

    It holds until the next result with that name, or until the next term.
    """

    name: str
    result: CheckResult


@dataclass(slots=True)
class AddressLeaseRenewed:
    """The kernel has confirmed the address lease at ``at``, in seconds on the boot clock.

    :param extended: this answers :class:`ExtendAddressLease`.
    :param lease_s: the length of the lease; 0 stands for that of the settings.
    """

    at: float
    extended: bool = False
    lease_s: float = 0.0


@dataclass(slots=True)
class Refused:
    """The kernel rejected all claimed addresses."""

    reason: str


@dataclass(slots=True)
class FailoverRequested:
    """The active gateway is asked to hand its role over.

    :param forced: hand over even if the peer lacks the last writes.
    """

    motive: HandoverReason
    forced: bool = False


@dataclass(slots=True)
class TakeOverRequested:
    """An operator forces the waiting passive gateway to claim, whatever the peer does.

    :param by: the operator, as shown in the event log.
    """

    by: str


@dataclass(slots=True)
class RestartRequested:
    """The agent is about to be restarted. The addresses stay leased for ``within_s`` seconds meanwhile."""

    within_s: float


@dataclass(slots=True)
class AppChecked:
    """Whether this gateway's web app answers, and its database needs no migration."""

    works: bool
    is_peer_down: bool = False  #: the passive peer's web app does not answer, while this gateway's does


@dataclass(slots=True)
class FailbackBlocked:
    """An external reason that blocks failback; "" if there is none."""

    why: str


@dataclass(slots=True)
class SettingsExpected:
    """The peer is about to apply new settings, and may stall before it reports them."""


@dataclass(slots=True)
class MaintenanceSet:
    """Maintenance was switched on or off, by an operator or by its timeout."""

    on: bool


@dataclass(slots=True)
class TermsReserved:
    """Term counters up to and including ``upto`` are reserved on disk."""

    upto: int


@dataclass(slots=True)
class DatabasePromoted:
    """The database's reply to a request to become writable (:class:`PromoteDatabase`).

    :param commits_wait: a test commit was seen waiting for the peer before the first write was accepted.
    """

    term: Term
    ok: bool
    text: str = ""
    commits_wait: bool = False


@dataclass(slots=True)
class WriteLeaseExtended:
    """The database's reply to a request to extend its write lease (:class:`ExtendWriteLease`)."""

    ok: bool


@dataclass(slots=True)
class DatabaseWritesStopped:
    """The database's reply to :class:`StopWrites`. If it is not ok, the peer may lack some writes."""

    ok: bool
    text: str = ""


@dataclass(slots=True)
class FollowerStateReported:
    """The replication state of the passive gateway's database.

    :param streaming: the follower is connected.
    :param caught_up: the follower has confirmed the writes of a moment ago.
    """

    streaming: bool
    caught_up: bool


@dataclass(slots=True)
class DataCompared:
    """The passive gateway has compared its rows and files with the active gateway's.

    :param newer: only this gateway has writes that the other lacks; None if that is no longer known.
    :param delivered: the active gateway lacks at most files, and rows of the asynchronously replicated bulk tables.
    """

    newer: bool | None
    delivered: bool = False


@dataclass(slots=True)
class CopyCompleted:
    """This gateway has finished its first copy of the peer's rows."""


@dataclass(slots=True)
class CommitModeChanged:
    """The database's reply to :class:`SetSynchronous`: the commit mode now in force, or None if it refused."""

    on: bool | None


@dataclass(slots=True)
class CommitProbeFinished:
    """A test commit in synchronous mode has ended. ``waited`` says whether it waited for the peer."""

    waited: bool


@dataclass(slots=True)
class ServicesReady:
    """The services worker has finished :class:`PrepareServices` or, if ``retired``, :class:`RetireServices`."""

    term: Term
    retired: bool


@dataclass(slots=True)
class ArbiterAnswered:
    """The result of :class:`AskArbiter`, which may be a timeout.

    :param request_id: number of the request.
    :param at: when the request was sent, in seconds on the boot clock.
    """

    request_id: int
    reply: ArbiterReply
    at: float


Event = (
    HeartbeatReceived
    | Carrier
    | AddressSeen
    | OtherHostSeen
    | CloneHeard
    | ProbeNotSent
    | HealthReport
    | PortsServed
    | UplinksFound
    | TrafficObserved
    | GuestsChecked
    | AddressLeaseRenewed
    | Refused
    | FailoverRequested
    | TakeOverRequested
    | RestartRequested
    | AppChecked
    | FailbackBlocked
    | SettingsExpected
    | MaintenanceSet
    | TermsReserved
    | DatabasePromoted
    | WriteLeaseExtended
    | DatabaseWritesStopped
    | FollowerStateReported
    | DataCompared
    | CopyCompleted
    | CommitModeChanged
    | CommitProbeFinished
    | ServicesReady
    | ArbiterAnswered
)


# Effects, to be carried out in their order ----------------------------------------------------------------


@dataclass(slots=True)
class Send:
    """Send a message on some paths, or on all (``paths`` empty)."""

    kind: MessageType
    paths: tuple[str, ...] = ()
    motive: HandoverReason = HandoverReason.REQUEST


@dataclass(slots=True)
class ProbeAddresses:
    """Probe the virtual IPs on every port, by ARP or neighbour discovery. A failure gives :class:`ProbeNotSent`."""


@dataclass(slots=True)
class AskHost:
    """Send an ARP request to one host: from an own address in its subnet, or else from 0.0.0.0.

    :param needs_own_address: send nothing from 0.0.0.0. The host is testing its address, and would see a conflict.
    """

    port: str
    mac: bytes
    address: str
    needs_own_address: bool = False


@dataclass(slots=True)
class Claim:
    """Take the addresses with a full lease, all in one batch, and announce them.

    :param released: the peer's active-only services have certainly stopped.
    """

    term: Term
    released: bool = False


@dataclass(slots=True)
class Release:
    """Delete the addresses: at once, or after connection draining if :class:`RetireServices` has started that."""


@dataclass(slots=True)
class Renew:
    """Extend the lease of all addresses; answered by :class:`AddressLeaseRenewed`."""


@dataclass(slots=True)
class ExtendAddressLease:
    """Lease all addresses for ``lease_s`` seconds, to cover a restart. The reply is :class:`AddressLeaseRenewed`."""

    lease_s: float


@dataclass(slots=True)
class Announce:
    """Send gratuitous ARP and unsolicited neighbour advertisements for all addresses.

    :param again: whether this is a repeated, less urgent announcement. It is also sent by unicast to known neighbours,
        for networks that suppress broadcast ARP (hard case ``announcements``).
    """

    again: bool = False


@dataclass(slots=True)
class ReserveTerms:
    """Reserve the term counters up to ``upto`` on disk; answered by :class:`TermsReserved`."""

    upto: int


@dataclass(slots=True)
class RecordPortsWithGuests:
    """Store the ports on which either gateway has ever served a guest."""

    ports: frozenset[str]


@dataclass(slots=True)
class RecordFailedTakeover:
    """Store whether this gateway had to roll a failover back, for :attr:`Start.failed_takeover`."""

    failed: bool


@dataclass(slots=True)
class PromoteDatabase:
    """Make the database writable; answered by :class:`DatabasePromoted`.

    :param synchronous: make commits wait for the peer first.
    """

    term: Term
    synchronous: bool = False


@dataclass(slots=True)
class ExtendWriteLease:
    """Let the database take writes for ``lease_s`` without a renewal; answered by :class:`WriteLeaseExtended`."""

    term: Term
    lease_s: float


@dataclass(slots=True)
class StopWrites:
    """Refuse writes and wait until the peer has the last one; answered by :class:`DatabaseWritesStopped`.

    :param bulk: the handover is planned, so wait longer, and also for the asynchronously replicated bulk tables.
    :param search: the peer does not replicate, so search the WAL for a write that it lacks.
    """

    bulk: bool
    search: bool = False


@dataclass(slots=True)
class DemoteDatabase:
    """Make the database read-only, regardless of open transactions."""


@dataclass(slots=True)
class SetSynchronous:
    """Switch synchronous commits on or off; answered by :class:`CommitModeChanged`."""

    on: bool


@dataclass(slots=True)
class PrepareServices:
    """Run the services and hooks that precede the addresses; answered by :class:`ServicesReady`."""

    term: Term


@dataclass(slots=True)
class RetireServices:
    """Stop the active-only services before a handover; answered by :class:`ServicesReady`.

    :param why: what the handover is for, in words.
    :param drains: this gateway still carries traffic, so it should drain its connections: keep the addresses for a
        moment, but no longer answer ARP for them.
    """

    why: str
    drains: bool = False


@dataclass(slots=True)
class StartServices:
    """Run the services and hooks that follow the addresses, also after a failed handover.

    :param released: the peer's active-only services have certainly stopped.
    """

    released: bool


@dataclass(slots=True)
class AskArbiter:
    """Ask the arbiter whether this gateway may serve; answered by :class:`ArbiterAnswered`."""

    request_id: int


@dataclass(slots=True)
class GiveArbiterGrantBack:
    """Return the arbiter's grant, if any."""


@dataclass(slots=True)
class Note:
    """An entry for the event log: a decision or an observation, with its evidence."""

    kind: str
    severity: Severity
    text: str
    evidence: tuple[str, ...] = ()
    reason: str = ""  #: the code of the reason for a change of role
    cause: str = ""  #: the code of what has caused it, if the history needs that


@dataclass(slots=True)
class HandoverEnded:
    """A handover that this gateway tried has ended."""

    ok: bool
    text: str
    took_s: float


Effect = (
    Send
    | ProbeAddresses
    | AskHost
    | Claim
    | Release
    | Renew
    | ExtendAddressLease
    | Announce
    | ReserveTerms
    | RecordPortsWithGuests
    | RecordFailedTakeover
    | PromoteDatabase
    | ExtendWriteLease
    | StopWrites
    | DemoteDatabase
    | SetSynchronous
    | PrepareServices
    | RetireServices
    | StartServices
    | AskArbiter
    | GiveArbiterGrantBack
    | Note
    | HandoverEnded
)
