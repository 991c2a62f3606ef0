"""The requests about file synchronisation, and its section of the status."""

from __future__ import annotations

from typing import Annotated

from ..core.health.status import Section
from ..core.rpc.request import ControlRequest
from ..values import Json, max_length

#: None if no directory is declared.
STATUS = Section[Json | None]("files")


class SyncFiles(ControlRequest[Json], name="files_sync", changes=True, rest="POST files/sync"):
    """Synchronise all files now."""


class AllowDeletions(
    ControlRequest[Json], name="files_allow", changes=True, timeout_s=10, rest="POST files/allow-deletions", slow=True
):
    """Approve pending file deletions."""

    tree: Annotated[str, max_length(32)]
