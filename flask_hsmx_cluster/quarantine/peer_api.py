"""The requests between the agents about the quarantine and the archives.

A ``Peer`` request goes to the gateway that holds the data, an ``Active`` request to the active gateway. If that is this
gateway, the same handler serves it; see :mod:`.router`.
"""

from typing import Annotated, Final

from ..core.rpc.request import Arguments, PeerRequest
from ..core.values import NOT_EMPTY
from ..replication.storage.archive_info import Archive
from ..replication.storage.quarantine_filter import BulkActionFilterArguments, Ids, Name, Number
from ..replication.verify.peer_api import TIMEOUT_S
from .api import Action, ArchiveList, BulkActionState, Change, ChangeList, ColumnValueChunk, Discarded, ReapplyReply
from .worker_api import (
    FilterArguments,
    IdList,
    ReapplyChangeArguments,
    ReapplyProgress,
    ReapplyResults,
    ValueChunkArguments,
)

#: The shorter timeout of a request that is sent while the peer waits for the reply to its own request, in seconds.
NESTED_TIMEOUT_S: Final = TIMEOUT_S / 2


class ChangeIdsArguments(Arguments):
    ids: Annotated[Ids, NOT_EMPTY]


class BulkArguments(Arguments):
    action: Action
    only: BulkActionFilterArguments


# -- the quarantine ---------------------------------------------------------------------------------------------


class PeerListChanges(FilterArguments, PeerRequest[ChangeList], name="data_quarantine", timeout_s=TIMEOUT_S):
    """Ask the peer for a page of its quarantined changes. Except in an export, the reply includes counts."""


class PeerGetChange(PeerRequest[Change], name="data_row", timeout_s=TIMEOUT_S):
    row_id: Number


class PeerGetColumnValueChunk(
    ValueChunkArguments, PeerRequest[ColumnValueChunk], name="data_value", timeout_s=TIMEOUT_S
):
    """Ask the peer for a part of a long value."""


class PeerDiscardChanges(ChangeIdsArguments, PeerRequest[Discarded], name="data_discard", timeout_s=TIMEOUT_S):
    """Mark exactly these changes as discarded."""


class PeerReapplyChange(
    ReapplyChangeArguments, PeerRequest[ReapplyReply], name="data_reapply", timeout_s=TIMEOUT_S, repeatable=False
):
    """Ask the peer to have one of its quarantined transactions reapplied, and to record it as applied."""


class PeerStartBulkAction(
    BulkArguments, PeerRequest[BulkActionState], name="data_bulk", timeout_s=TIMEOUT_S, repeatable=False
):
    """Start a bulk action on the peer."""


class PeerGetBulkAction(PeerRequest[BulkActionState], name="data_swept", timeout_s=TIMEOUT_S):
    """Ask the peer for the state of its running or most recent bulk action."""


class PeerStopBulkAction(PeerRequest[BulkActionState], name="data_sweep_stop", timeout_s=TIMEOUT_S):
    """Stop the bulk action after its current batch."""


# -- reapplying the sender's changes on the active gateway ------------------------------------------------------


class ReapplyChangeOnActiveGateway(
    ReapplyChangeArguments,
    PeerRequest[ReapplyProgress],
    name="data_apply",
    timeout_s=NESTED_TIMEOUT_S,
    repeatable=False,
):
    """Ask the active gateway to apply the transaction of one change. The sender polls until it has the result."""


class ReapplyChangesOnActiveGateway(
    ChangeIdsArguments,
    PeerRequest[ReapplyResults],
    name="data_apply_some",
    timeout_s=NESTED_TIMEOUT_S,
    repeatable=False,
):
    """Apply the transactions of these changes. The sender asks again until it has the results."""


class ListUnrecordedAppliedChanges(PeerRequest[IdList], name="data_unmarked", timeout_s=NESTED_TIMEOUT_S):
    """Ask the active gateway which changes an interrupted reapply wrote without recording them as applied."""


class EndReapplyOnActiveGateway(PeerRequest[None], name="data_release", timeout_s=NESTED_TIMEOUT_S):
    """Tell the active gateway that a reapply has finished, so that it can delete its caches and bookkeeping rows."""


# -- the archives -----------------------------------------------------------------------------------------------


class PeerListArchives(PeerRequest[ArchiveList], name="data_aside", timeout_s=TIMEOUT_S):
    """List the archives, the newest first."""


class PeerDeleteArchive(PeerRequest[Archive], name="data_aside_delete", timeout_s=TIMEOUT_S):
    name: Name
