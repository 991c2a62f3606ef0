"""The requests about the quarantine and the archived copies.

Pages, commands and REST send them to the agent. The quarantine holds the writes that never reached the other gateway.
On the wire, a bulk action is called ``sweep``, and an archive ``aside``.
"""

from typing import Annotated, Final, Literal, NamedTuple, NotRequired, TypedDict

from ..core.health.alarm_kinds import AlarmKind, declare_alarms
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import Arguments, ControlRequest, WebRequest
from ..core.rpc.schema import Description
from ..core.values import NOT_EMPTY, between, keeps_unknown_keys, max_length, named
from ..errors import RequestRefused
from ..replication.storage.archive_info import Archive
from ..replication.storage.quarantine_filter import (
    MAX_IDS,
    BatchId,
    Filter,
    Name,
    Number,
    Operation,
    State,
    StateName,
    ValueField,
    Values,
)

#: Maximum number of rows in one reply.
MAX_ROWS = 200
#: An export that asks for that maximum gets this many.
EXPORT_ROWS = 1000
QUARANTINE_TOPIC = Topic("quarantine", Sentence("Open quarantine"), view="quarantine")

Action = Literal["reapply", "discard", "restore", "delete"]

ChangeId = Annotated[int, between(1, 2**62)]
ChangeIds = Annotated[list[ChangeId], NOT_EMPTY, max_length(MAX_IDS)]
NodeId = Annotated[str, max_length(32), Description("A gateway's id; empty: this one.")]
TableName = Annotated[Name, Description("schema.table; empty: all.")]
ResyncId = Annotated[BatchId, Description("Of one resync; empty: all.")]
OptionalId = Annotated[int, between(0, 2**59)]
RowId = Annotated[OptionalId, Description("A change's id: the changes of the same row; 0: all.")]
RowLimit = Annotated[int, between(1, MAX_ROWS)]


class Transition(NamedTuple):
    before: State
    after: State


#: The state transition of each bulk action. ``delete`` has none, because it removes applied or discarded changes.
TRANSITIONS: Final = {
    "reapply": Transition("kept", "reapplied"),
    "discard": Transition("kept", "discarded"),
    "restore": Transition("discarded", "kept"),
}


# -- replies. They may come from the peer, and a newer peer's additional keys are passed on ----------------------


@named("Row")
@keeps_unknown_keys
class Change(TypedDict):
    """One quarantined change of one row.

    ``shortened`` says that values were truncated. ``transaction_changes`` is the size of its transaction. In a grouped
    list, ``row_changes`` counts the changes of its row, and ``table_rows`` the changed rows of its table.
    """

    id: int
    text: str
    schema_name: str
    table_name: str
    key: Values | None
    old_row: Values | None
    new_row: Values | None
    operation: Operation
    committed_at: str
    kept_at: str
    state: str
    note: str
    shortened: bool
    source_node: str
    term: int
    end_lsn: str
    batch: str
    label: NotRequired[str]
    transaction_changes: NotRequired[int]
    row_changes: NotRequired[int]
    table_rows: NotRequired[int]


@keeps_unknown_keys
class ChangeList(TypedDict):
    """A page of quarantined changes. ``after`` is the cursor of the next page, or None on the last page."""

    rows: list[Change]
    after: int | None


class ChangeCountPerTable(TypedDict):
    table: str
    rows: int


class ChangeCountPerResync(TypedDict):
    batch: str
    kept_at: str
    rows: int


class ChangeCounts(TypedDict):
    """The counts for a list of quarantined changes.

    ``total`` counts the changes that match the filter. ``affected`` also counts the other changes in their
    transactions, because an action always applies to whole transactions.
    """

    total: int
    waiting: int
    newest: int
    tables: list[ChangeCountPerTable]
    batches: list[ChangeCountPerResync]
    affected: NotRequired[int]


@named("Page")
class ChangePage(ChangeList, ChangeCounts):
    """A page of one gateway's quarantined changes. Pages requested for an export have no counts."""

    node: str


@keeps_unknown_keys
class ColumnValueChunk(TypedDict):
    """A part of a long column value. ``length`` is that of the whole value, in characters."""

    text: str
    length: int


@keeps_unknown_keys
class Discarded(TypedDict):
    discarded: int


@keeps_unknown_keys
class ReapplyReply(TypedDict):
    """The result of reapplying a quarantined change.

    ``name`` names the changed row, and ``changes`` counts the changes that the request applied.
    """

    made: bool
    name: str
    changes: int


@keeps_unknown_keys
class ConflictCount(TypedDict):
    """The number of conflicts of one kind. ``example`` describes one of them, and ``id`` is that change's id."""

    kind: str
    rows: int
    example: str
    id: int


@named("Sweep")
@keeps_unknown_keys
class BulkActionState(TypedDict):
    """The state of the running or most recent bulk action.

    ``chosen`` is the number of changes that were selected by id. ``unfit`` is the number of conflicting changes.
    """

    action: str
    table: str
    batch: str
    chosen: int
    under_way: bool
    began_at: str
    ended_at: str
    total: int
    done: int
    unfit: int
    reasons: list[ConflictCount]
    stopped: bool
    error: str
    remedy: str
    left_s: float | None


