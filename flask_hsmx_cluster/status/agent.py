"""Adds each alarm's root cause, the verdict and the advised next step, to the status."""

from ..arbiter import api as arbiter_api
from ..core.health.snapshot import Snapshot
from ..core.health.status import AlarmStatus, Status
from ..core.health.verdict import judge
from ..core.node.agent import Agent
from ..core.node.manager import Manager
from ..core.node.status import StatusReporter
from ..pppoe import api as pppoe_api
from ..services import api as services_api
from .alarm_causes import AlarmContext, assign_root_causes
from .next_step import next_step


def register(agent: Agent) -> None:
    agent.add(StatusDiagnosisManager(agent.config.node_name, agent.status))


class StatusDiagnosisManager(Manager):
    def __init__(self, node_name: str, reporter: StatusReporter) -> None:
        self._node_name = node_name
        self._reporter = reporter

    def explain_alarms(self, alarms: list[AlarmStatus], snapshot: Snapshot) -> list[AlarmStatus]:
        if not alarms:
            return []
        context: AlarmContext = {
            "node": {"name": self._node_name, **snapshot["node"]},
            "peer": snapshot["peer"],
            "paths": snapshot["paths"],
            "guest_path": snapshot["guest_path"],
            "services": self._reporter.get_section(services_api.STATUS, snapshot),
            "arbiter": self._reporter.get_section(arbiter_api.STATUS, snapshot),
            "pppoe": self._reporter.get_section(pppoe_api.STATUS, snapshot),
        }
        return assign_root_causes(alarms, context)

    def amend_status(self, status: Status) -> None:
        status["verdict"] = judge(status) if status["cluster"] else None
        status["next_step"] = next_step(status)
