"""The requests to the agent about schema migrations: the steps of ``hsmx-cluster migrate``, and the app's models."""

from dataclasses import dataclass
from typing import Annotated, Literal, NotRequired, TypedDict

from ...core.rpc.request import ControlRequest
from ...core.values import matches
from ..storage.migration_config import TICKET_PATTERN, Mode

#: ``begin``: choose the :data:`.Mode`, and let the migration's database sessions write.
#: ``renew``: a keep-alive, without which the agent ends the migration.
#: ``set_aside``: archive the shared rows, so that a failed migration can be tried again on empty tables.
#: ``close``: end the migration's sessions, and find out whether they have changed the database.
#: ``publish``: share the tables as they are now.
#: ``end``: finish, also after a failure. A peer that has paused its writes resumes them.
Step = Literal["begin", "renew", "set_aside", "close", "publish", "end"]


class Outcome(TypedDict):
    """The state of this gateway's database after a migration. ``revision`` is its Alembic revision, or empty."""

    mode: Mode
    changed: bool
    revision: str


class StepResult(TypedDict):
    """The reply to a migration step.

    ``mode`` is empty if no database is shared. The ``close`` step and later steps also return the fields of
    :class:`Outcome`. ``active`` says whether this gateway is the active one.
    """

    mode: Mode | Literal[""]
    changed: NotRequired[bool]
    revision: NotRequired[str]
    active: NotRequired[bool]


class RunMigrationStep(ControlRequest[StepResult], name="migration", changes=True, timeout_s=90):
    """Carry out one step of ``flask cluster migrate``."""

    step: Step
    # A random token that identifies the migration. Its sessions present it to get through the write fence.
    ticket: Annotated[str, matches(TICKET_PATTERN)]
    in_place: bool = False  # for ``begin``: the active gateway may migrate while it serves


class Obstacle(TypedDict):
    """``text`` is empty if there is none."""

    text: str


class FindMigrationObstacle(ControlRequest[Obstacle], name="migration_obstacle", timeout_s=90):
    """Ask what would prevent the failover with which ``flask cluster migrate`` ends on the first gateway."""

    restarts_agent: bool = False  # before the failover, so that other declarations may hold by then


class ReportRestore(ControlRequest[None], name="restoring"):
    """Tell the agent that a backup is still being restored. Like a migration, that can block the web app."""


@dataclass(frozen=True)
class Model:
    """The table and the columns of one of the host's SQLAlchemy models. The ``required`` ones are not nullable."""

    schema: str
    table: str
    columns: tuple[str, ...]
    required: tuple[str, ...] = ()


class DeclareModels(ControlRequest[None], name="models"):
    """Tell the agent which models the running web app has."""

    models: tuple[Model, ...]
