"""What ``hsmx-cluster upgrade`` asks the agents."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypedDict

from ..core.rpc.request import ControlRequest, PeerRequest
from ..replication.migration.api import Model
from .release import Release


@dataclass(frozen=True)
class Running:
    """What a gateway runs.

    :param revision: the Alembic revision of its database; None if no database is shared, or it does not answer.
    """

    release: Release
    revision: str | None = None


class GetRunning(ControlRequest[Running], name="running_release", timeout_s=20):
    """Ask which release this gateway's agent runs, or the other gateway's."""

    on_peer: bool = False


class PeerGetRunning(PeerRequest[Running], name="running_release", timeout_s=10.0):
    """Ask which release the other gateway's agent runs."""


class MissingColumns(TypedDict):
    columns: list[str]


class FindMissingColumns(ControlRequest[MissingColumns], name="missing_columns", timeout_s=20):
    """Ask for some columns of these models that their tables lack. An app may create a missing table by itself."""

    models: tuple[Model, ...]


class AnnounceUpgrade(ControlRequest[None], name="announce_upgrade", changes=True):
    """Tell this passive gateway that the next requested failover belongs to an upgrade."""

    leads: bool = False  # the operator has said that the newly shared data is here
