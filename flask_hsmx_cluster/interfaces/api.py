"""The request about the gateways' own addresses."""

from __future__ import annotations

from ..core.rpc.request import WebRequest
from ..values import Json


class GetInterfaces(WebRequest[Json], name="interfaces", rest="GET interfaces"):
    """Own addresses of both gateways."""
