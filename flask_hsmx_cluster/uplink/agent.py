"""Registers the test of the guests' way to the internet in the agent."""

from __future__ import annotations

from ..core.node.agent import Agent
from .manager import UplinkManager
from .tracer import Tracer


def register(agent: Agent) -> None:
    if tracer := agent.find(Tracer):
        agent.add(UplinkManager(agent.cluster, agent.rpc, tracer, agent.wake))
