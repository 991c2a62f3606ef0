"""The agent's cache of its database's state, so that the status and the health checks never wait for PostgreSQL.

A periodic job of :mod:`.manager` fills it from the replicator, the agent's child process for PostgreSQL.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ...core.node.part import AgentCore, AgentPart
from ...errors import ClusterError
from .. import worker_api
from ..api import DatabaseReport
from ..failover.condition import DatabaseCondition
from .process import ReplicatorProcess
from .supervisor import ReplicatorSupervisor


class DatabaseMonitor(AgentPart):
    """Keeps the replicator's last report, the database's condition, and the reason why they may be outdated."""

    def __init__(self, core: AgentCore, worker: ReplicatorProcess, supervisor: ReplicatorSupervisor) -> None:
        super().__init__(core)
        self._worker = worker
        self._supervisor = supervisor
        self.report: DatabaseReport = {}
        self.condition = DatabaseCondition.SOUND
        self._poll_error: ClusterError | None = None

    @property
    def problem(self) -> ClusterError | None:
        return self._supervisor.problem or self._poll_error

    def fetch_report(self) -> None:
        self.report = self._worker.send(worker_api.GetReport())

    def forget_report(self) -> None:
        self.report = {}

    @contextmanager
    def record_poll(self) -> Iterator[None]:
        """Record the outcome of a ``with`` block that fetches a report."""
        try:
            yield
        except ClusterError as error:  # the last report is outdated
            self._poll_error = error
            self.fetch_condition()
            raise
        self.condition = DatabaseCondition(self.report.get("condition", DatabaseCondition.SOUND))
        self._poll_error = None

    def fetch_condition(self) -> None:
        """Ask the replicator for the database's condition when no report is available.

        Without an answer, keep the last value.
        """
        if self._cluster.revision_state() is None:  # it is in no cluster
            self.condition = DatabaseCondition.SOUND
        elif self.problem:
            with suppress(ClusterError):
                reply = self._worker.send(worker_api.GetCondition())
                self.condition = DatabaseCondition(reply.get("condition", self.condition))
