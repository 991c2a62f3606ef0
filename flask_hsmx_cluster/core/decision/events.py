"""The decision core's inputs (events) and outputs (effects). They are not frozen only because that is slow."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from .model import ArbiterReply, Cause, HandoverReason, Heartbeat, MessageType, Term

Severity = Literal["info", "warning", "critical"]


# Events ------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Heard:
    """An authenticated, fresh message of the peer."""

    path: str
    beat: Heartbeat
    #: round trip measured with it, s, or None
    rtt_s: float | None = None
    #: it, or a later message, was heard before on another path: only the path's evidence counts
    stale: bool = False
    #: when the message of ours that it echoes was sent, boot time in s, or None
    echo_at: float | None = None


@dataclass(slots=True)
class Carrier:
    """A port's carrier, at the start and at each change."""

    port: str
    up: bool


@dataclass(slots=True)
class AddressSeen:
    """Somebody else used a virtual IP as its own on a port: an ARP or neighbour-discovery frame."""

    port: str
    mac: bytes
    address: str


@dataclass(slots=True)
class OtherHostSeen:
    """A frame of neither gateway was heard on a virtual-IP port."""

    port: str
    mac: bytes


@dataclass(slots=True)
class CloneHeard:
    """Another machine with this gateway's own identity is alive: it has just answered our challenge on a path."""

    path: str


@dataclass(slots=True)
class ProbeNotSent:
    """:class:`ProbeAddresses` could not be sent on a port: its frames are not built yet, or its queue is full."""

    port: str


@dataclass(slots=True)
class HealthReport:
    """A check's present result. Recomputed each time, never accumulated."""

    cause: Cause
    bad: bool


@dataclass(slots=True)
class Renewed:
    """The kernel confirmed the lease; ``at`` is the boot time read after its acknowledgement, s.

    ``extended``: it is the long one of a restart.
    """

    at: float
    extended: bool = False


@dataclass(slots=True)
class Refused:
    """The kernel took none of the addresses that were claimed."""

    reason: str


@dataclass(slots=True)
class FailoverRequested:
    """The active is asked to hand over.

    :param forced: also if the peer lacks the last writes.
    """

    motive: HandoverReason
    forced: bool = False


@dataclass(slots=True)
class TakeOverRequested:
    """An operator ends a hold or a wait of the passive gateway: it is to claim, whatever the peer does.

    :param by: the operator, as shown in the event log.
    """

    by: str


@dataclass(slots=True)
class RestartRequested:
    """This agent is to be restarted; the addresses stay leased, and the new one has ``within_s`` to come up."""

    within_s: float


@dataclass(slots=True)
class FailbackBlocked:
    """An external reason that blocks failback; "" if there is none."""

    why: str


@dataclass(slots=True)
class SettingsExpected:
    """The peer is about to apply new settings, and may stall before it reports them."""


@dataclass(slots=True)
class MaintenanceSet:
    """An operator (or the end of its time) switched maintenance."""

    on: bool


@dataclass(slots=True)
class TermsReserved:
    """Counters up to and including ``upto`` are on disk."""

    upto: int


@dataclass(slots=True)
class DataPromoted:
    """The database answers :class:`PromoteData`."""

    term: Term
    ok: bool
    text: str = ""


@dataclass(slots=True)
class DataKept:
    """The database answers :class:`KeepData`."""

    ok: bool


@dataclass(slots=True)
class DataYielded:
    """The database answers :class:`YieldData`; not ok: it is unsure whether the peer has everything."""

    ok: bool
    text: str = ""


@dataclass(slots=True)
class FollowerSeen:
    """How the passive gateway's database follows.

    :param streaming: it is connected.
    :param caught_up: it has confirmed what had been written a moment ago.
    """

    streaming: bool
    caught_up: bool


@dataclass(slots=True)
class SynchronousSet:
    """The database answers :class:`SetSynchronous`; None: it refused."""

    on: bool | None


@dataclass(slots=True)
class CommitSeen:
    """A test commit has ended after :class:`SetSynchronous` asked for waiting; ``waited``: until the peer had it."""

    waited: bool


