"""The agent's requests to the files worker, and that worker's events. Times ending in ``at`` are boot times, s."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, TypedDict

from ..core.rpc.request import WorkerRequest
from ..services.worker_api import ParticipantReport, ParticipantReportKey


@dataclass(frozen=True)
class PeerKeys:
    """The peer's credentials and addresses.

    :param key: the public key of the peer's ssh client.
    :param host_key: the public host key of the peer's sshd.
    :param secret: the password of the peer's rsync daemon.
    """

    key: str = ""
    host_key: str = ""
    secret: str = ""
    addresses: tuple[str, ...] = ()


class OwnKeys(TypedDict):
    key: str
    secret: str


class Configure(WorkerRequest[OwnKeys], name="configure"):
    """Apply the declared trees, the role and the peer's credentials. It also restarts a dead rsync daemon."""

    files: str  #: The file replication settings (a :class:`.Files`), encoded as JSON.
    state_dir: str
    role: str
    way: str  #: the transport: ``ssh`` or ``rsync``
    own: list[str]  #: the local address of each link
    peer: PeerKeys


class RevokeAccess(WorkerRequest[None], name="forget"):
    """Delete the keys and end all access, after the other gateway or this one has left the cluster."""

    state_dir: str


class Pull(WorkerRequest[None], name="pull"):
    """Queue synchronisation passes in the worker."""

    routes: list[tuple[str, str]]  #: the local and the peer's address of each link, best first
    trees: dict[str, list[str] | None]  #: The paths to copy in each tree. None requests the whole tree.
    repair: bool = False  #: compare contents instead of sizes and times


class AllowDeletions(WorkerRequest[None], name="allow"):
    """Approve this many deletions for a tree's next pass."""

    tree: str
    deletions: int


class SummaryJson(TypedDict, total=False):
    """The JSON form of a tree's :class:`.Summary`. A worker of an older version omits some keys."""

    digest: str
    files: int
    size: int
    left_out: int
    unreadable: list[str]
    unreadable_count: int
    modes: str
    unwritable: list[str]
    unprotected: list[str]
    links: list[tuple[str, str]]
    unwatched: int
    problem: str
    remedy: str


class PullResultJson(TypedDict, total=False):
    """The JSON form of the result of a tree's last synchronisation; empty before the first one."""

    at: float
    seconds: float
    files: int
    size: int
    deleted: int
    whole: bool
    error: str
    remedy: str
    partly: str
    asks: int
    of: int
    examples: list[str]
    aside: str
    host: str


class PullProgressJson(TypedDict):
    """The JSON form of the progress of a running synchronisation."""

    tree: str
    whole: bool
    files: int
    size: int
    of_files: int
    of_size: int
    began_at: float


class PullReport(TypedDict, total=False):
    """The state of the synchronisation passes; empty until the worker is configured."""

    results: dict[str, PullResultJson]
    progress: PullProgressJson | None  #: the progress of the oldest running pass
    busy: bool  #: a pass is running or queued
    in_full_pass: list[str]
    pulled_at: dict[str, float]  #: For each tree, when its last successful synchronisation started.
    complete: list[str]  #: The trees whose last full synchronisation copied everything, with no failure since.


class WorkerReport(PullReport, total=False):
    """The files worker's state. The agent uses an empty report until the worker's first reply."""

    incarnation: str
    revision: int
    trees: dict[str, SummaryJson]  #: The summary of each tree; empty until all trees have been scanned.
    checked_at: dict[str, float]
    now: float


class GetReport(WorkerRequest[WorkerReport], name="look", timeout_s=5.0):
    """Return the state of the trees and of the passes."""

    there: dict[str, str] | None = None  #: the peer's latest digests


class ChangedEvent(TypedDict):
    """The worker's event that files have changed on the active gateway. The agent forwards it to the peer."""

    event: Literal["changed"]
    incarnation: str
    revision: int
    trees: dict[str, list[str] | None]


class TreeEvent(TypedDict):
    """A pass has ended, or another program has changed a file on the passive gateway."""

    event: Literal["pulled", "changed_here"]
    tree: str


@dataclass(frozen=True)
class FileSyncSetup:
    """Tells the services worker on which socket the files worker listens for the steps of a role change."""

    socket: str = ""


FILE_SYNC = ParticipantReportKey[ParticipantReport]("files")
