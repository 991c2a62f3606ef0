"""Operators' requests about quarantine, archived copies and comparison, on either gateway."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Annotated, Any, Literal, NamedTuple, NotRequired

from ... import user, values
from ...agent.cluster import Cluster
from ...agent.manager import Manager
from ...agent.scheduler import Periodic
from ...agent.workers import ReplicatorProcess
from ...alarms import Alarm
from ...core.health.status import Status
from ...core.rpc.dispatch import handles
from ...errors import ClusterError, PeerUnavailable, RequestRefused
from ...linux.clock import boot_time_s
from ...peer.rpc import NOT_UNDERSTOOD, PeerRPC
from ...readiness import Proof
from ...sentence import Sentence
from ...values import Constraint, Json, between, matches, max_length
from .. import api as replication_api
from .. import peer_replies
from ..differences import DifferenceMonitor, Findings
from ..events import events_between
from ..peer_replies import record
from . import api
from .api import MAX_ROWS
from .bulk import ACTIONS, PAUSE_S, BulkActions, BulkJob, event, unanswered
from .filter import RETENTION_DAYS, STATES, VALUES, Filter
from .label import name_of

#: Interval between requests for the peer's quarantine count and findings, s.
PEER_INTERVAL_S = 10.0
EVENTS_INTERVAL_S = 1.0
#: Timeout of a request that involves the peer's database, s.
PEER_TIMEOUT_S = 20.0
#: Interval between deletions of changes that are past their retention, s.
EXPIRE_INTERVAL_S = 3600.0
#: How long one request waits for the replicator to apply transactions, s.
APPLY_WAIT_S = 1.0
#: A single transaction that takes longer is left to a bulk job, s.
APPLY_TIMEOUT_S = 12.0
#: Rows that an active gateway on a version before 0.3 is asked to apply at once.
FORMER_MAKE_ROWS = 100

_Number = Annotated[int, between(0, 2**62)]
_Name = Annotated[str, max_length(200)]
_Batch = Annotated[str, matches("([0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12})?")]
_Ids = Annotated[list[_Number], max_length(1000)]
_NOTHING = record()
_ROW = record(row_id=_Number)
_ARCHIVE = record(name=_Name)
_ROWS = record(ids=Annotated[_Ids, Constraint(bool, "a row")])
_CHANGE = record(row_id=_Number, overwrite=NotRequired[bool], seen=NotRequired[_Name])
_VALUE = record(row_id=_Number, which=Literal[VALUES], column=_Name, offset=_Number)
_PAGE = record(
    after=_Number,
    limit=_Number,
    table=_Name,
    state=Literal[STATES],
    batch=NotRequired[_Batch],
    whole=NotRequired[bool],
    ids=NotRequired[_Ids],
    row=NotRequired[_Number],
    transaction=NotRequired[_Number],
    grouped=NotRequired[bool],
)
_SELECTION = record(
    table=_Name, batch=_Batch, ids=_Ids, upto=_Number, row=NotRequired[_Number], state=NotRequired[Literal[STATES]]
)
_BULK = record(action=Literal[tuple(ACTIONS)], only=_SELECTION)


class _Request(NamedTuple):
    """A request that either gateway can serve. ``arguments`` and ``reply`` are the types accepted from the peer."""

    serve: Callable[..., Json]
    arguments: Any
    reply: Any
    repeatable: bool = True
    timeout_s: float = PEER_TIMEOUT_S

    def serve_peer(self, _sender: str, arguments: Json) -> Json:
        return self.serve(**peer_replies.read(self.arguments, arguments))


class DataAdmin(Manager):
    """Routes each request to the gateway that holds the data, and records the outcome as an event.

    :param link: this gateway's replicator.
    :param look: returns the last known state of this gateway's database.
    """

    def __init__(
        self,
        cluster: Cluster,
        rpc: PeerRPC,
        link: ReplicatorProcess,
        look: Callable[[], Json],
        when_shared: Callable[[Callable[[], None]], None],
    ) -> None:
        self._when_shared = when_shared
        self._cluster = cluster
        self._rpc = rpc
        self._link = link
        self._look = look
        self._before: Json | None = None
        self._verified_by = ""
        self._peer_waiting: tuple[str, int] | None = None
        self._differences = DifferenceMonitor(cluster)
        self._bulk = BulkJob(BulkActions(link.ask, self._reapply_some, self._record_bulk, self._release_on_active))
        nested_s = PEER_TIMEOUT_S / 2  # these requests may be sent while one from the peer is being served
        self._requests = {
            "data_look": _Request(self._report, _NOTHING, peer_replies.LOOK),
            "data_verify": _Request(self._verify, _NOTHING, peer_replies.COMPARISON),
            "data_repair": _Request(lambda: self._verify("repair"), _NOTHING, peer_replies.COMPARISON),
            "data_apply": _Request(self._apply, _CHANGE, peer_replies.APPLIED, repeatable=False, timeout_s=nested_s),
            "data_apply_some": _Request(
                self._make_some, _ROWS, peer_replies.MADE, repeatable=False, timeout_s=nested_s
            ),
            "data_unmarked": _Request(self._unmarked, _NOTHING, record(ids=_Ids), timeout_s=nested_s),
            "data_release": _Request(self._release, _NOTHING, Any, timeout_s=nested_s),
            "data_bulk": _Request(self._begin_bulk, _BULK, peer_replies.BULK_JOB, repeatable=False),
            # Versions before 0.3 know only these two, and apply row by row.
            "data_make": _Request(self._make, _CHANGE, Any, repeatable=False, timeout_s=nested_s),
            "data_make_some": _Request(
                lambda ids: self._make_some(ids, None), _ROWS, peer_replies.MADE, repeatable=False, timeout_s=nested_s
            ),
            "data_quarantine": _Request(self._page, _PAGE, peer_replies.PAGE),
            "data_row": _Request(self._row, _ROW, peer_replies.ROW),
            "data_value": _Request(lambda **part: link.ask("quarantine_value", **part), _VALUE, peer_replies.VALUE),
            "data_discard": _Request(self._discard, _ROWS, peer_replies.DISCARDED),
            "data_reapply": _Request(self._reapply, _CHANGE, Any, repeatable=False),
            "data_sweep": _Request(self._begin_bulk, _BULK, peer_replies.BULK_JOB, repeatable=False),
            "data_swept": _Request(self._bulk.state, _NOTHING, peer_replies.BULK_JOB),
            "data_sweep_stop": _Request(self._bulk.stop, _NOTHING, peer_replies.BULK_JOB),
            "data_aside": _Request(lambda: link.ask("aside"), _NOTHING, peer_replies.ARCHIVES),
            "data_aside_delete": _Request(self._delete_archive, _ARCHIVE, peer_replies.ARCHIVE),
        }
        for verb, request in self._requests.items():
            rpc.handle(verb, request.serve_peer)

    @property
    def shared(self) -> bool:
        return self._link.shared

    def schedule_jobs(self, schedule: Callable[[Periodic], None]) -> None:
        self._when_shared(lambda: schedule(self.data_jobs()))

    def amend_status(self, status: Status) -> None:
        if data := replication_api.STATUS.of(status):
            data["quarantine"] = self.quarantine_status()

    def data_jobs(self) -> Periodic:
        """Return the jobs that start once the database is shared."""
        return {
            Sentence("data: events"): (EVENTS_INTERVAL_S, self.record_events),
            Sentence("data: other gateway"): (PEER_INTERVAL_S, self.ask_peer),
            Sentence("data: quarantine"): (EXPIRE_INTERVAL_S, self.expire),
        }

    def expire(self) -> str:
        """Delete the changes that are past their retention, and finish what an interrupted action has left."""
        deleted = 0
        more = self.shared and bool(self._look())
        while more:
            try:
                reply = self._link.ask("expire_quarantine")
            except ClusterError as error:  # the database's own alarms report that
                return error.message
            deleted += reply["deleted"]
            more = reply["more"]
        text = Sentence(
            "Changes deleted from quarantine %(days)s days after they were applied or discarded: %(n)s",
            days=RETENTION_DAYS,
            n=f"{deleted:,}",
        )
        if deleted:
            self._cluster.store.record("quarantine_deleted", "info", text)
        if self.shared and not self._bulk.under_way():
            self._mark_applied()
        if self.shared and self._cluster.role() == "active":
            self._release_on_active()
        return text

    def record_events(self) -> str:
        """Record the changes since the previous call as events, and start a comparison that is due."""
        seen = self._look()
        if not seen or not seen.get("following"):
            return Sentence("no report yet")
        before = self._before
        self._before = seen
        found = events_between(before, seen, self._peer_name()) if before is not None else []
        for change in found:
            with user.acting(self._verified_by if change.kind.startswith(("verif", "data_repaired")) else ""):
                self._cluster.store.record(change.kind, change.severity, change.text, change.evidence)
        self._differences.observe(seen["verify"])
        self._compare_if_due(seen)
        return Sentence("events: %(n)s", n=len(found))

    def _compare_if_due(self, seen: Json) -> None:
        now = boot_time_s()
        following = self._cluster.role() == "passive" and seen.get("follows") and not seen["following"]["under_way"]
        if self._differences.is_due(bool(following), now) and not seen["verify"]["under_way"]:
            self._differences.note_start(now)
            self._verify("scheduled")

    def ask_peer(self) -> str:
        """Fetch the number of rows that wait in the peer's quarantine, and what its comparisons have found."""
        self._differences.maintain()
        peer = self._peer_id()
        if not peer or not self.shared:
            self._peer_waiting = None
            return Sentence("no other gateway") if self.shared else Sentence("the database is not shared")
        try:
            seen = self._rpc.ask("data_look", 5.0)
            self._peer_waiting = peer, peer_replies.read(_Number, seen.get("quarantined"))
            self._merge_findings(seen)
        except ClusterError as error:
            return error.message
        return Sentence("Now in quarantine: %(n)s", n=self._peer_waiting[1])

    def _merge_findings(self, report: Json) -> None:
        if "findings" in report:  # versions before 0.3 keep none
            self._differences.merge(peer_replies.read(Findings, report["findings"]))

    # -- what is shown ----------------------------------------------------------------------------------------

    def quarantine_status(self) -> list[Json]:
        """Return for each gateway how many rows wait there; None: not known."""
        revision_state = self._cluster.revision_state()
        if revision_state is None:
            return []
        known = dict([self._peer_waiting] if self._peer_waiting else [])
        own = self._look().get("quarantined")
        nodes = revision_state.applied.settings.nodes
        waiting = {
            node.node_id: own if node.node_id == self._cluster.node_id else known.get(node.node_id) for node in nodes
        }
        return [{"node": node.node_id, "name": node.name, "waiting": waiting[node.node_id]} for node in nodes]

    def alarms(self) -> list[Alarm]:
        """Return the alarms of the comparison, and one for each gateway that has rows waiting."""
        return [*self._differences.alarms(), *self._quarantine_alarms()]

    def proofs(self) -> Iterable[Proof]:
        return self._differences.proofs()

    def comparison(self) -> Json:
        """Return the state of the passive gateway's comparison, and the tables that are known to differ."""
        report = self.ask_passive("data_look")
        self._merge_findings(report)
        return {**report["verify"], "differing_tables": list(self._differences.findings.tables)}

    def _quarantine_alarms(self) -> list[Alarm]:
        return [
            Alarm(
                f"quarantine_{gateway['node'][:8]}",
                "warning",
                Sentence(
                    "Changes in quarantine on %(name)s: %(n)s. They never reached the other gateway.",
                    name=gateway["name"],
                    n=f"{gateway['waiting']:,}",
                ),
                Sentence("Open the Quarantine page, then apply each change again or discard it."),
            )
            for gateway in self.quarantine_status()
            if gateway["waiting"]
        ]

    # -- routing ----------------------------------------------------------------------------------------------

    def ask(self, verb: str, node: str, **arguments: Any) -> Json:
        """Send a request to the gateway with this id; "" means this gateway."""
        return self._requests[verb].serve(**arguments) if self._is_here(node) else self._forward(verb, **arguments)

    def ask_passive(self, verb: str) -> Json:
        if self._cluster.role() != "active":
            return self.ask(verb, "")
        try:
            return self._forward(verb)
        except ClusterError as error:
            if not isinstance(error, PeerUnavailable):  # its fault would read as this gateway's
                error.message = Sentence("%(peer)s reports: %(text)s", peer=self._peer_name(), text=error.message)
            raise

    def _forward(self, verb: str, **arguments: Any) -> Json:
        request = self._requests[verb]
        reply = self._rpc.ask(verb, request.timeout_s, repeatable=request.repeatable, **arguments)
        return peer_replies.checked(request.reply, reply)

    def page(self, only: Filter) -> Json:
        page = self.ask("data_quarantine", **only.page_arguments())
        if not only.whole and not self._is_here(only.node):
            self._peer_waiting = only.node, peer_replies.read(peer_replies.COUNTS, page)["waiting"]
        return {**page, "node": only.node or self._cluster.node_id}

    def archives(self, node: str) -> Json:
        return {**self.ask("data_aside", node), "node": node or self._cluster.node_id}

    # -- on this gateway --------------------------------------------------------------------------------------

    def _report(self) -> Json:
        seen = self._link.ask("look")
        self._differences.observe(seen["verify"])
        return {**seen, "findings": values.write(self._differences.findings)}

    def _verify(self, mode: str = "requested") -> Json:
        self._verified_by = user.current()
        return self._link.ask("verify", mode=mode)

    def _page(self, limit: int, **only: Any) -> Json:
        return self._link.ask("quarantine", names=self._names(), limit=min(max(1, limit), MAX_ROWS), **only)

    def _row(self, row_id: int) -> Json:
        return self._link.ask("quarantine_row", row_id=row_id, names=self._names())

    def _discard(self, ids: list[int]) -> Json:
        self._mark_applied()
        before, after = ACTIONS["discard"]
        done = self._link.ask("mark_transactions", ids=ids, before=before, after=after)["marked"]
        if done:
            self._cluster.store.record(
                "discarded", "info", Sentence("Quarantined changes discarded: %(n)s", n=f"{done:,}")
            )
        return {"discarded": done}

    def _reapply(self, row_id: int, overwrite: bool = False, seen: str = "") -> Json:
        row = self._row(row_id)
        change: Json = {"row_id": row_id, "overwrite": overwrite, "seen": seen}
        before, after = ACTIONS["reapply"]
        try:
            self._await_applied(change)
            marked = self._link.ask("mark_transactions", ids=[row_id], before=before, after=after)["marked"]
            self._release_on_active()
        except RequestRefused as error:
            if error.message != NOT_UNDERSTOOD:
                raise
            self._forward("data_make", **change)
            marked = self._link.ask("mark", ids=[row_id], before=before, after=after)["marked"]
        # Whoever may view reads the events, so they name no row.
        text = Sentence(
            "Quarantined change %(id)s to the table %(table)s was applied again on the active gateway",
            id=row_id,
            table=row["table_name"],
        )
        evidence = [Sentence("Changes in its transaction: %(n)s", n=f"{marked:,}")] if marked > 1 else []
        evidence += [Sentence("The current row was overwritten")] if overwrite else []
        self._cluster.store.record("reapplied", "info", text, tuple(evidence))
        return {"made": True, "name": name_of(row), "changes": marked}

    def _await_applied(self, change: Json) -> None:
        deadline = boot_time_s() + APPLY_TIMEOUT_S
        while boot_time_s() < deadline:
            active = self._cluster.role() == "active"
            if (self._apply(**change, there=False) if active else self._forward("data_apply", **change))["made"]:
                return
            time.sleep(PAUSE_S)
        self._bulk.begin("reapply", Filter(ids=[change["row_id"]]))
        raise RequestRefused(
            Sentence("This transaction takes long, and goes on as a bulk action."),
            Sentence("The Quarantine page shows its result."),
        )

    def _apply(self, row_id: int, overwrite: bool = False, seen: str = "", there: bool = True) -> Json:
        self._require_active()
        return self._link.ask("make", row_id=row_id, there=there, overwrite=overwrite, seen=seen, wait_s=APPLY_WAIT_S)

    def _make(self, row_id: int, overwrite: bool = False, seen: str = "") -> Json:
        self._require_active()
        return self._link.ask("make", row_id=row_id, there=True, overwrite=overwrite, seen=seen)

    def _make_some(self, ids: list[int], wait_s: float | None = APPLY_WAIT_S, there: bool = True) -> Json:
        self._require_active()
        return self._link.ask("make_some", ids=ids, there=there, wait_s=wait_s)

    def _unmarked(self, there: bool = True) -> Json:
        self._require_active()
        return self._link.ask("unmarked_changes", there=there)

    def _mark_applied(self) -> None:
        """Mark what an interrupted action has applied, so that no change counts as discarded while it is in effect."""
        before, after = ACTIONS["reapply"]
        with suppress(ClusterError):  # discarding must work without an active gateway
            active = self._cluster.role() == "active"
            ids = (self._unmarked(there=False) if active else self._forward("data_unmarked"))["ids"]
            if marked := ids and self._link.ask("mark_transactions", ids=ids, before=before, after=after)["marked"]:
                text = Sentence("Quarantined changes applied again: %(n)s", n=f"{marked:,}")
                self._cluster.store.record("reapplied", "info", text)

    def _release(self) -> Json:
        self._require_active()
        return self._link.ask("release_quarantine")

    def _release_on_active(self) -> None:
        with suppress(ClusterError):  # the active gateway also does it every hour
            if self._cluster.role() == "active":
                self._release()
            else:
                self._forward("data_release")

    def _require_active(self) -> None:
        if self._cluster.role() != "active":
            raise RequestRefused(
                Sentence("This gateway is not active."), Sentence("Try again when the failover has finished.")
            )

    def _reapply_some(self, ids: list[int]) -> Json:
        if self._cluster.role() == "active":
            return self._make_some(ids, there=False)
        try:
            return self._forward_ids("data_apply_some", ids)
        except RequestRefused as error:
            if error.message != NOT_UNDERSTOOD:
                raise
        return self._reapply_row_by_row(ids[0])

    def _reapply_row_by_row(self, transaction: int) -> Json:
        """Have an active gateway on a version before 0.3 apply a transaction, and mark each row that it has applied."""
        after = 0
        unfit: list[Json] = []
        while ids := self._link.ask("quarantine_ids", transaction=transaction, after=after, limit=FORMER_MAKE_ROWS)[
            "ids"
        ]:
            reply = self._forward_ids("data_make_some", ids)
            if not reply["made"] and not reply["unfit"]:
                raise unanswered()
            self._link.ask("mark", ids=reply["made"], before="kept", after="reapplied")
            unfit = unfit or [{**row, "id": transaction} for row in reply["unfit"][:1]]
            after = max([*reply["made"], *(row["id"] for row in reply["unfit"])])
        return {"made": [] if unfit else [transaction], "unfit": unfit}

    def _forward_ids(self, verb: str, ids: list[int]) -> Json:
        reply = self._forward(verb, ids=ids)
        if not {*reply["made"], *(row["id"] for row in reply["unfit"])} <= set(ids):
            raise peer_replies.unreadable()
        return reply

    def _begin_bulk(self, action: str, only: Json) -> Json:
        chosen = _chosen(**only)
        if action == "discard":
            self._mark_applied()
        return self._bulk.begin(action, chosen)

    def _record_bulk(self, state: Json) -> None:
        self._cluster.store.record(*event(state))

    def _delete_archive(self, name: str) -> Json:
        gone = self._link.ask("drop_aside", name=name)
        text = Sentence(
            "Archived data was deleted on this gateway (tables: %(tables)s, rows: %(rows)s)",
            tables=gone["tables"],
            rows=f"{gone['rows']:,}",
        )
        since = [Sentence("Archived on %(at)s", at=gone["kept_at"])] if gone["kept_at"] else []
        self._cluster.store.record("aside_deleted", "info", text, (Sentence("schema %(name)s", name=name), *since))
        return gone

    def _is_here(self, node: str) -> bool:
        if node in ("", self._cluster.node_id):
            return True
        if node != self._peer_id():
            raise RequestRefused(Sentence("There is no such gateway in the cluster."), Sentence("Reload the list."))
        return False

    def _peer_id(self) -> str:
        revision_state = self._cluster.revision_state()
        peer = revision_state.applied.settings.peer_of(self._cluster.node_id) if revision_state else None
        return peer.node_id if peer else ""

    def _peer_name(self) -> str:
        return self._names().get(self._peer_id(), Sentence("the other gateway"))

    def _names(self) -> dict[str, str]:
        revision_state = self._cluster.revision_state()
        return {node.node_id: node.name for node in revision_state.applied.settings.nodes} if revision_state else {}


