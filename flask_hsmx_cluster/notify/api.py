"""The requests about notifications, and their section of the status."""

from __future__ import annotations

from typing import Annotated

from ..core.health.status import Section
from ..core.rpc.request import ControlRequest
from ..values import Json, max_length

STATUS = Section[list[Json]]("notify", default=[])


class SendTestMessage(
    ControlRequest[Json], name="notify_test", changes=True, timeout_s=40, rest="POST notify/test", slow=True
):
    """Send a test message."""

    name: Annotated[str, max_length(32)]
