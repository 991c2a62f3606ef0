"""The operator's requests about quarantine, archives and comparison, between pair agents with fake replicators."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core import values
from flask_hsmx_cluster.core.node.peer import NOT_UNDERSTOOD, PeerRPC, UnreadableReply
from flask_hsmx_cluster.core.rpc.client import result_from_dict
from flask_hsmx_cluster.core.rpc.dispatch import Dispatcher, UnknownRequest
from flask_hsmx_cluster.core.rpc.request import ControlRequest, PeerRequest
from flask_hsmx_cluster.errors import ClusterError, DataConflict, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.quarantine import api, bulk, reapply_requests
from flask_hsmx_cluster.quarantine.agent import register
from flask_hsmx_cluster.quarantine.bulk import BulkJob, build_bulk_event
from flask_hsmx_cluster.quarantine.manager import QuarantineManager
from flask_hsmx_cluster.replication.verify import agent as verify_agent
from flask_hsmx_cluster.replication.verify.api import GetComparison, StartComparison
from flask_hsmx_cluster.replication.verify.manager import ComparisonManager
from tests.support.waiting import within

from .fakes import ARCHIVES, COMPARED, ROW, B, FakeReplicator

A = "a" * 32
NODES = (SimpleNamespace(node_id=A, name="gw-a"), SimpleNamespace(node_id=B, name="gw-b"))


IDLE_BULK_STATE = BulkJob(FakeReplicator(0), None, lambda _state: None).state()


class FakeRPC(PeerRPC):
    """Delivers requests to the other gateway without sealing them."""

    def __init__(self, pair: Pair, node_id: str) -> None:
        self.handlers = Dispatcher(PeerRequest)
        self._pair = pair
        self._node_id = node_id

    def send(self, request: Any, timeout_s: float | None = None, to: Any = None) -> Any:
        if self._pair.disconnected:
            raise PeerUnavailable("The other gateway does not answer.")
        reply = self._pair[other_id(self._node_id)].answer_peer(request.wire_name, request.to_json())
        try:
            return request.read_reply(reply)
        except ValueError:
            raise UnreadableReply from None


class Gateway:
    """Stands in for the agent with which the feature registers."""

    heartbeat = wake = managers = None

    def __init__(self, pair: Pair, node_id: str, waiting: int, has_database: bool = True) -> None:
        self.worker = FakeReplicator(waiting)
        self.rpc = FakeRPC(pair, node_id)
        self.config = SimpleNamespace(state_dir="/nonexistent")
        self.store = SimpleNamespace(record=lambda *event: pair.events.append((node_id, *event)))
        self.cluster = SimpleNamespace(
            node_id=node_id,
            config=self.config,
            foreign=False,
            settings=lambda: SimpleNamespace(nodes=NODES),
            revision_state=lambda: SimpleNamespace(applied=SimpleNamespace(settings=SimpleNamespace(nodes=NODES))),
            peer=lambda: NODES[node_id == A],
            role=lambda: "active" if node_id == A else "passive",
        )
        self.parts: dict[type, Any] = {}
        #: By wire name: fake replies to the peer, and the requests that the simulated version lacks.
        self.peer_replies: dict[str, Callable[[dict[str, Any]], Any]] = {}
        self.unknown_verbs: set[str] = set()
        self._control = Dispatcher(ControlRequest)
        self._has_database = has_database
        verify_agent.register(self)
        register(self)

    def find(self, _manager_type: type) -> Any:
        manager = SimpleNamespace(
            last_report=lambda: self.worker.ask("look"), when_shared=None, get_peer_scope=lambda: None
        )
        return manager if self._has_database else None

    def get(self, part_type: type) -> Any:
        return self.parts.get(part_type, self.worker)

    def add(self, part: Any) -> Any:
        self.parts[type(part)] = part
        self._control.add(part)
        self.rpc.handlers.add(part)
        return part

    def send(self, request: ControlRequest[Any]) -> Any:
        return self._control.dispatch(request)

    def answer_peer(self, verb: str, arguments: dict[str, Any]) -> Any:
        if verb in self.unknown_verbs:
            raise UnknownRequest(NOT_UNDERSTOOD)
        if verb in self.peer_replies:
            return self.peer_replies[verb](arguments)
        request = self.rpc.handlers.read(verb, arguments)
        request.note_sender(other_id(self.cluster.node_id))
        return values.write(self.rpc.handlers.dispatch(request)) or {}

    def worker_verbs(self) -> list[str]:
        return [verb for verb, _arguments in self.worker.requests if verb != "look"]


class Pair(dict[str, Gateway]):
    """Two gateways by id. ``A`` is active, and ``B`` has two changes in quarantine."""

    def __init__(self) -> None:
        self.events: list[tuple[Any, ...]] = []
        self.disconnected = False
        super().__init__({A: Gateway(self, A, waiting=0), B: Gateway(self, B, waiting=2)})


def other_id(node_id: str) -> str:
    return B if node_id == A else A


@pytest.fixture
def pair() -> Pair:
    return Pair()


@pytest.mark.parametrize(("receiver", "holder"), [(A, A), (A, B), (B, A), (B, B)])
def test_quarantined_changes_are_read_and_discarded_on_the_gateway_that_stores_them(
    pair: Pair, receiver: str, holder: str
) -> None:
    page = pair[receiver].send(api.ListChanges(node=holder, table="public.voucher"))
    assert page["node"] == holder
    assert pair[holder].worker_verbs() == ["quarantine"]
    assert pair[B if holder == A else A].worker_verbs() == []
    assert pair[holder].worker.requests[-1][1]["names"] == {A: "gw-a", B: "gw-b"}
    assert pair[receiver].send(api.GetChange(row_id=7, node=holder)) == {**ROW, "id": 7}
    assert pair[receiver].send(api.DiscardChanges(ids=[1, 2], node=holder)) == {"discarded": 2}
    assert pair.events == [(holder, "discarded", "info", "Quarantined changes discarded: 2")]


@pytest.mark.parametrize(("receiver", "holder"), [(A, A), (A, B), (B, A), (B, B)])
def test_change_is_reapplied_on_the_active_gateway_and_marked_applied_where_it_is_stored(
    pair: Pair, receiver: str, holder: str
) -> None:
    pair[receiver].send(api.ReapplyChange(row_id=7, overwrite=False, node=holder, seen=""))
    assert "make" in pair[A].worker_verbs()
    assert "make" not in pair[B].worker_verbs()
    assert "mark_transactions" in pair[holder].worker_verbs()
    assert [kind for _node, kind, *_rest in pair.events] == ["reapplied"]


@pytest.mark.slow
@pytest.mark.parametrize(("receiver", "holder"), [(A, A), (A, B), (B, A), (B, B)])
def test_bulk_reapply_runs_on_the_active_gateway_and_updates_the_source_quarantine(
    pair: Pair, receiver: str, holder: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "RESULT_TIMEOUT_S", 100.0)
    pair[holder].worker.waiting = 2
    gateway = pair[receiver]
    gateway.send(api.StartBulkAction(action="reapply", node=holder, upto=5))
    assert within(10, lambda: not gateway.send(api.GetBulkAction(node=holder))["under_way"])
    assert {verb for verb in pair[A].worker_verbs() if "make" in verb} == {"make_some"}
    assert "make_some" not in pair[B].worker_verbs()
    assert pair[holder].worker.marked == [1, 2], "the second entry fitted in the second pass"
    assert pair.events == [(holder, "reapplied", "info", "Quarantined changes applied again: 2", ())]


@pytest.mark.parametrize("holder", [A, B])
def test_bulk_discard_records_an_event_on_the_gateway_that_stores_the_changes(
    pair: Pair, holder: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "RESULT_TIMEOUT_S", 0.0)
    pair[holder].worker.waiting = 3
    with pair[holder].worker.marking:
        pair[A].send(api.StartBulkAction(action="discard", node=holder, table="public.voucher", upto=5))
    assert within(10, lambda: len(pair.events) == 2)
    assert [event[1:4] for event in pair.events] == [
        ("discarded", "info", "Started to discard quarantined changes: 3; table public.voucher"),
        ("discarded", "info", "Quarantined changes discarded: 3; table public.voucher"),
    ]
    assert pair[A].send(api.StopBulkAction(node=holder))["done"] == 3


def test_bulk_reapply_fails_and_leaves_changes_waiting_if_the_peer_is_unreachable(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "RETRY_INTERVAL_S", 0.0)
    pair.disconnected = True
    pair[B].send(api.StartBulkAction(action="reapply", node=B, upto=5))
    assert within(10, lambda: not pair[B].send(api.GetBulkAction(node=B))["under_way"])
    assert pair[B].send(api.GetBulkAction(node=B))["error"] == "The other gateway does not answer."
    assert pair[B].worker.marked == []
    failed = ("reapplied", "warning", "Quarantined changes applied again: 0; the action then failed")
    assert within(10, lambda: [event[1:4] for event in pair.events[-1:]] == [failed])


@pytest.mark.parametrize(
    "answer",
    [
        {},
        {"made": [9], "unfit": []},
        {"made": ["1"], "unfit": []},
        {"made": [], "unfit": [{"id": 9, "kind": "x", "text": ""}]},
        {"made": [], "unfit": []},
    ],
)
def test_bulk_reapply_fails_on_an_invalid_reply_of_the_active_gateway(
    pair: Pair, monkeypatch: pytest.MonkeyPatch, answer: Any
) -> None:
    monkeypatch.setattr(bulk, "RETRY_INTERVAL_S", 0.0)
    pair[A].peer_replies["data_apply_some"] = lambda _arguments: answer
    pair[B].send(api.StartBulkAction(action="reapply", node=B, upto=5))
    assert within(10, lambda: not pair[B].send(api.GetBulkAction(node=B))["under_way"])
    assert pair[B].send(api.GetBulkAction(node=B))["error"]
    assert pair[B].worker.marked == []


@pytest.mark.parametrize("holder", [A, B])
def test_quarantine_filter_is_passed_to_the_replicator_as_separate_arguments(pair: Pair, holder: str) -> None:
    only = {
        "after": 3,
        "limit": 7,
        "table": "voucher",
        "state": "",
        "whole": True,
        "batch": "01234567-89ab-cdef-0123-456789abcdef",
        "row": 0,
        "transaction": 0,
        "grouped": False,
    }
    pair[A].send(api.ListChanges(node=holder, **only))
    assert pair[holder].worker.requests == [("quarantine", {**only, "names": {A: "gw-a", B: "gw-b"}})]


def test_selecting_changes_by_both_ids_and_a_filter_is_refused(pair: Pair) -> None:
    with pytest.raises(RequestRefused, match="both by id and by a filter"):
        pair[A].send(api.StartBulkAction(action="discard", node=B, ids=[1], table="public.room"))
    assert pair[B].worker_verbs() == []


def test_slow_reapply_of_one_transaction_is_finished_by_a_background_job(
    pair: Pair, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reapply_requests, "wait_until", lambda *_: False)
    pair[B].worker.waiting = 1
    with pytest.raises(RequestRefused, match="goes on as a bulk action"):
        pair[A].send(api.ReapplyChange(row_id=1, node=B))
    assert within(10, lambda: pair[B].worker.marked == [1])


@pytest.mark.parametrize("step", ["discard", "sweep", "expire"])
def test_changes_written_by_an_interrupted_reapply_are_marked_applied_before_a_discard(pair: Pair, step: str) -> None:
    pair[A].worker.applied = [1]
    {
        "discard": lambda: pair[B].send(api.DiscardChanges(ids=[1])),
        "sweep": lambda: pair[B].send(api.StartBulkAction(action="discard", ids=[1])),
        "expire": pair[B].parts[QuarantineManager].expire,
    }[step]()
    marks = [arguments for verb, arguments in pair[B].worker.requests if verb == "mark_transactions"]
    assert marks[0] == {"ids": [1], "before": "kept", "after": "reapplied"}


def test_deleting_and_expiring_quarantined_changes_records_events(pair: Pair) -> None:
    pair[A].send(api.StartBulkAction(action="delete", node=B, upto=5, state="discarded"))
    assert within(10, lambda: pair.events and pair.events[-1][3] == "Changes deleted from quarantine: 2")
    assert pair[B].worker.requests[-2] == ("delete_transactions", {"ids": [1, 2], "state": "discarded"})
    pair[B].parts[QuarantineManager].expire()
    assert pair.events[-1][3] == "Changes deleted from quarantine 30 days after they were applied or discarded: 2"


def test_bulk_action_that_selects_no_changes_is_refused(pair: Pair) -> None:
    with pytest.raises(RequestRefused, match="No change was selected"):
        pair[A].send(api.StartBulkAction(action="discard"))


def test_bulk_event_names_the_selection_and_the_conflicts() -> None:
    reasons = [{"kind": "unique", "rows": 2, "example": "voucher 7 has a value that another row has", "id": 7}]
    state = {
        **IDLE_BULK_STATE,
        "action": "reapply",
        "table": "public.voucher",
        "batch": "0123456789abcdef",
        "total": 9,
        "done": 5,
        "unfit": 2,
        "stopped": True,
        "reasons": reasons,
    }
    assert build_bulk_event(state)[2:] == (
        "Quarantined changes applied again: 5; table public.voucher; resync 01234567; still in quarantine because of "
        "conflicts: 2; the action was stopped",
        ("Conflicts: 2, for example change 7",),
    )


@pytest.mark.parametrize("holder", [A, B])
def test_gateway_that_stores_an_archive_deletes_it_and_records_an_event(pair: Pair, holder: str) -> None:
    assert pair[A].send(api.ListArchives(node=holder)) == {**ARCHIVES, "node": holder}
    assert pair[A].send(api.DeleteArchive(name="hsmx_cluster_aside", node=holder))["rows"] == 52
    assert pair[holder].worker_verbs() == ["aside", "drop_aside"]
    assert pair.events == [
        (
            holder,
            "aside_deleted",
            "info",
            "Archived data was deleted on this gateway (tables: 2, rows: 52)",
            ("schema hsmx_cluster_aside", "Archived on 2030-05-06T07:08:09+00:00"),
        )
    ]


def test_reapply_conflict_is_reported_with_details_and_leaves_the_change_waiting(pair: Pair) -> None:
    pair[A].worker.conflict = DataConflict("It was changed.", kind="changed", present={"id": "1"}, seen="f" * 64)
    with pytest.raises(DataConflict) as caught:
        pair[A].send(api.ReapplyChange(row_id=7, overwrite=False, node=B, seen=""))
    assert caught.value.present == {"id": "1"}
    assert pair[B].worker.marked == []
    assert pair.events == []


def test_overwrite_request_forwards_the_digest_of_the_conflict_the_operator_saw(pair: Pair) -> None:
    assert pair[A].send(api.ReapplyChange(row_id=7, overwrite=True, node=B, seen="f" * 64)) == {
        "made": True,
        "name": "voucher KX7-22Q",
        "changes": 1,
    }
    (made,) = [arguments for verb, arguments in pair[A].worker.requests if verb == "make"]
    assert (made["overwrite"], made["seen"]) == (True, "f" * 64)
    assert pair.events[0][3:] == (
        "Quarantined change 7 to the table voucher was applied again on the active gateway",
        ("The current row was overwritten",),
    )


def test_unknown_gateway_id_is_refused(pair: Pair) -> None:
    for ask in (
        lambda: pair[A].send(api.GetChange(row_id=1, node="c" * 32)),
        lambda: pair[A].send(api.DiscardChanges(ids=[1], node="'; DROP TABLE x")),
    ):
        with pytest.raises(RequestRefused, match="no such gateway"):
            ask()


def test_waiting_changes_of_the_peer_are_counted_and_raise_an_alarm(pair: Pair) -> None:
    manager = pair[A].parts[QuarantineManager]
    assert [entry["waiting"] for entry in manager.waiting_counts()] == [0, None], "not known yet"
    assert manager.alarms() == []
    manager.poll_peer()
    assert [(entry["name"], entry["waiting"]) for entry in manager.waiting_counts()] == [("gw-a", 0), ("gw-b", 2)]
    ((_kind, severity, text, remedy, subject, *_),) = manager.alarms()
    assert severity == "warning"
    assert text.startswith("Changes in quarantine on gw-b: 2.")
    assert remedy
    assert subject == B[:8]
    pair.disconnected = True
    assert "does not answer" in manager.poll_peer()
    assert manager.alarms(), "the last count may still hold"


@pytest.mark.parametrize(
    ("verb", "arguments"),
    [
        ("data_quarantine", {"after": -1, "limit": 1, "table": "", "state": "kept"}),
        ("data_quarantine", {"after": 0, "limit": 1, "table": "x" * 300, "state": "kept"}),
        ("data_quarantine", {"after": 0, "limit": 1, "table": "", "state": "gone"}),
        ("data_quarantine", {"limit": "all"}),
        ("data_row", {"row_id": "1; DROP"}),
        ("data_row", {"row_id": True}),
        ("data_value", {"row_id": 1, "which": "id", "column": "x", "offset": 0}),
        ("data_value", {"row_id": 1, "which": "key", "column": 5, "offset": 0}),
        ("data_value", {"row_id": 1, "which": "key", "column": "x", "offset": -1}),
        ("data_discard", {"ids": []}),
        ("data_discard", {"ids": [1] * 1001}),
        ("data_discard", {"ids": "all"}),
        ("data_reapply", {"row_id": 1, "seen": 5}),
        ("data_apply", {"row_id": "all"}),
        ("data_apply", {"row_id": 1, "seen": "x" * 300}),
        ("data_apply_some", {"ids": [1] * 1001}),
        ("data_value", {"row_id": 1, "which": ["key"], "column": "x", "offset": 0}),
        ("data_bulk", {"action": ["discard"], "only": {"table": "", "batch": "", "ids": [], "upto": 5}}),
        ("data_bulk", {"action": "drop", "only": {"table": "", "batch": "", "ids": [], "upto": 5}}),
        ("data_bulk", {"action": "discard", "only": {"table": "", "batch": "", "ids": [], "upto": 0}}),
        ("data_bulk", {"action": "discard", "only": {"table": "", "batch": "'; DROP", "ids": [], "upto": 5}}),
        ("data_bulk", {"action": "discard", "only": {"table": "", "batch": "", "ids": ["x"], "upto": 5}}),
        ("data_bulk", {"action": "discard", "only": "all"}),
        ("data_aside_delete", {"name": ["public"]}),
    ],
)
def test_invalid_peer_request_is_refused(pair: Pair, verb: str, arguments: dict[str, Any]) -> None:
    with pytest.raises(ClusterError):
        pair[A].answer_peer(verb, arguments)
    assert pair[A].worker_verbs() == []


PAGE = {
    "rows": [ROW],
    "after": None,
    "total": 1,
    "waiting": 1,
    "tables": [{"table": "public.voucher", "rows": 1}],
    "batches": [{"batch": "0" * 32, "kept_at": "", "rows": 1}],
    "newest": 1,
}
TABLE = {
    "table": "public.voucher",
    "rows": 1,
    "equal": False,
    "differing": [["1"]],
    "unsettled": 0,
    "incomplete": False,
}
RESULT = {"equal": False, "seconds": 0.5, "tables": [TABLE]}
STEP = {"table": "x", "tables_done": 0, "tables": 1, "all_rows": 1, "all_expected": 2, "left_s": None}


@pytest.mark.parametrize("whole", [True, False])
def test_malformed_peer_reply_is_refused(pair: Pair, whole: bool) -> None:
    gateway = pair[A]
    handlers = pair[B].peer_replies

    def prepare_request(verb: str, answer: Any) -> Any:
        handlers[verb] = lambda _arguments: answer
        return {
            "data_quarantine": lambda: gateway.send(api.ListChanges(node=B, whole=whole)),
            "data_row": lambda: gateway.send(api.GetChange(row_id=1, node=B)),
            "data_look": lambda: gateway.send(GetComparison()),
            "data_verify": lambda: gateway.send(StartComparison()),
            "data_discard": lambda: gateway.send(api.DiscardChanges(ids=[1], node=B)),
            "data_swept": lambda: gateway.send(api.GetBulkAction(node=B)),
            "data_value": lambda: gateway.send(
                api.GetColumnValueChunk(row_id=1, which="key", column="id", offset=0, node=B)
            ),
            "data_aside": lambda: gateway.send(api.ListArchives(node=B)),
            "data_aside_delete": lambda: gateway.send(api.DeleteArchive(name="x", node=B)),
        }[verb]

    good = [
        ("data_quarantine", PAGE),
        ("data_row", ROW),
        ("data_look", {"quarantined": 0, "verify": {**COMPARED, "result": RESULT}, "findings": {}}),
        ("data_verify", {**COMPARED, "progress": STEP}),
        ("data_discard", {"discarded": 1}),
        ("data_value", {"text": "x", "length": 5}),
        ("data_swept", IDLE_BULK_STATE),
        ("data_aside", ARCHIVES),
        ("data_aside_delete", ARCHIVES["sets"][0]),
    ]
    for verb, answer in good:
        assert prepare_request(verb, answer)()
    bad: list[tuple[str, Any]] = [(verb, answer) for verb, _good in good for answer in ({}, {"rows": 5})]
    bad += [("data_row", {**ROW, name: value}) for name in ROW for value in ([1], 1.5, {"id": 5})]
    bad += [
        ("data_quarantine", {**PAGE, "rows": [{**ROW, "new_row": {"id": 7}}]}),
        ("data_quarantine", {**PAGE, "after": "1"}),
        ("data_swept", {**IDLE_BULK_STATE, "reasons": ["x"]}),
        ("data_swept", {**IDLE_BULK_STATE, "left_s": "soon"}),
        ("data_aside", {**ARCHIVES, "sets": [5]}),
        ("data_aside_delete", {**ARCHIVES["sets"][0], "listed": [{"table": 5}]}),
        ("data_look", {"quarantined": 0, "verify": {**COMPARED, "result": {**RESULT, "tables": [{}]}}}),
        (
            "data_look",
            {"quarantined": 0, "verify": {**COMPARED, "result": {**RESULT, "tables": [{**TABLE, "differing": [5]}]}}},
        ),
        ("data_look", {"quarantined": 0, "verify": {**COMPARED, "progress": {**STEP, "left_s": "soon"}}}),
    ]
    if not whole:
        bad += [
            ("data_quarantine", {**PAGE, "tables": [1]}),
            ("data_quarantine", {**PAGE, "waiting": None}),
            ("data_quarantine", {**PAGE, "batches": [{"batch": 1}]}),
        ]
    for verb, answer in bad:
        with pytest.raises(RequestRefused, match="cannot be read"):
            prepare_request(verb, answer)()


@pytest.mark.parametrize("result", [[], None, "x", 5])
def test_non_object_peer_result_is_refused(result: object) -> None:
    with pytest.raises(ValueError, match="no answer"):
        result_from_dict({"ok": True, "result": result})


def test_database_comparison_runs_on_the_passive_gateway(pair: Pair) -> None:
    assert pair[A].send(StartComparison())["under_way"]
    assert pair[B].send(StartComparison())["under_way"]
    assert pair[A].worker_verbs() == []
    assert pair[B].worker_verbs() == ["verify", "verify"]
    assert pair[A].send(GetComparison())["is"] == pair[B].send(GetComparison())["is"] == id(pair[B].worker)


def test_newly_quarantined_changes_produce_only_one_event(pair: Pair) -> None:
    comparison = pair[B].parts[ComparisonManager]
    comparison.record_events()
    pair[B].worker.waiting = 5
    comparison.record_events()
    comparison.record_events()
    assert [kind for _node, kind, *_rest in pair.events] == ["quarantined"]


def test_gateway_without_a_database_refuses_quarantine_requests(pair: Pair) -> None:
    with pytest.raises(RequestRefused, match="not shared"):
        Gateway(pair, A, waiting=0, has_database=False).send(api.ListChanges())


def test_quarantine_requests_are_refused_if_the_database_is_not_shared(pair: Pair) -> None:
    pair[A].worker.shared = False
    for request in (api.ListChanges(node=B), StartComparison()):
        with pytest.raises(RequestRefused, match="not shared"):
            pair[A].send(request)


@pytest.mark.parametrize("holder", [A, B])
def test_active_replicator_is_told_which_quarantine_holds_the_change(pair: Pair, holder: str) -> None:
    pair[A].send(api.ReapplyChange(row_id=7, node=holder))
    assert dict(pair[A].worker.requests)["make"]["there"] is (holder == B)
