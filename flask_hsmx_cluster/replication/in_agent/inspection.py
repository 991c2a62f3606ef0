"""The agent's read-only questions about its database, which also work before a cluster is formed.

Creating and joining a cluster use them. The replicator process answers in :mod:`..prepare.inspection`.
"""

from collections.abc import Sequence
from dataclasses import replace

from ...core.node.part import AgentCore, AgentPart
from ...core.rpc.dispatch import handles
from ...core.settings.model import Settings
from ...errors import ClusterError, Finding, RequestRefused
from .. import api, worker_api
from ..api import ExpandedReplicationScope
from ..config import NOT_PREPARED
from ..inventory_api import LARGE_OBJECTS
from ..prepare import preflight
from ..prepare.preflight import DatabasePreflightReport
from ..scope.pair_scope import PairScope
from ..scope.rules import ANSWERED, INHERITED
from ..scope.site_tables import add_site_tables
from ..scope.table_schema import Layout
from .links import list_link_addresses
from .process import ReplicatorProcess
from .supervisor import ReplicatorSupervisor


class DatabaseInspection(AgentPart):
    """Describes the server and its shared tables, for the preflight checks of a new or joining gateway."""

    def __init__(
        self, core: AgentCore, worker: ReplicatorProcess, supervisor: ReplicatorSupervisor, pair_scope: PairScope
    ) -> None:
        super().__init__(core)
        self._worker = worker
        self._supervisor = supervisor
        self._pair_scope = pair_scope

    def survey(
        self, settings: Settings, inherited: Sequence[str] | None = None, kept_local: Sequence[str] = ()
    ) -> DatabasePreflightReport | None:
        """Describe the database for preflight checks, or None if it is not shared. A failure becomes a finding.

        :param settings: the cluster settings, for the listen addresses.
        :param inherited: on a joining gateway, the tables that the other one shares without a declaration.
        :param kept_local: and those that an operator has kept local there.
        """
        if not self._supervisor.notice():
            return None
        listen = list_link_addresses(settings, self._cluster.node_id)
        try:
            with self._supervisor.run_without_config() as (dsn, _scope):
                names = self._pair_scope.list_inherited() if inherited is None else inherited
                local = self._pair_scope.kept_local if inherited is None else kept_local
                survey = self._worker.send(
                    worker_api.SurveyDatabase(dsn=dsn, scope=self._declare(names, local), listen=listen)
                )
            report = DatabasePreflightReport.from_dict(survey)
            answered = "database_large_objects" if LARGE_OBJECTS in local else None  # no scope can name them
            findings = tuple(each for each in report.findings if each.key != answered)
            return replace(report, findings=findings, inherited=tuple(names), kept_local=tuple(local))
        except ClusterError as error:
            return preflight.build_report_for_unreachable_database(error)

    def _declare(self, inherited: Sequence[str], kept_local: Sequence[str] = ()) -> str:
        scope = add_site_tables(self._pair_scope.declared, inherited, INHERITED)
        return add_site_tables(
            scope, (name for name in kept_local if name != LARGE_OBJECTS), ANSWERED, "local"
        ).to_json()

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
        with self._supervisor.run_without_config() as (dsn, _scope):
            reply = self._worker.send(worker_api.GetLayouts(dsn=dsn, scope=self._declare(names), names=list(names)))
        return preflight.parse_layouts(reply["layouts"])

    @handles(api.GetScope)
    def get_scope(self) -> ExpandedReplicationScope:
        """Return the declaration of shared tables as JSON, with its name patterns expanded to actual tables."""
        if not self._supervisor.notice():
            raise RequestRefused(NOT_PREPARED)
        with self._supervisor.run_without_config() as (dsn, scope):
            reply = self._worker.send(worker_api.ExpandScope(dsn=dsn, scope=scope))
        return {**reply, "is_paired": self._cluster.peer() is not None}

    @handles(api.GetColumns)
    def get_columns(self, request: api.GetColumns) -> api.StoredColumns:
        if not self._supervisor.notice():
            raise RequestRefused(NOT_PREPARED)
        with self._supervisor.run_without_config() as (dsn, _scope):
            return self._worker.send(worker_api.ReadColumns(dsn=dsn, tables=request.tables))
