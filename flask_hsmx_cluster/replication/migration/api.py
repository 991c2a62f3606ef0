"""The requests to the agent about schema migrations: the steps of ``hsmx-cluster migrate``, and the app's models."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal, NotRequired, TypedDict

from ...core.rpc.request import ControlRequest
from ...core.values import matches
from ..storage.migration_config import TICKET_PATTERN, Mode

Step = Literal["begin", "renew", "set_aside", "close", "publish", "end"]


class Outcome(TypedDict):
    """The state of this gateway's database after a migration. ``revision`` is its Alembic revision, or empty."""

    mode: Mode
    changed: bool
    revision: str


class StepResult(TypedDict):
    """The reply to a migration step.

    ``mode`` is empty if no database is shared. The ``close`` step and later steps also return the fields of
    :class:`Outcome`.
    """

    mode: Mode | Literal[""]
    changed: NotRequired[bool]
    revision: NotRequired[str]
    active: NotRequired[bool]


class RunMigrationStep(ControlRequest[StepResult], name="migration", changes=True, timeout_s=90):
    """Carry out one step of ``flask cluster migrate``."""

    step: Step
    ticket: Annotated[str, matches(TICKET_PATTERN)]
    in_place: bool = False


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
