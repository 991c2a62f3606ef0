"""Readiness checks (proofs) that fail after a schema change, until the passive gateway could take over safely.

They run in the agent. :mod:`.web` supplies the app's models, and :mod:`..checks.table_watch` a digest of the tables.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress

from ...core.backoff import Backoff
from ...core.health.alarms import Alarm
from ...core.health.proofs import Proof
from ...core.i18n.sentence import Sentence
from ...core.linux.clock import boot_time_s
from ...core.node.manager import Manager
from ...core.node.part import AgentCore, AgentPart
from ...core.node.scheduler import Periodic
from ...core.rpc.dispatch import handles
from ...errors import ClusterError
from ..in_agent.manager import ReplicationManager
from ..in_agent.process import ReplicatorProcess
from . import worker_api
from .api import DeclareModels, Model
from .manager import MigrationManager
from .peer_api import ColumnNames, PeerSelectRequired

INTERVAL_S = 1.0


class TableReadiness(AgentPart, Manager):
    """Checks that the tables fit the web app's models, and that the passive gateway has their rows.

    The second check is that of a planned failover. It is repeated when the tables' digest changes, until it passes.
    """

    def __init__(
        self, core: AgentCore, replication: ReplicationManager, migrations: MigrationManager, worker: ReplicatorProcess
    ) -> None:
        super().__init__(core)
        self._replication = replication
        self._migrations = migrations
        self._worker = worker
        self._confirmed: int | None = None  # the digest with which the checks have last passed
        self._obstacle = ""
        self._retries = Backoff(INTERVAL_S)
        self._models: tuple[Model, ...] = ()
        self._has_new_models = False
        self._compared: object = None  # the models and the columns that the misfits belong to
        self._misfits = worker_api.Misfits(missing=[], unfilled=[])
        self._missing: list[str] = []  # what the models have, and the tables lack
        self._unfilled: list[str] = []  # what the tables require, and only the active gateway's models fill

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        jobs: Periodic = {Sentence("replication: changed tables"): (INTERVAL_S, self.check_tables)}
        self._replication.supervisor.when_shared(lambda: schedule(jobs))

    @handles(DeclareModels)
    def declare_models(self, request: DeclareModels) -> None:
        self._models = request.models
        self._has_new_models = True

    @handles(PeerSelectRequired)
    def select_required(self, request: PeerSelectRequired) -> ColumnNames:
        required = {f"{model.schema}.{model.table}.{name}" for model in self._models for name in model.required}
        return {"columns": [name for name in request.columns if name in required]}

    def check_tables(self) -> str:
        """Compare the tables with the models, and check that the passive gateway has their rows."""
        report = self._replication.last_report()
        digest = self._get_digest()
        if digest is not None and (self._has_new_models or self._missing or digest != self._confirmed):
            self._has_new_models = False
            with suppress(ClusterError):  # a database or a peer that fails has its own proof
                self._compare_models()
        if self._confirmed is None or digest is None or self._cluster.peer() is None:
            self._confirmed = digest
        if digest == self._confirmed:
            return Sentence("OK")
        streaming = [delivery["connected"] for delivery in report["outgoing"]["deliveries"]]
        self._retries.reset_if_changed((digest, streaming, report["follows"], self._migrations.confirmations))
        if self._retries.begin_attempt_if_due(boot_time_s()):
            try:
                self._require_rows_on_passive_gateway()
            except ClusterError as error:
                self._obstacle = error.message
            else:
                self._obstacle = ""
                self._confirmed = digest
        return self._obstacle or Sentence("OK")

    def _compare_models(self) -> None:
        models = self._models
        compared = models, self._worker.send(worker_api.GetColumnsVersion())["version"]
        if compared != self._compared:  # the web app repeats its models every few seconds
            self._misfits = self._worker.send(worker_api.FindMisfits(models=models))
            self._compared = compared
        misfits = self._misfits
        self._missing = misfits["missing"]
        # Such a column may be harmless: the model is only read, or a trigger fills it. So it counts only if the active
        # gateway's models do fill it.
        asks = misfits["unfilled"] and self._cluster.role() == "passive"
        self._unfilled = self._rpc.send(PeerSelectRequired(columns=misfits["unfilled"]))["columns"] if asks else []

    def _require_rows_on_passive_gateway(self) -> None:
        if self._cluster.role() == "active":
            self._worker.send(worker_api.ShareNewTables())
            self._migrations.require_rows_on_peer()
        else:
            self._migrations.require_migrated_rows()

    def _get_digest(self) -> int | None:
        outgoing = self._replication.last_report().get("outgoing")
        return outgoing["tables_digest"] if outgoing else None

    def _describe_misfit(self) -> str:
        if not self._missing:
            return Sentence(
                "The database requires a value in these columns, which the firmware no longer fills: %(columns)s.",
                columns=", ".join(self._unfilled[:5]),
            )
        missing = ", ".join(self._missing)
        return Sentence(
            "The firmware needs these tables or columns, which its database lacks: %(missing)s.", missing=missing
        )

    def alarms(self) -> Iterator[Alarm]:
        if self._missing:
            remedy = Sentence("Run its migration, or install the former firmware again.")
            yield Alarm("column_missing", "critical", self._describe_misfit(), remedy)

    def is_migrating(self) -> bool:
        return bool(self._missing or self._unfilled) and self._cluster.role() == "passive"

    def proofs(self) -> Iterator[Proof]:
        if self.is_migrating():
            text = self._describe_misfit()
            subject = Sentence("Tables of the firmware")
            yield Proof("database_models", subject, False, text, boot_time_s(), is_excused_for_release=True)
        if self._confirmed not in (None, self._get_digest()):
            text = self._obstacle or Sentence("The shared tables were changed, and are being checked.")
            yield Proof("database_tables", Sentence("Changed tables"), False, text, boot_time_s())
