"""Registers the history and the support file in the agent."""

from pathlib import Path

from ..core.node.agent import Agent
from ..core.node.web_app import WebAppMonitor
from ..settings.manager import SettingsManager
from .archive import FILE_NAME, Archive
from .manager import HistoryManager
from .outages import OutageRecorder
from .recorder import Recorder
from .support import SupportPartProvider


def register(agent: Agent) -> None:
    archive = Archive(Path(agent.config.state_dir) / FILE_NAME)
    recorder = agent.add(Recorder(agent, archive))
    history = agent.add(HistoryManager(agent, archive, recorder))
    web_app = agent.find(WebAppMonitor)
    agent.add(
        OutageRecorder(
            agent.store,
            agent.heartbeat,
            agent.status.get_core_status,
            agent.wake,
            lambda: archive.newest("sample", agent.cluster.node_id)[1],
            web_app.measure_outage_s if web_app else lambda: 0.0,
            archive.touch,
        )
    )
    agent.add(SupportPartProvider(agent, history, agent.status.get_status, agent.get(SettingsManager).get_settings))
