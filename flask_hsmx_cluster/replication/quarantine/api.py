"""The requests about the quarantine, the archived copies and the comparison of both gateways' data."""

from __future__ import annotations

from typing import Annotated, Literal

from ...core.rpc.request import Arguments, ControlRequest, WebRequest
from ...core.rpc.schema import Description
from ...values import NOT_EMPTY, Json, between, matches, max_length, one_of
from .filter import ROW_STATES, VALUES

#: Most rows in one reply.
MAX_ROWS = 200

ChangeId = Annotated[int, between(1, 2**62)]
ChangeIds = Annotated[list[ChangeId], NOT_EMPTY, max_length(1000)]
NodeId = Annotated[str, max_length(32), Description("A gateway's id; empty: this one.")]
TableName = Annotated[str, max_length(200), Description("schema.table; empty: all.")]
BatchId = Annotated[
    str, matches("^([0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12})?$"), Description("Of one resync; empty: all.")
]
StateName = Annotated[str, one_of("", *ROW_STATES)]
OptionalId = Annotated[int, between(0, 2**59)]
RowId = Annotated[OptionalId, Description("A change's id: the changes of the same row; 0: all.")]
RowLimit = Annotated[int, between(1, MAX_ROWS)]


class StartComparison(
    ControlRequest[Json], name="verify", changes=True, timeout_s=30, rest="POST data/verify", slow=True
):
    """Start comparing both gateways' data."""


class StartRepair(
    ControlRequest[Json], name="repair_data", changes=True, timeout_s=30, rest="POST data/repair", slow=True
):
    """Start repairing the rows that differ."""


class GetComparison(ControlRequest[Json], name="verified", timeout_s=30, rest="GET data/verify", slow=True):
    """Progress or result of the comparison."""


class OnGateway(Arguments):
    node: NodeId = ""


class ChangeFilter(OnGateway):
    table: TableName = ""
    batch: BatchId = ""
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
    ControlRequest[Json],
    name="quarantine",
    timeout_s=30,
    rest="GET data/quarantine",
    query=ChangeQuery,
    own_view=True,
    slow=True,
):
    """List the changes in quarantine."""

    after: Annotated[int, between(0, 2**62)] = 0
    limit: RowLimit = 50
    whole: bool = False
    grouped: bool = False
    ids: ChangeIds | None = None


class ExportChanges(ChangeFilter, WebRequest[list[Json]], name="export", rest="GET data/quarantine/export"):
    """All rows as a file."""

    format: Literal["json", "csv"] = "json"


class GetChange(
    OnGateway,
    ControlRequest[Json],
    name="quarantine_row",
    timeout_s=30,
    rest="GET data/quarantine/{row_id}",
    query=OnGateway,
    own_view=True,
    slow=True,
):
    """One quarantined change."""

    row_id: ChangeId


class GetValue(OnGateway, ControlRequest[Json], name="quarantine_value", timeout_s=30, slow=True):
    """A part of a long value of a quarantined change."""

    row_id: ChangeId
    which: Annotated[str, one_of(*VALUES)]
    column: Annotated[str, max_length(200)]
    offset: Annotated[int, between(0, 2**40)] = 0


class DiscardChanges(
    OnGateway,
    ControlRequest[Json],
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
    OnGateway,
    ControlRequest[Json],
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
    OnGateway,
    ControlRequest[Json],
    name="sweep",
    changes=True,
    timeout_s=30,
    rest="POST data/quarantine/sweep",
    slow=True,
):
    """Start a bulk action on the quarantine."""

    action: Literal["reapply", "discard", "restore", "delete"]
    ids: ChangeIds | None = None
    upto: ChangeId | None = None
    table: TableName = ""
    batch: BatchId = ""
    row: RowId = 0
    state: Annotated[StateName, Description("For delete: only applied or only discarded changes.")] = ""


class GetBulkAction(
    OnGateway,
    ControlRequest[Json],
    name="swept",
    timeout_s=30,
    rest="GET data/quarantine/sweep",
    own_view=True,
    slow=True,
):
    """Progress of the bulk action."""


class StopBulkAction(
    OnGateway,
    ControlRequest[Json],
    name="sweep_stop",
    changes=True,
    timeout_s=30,
    rest="POST data/quarantine/sweep-stop",
    slow=True,
):
    """Stop the bulk action."""


class ListArchives(
    OnGateway, ControlRequest[Json], name="aside", timeout_s=30, rest="GET data/aside", own_view=True, slow=True
):
    """List a gateway's archived data."""


class DeleteArchive(
    OnGateway,
    ControlRequest[Json],
    name="aside_delete",
    changes=True,
    timeout_s=60,
    rest="POST data/aside/delete",
    slow=True,
):
    """Delete an archive permanently."""

    name: Annotated[str, max_length(63)]