def _chosen(**fields: Any) -> Filter:
    """Return the filter of a bulk action. It needs ``ids`` or ``upto``, or it would hit rows that nobody has seen."""
    only = Filter(**fields)
    if only.ids and (only.table or only.batch or only.row):
        raise RequestRefused(
            Sentence("Changes cannot be selected both by id and by a filter."), Sentence("Leave out one of the two.")
        )
    if not only.ids and not only.upto:
        raise RequestRefused(
            Sentence("No change was selected."),
            Sentence("Pass the ids of the changes, or pass the newest id that you have seen as `upto`."),
        )
    return only


class DataVerbs:
    """The agent's verbs for shared data. They are refused unless the database is shared."""

    def __init__(self, admin: DataAdmin | None) -> None:
        self._data_admin = admin

    def _shared(self) -> DataAdmin:
        if self._data_admin is None or not self._data_admin.shared:
            raise RequestRefused(
                Sentence("This gateway's database is not shared."),
                Sentence("Run `flask cluster database prepare` as root."),
            )
        return self._data_admin

    @handles(api.StartComparison)
    def verify(self) -> Json:
        return self._shared().ask_passive("data_verify")

    @handles(api.GetComparison)
    def verified(self) -> Json:
        return self._shared().comparison()

    @handles(api.StartRepair)
    def repair_data(self) -> Json:
        return self._shared().ask_passive("data_repair")

    @handles(api.ListChanges)
    def quarantine(self, request: api.ListChanges) -> Json:
        return self._shared().page(Filter(**request.to_json()))

    @handles(api.GetChange)
    def quarantine_row(self, request: api.GetChange) -> Json:
        return self._shared().ask("data_row", request.node, row_id=request.row_id)

    @handles(api.GetValue)
    def quarantine_value(self, request: api.GetValue) -> Json:
        return self._shared().ask(
            "data_value",
            request.node,
            row_id=request.row_id,
            which=request.which,
            column=request.column,
            offset=request.offset,
        )

    @handles(api.DiscardChanges)
    def discard(self, request: api.DiscardChanges) -> Json:
        return self._shared().ask("data_discard", request.node, ids=request.ids)

    @handles(api.ReapplyChange)
    def reapply(self, request: api.ReapplyChange) -> Json:
        return self._shared().ask(
            "data_reapply", request.node, row_id=request.row_id, overwrite=request.overwrite, seen=request.seen
        )

    @handles(api.StartBulkAction)
    def sweep(self, request: api.StartBulkAction) -> Json:
        fields = {name: value for name, value in request.to_json().items() if name not in ("action", "node", "state")}
        only = _chosen(**fields).bulk_arguments()
        if request.action == "delete":
            only["state"] = request.state
        elif request.state not in ("", ACTIONS[request.action][0]):
            raise RequestRefused(Sentence("There is no such change in quarantine."), Sentence("Reload the list."))
        # A version before 0.3 would ignore what it does not know, and act on more changes.
        verb = "data_bulk" if only.keys() & {"row", "state"} else "data_sweep"
        return self._shared().ask(verb, request.node, action=request.action, only=only)

    @handles(api.GetBulkAction)
    def swept(self, request: api.GetBulkAction) -> Json:
        return self._shared().ask("data_swept", request.node)

    @handles(api.StopBulkAction)
    def sweep_stop(self, request: api.StopBulkAction) -> Json:
        return self._shared().ask("data_sweep_stop", request.node)

    @handles(api.ListArchives)
    def aside(self, request: api.ListArchives) -> Json:
        return self._shared().archives(request.node)

    @handles(api.DeleteArchive)
    def aside_delete(self, request: api.DeleteArchive) -> Json:
        return self._shared().ask("data_aside_delete", request.node, name=request.name)
