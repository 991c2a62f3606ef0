"""The requests between the two agents about a schema migration. :mod:`.manager` and :mod:`.readiness` answer them."""

from typing import Final, TypedDict

from ...core.rpc.request import PeerRequest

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


class ColumnNames(TypedDict):
    columns: list[str]


class PeerSelectRequired(PeerRequest[ColumnNames], name="migration_required", timeout_s=TIMEOUT_S, direct=True):
    """Ask which of these columns the other gateway's models never leave empty."""

    columns: list[str]