@keeps_unknown_keys
class ArchiveList(TypedDict):
    sets: list[Archive]
    database: str


@named("Aside")
class GatewayArchives(ArchiveList):
    node: NotRequired[str]


# -- requests ---------------------------------------------------------------------------------------------------


class TargetGatewayArguments(Arguments):
    node: NodeId = ""


class ChangeFilter(TargetGatewayArguments):
    table: TableName = ""
    batch: ResyncId = ""
    state: StateName = ""
    row: RowId = 0
    transaction: Annotated[
        OptionalId, Description("A change's id: the changes that were committed with it; 0: all.")
    ] = 0


class ChangeQuery(ChangeFilter):
    after: OptionalId = 0
    limit: RowLimit = 50


class ListChanges(
    ChangeFilter,
    ControlRequest[ChangePage],
    name="quarantine",
    timeout_s=30,
    rest="GET data/quarantine",
    query=ChangeQuery,
    own_view=True,
    slow=True,
):
    """List the changes in quarantine."""

    after: Number = 0
    limit: RowLimit = 50
    whole: bool = False
    grouped: bool = False
    ids: ChangeIds | None = None

    @classmethod
    def matching(cls, only: Filter) -> ListChanges:
        return cls(node=only.node, **only.page_arguments())


class ExportChanges(ChangeFilter, WebRequest[list[Change]], name="export", rest="GET data/quarantine/export"):
    """All rows as a file."""

    format: Literal["json", "csv"] = "json"


class GetChange(
    TargetGatewayArguments,
    ControlRequest[Change],
    name="quarantine_row",
    timeout_s=30,
    rest="GET data/quarantine/{row_id}",
    query=TargetGatewayArguments,
    own_view=True,
    slow=True,
):
    """One quarantined change."""

    row_id: ChangeId


class GetColumnValueChunk(
    TargetGatewayArguments, ControlRequest[ColumnValueChunk], name="quarantine_value", timeout_s=30, slow=True
):
    """A part of a long value of a quarantined change."""

    row_id: ChangeId
    which: ValueField
    column: Name
    offset: Annotated[int, between(0, 2**40)] = 0


class DiscardChanges(
    TargetGatewayArguments,
    ControlRequest[Discarded],
    name="discard",
    changes=True,
    timeout_s=30,
    rest="POST data/quarantine/discard",
    slow=True,
    signal=("quarantine_discarded", "discarded", "node"),
):
    """Discard quarantined changes."""

    ids: ChangeIds


class ReapplyChange(
    TargetGatewayArguments,
    ControlRequest[ReapplyReply],
    name="reapply",
    changes=True,
    timeout_s=60,
    rest="POST data/quarantine/reapply",
    slow=True,
    signal=("quarantine_reapplied", "row_id", "node"),
):
    """Apply a quarantined change again."""

    row_id: ChangeId
    overwrite: bool = False
    seen: Annotated[str, max_length(64)] = ""


class StartBulkAction(
    TargetGatewayArguments,
    ControlRequest[BulkActionState],
    name="sweep",
    changes=True,
    timeout_s=30,
    rest="POST data/quarantine/sweep",
    slow=True,
):
    """Start a bulk action on the quarantine."""

    action: Action
    ids: ChangeIds | None = None
    upto: ChangeId | None = None
    table: TableName = ""
    batch: ResyncId = ""
    row: RowId = 0
    state: Annotated[StateName, Description("For delete: only applied or only discarded changes.")] = ""


def require_as_shown(shown: int, now: int) -> None:
    """Refuse to delete more changes than a confirmation has shown. ``upto`` misses old ones that were decided since."""
    if now > shown:
        raise RequestRefused(Sentence("The quarantine has changed meanwhile."), Sentence("Try again."))


class GetBulkAction(
    TargetGatewayArguments,
    ControlRequest[BulkActionState],
    name="swept",
    timeout_s=30,
    rest="GET data/quarantine/sweep",
    own_view=True,
    slow=True,
):
    """Progress of the bulk action."""


class StopBulkAction(
    TargetGatewayArguments,
    ControlRequest[BulkActionState],
    name="sweep_stop",
    changes=True,
    timeout_s=30,
    rest="POST data/quarantine/sweep-stop",
    slow=True,
):
    """Stop the bulk action."""


class ListArchives(
    TargetGatewayArguments,
    ControlRequest[GatewayArchives],
    name="aside",
    timeout_s=30,
    rest="GET data/aside",
    own_view=True,
    slow=True,
):
    """List a gateway's archived data."""


class DeleteArchive(
    TargetGatewayArguments,
    ControlRequest[Archive],
    name="aside_delete",
    changes=True,
    timeout_s=60,
    rest="POST data/aside/delete",
    slow=True,
):
    """Delete an archive permanently."""

    name: Annotated[str, max_length(63)]


declare_alarms(
    QUARANTINE_TOPIC.name,
    #: Unreplicated writes are waiting. Fix: Apply or discard them.
    AlarmKind("quarantine_*", Sentence("changes in quarantine"), risk=None, is_shared=True, is_threat=True),
)
