"""Registers PPPoE in the agent."""

from ..core.node.agent import Agent
from ..services.manager import ServicesManager
from .manager import PPPoEManager
from .worker_api import PPPOE


def register(agent: Agent) -> None:
    if services := agent.find(ServicesManager):
        pppoe = agent.add(PPPoEManager(agent, services))
        services.add_participant(PPPOE, pppoe.plan_participant)
