"""The agent's requests to the replicator about a migration."""

from __future__ import annotations

from typing import Final, TypedDict

from ...core.rpc.request import Arguments, WorkerRequest
from ..peer_api import PeerForkPoint
from ..storage.migration_config import Mode
from .api import Outcome

#: Timeout of a migration step, s. The replicator may quarantine rows before a migration, and publishes every table
#: after it.
STEP_TIMEOUT_S: Final = 60.0


class ModeReply(TypedDict):
    mode: Mode


class WithTicket(Arguments):
    ticket: str


# -- on the gateway that migrates -------------------------------------------------------------------------------


class PlanMigration(WorkerRequest[ModeReply], name="migration_plan"):
    """On the passive gateway: choose the mode that keeps every row."""

    follows: bool  #: this gateway replicates from the active gateway


class BeginMigration(WithTicket, WorkerRequest[None], name="migration_begin"):
    """Let the sessions with this ticket write shared rows."""

    mode: Mode
    fork: PeerForkPoint | None = None  #: the active gateway's fork point, if this gateway is to follow it


class RenewMigration(WithTicket, WorkerRequest[ModeReply], name="migration_renew", timeout_s=STEP_TIMEOUT_S):
    """Extend the migration's deadline."""


class CloseMigration(WithTicket, WorkerRequest[Outcome], name="migration_close", timeout_s=STEP_TIMEOUT_S):
    """End the migration's sessions, and admit no more."""


class PublishMigration(WithTicket, WorkerRequest[Outcome], name="migration_publish", timeout_s=STEP_TIMEOUT_S):
    """Publish and fence the tables as they are after the migration."""


class EndMigration(WithTicket, WorkerRequest[Outcome], name="migration_end", timeout_s=STEP_TIMEOUT_S):
    """End the migration, whether it has succeeded or not."""


# -- on the active gateway --------------------------------------------------------------------------------------


class PauseWrites(WorkerRequest[None], name="migration_pause"):
    """Refuse writes to shared rows, and wait until the other gateway has them all."""


class RenewPause(WorkerRequest[None], name="migration_renew_pause"):
    """Extend the deadline of the write pause."""


class ResumeWrites(WorkerRequest[None], name="migration_resume"):
    cut_off: bool  #: the other gateway's tables may be migrated, so it must get no further rows


# -- before a planned failover ----------------------------------------------------------------------------------


class ShareNewTables(WorkerRequest[None], name="migration_share_new_tables", timeout_s=4.0):
    """On the active gateway: publish the tables of a manual migration now."""


class RequireMigratedRows(WorkerRequest[None], name="migration_obstacles"):
    """On the passive gateway: refuse if it lacks rows of a manual migration."""
