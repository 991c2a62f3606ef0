"""The requests about guest networks, IP aliases and routes."""

from __future__ import annotations

from typing import Annotated

from ..core.rpc.request import WebRequest
from ..core.rpc.schema import Description
from ..settings.api import ConfirmTime
from ..values import Json

#: Longest list of aliases, characters.
MAX_LIST = 256 * 1024


class ImportAliases(WebRequest[Json], name="aliases", changes=True, rest="POST aliases"):
    """Add a list of IP aliases, or preview it."""

    lines: Annotated[str, Description(f"A list of IP aliases, or CSV; {MAX_LIST} characters at most.")]
    port: Annotated[str, Description("The interface of the lines that name none.")] | None = None
    dry_run: bool = False
    confirm_within_s: ConfirmTime | None = None
