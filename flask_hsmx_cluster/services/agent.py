"""Registers services, hooks and checks in the agent."""

from __future__ import annotations

from ..agent.workers import ServicesProcess
from ..core.node.agent import Agent
from ..heartbeat.worker_clients import ServicesClient
from .conntrack_monitor import ConntrackMonitor
from .manager import ServicesManager


def register(agent: Agent) -> None:
    worker = agent.find(ServicesProcess)
    if worker is None:
        return
    client = agent.get(ServicesClient)
    services = agent.add(ServicesManager(agent.cluster, agent.rpc, worker, client, agent.heartbeat.listen_to_children))
    agent.add(ConntrackMonitor(agent.cluster, agent.rpc, services.shown))