@dataclass(slots=True)
class ServicesReady:
    """The services worker answers :class:`PrepareServices`, or (``retired``) to :class:`RetireServices`."""

    term: Term
    retired: bool


@dataclass(slots=True)
class ArbiterAnswered:
    """The arbiter answers :class:`AskArbiter`, or does not.

    :param turn: number of the request.
    :param at: when it was sent, boot time in s.
    """

    turn: int
    word: ArbiterReply
    at: float


Event = (
    Heard
    | Carrier
    | AddressSeen
    | OtherHostSeen
    | CloneHeard
    | ProbeNotSent
    | HealthReport
    | Renewed
    | Refused
    | FailoverRequested
    | TakeOverRequested
    | RestartRequested
    | FailbackBlocked
    | SettingsExpected
    | MaintenanceSet
    | TermsReserved
    | DataPromoted
    | DataKept
    | DataYielded
    | FollowerSeen
    | SynchronousSet
    | CommitSeen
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
class Claim:
    """Take the addresses with a full lease, all in one batch, and announce them.

    :param released: the peer's active-only services have certainly stopped.
    """

    term: Term
    released: bool = False


@dataclass(slots=True)
class Release:
    """Delete the addresses, at once."""


@dataclass(slots=True)
class Renew:
    """Extend the lease of all addresses; answered by :class:`Renewed`."""


@dataclass(slots=True)
class Extend:
    """Lease all addresses for ``lease_s``: this agent is about to be restarted; answered by :class:`Renewed`."""

    lease_s: float


@dataclass(slots=True)
class Announce:
    """Send gratuitous ARP and unsolicited neighbour advertisements for all addresses.

    :param again: a repetition, off the critical path: to known neighbours also by unicast, for networks that suppress
        broadcast ARP (hard case ``announcements``).
    """

    again: bool = False


@dataclass(slots=True)
class ReserveTerms:
    """Write to disk that counters up to ``upto`` are this run's; answered by :class:`TermsReserved`."""

    upto: int


@dataclass(slots=True)
class PromoteData:
    """Make the database writable; answered by :class:`DataPromoted`."""

    term: Term


@dataclass(slots=True)
class KeepData:
    """Let the database take writes for ``lease_s`` without a renewal; answered by :class:`DataKept`."""

    term: Term
    lease_s: float


@dataclass(slots=True)
class YieldData:
    """Refuse writes and wait until the peer has the last one; answered by :class:`DataYielded`.

    :param bulk: wait for the bulk tables too.
    """

    bulk: bool


@dataclass(slots=True)
class DemoteData:
    """Make the database read-only, whatever becomes of transactions that are under way."""


@dataclass(slots=True)
class SetSynchronous:
    """Let commits wait for the peer, or no longer; answered by :class:`SynchronousSet`."""

    on: bool


@dataclass(slots=True)
class PrepareServices:
    """Run the services and hooks that precede the addresses; answered by :class:`ServicesReady`."""

    term: Term


@dataclass(slots=True)
class RetireServices:
    """Stop the active-only services before a handover; answered by :class:`ServicesReady`.

    :param why: what the handover is for, in words.
    """

    why: str


@dataclass(slots=True)
class KeepServices:
    """Resume the active-only services after a failed handover."""


@dataclass(slots=True)
class AskArbiter:
    """Ask the arbiter whether this gateway may serve; answered by :class:`ArbiterAnswered`."""

    turn: int


@dataclass(slots=True)
class LeaveArbiter:
    """Return the arbiter's grant, if any."""


@dataclass(slots=True)
class Note:
    """A decision or an observation, in plain words, with its evidence."""

    kind: str
    severity: Severity
    text: str
    evidence: tuple[str, ...] = ()


@dataclass(slots=True)
class HandoverEnded:
    """A handover that this gateway tried has ended."""

    ok: bool
    text: str
    took_s: float


Effect = (
    Send
    | ProbeAddresses
    | Claim
    | Release
    | Renew
    | Extend
    | Announce
    | ReserveTerms
    | PromoteData
    | KeepData
    | YieldData
    | DemoteData
    | SetSynchronous
    | PrepareServices
    | RetireServices
    | KeepServices
    | AskArbiter
    | LeaveArbiter
    | Note
    | HandoverEnded
)
