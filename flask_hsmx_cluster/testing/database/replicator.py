"""The replicator of a simulated gateway. It answers the agent's requests from the state of both servers."""

import json
from collections.abc import Mapping

from ...core.i18n.sentence import Sentence, add_translation_keys
from ...core.rpc import worker_api as failover_api
from ...core.rpc.dispatch import handles
from ...core.rpc.request import cast_reply
from ...core.rpc.worker import WorkerDispatcher
from ...core.values import write
from ...errors import RequestRefused
from ...quarantine.worker_api import WorkerEndReapply
from ...replication import api, inventory_api, worker_api
from ...replication.definitions import worker_api as definitions_api
from ...replication.definitions.listing import Definitions
from ...replication.failover.condition import DatabaseCondition
from ...replication.peer_api import ServerInfo
from ...replication.postgres.names import SUBSCRIPTION, SUBSCRIPTION_BULK
from ...replication.prepare.preflight import DatabasePreflightReport
from ...replication.scope.scope import digest
from ...replication.storage.quarantine_filter import Filter
from ..machine.process import get_process
from ..machine.sockets import Stream
from . import resync
from .server import Server

REPORT_INTERVAL_S = 0.2
#: The servers claim the oldest supported version and the usual port.
_VERSION = 150000
_PORT = 5432
_SUBSCRIPTIONS = (SUBSCRIPTION, SUBSCRIPTION_BULK)


def main(server: Server, fast: Stream, slow: Stream) -> None:
    process = get_process()
    dispatcher = WorkerDispatcher(Replicator(server), server.quarantine, resync.Reapplier(server))
    process.spawn(lambda: _serve(dispatcher, slow))
    process.spawn(lambda: _report_follower(server, fast))
    _serve(dispatcher, fast)


def _serve(dispatcher: WorkerDispatcher, agent: Stream) -> None:
    while line := agent.readline():
        message = json.loads(line)
        _send(agent, {**dispatcher.answer(message), "term": message["arguments"].get("term")})


def _send(agent: Stream, message: Mapping[str, object]) -> None:
    if not agent.other.is_closed:
        agent.sendall(json.dumps(add_translation_keys(message)).encode() + b"\n")


def _report_follower(server: Server, agent: Stream) -> None:
    while True:
        server.machine.scheduler.sleep(REPORT_INTERVAL_S)
        if server.has_lease:
            is_streaming = server.replicate()
            report = {"streaming": is_streaming, "caught_up": is_streaming, "filled": server.peer.has_copy}
            _send(agent, {"event": "follower", **report, "wal_status": "reserved"})
            if server.is_synchronous and is_streaming:
                _send(agent, {"event": "commit", "waited": True})


