"""A stand-in for the agent's core, for a test of one manager."""

from types import SimpleNamespace
from typing import Any

from flask_hsmx_cluster.core.node.part import AgentCore


def make_core(**parts: object) -> Any:
    """Return a core with these parts. The others are None."""
    return SimpleNamespace(**dict.fromkeys(AgentCore.__annotations__) | parts)
