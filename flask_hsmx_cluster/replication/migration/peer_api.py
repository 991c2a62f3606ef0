"""The requests between the agents about a migration. The receiver passes each to its replicator."""

from __future__ import annotations

from typing import Final

from ...core.rpc.request import PeerRequest

TIMEOUT_S: Final = 4.0


class PeerPauseWrites(PeerRequest[None], name="migration_pause", timeout_s=20.0, repeatable=False):
    """To the active gateway. It waits for open transactions and for replication."""


class PeerRenewPause(PeerRequest[None], name="migration_renew_pause", timeout_s=TIMEOUT_S):
    """To the active gateway."""


class PeerResumeWrites(PeerRequest[None], name="migration_resume", timeout_s=TIMEOUT_S):
    """To the active gateway."""

    cut_off: bool = True  #: the sender's tables may be migrated, so it must get no further rows


class PeerRequireMigratedRows(PeerRequest[None], name="migration_obstacles", timeout_s=TIMEOUT_S):
    """To the passive gateway, before a planned failover."""
