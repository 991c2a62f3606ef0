"""The requests about PPPoE connections, and their section of the status."""

from __future__ import annotations

from typing import Annotated

from ..core.health.status import Section
from ..core.rpc.request import ControlRequest
from ..values import Json, max_length

STATUS = Section[list[Json]]("pppoe", default=[])


class SetConnection(ControlRequest[Json], name="pppoe", changes=True, timeout_s=10, rest="POST pppoe", slow=True):
    """Dial a PPPoE connection, or disconnect it."""

    name: Annotated[str, max_length(32)]
    connect: bool
