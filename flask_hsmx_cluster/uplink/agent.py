"""Registers the test of the guests' way to the internet in the agent."""

from __future__ import annotations

from functools import partial

from ..core.agent_config import AgentConfig
from ..core.node.agent import Agent
from ..services.config import read_services_config
from .manager import UplinkManager
from .tracer import Tracer


def register(agent: Agent) -> None:
    if tracer := agent.find(Tracer):
        rules_follow_role = partial(_has_services_or_hooks, agent.config)
        agent.add(
            UplinkManager(agent.cluster, agent.store, agent.heartbeat, agent.rpc, tracer, rules_follow_role, agent.wake)
        )


def _has_services_or_hooks(config: AgentConfig) -> bool:
    firmware = read_services_config(config.services)
    return bool(firmware.services or firmware.hooks)
