"""Registers the observation of the guests' traffic, and the test of their way to the internet, in the agent."""

from __future__ import annotations

from functools import partial

from ..core.node.agent import Agent
from ..services.config import read_services_config
from .manager import UplinkManager
from .tracer import Tracer
from .traffic_manager import TrafficManager
from .traffic_table import TrafficTable


def register(agent: Agent) -> None:
    if tracer := agent.find(Tracer):  # a simulated gateway has no kernel that could forward
        read_firmware = partial(read_services_config, agent.config.services)
        tests = UplinkManager(agent.cluster, agent.heartbeat, agent.rpc, tracer, read_firmware, agent.wake)
        agent.add(tests)
        agent.add(TrafficManager(tests, TrafficTable(), agent.heartbeat, agent.rpc, agent.wake))
