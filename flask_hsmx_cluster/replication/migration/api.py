"""The requests that guide a migration of the host's tables."""

from __future__ import annotations

from typing import Annotated, Literal

from ...core.rpc.request import ControlRequest
from ...values import Json, matches
from .config import TICKET_PATTERN


class RunMigrationStep(ControlRequest[Json], name="migration", changes=True, timeout_s=90):
    """Carry out one step of ``flask cluster migrate``."""

    step: Literal["begin", "renew", "close", "publish", "end"]
    ticket: Annotated[str, matches(TICKET_PATTERN)]
    in_place: bool = False
