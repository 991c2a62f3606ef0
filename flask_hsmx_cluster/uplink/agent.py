"""Registers the observation of the guests' traffic, and the test of their way to the internet, in the agent."""

from ..core.node.agent import Agent
from .manager import UplinkManager
from .tracer import Tracer
from .traffic_manager import TrafficManager
from .traffic_table import TrafficTable


def register(agent: Agent) -> None:
    if tracer := agent.find(Tracer):  # a simulated gateway has no kernel that could forward
        tests = agent.add(UplinkManager(agent, tracer))
        agent.add(TrafficManager(agent, tests, TrafficTable()))
