"""The requests about the comparison of both gateways' data. Pages, commands and REST send them to the agent."""

from ...core.rpc.request import ControlRequest
from ..api import Comparison


class StartComparison(
    ControlRequest[Comparison], name="verify", changes=True, timeout_s=30, rest="POST data/verify", slow=True
):
    """Start comparing both gateways' data."""


class StartRepair(
    ControlRequest[Comparison], name="repair_data", changes=True, timeout_s=30, rest="POST data/repair", slow=True
):
    """Start repairing the rows that differ."""


class GetComparison(ControlRequest[Comparison], name="verified", timeout_s=30, rest="GET data/verify", slow=True):
    """Progress or result of the comparison."""
