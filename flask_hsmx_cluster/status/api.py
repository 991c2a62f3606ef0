"""The request for the guarantees."""

from __future__ import annotations

from ..core.rpc.request import WebRequest
from ..values import Json


class GetGuarantees(WebRequest[Json], name="promise", rest="GET promise"):
    """The longest outage for each fault."""
