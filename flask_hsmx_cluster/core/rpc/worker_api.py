"""What the heartbeat loop exchanges with the database, services and arbiter workers on the fast socket.

The loop never waits for a reply. Replies and events arrive later, and become events of the decision core.
"""

from __future__ import annotations

from typing import Literal, NotRequired, TypedDict

from .request import WorkerRequest, get_arguments

# -- the database worker ----------------------------------------------------------------------------------------------


class Promotion(TypedDict):
    term: int
    lsn: str


class Promote(WorkerRequest[Promotion], name="promote"):
    """Make the database writable."""

    term: int
    until_s: float  #: the boot time at which the write lease ends


class CommitMode(TypedDict):
    term: int
    synchronous: bool


class GetCommitMode(WorkerRequest[CommitMode], name="is_synchronous"):
    """Return whether commits are set to wait for the peer."""

    term: int


class LeaseRenewal(TypedDict):
    """The result of renewing the write lease. Without a lease the worker promotes instead, and sets the other keys."""

    renewed: bool
    term: NotRequired[int]
    lsn: NotRequired[str]
    synchronous: NotRequired[bool]


class RenewWriteLease(WorkerRequest[LeaseRenewal], name="renew"):
    """Extend the write lease, or promote if there is none."""

    term: int
    until_s: float


class LeaseExtension(TypedDict):
    kept: bool


class ExtendWriteLease(WorkerRequest[LeaseExtension], name="keep"):
    """Extend an existing write lease over a restart of the agent. A missing one is not granted."""

    term: int
    until_s: float


class WritesStopped(TypedDict):
    orderly: bool  #: all transactions ended in time
    confirmed: bool  #: the peer has the last write


class StopWrites(WorkerRequest[WritesStopped], name="yield"):
    """Refuse writes for a handover, and wait until the peer has the last one."""

    patience_s: float  #: the timeout for open transactions; then their sessions end
    within_s: float  #: the timeout of the whole request
    bulk: bool = False  #: wait for the bulk stream too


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


class FollowerEvent(FollowerReport):
    """Sent periodically while the database is writable."""

    event: Literal["follower"]


class CommitEvent(TypedDict):
    """Whether a test commit waited for the peer."""

    event: Literal["commit"]
    waited: bool


# -- the services worker ----------------------------------------------------------------------------------------------

StageName = Literal["before_active", "after_active", "before_passive", "after_passive"]


class SetStage(WorkerRequest[None], name="stage"):
    """Move services and hooks to a stage. It is repeated to feed the worker's watchdog, and gets no reply."""

    stage: StageName
    turn: int  #: counts the stage changes; a repeated request has the same number
    reason: str
    term: int
    released: bool  #: the peer's active-only services have certainly stopped


class StageReachedEvent(TypedDict):
    event: Literal["reached"]
    stage: str
    turn: int


class StepFailedEvent(TypedDict):
    """A service or a hook has failed. ``error`` is the result of ``ClusterError.as_dict``."""

    event: Literal["failed"]
    participant: str
    step: str
    error: dict[str, object]


# -- the arbiter worker -----------------------------------------------------------------------------------------------

ArbiterVerdict = Literal["granted", "denied", "silent"]


class AcquireGrant(WorkerRequest[None], name="ask"):
    """Acquire or renew the arbiter's key. A :class:`GrantEvent` follows instead of a reply."""

    turn: int
    key: str
    owner: str
    ttl_s: int


class ReleaseGrant(WorkerRequest[None], name="leave"):
    """Release the arbiter's key. It gets no reply."""


class GrantEvent(TypedDict):
    event: Literal["answer"]
    turn: int
    word: ArbiterVerdict
    at: float  #: the boot time just before the arbiter was asked, s


class ArbiterReachabilityEvent(TypedDict):
    """Sent when the arbiter begins or ceases to answer."""

    event: Literal["seen"]
    answers: bool
    text: str  #: why the arbiter does not answer


# Type hints are evaluated at first use. A failover must not wait for that.
for _request in (Promote, GetCommitMode, RenewWriteLease, StopWrites, Demote, SetSynchronous, SetStage, AcquireGrant):
    get_arguments(_request)
