"""The agent's requests about a schema migration to the replicator process, which answers in :mod:`.migrator`."""

from typing import Final, TypedDict

from ...core.rpc.request import Arguments, WorkerRequest
from ..peer_api import PeerForkPoint
from ..storage.migration_config import Mode
from .api import Model, Outcome

#: The timeout of one migration step, in seconds. A step may have to quarantine rows or publish every table.
STEP_TIMEOUT_S: Final = 60.0


class MigrationModeReply(TypedDict):
    mode: Mode


class MigrationTicketArguments(Arguments):
    ticket: str


class Revision(TypedDict):
    revision: str


class ReadRevision(WorkerRequest[Revision], name="migration_revision", timeout_s=4.0):
    """Read the database's Alembic revision. It is empty without one."""


# -- on the gateway that migrates -------------------------------------------------------------------------------


class PlanMigration(WorkerRequest[MigrationModeReply], name="migration_plan"):
    """Ask the passive gateway's replicator to choose a migration mode that loses no rows."""

    follows: bool  #: Whether this gateway is replicating from the active gateway.


class MigrationPreview(TypedDict):
    mode: Mode
    obstacles: list[str]  #: why :class:`PlanMigration` would refuse for now


class PreviewMigration(WorkerRequest[MigrationPreview], name="migration_preview"):
    """Like :class:`PlanMigration`, but what may pass by itself is returned instead of raised."""

    follows: bool


class BeginMigration(MigrationTicketArguments, WorkerRequest[None], name="migration_begin"):
    """Begin a migration: database sessions that present its ticket may write to shared tables."""

    mode: Mode
    fork: PeerForkPoint | None = None  #: The WAL position where the gateways' data diverged. Set in ``follow`` mode.


class RenewMigration(
    MigrationTicketArguments, WorkerRequest[MigrationModeReply], name="migration_renew", timeout_s=STEP_TIMEOUT_S
):
    """Extend the migration's deadline."""


class SetRowsAside(
    MigrationTicketArguments, WorkerRequest[MigrationModeReply], name="migration_set_aside", timeout_s=STEP_TIMEOUT_S
):
    """In ``follow`` mode: archive the shared rows, and empty their tables."""


class CloseMigrationSessions(
    MigrationTicketArguments, WorkerRequest[Outcome], name="migration_close", timeout_s=STEP_TIMEOUT_S
):
    """Terminate the migration's database sessions, and refuse new ones."""


class PublishMigratedTables(
    MigrationTicketArguments, WorkerRequest[Outcome], name="migration_publish", timeout_s=STEP_TIMEOUT_S
):
    """Update the publications and the write fence to match the migrated tables."""


class EndMigration(MigrationTicketArguments, WorkerRequest[Outcome], name="migration_end", timeout_s=STEP_TIMEOUT_S):
    """End the migration, whether it has succeeded or not."""


# -- on the active gateway --------------------------------------------------------------------------------------


class PauseWrites(WorkerRequest[None], name="migration_pause"):
    """Refuse writes to shared rows, and wait until the other gateway has them all."""


class ExtendWritePause(WorkerRequest[None], name="migration_renew_pause"):
    """Extend the deadline of the write pause."""


class ResumeWrites(WorkerRequest[None], name="migration_resume"):
    cut_off: bool  #: Stop replicating to the peer, because its tables may already be migrated.


# -- before a planned failover ----------------------------------------------------------------------------------


class ShareNewTables(WorkerRequest[None], name="migration_share_new_tables", timeout_s=4.0):
    """On the active gateway: publish the tables of a manual migration now."""


class RequireMigratedRows(WorkerRequest[None], name="migration_obstacles"):
    """Fail if this passive gateway lacks rows that a manually run migration wrote on the active gateway."""


class Misfits(TypedDict):
    missing: list[str]  #: some of the models' tables and columns that the database lacks
    unfilled: list[str]  #: columns in which the database requires a value, and the models don't


class ColumnsVersion(TypedDict):
    version: str


class GetColumnsVersion(WorkerRequest[ColumnsVersion], name="migration_columns_version"):
    """Return a text that changes whenever :class:`FindMisfits` may find something else for the same models."""


class FindMisfits(WorkerRequest[Misfits], name="migration_misfits"):
    """Compare these models with the tables."""

    models: tuple[Model, ...]
