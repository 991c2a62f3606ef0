"""The agent's requests to the replicator about the quarantine and the archives.

The replicator is the agent's child process for PostgreSQL. It answers in :mod:`.view` and :mod:`.reapply_runner`.
"""

from typing import NotRequired, TypedDict

from ..core.rpc.request import Arguments, WorkerRequest
from ..replication.storage.archive_info import Archive, OnlyArchivedTable
from ..replication.storage.quarantine_filter import Filter, Ids, Name, Number, State, ValueField
from .api import ArchiveList, Change, ChangeList, ColumnValueChunk


class Count(TypedDict):
    rows: int


class IdList(TypedDict):
    ids: Ids


class TransactionPage(TypedDict):
    """A page of quarantined transactions.

    Each transaction is a pair: the id of one of its changes, and its number of changes. ``position`` is the cursor of
    the next page.
    """

    transactions: list[tuple[int, int]]
    position: list[str]


class StateChangeReply(TypedDict):
    marked: int


class Deleted(TypedDict):
    deleted: int


class ExpiredCountReply(Deleted):
    more: bool


class ReapplyProgress(TypedDict):
    """The progress of a reapply. ``made`` is False while the transaction is being applied."""

    made: bool


class RejectedTransaction(TypedDict):
    """The reason why a transaction was not applied. Only the first rejection of each ``kind`` has a ``text``."""

    id: int
    kind: str
    text: str


class ReapplyResults(TypedDict):
    """The transactions that were applied (``made``) or rejected (``unfit``). Both are empty while ``running``."""

    made: list[int]
    unfit: list[RejectedTransaction]
    running: NotRequired[bool]


class FilterArguments(Arguments, Filter):
    """A request that selects quarantined changes."""

    def to_filter(self) -> Filter:
        return Filter(**{name: value for name, value in vars(self).items() if hasattr(Filter, name)})


class ValueChunkArguments(Arguments):
    row_id: Number
    which: ValueField
    column: Name
    offset: Number


class ReapplyChangeArguments(Arguments):
    """Names one change to reapply. ``seen`` is the digest of the conflict that the operator agreed to ``overwrite``."""

    row_id: Number
    overwrite: bool = False
    seen: Name = ""


class StateChange(Arguments):
    """The arguments that move quarantined changes to a new state. Only changes in state ``before`` are moved."""

    ids: list[int]
    before: State
    after: State


class WorkerListChanges(FilterArguments, WorkerRequest[ChangeList], name="quarantine"):
    """Ask the replicator for a page of quarantined changes. Except in an export, the reply includes counts."""

    names: dict[str, str]  #: gateway names by node id


class WorkerGetChange(WorkerRequest[Change], name="quarantine_row"):
    row_id: int
    names: dict[str, str]


class WorkerGetColumnValueChunk(ValueChunkArguments, WorkerRequest[ColumnValueChunk], name="quarantine_value"):
    """Ask for a part of a long value."""


class CountChanges(FilterArguments, WorkerRequest[Count], name="quarantine_count"):
    """Count the changes that match, and those that were committed with them."""


class ListTransactions(FilterArguments, WorkerRequest[TransactionPage], name="quarantine_transactions"):
    position: list[str] | None


class SetTransactionStates(StateChange, WorkerRequest[StateChangeReply], name="mark_transactions"):
    """Change the state of these changes, and of those that were committed with them."""


class DeleteTransactions(WorkerRequest[Deleted], name="delete_transactions"):
    ids: list[int]
    state: str


class ExpireChanges(WorkerRequest[ExpiredCountReply], name="expire_quarantine"):
    """Delete some changes that are past their retention."""


class WorkerListArchives(WorkerRequest[ArchiveList], name="aside"):
    """List the archives, the newest first."""


class OnlyArchivedTables(TypedDict):
    tables: list[OnlyArchivedTable]


class TakeOnlyArchived(WorkerRequest[OnlyArchivedTables], name="take_only_archived"):
    """Return the tables that were archived. Each is returned once."""


class WorkerDeleteArchive(WorkerRequest[Archive], name="drop_aside"):
    name: str


# -- single changes ---------------------------------------------------------------------------------------------


class SetChangeStates(StateChange, WorkerRequest[StateChangeReply], name="mark"):
    """Change the state of exactly these changes, not of the rest of their transactions."""


# -- on the active gateway --------------------------------------------------------------------------------------


class SourceQuarantineArguments(Arguments):
    there: bool  #: the changes are in the peer's quarantine, not in this gateway's


class WorkerReapplyChange(
    ReapplyChangeArguments, SourceQuarantineArguments, WorkerRequest[ReapplyProgress], name="make"
):
    """Apply the transaction of one change. Wait up to ``wait_s`` for the result."""

    wait_s: float | None = None


class WorkerReapplyChanges(SourceQuarantineArguments, WorkerRequest[ReapplyResults], name="make_some"):
    """Apply the transactions of these changes. Wait up to ``wait_s`` for the results."""

    ids: list[int]
    wait_s: float | None = None


class WorkerListUnrecordedAppliedChanges(SourceQuarantineArguments, WorkerRequest[IdList], name="unmarked_changes"):
    """Ask the replicator which changes an interrupted reapply wrote without recording them as applied."""


class WorkerEndReapply(WorkerRequest[None], name="release_quarantine"):
    """Tell the replicator that a reapply has finished, so that it can delete its caches and bookkeeping rows."""
