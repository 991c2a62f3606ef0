"""The requests between the two agents about a schema migration. :mod:`.manager` and :mod:`.readiness` answer them."""

from __future__ import annotations

from typing import Annotated, Final, NotRequired, TypedDict

from ...core.rpc.request import PeerRequest
from ...core.values import Count, max_length, printable
from ..scope.scope import MAX_TABLES

TIMEOUT_S: Final = 4.0


class PeerPauseWrites(PeerRequest[None], name="migration_pause", timeout_s=20.0, repeatable=False, direct=True):
    """Ask the active gateway to pause writes. It replies once open transactions have ended and are replicated."""


class PeerRenewPause(PeerRequest[None], name="migration_renew_pause", timeout_s=TIMEOUT_S, direct=True):
    """Ask the active gateway to extend the write pause."""


class PeerResumeWrites(PeerRequest[None], name="migration_resume", timeout_s=TIMEOUT_S, direct=True):
    """Ask the active gateway to resume writes."""

    cut_off: bool = True  #: Stop replicating to the sender, because its tables may already be migrated.


class PeerRequireMigratedRows(PeerRequest[None], name="migration_obstacles", timeout_s=TIMEOUT_S):
    """Before a planned failover, ask the passive gateway to check that it has all migrated rows."""


class TableRows(TypedDict):
    schema: Annotated[str, printable(63)]
    table: Annotated[str, printable(63)]
    rows: Count
    digest: NotRequired[Annotated[str, printable(40)]]  #: of the rows of a small table


class NewlyShared(TypedDict):
    tables: Annotated[list[TableRows], max_length(MAX_TABLES)]


class PeerListNewlyShared(PeerRequest[NewlyShared], name="data_newly_shared", timeout_s=TIMEOUT_S, direct=True):
    """Ask the passive gateway which tables it has begun to share, and has not copied yet."""


class ColumnNames(TypedDict):
    columns: list[str]


class PeerSelectRequired(PeerRequest[ColumnNames], name="migration_required", timeout_s=TIMEOUT_S, direct=True):
    """Ask which of these columns the other gateway's models never leave empty."""

    columns: list[str]
