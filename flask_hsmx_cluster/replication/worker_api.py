"""The agent's requests to the replicator, its child process for PostgreSQL. Most are handled in ``in_replicator/``.

The time-critical requests of a failover are in :mod:`..core.rpc.worker_api`. The names on the wire are those of
released versions, so some differ from the class names.
"""

from typing import Literal, NotRequired, TypedDict

from ..core.rpc.request import Arguments, WorkerRequest
from .api import Comparison, ComparisonMode, CopyOrRejoinStatus, DatabaseReport, ExpandedReplicationScope, StoredColumns
from .config import ReplicatorConfigJson
from .peer_api import ForkPositions, ReceivedPositions, ServerInfo
from .prepare.preflight import DatabasePreflightReport
from .scope.table_schema import LayoutJson

# -- without a configuration ----------------------------------------------------------------------------------


class Login(Arguments):
    """Base class of the requests that also work before a cluster exists. ``dsn`` is the agent's connection string."""

    dsn: str


class RequestWithDsnAndScope(Login):
    """A request with the agent's connection string and the declaration of shared tables (``scope``, as JSON)."""

    scope: str


class StandBy(Login, WorkerRequest[None], name="stand_by"):
    """Fence writes, and turn off synchronous commits and subscriptions. Nothing is deleted."""

    node_id: str


class LeaveCluster(Login, WorkerRequest[None], name="forget"):
    """Remove all database objects of this node, keep the host's data, and archive the rows in quarantine."""

    node_id: str


class GetServerInfo(Login, WorkerRequest[ServerInfo], name="facts"):
    """Ask for the server's connection details. ``certificate`` is our server's, as PEM."""

    certificate: str


class SurveyDatabase(RequestWithDsnAndScope, WorkerRequest[DatabasePreflightReport], name="survey"):
    """Describe the database for the preflight checks. ``listen`` has our addresses on the links."""

    listen: list[str]


class RenewSecrets(Login, WorkerRequest[None], name="renew_secrets"):
    """Replace the server's certificate and the agent's password. ``path`` is the credentials file."""

    path: str


class RowCounts(TypedDict):
    rows: dict[str, int]


class CountRows(RequestWithDsnAndScope, WorkerRequest[RowCounts], name="count_rows"):
    """Count the rows of each shared table."""


class LayoutList(TypedDict):
    layouts: list[LayoutJson]


class GetLayouts(RequestWithDsnAndScope, WorkerRequest[LayoutList], name="layouts"):
    """Read the layouts of the named shared tables."""

    names: list[str]


class ExpandScope(RequestWithDsnAndScope, WorkerRequest[ExpandedReplicationScope], name="expanded_scope"):
    """Expand the name patterns in a declaration of shared tables to the tables that match them."""


class ReadColumns(Login, WorkerRequest[StoredColumns], name="columns"):
    """List the columns of these tables."""

    tables: list[tuple[str, str]]


# -- the configuration ----------------------------------------------------------------------------------------


class SetConfig(WorkerRequest[None], name="configure", timeout_s=60.0):
    """Create or update our schema, publications, write fence, slots and the peer's access.

    :ivar keep_lease: whether a write lease that is still valid is kept, because this gateway may be active. Otherwise
        the lease is revoked.
    """

    setup: ReplicatorConfigJson
    keep_lease: bool


class OrderPeerAddresses(WorkerRequest[None], name="reach"):
    """On the passive gateway: change the order in which the peer's addresses are tried."""

    addresses: list[str]


# -- periodic work --------------------------------------------------------------------------------------------


class MaintainActive(WorkerRequest[None], name="tend_active"):
    """Complete a takeover, and publish the sequence positions."""


class PauseSubscriptions(WorkerRequest[None], name="pause"):
    """Stop receiving changes on an active gateway whose writes wait.

    A restarted peer would otherwise look as if it had gone back in time, because its new WAL was received here.
    """


class MaintainPassive(WorkerRequest[None], name="tend_passive"):
    """On the passive gateway, keep the sequences ahead of the peer's, and advance the replication slots."""


class RetryNow(WorkerRequest[None], name="retry_now"):
    """End the back-off of streams and logins, because a role or a link has changed."""


class GetReport(WorkerRequest[DatabaseReport], name="look"):
    """Read the state of this gateway's database."""


class DatabaseConditionReply(TypedDict):
    condition: str


class GetCondition(WorkerRequest[DatabaseConditionReply], name="condition", timeout_s=1.0):
    """Ask whether the database is usable, restored or has lost rows.

    This works even when no full report can be read.
    """


class CheckRunNumber(TypedDict):
    """The number under which the result of the started checks will appear in the report."""

    number: int


class StartChecks(WorkerRequest[CheckRunNumber], name="check"):
    """Start the periodic checks in the background. The passive gateway also compares the schema with the peer's."""

    passive: bool


class StartComparison(WorkerRequest[Comparison], name="verify"):
    """On the passive gateway: begin to compare the shared tables with the active one's."""

    mode: ComparisonMode = "requested"


# -- changes of the role --------------------------------------------------------------------------------------


class WriteConfirmation(TypedDict):
    confirmed: bool
    took_s: float
    writable: bool


class ConfirmWrites(WorkerRequest[WriteConfirmation], name="confirm", timeout_s=5.0):
    """Wait until the peer has all writes so far, but at most ``patience_s``."""

    patience_s: float


class PrepareReversal(WorkerRequest[None], name="prepare_turnaround", timeout_s=5.0):
    """Before a planned handover: prepare to follow the peer, and wait at most ``patience_s`` for that."""

    addresses: list[str]  #: the peer's, in the order in which they are tried
    patience_s: float


CopyState = Literal["none", "served alone", "joined"]


class OwnReceivedPositions(ReceivedPositions):
    copy: NotRequired[CopyState]
    may_be_newest: bool  #: it has been active since it last replicated from the peer, and its data is complete
    has_served: NotRequired[bool]  #: it has been active since then, even if a rejoin is unfinished
    is_whole: NotRequired[bool]  #: no copy, rejoin or migration is unfinished
    #: Its planned failover delivered every row, and it already replicates from the peer.
    is_delivered: NotRequired[bool]


class GetReceivedPositions(WorkerRequest[OwnReceivedPositions], name="received"):
    """Read how far this database has the other gateway's WAL."""


class OwnWrites(TypedDict):
    has_own_writes: bool
    only_bulk: NotRequired[bool]  #: all of them are in bulk tables
    has_gone_back: bool  #: it has lost writes that the other gateway has received


class FindOwnWrites(WorkerRequest[OwnWrites], name="own_writes"):
    """Search this database's WAL for shared rows that were written here, and that the other gateway lacks."""

    received: ReceivedPositions  #: up to which LSN the other gateway has applied this database's WAL


class OwnForkPositions(ForkPositions):
    peer_id: str | None


class GetForkPoint(WorkerRequest[OwnForkPositions], name="fork"):
    """On the active gateway: read the fork point for the peer's rejoin. Refused until the database is promoted."""

    is_passive: bool = False  #: The peer is active, and fetches the rows of this gateway's last term.


class Follow(WorkerRequest[CopyOrRejoinStatus], name="follow"):
    """On the passive gateway: start the initial copy or the rejoin in the background."""

    fork: ForkPositions