class Replicator:
    def __init__(self, server: Server) -> None:
        self._server = server
        self._scheduler = server.machine.scheduler
        self._checks = 0
        self._delivered_at: float | None = None
        self._following = _build_following()
        self._comparison = api.Comparison(
            under_way=False, began_at="", ended_at="", error="", progress=None, result=None
        )

    # -- membership -------------------------------------------------------------------------------------------

    @handles(worker_api.SetConfig)
    def configure(self, request: worker_api.SetConfig) -> None:
        peer = request.setup["peer"]
        self._server.node_id = request.setup["node_id"]
        self._server.is_fenced = True
        self._server.peer_addresses = peer.addresses if peer else ()
        if not request.keep_lease:
            self.demote()

    @handles(worker_api.StandBy)
    @handles(failover_api.Demote)
    def demote(self) -> None:
        self._server.lease_until = 0.0
        self._server.is_synchronous = False

    @handles(worker_api.LeaveCluster)
    def leave(self) -> None:
        self.demote()
        self._server.is_fenced = False
        self._server.follows = False
        self._server.has_copy = False
        self._server.quarantine.entries.clear()

    @handles(worker_api.GetServerInfo)
    def get_server_info(self) -> ServerInfo:
        return {"port": _PORT, "database": "simulated", "version": _VERSION, "system": "1", "certificate": ""}

    @handles(worker_api.SurveyDatabase)
    def survey(self, request: worker_api.SurveyDatabase) -> DatabasePreflightReport:
        tables = {table.scope.name: (digest(table.scope.name), digest(table.columns)) for table in self._server.tables}
        return cast_reply(request, write(DatabasePreflightReport(_PORT, _VERSION, "1", tables, 0, None, ())))

    @handles(definitions_api.Summarize)
    def summarize_definitions(self) -> definitions_api.SummaryReply:
        found = Definitions(self._server.definitions)
        return {
            "summary": definitions_api.Summary(
                major_version=_VERSION // 10000,
                revision="",
                is_migrating=False,
                digests=found.digests,
                portable=found.portable,
                layouts=found.layouts,
            )
        }

    @handles(definitions_api.ListDefinitions)
    def list_definitions(self, request: definitions_api.ListDefinitions) -> definitions_api.Page:
        return Definitions(self._server.definitions).get_page(request.buckets)

    @handles(definitions_api.GetDetails)
    def get_definition_details(self, request: definitions_api.GetDetails) -> definitions_api.DetailsPage:
        return Definitions(self._server.definitions).get_details(request.names)

    @handles(worker_api.CountRows)
    def count_rows(self) -> worker_api.RowCounts:
        with self._server.begin() as connection:
            return {"rows": {table.scope.name: len(table.read(connection)) for table in self._server.tables}}

    @handles(worker_api.ExpandScope)
    def expand_scope(self, request: worker_api.ExpandScope) -> api.ExpandedReplicationScope:
        return {"scope": request.scope}

    @handles(worker_api.ReadColumns)
    def read_columns(self) -> api.StoredColumns:
        return {"columns": {}}

    @handles(inventory_api.TakeInventory)
    def take_inventory(self) -> inventory_api.InventoryReply:
        """Both servers read one database, so neither has local data."""
        return {"inventory": write(inventory_api.Inventory())}

    @handles(worker_api.RenewSecrets)
    @handles(worker_api.MaintainActive)
    @handles(worker_api.RetryNow)
    @handles(worker_api.PrepareReversal)
    @handles(worker_api.OrderPeerAddresses)
    @handles(WorkerEndReapply)
    def do_nothing(self) -> None:
        """The model has no secrets, no sequences, no back-off, no order of addresses and no cache."""

    # -- the role ---------------------------------------------------------------------------------------------

    @handles(failover_api.Promote)
    def promote(self, request: failover_api.Promote | failover_api.RenewWriteLease) -> failover_api.Promotion:
        server = self._server
        server.term = request.term
        server.lease_until = request.until_s
        server.has_copy = True
        server.follows = False
        server.peer.replicate()
        self._following = _build_following()
        return {"term": request.term, "lsn": "0/0"}

    @handles(failover_api.RenewWriteLease)
    def renew(self, request: failover_api.RenewWriteLease) -> failover_api.LeaseRenewal:
        had_lease = bool(self._server.lease_until) and self._server.term == request.term
        self.promote(request)
        return {"renewed": True} if had_lease else {"renewed": False, "synchronous": self._server.is_synchronous}

    @handles(failover_api.ExtendWriteLease)
    def extend(self, request: failover_api.ExtendWriteLease) -> failover_api.LeaseExtension:
        if self._server.has_lease:
            self._server.lease_until = request.until_s
        return {"kept": self._server.has_lease}

    @handles(failover_api.GetCommitMode)
    def get_commit_mode(self, request: failover_api.GetCommitMode) -> failover_api.CommitMode:
        return {"term": request.term, "synchronous": self._server.is_synchronous}

    @handles(failover_api.SetSynchronous)
    def set_synchronous(self, request: failover_api.SetSynchronous) -> failover_api.CommitModeChange:
        self._server.is_synchronous = request.on
        return {"on": request.on}

    @handles(failover_api.StopWrites)
    def stop_writes(self, request: failover_api.StopWrites) -> failover_api.WritesStopped:
        self._server.lease_until = 0.0
        confirmed = not self._server.unreplicated if request.search else self._server.replicate()
        return {"orderly": True, "confirmed": confirmed}

    @handles(worker_api.ConfirmWrites)
    def confirm_writes(self) -> worker_api.WriteConfirmation:
        return {"confirmed": self._server.replicate(), "took_s": 0.0, "writable": self._server.has_lease}

    # -- following --------------------------------------------------------------------------------------------

    @handles(worker_api.GetForkPoint)
    def get_fork_point(self) -> worker_api.OwnForkPositions:
        term = self._server.term
        return {"term": term, "lsn": "0/0", "bulk_lsn": "0/0", "own_lsn": "0/0", "system": "1", "peer_id": None}

    @handles(worker_api.GetReceivedPositions)
    def get_received_positions(self) -> worker_api.OwnReceivedPositions:
        return {"lsn": "0/0", "bulk_lsn": "0/0", "may_be_newest": self._server.has_copy and not self._server.follows}

    @handles(worker_api.FindOwnWrites)
    def find_own_writes(self) -> worker_api.OwnWrites:
        self._server.replicate()
        return {"has_own_writes": bool(self._server.unreplicated), "has_gone_back": False}

    @handles(worker_api.Follow)
    def follow(self) -> api.CopyOrRejoinStatus:
        server = self._server
        self._following = _build_following()
        if server.has_copy:
            replaced = sum(len(transaction.changes) for transaction in server.peer.unreplicated)
            kept = resync.move_to_quarantine(server)
            self._following["rejoined"] = {"ways": {}, "reasons": [], "kept": kept, "replaced": replaced, "seconds": 0}
        else:
            server.unreplicated.clear()
            self._following["copying"] = True
        server.has_copy = True
        server.follows = True
        server.peer.replicate()
        return self._following

    @handles(worker_api.PauseSubscriptions)
    def pause(self) -> None:
        self._server.follows = False

    @handles(worker_api.MaintainPassive)
    def maintain_passive(self) -> None:
        self._server.is_synchronous = False

    def _list_subscriptions(self) -> list[api.SubscriptionStatus]:
        return [
            api.SubscriptionStatus(
                name=name,
                enabled=True,
                worker_pid=1,  # PostgreSQL keeps starting workers, which try to connect
                origin_lsn="0/0",
                reported_lsn="0/1" if self._server.reaches_peer else "0/0",
                error_count=0,
                blocked_by=None,
            )
            for name in (_SUBSCRIPTIONS if self._server.follows else ())
        ]

    # -- reports ----------------------------------------------------------------------------------------------

    @handles(worker_api.GetCondition)
    def get_condition(self) -> worker_api.DatabaseConditionReply:
        return {"condition": DatabaseCondition.SOUND}

    @handles(worker_api.StartChecks)
    def start_checks(self) -> worker_api.CheckRunNumber:
        self._checks += 1
        return {"number": self._checks}

    @handles(worker_api.StartComparison)
    def compare(self, request: worker_api.StartComparison) -> api.Comparison:
        """Count the rows. Both servers read one database, so a follower has no other rows than its peer."""
        if not (self._server.follows and self._server.reaches_peer):
            raise RequestRefused(
                Sentence("The database does not replicate from the active gateway yet."),
                Sentence("Try again in a moment."),
            )
        tables = [
            api.TableComparison(
                table=name, rows=rows, equal=True, differing=[], unsettled=0, incomplete=False, problem=""
            )
            for name, rows in self.count_rows()["rows"].items()
        ]
        now = self._server.wall_time.isoformat()
        self._comparison = {
            **self._comparison,
            "mode": request.mode,
            "began_at": now,
            "ended_at": now,
            "ended_s": self._scheduler.now,
            "remedy": "",
            "repaired": None,
            "result": {"equal": True, "seconds": 0.0, "tables": tables},
        }
        return self._comparison

    @handles(worker_api.GetReport)
    def get_report(self) -> api.DatabaseReport:
        server = self._server
        now = self._scheduler.now
        return {
            "writable": server.has_lease,
            "synchronous_standby": SUBSCRIPTION if server.is_synchronous else "",
            "version": str(_VERSION // 10000),
            "size_bytes": 0,
            "directory": "",
            "condition": DatabaseCondition.SOUND,
            "commit": {"synchronous": server.is_synchronous, "waited": server.is_synchronous, "observed_at": now},
            "audit": {"problem": "", "observed_at": now},
            "streams": self._list_subscriptions(),
            "follows": server.follows,
            "following": self._following,
            "outgoing": self._describe_outgoing_streams(),
            "quarantined": len(server.quarantine.select(Filter())),
            "kept_last": server.quarantine.newest_id,
            "verify": self._comparison,
            "checks": {"number": self._checks, "findings": [], "done": [], "renew": False, "error": ""},
        }

    def _describe_outgoing_streams(self) -> api.OutgoingStreamsStatus:
        now = self._scheduler.now
        is_streaming = self._server.replicate()
        if is_streaming:
            self._delivered_at = now
        deliveries = [
            api.StreamDeliveryStatus(
                subscription=name,
                has_slot=True,
                connected=is_streaming,
                delivered_at=self._delivered_at,
                lag_s=now - (self._delivered_at or now),
                lag_bytes=0,
            )
            for name in _SUBSCRIPTIONS
        ]
        return {
            "observed_at": now,
            "writable": self._server.has_lease,
            "deliveries": deliveries,
            "altered": [],
            "findings": [],
            "tables_digest": 0,
        }


def _build_following() -> api.CopyOrRejoinStatus:
    return {"under_way": False, "step": "", "copying": False, "done": 0, "total": 0, "error": "", "rejoined": None}
