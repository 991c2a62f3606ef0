"""The agent's read-only questions about its database, which also work before a cluster is formed.

Creating and joining a cluster use them. The replicator process answers in :mod:`..prepare.inspection`.
"""

from __future__ import annotations

from collections.abc import Sequence

from ...core.node.part import AgentCore, AgentPart
from ...core.rpc.dispatch import handles
from ...core.settings.model import Settings
from ...errors import ClusterError, Finding, RequestRefused
from .. import api, worker_api
from ..api import ExpandedReplicationScope
from ..config import NOT_PREPARED
from ..links import list_link_addresses
from ..prepare import preflight
from ..prepare.preflight import DatabasePreflightReport
from ..process import ReplicatorProcess
from ..scope.table_schema import Layout
from .supervisor import ReplicatorSupervisor


class DatabaseSurveyor(AgentPart):
    """Describes the server and its shared tables, for the preflight checks of a new or joining gateway."""

    def __init__(self, core: AgentCore, worker: ReplicatorProcess, supervisor: ReplicatorSupervisor) -> None:
        super().__init__(core)
        self._worker = worker
        self._supervisor = supervisor

    def survey(self, settings: Settings) -> DatabasePreflightReport | None:
        """Describe the database for preflight checks, or None if it is not shared. A failure becomes a finding.

        :param settings: the cluster settings, for the listen addresses.
        """
        if not self._supervisor.notice():
            return None
        listen = list_link_addresses(settings, self._cluster.node_id)
        try:
            with self._supervisor.run_without_config() as (dsn, scope):
                survey = self._worker.send(worker_api.SurveyDatabase(dsn=dsn, scope=scope, listen=listen))
            return DatabasePreflightReport.from_dict(survey)
        except ClusterError as error:
            return preflight.build_report_for_unreachable_database(error)

    def preflight(self, settings: Settings) -> list[Finding]:
        """Return the findings that prevent this gateway's database from being shared."""
        gateway = preflight.GatewayDatabaseReport(self._config.node_name, self.survey(settings))
        return list(preflight.check_database_of_one_gateway(gateway))

    def count_rows(self) -> dict[str, int] | None:
        """Return the number of rows by shared table, or None if the database is not shared.

        :raises ClusterError: the database does not answer.
        """
        if not self._supervisor.notice():
            return None
        with self._supervisor.run_without_config() as (dsn, scope):
            return self._worker.send(worker_api.CountRows(dsn=dsn, scope=scope)).get("rows")

    def layouts(self, names: Sequence[str]) -> dict[str, Layout]:
        """Return the layouts of the named shared tables.

        :raises ClusterError: the database does not answer.
        """
        with self._supervisor.run_without_config() as (dsn, scope):
            reply = self._worker.send(worker_api.GetLayouts(dsn=dsn, scope=scope, names=list(names)))
        return preflight.parse_layouts(reply["layouts"])

    @handles(api.GetScope)
    def get_scope(self) -> ExpandedReplicationScope:
        """Return the declaration of shared tables as JSON, with its name patterns expanded to actual tables."""
        if not self._supervisor.notice():
            raise RequestRefused(NOT_PREPARED)
        with self._supervisor.run_without_config() as (dsn, scope):
            return self._worker.send(worker_api.ExpandScope(dsn=dsn, scope=scope))
