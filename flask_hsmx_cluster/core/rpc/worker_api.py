"""What the heartbeat loop exchanges with the database, services and arbiter workers on the fast socket.

The loop never waits for a reply. Replies and events arrive later, and become events of the decision core.
"""

from typing import Literal, NotRequired, TypedDict

from .request import WorkerRequest, get_arguments

# -- the database worker ----------------------------------------------------------------------------------------------


class Promotion(TypedDict):
    term: int
    lsn: str
    commits_wait: NotRequired[bool]  #: A test commit was seen waiting before the database became writable.


class Promote(WorkerRequest[Promotion], name="promote"):
    """Make the database writable."""

    term: int
    until_s: float  #: When the permission to write ends, in seconds on the boot clock.
    synchronous: bool = False  #: Make commits wait for the peer first, unless a migration keeps it from following.


class CommitMode(TypedDict):
    term: int
    synchronous: bool


class GetCommitMode(WorkerRequest[CommitMode], name="is_synchronous"):
    """Return whether commits are set to wait for the peer."""

    term: int


class LeaseRenewal(TypedDict):
    """The result of renewing the time-limited permission to write (write lease).

    If there was no lease, the worker makes the database writable and also sets the other keys.
    """

    renewed: bool
    term: NotRequired[int]
    lsn: NotRequired[str]
    synchronous: NotRequired[bool]


class RenewWriteLease(WorkerRequest[LeaseRenewal], name="renew"):
    """Extend the time-limited permission to write (write lease). If there is no lease, make the database writable."""

    term: int
    until_s: float


class LeaseExtension(TypedDict):
    kept: bool


class ExtendWriteLease(WorkerRequest[LeaseExtension], name="keep"):
    """Extend an existing write lease, so that the database stays writable while the agent restarts.

    No new lease is granted.
    """

    term: int
    until_s: float


class WritesStopped(TypedDict):
    orderly: bool  #: True if all open transactions ended before the timeout.
    confirmed: bool  #: True if the peer has received the last write.
    reverses_streams: NotRequired[bool]  #: True if this database is ready to follow the peer without a rejoin.


class StopWrites(WorkerRequest[WritesStopped], name="yield"):
    """Refuse further database writes before a handover, and wait until the peer has received the last write."""

    patience_s: float  #: Seconds to wait for open transactions before their sessions are terminated.
    within_s: float  #: the timeout of the whole request
    bulk: bool = False  #: True also waits until the bulk tables are replicated.
    search: bool = False  #: True does not wait, but refuses if the WAL has a write that the peer lacks.


class Demote(WorkerRequest[None], name="demote"):
    """Make the shared data read-only."""


class CommitModeChange(TypedDict):
    on: bool


class SetSynchronous(WorkerRequest[CommitModeChange], name="set_synchronous"):
    """Turn synchronous commits on or off. A :class:`CommitEvent` reports whether commits then wait for the peer."""

    on: bool


class FollowerReport(TypedDict):
    """The passive gateway's replication, as the active gateway's database sees it."""

    streaming: bool
    caught_up: bool
    filled: bool
    lag_bytes: int
    kept_bytes: int
    wal_status: str
    brake_ms: float


class CommitEvent(TypedDict):
    """Reports whether a test commit waited for the peer's confirmation."""

    event: Literal["commit"]
    waited: bool


# -- the services worker ----------------------------------------------------------------------------------------------

StageName = Literal["before_active", "after_active", "before_passive", "after_passive"]


#: The services worker stops active-only services once the agent has been silent for this fraction of the address lease.
WATCHDOG_LEASE_FRACTION = 0.75


class SetStage(WorkerRequest[None], name="stage"):
    """Tell the worker which stage of a role change the services and hooks must reach.

    The agent repeats this request to show that it is alive. The worker sends no reply.
    """

    stage: StageName
    turn: int  #: This number grows with each change of stage, and stays the same in a repeated request.
    reason: str
    term: int
    released: bool  #: the peer's active-only services have certainly stopped
    drains: bool = False  #: the former gateway goes on forwarding, so this one must not draw traffic to itself
    granted: bool = False  #: the role is handed over, and the silenced addresses are still set
    needs_data: bool = True  #: a service or hook that runs before the claim may use the database or the files
    writes_wait: bool = False  #: the gateway is active, but its writes wait for the peer's data
    commits_wait_until: float = 0.0  #: until when commits may wait for the peer to follow, on the boot clock
    lease_s: float | None = None  #: in a repeated request, the lease time that the addresses have now


class StageReachedEvent(TypedDict):
    event: Literal["reached"]
    stage: str
    turn: int
    silenced: bool


class StepFailedEvent(TypedDict):
    """A service or a hook has failed. ``error`` is the result of ``ClusterError.as_dict``."""

    event: Literal["failed"]
    participant: str
    step: str
    error: dict[str, object]


# -- the arbiter worker -----------------------------------------------------------------------------------------------

ArbiterVerdict = Literal["granted", "denied", "silent"]


class AcquireGrant(WorkerRequest[None], name="ask"):
    """Acquire or renew the arbiter's permission to be active. The result arrives as a :class:`GrantEvent`.

    ``turn`` is the request's id, which the event repeats.
    """

    turn: int
    key: str
    owner: str
    ttl_s: int


class ReleaseGrant(WorkerRequest[None], name="leave"):
    """Give up the arbiter's permission to be active. The worker sends no reply."""


class GrantEvent(TypedDict):
    """The arbiter's verdict (``word``) on the request with the id ``turn``. Released agents read these keys."""

    event: Literal["answer"]
    turn: int
    word: ArbiterVerdict
    at: float  #: The time just before the arbiter was asked, in seconds on the boot clock.


class ArbiterReachabilityEvent(TypedDict):
    """Sent when the arbiter begins or ceases to answer."""

    event: Literal["seen"]
    answers: bool
    text: str  #: why the arbiter does not answer


# Evaluate the type hints now, so that a failover does not have to wait for their first evaluation.
for _request in (Promote, GetCommitMode, RenewWriteLease, StopWrites, Demote, SetSynchronous, SetStage, AcquireGrant):
    get_arguments(_request)
