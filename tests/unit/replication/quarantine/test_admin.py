"""What people ask of the data of both gateways, wherever it lies; the databases are told what a test wants."""

from __future__ import annotations

import threading
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.control import result_from_dict
from flask_hsmx_cluster.errors import ClusterError, DataConflict, PeerUnavailable, RequestRefused
from flask_hsmx_cluster.peer.rpc import NOT_UNDERSTOOD
from flask_hsmx_cluster.replication.quarantine import admin as admin_module
from flask_hsmx_cluster.replication.quarantine import bulk
from flask_hsmx_cluster.replication.quarantine.admin import DataAdmin, DataVerbs
from flask_hsmx_cluster.replication.quarantine.bulk import BulkActions, BulkJob, event
from tests.waiting import within

A = "a" * 32
B = "b" * 32
NODES = (SimpleNamespace(node_id=A, name="gw-a"), SimpleNamespace(node_id=B, name="gw-b"))
FOLLOWING = {"step": "", "done": 0, "total": 0, "error": "", "under_way": False, "rejoined": None}
COMPARED = {"under_way": False, "error": "", "began_at": "", "ended_at": "", "progress": None, "result": None}
ROW = {
    "id": 1,
    "text": "voucher 1 created",
    "batch": "",
    "source_node": B,
    "term": 1,
    "end_lsn": "0/1",
    "committed_at": "",
    "kept_at": "",
    "schema_name": "public",
    "table_name": "voucher",
    "operation": "insert",
    "state": "kept",
    "note": "",
    "shortened": False,
    "key": {"id": "1"},
    "new_row": {"id": None},
    "old_row": None,
    "label": "KX7-22Q",
}

ASIDE: dict[str, Any] = {
    "database": "hsmx",
    "sets": [
        {
            "name": "hsmx_cluster_aside",
            "kept_at": "2030-05-06T07:08:09+00:00",
            "tables": 2,
            "rows": 52,
            "bytes": 32768,
            "current": True,
            "listed": [{"table": "public.voucher", "copy": "public.voucher", "rows": 52, "bytes": 16384}],
        }
    ],
}


class Link:
    """A replicator that notes what it is asked."""

    shared = True

    def __init__(self, waiting: int) -> None:
        self.asked: list[tuple[str, dict[str, Any]]] = []
        self.waiting = waiting
        self.marked: list[int] = []
        #: Changes that this gateway has applied, and that nobody has marked.
        self.applied: list[int] = []
        self.conflict: DataConflict | None = None
        #: Marking waits while a test holds it.
        self.marking = threading.Lock()

    def ask(self, verb: str, timeout_s: float = 0.0, **arguments: Any) -> dict[str, Any]:
        self.asked.append((verb, arguments))
        if verb in ("mark", "mark_transactions"):
            with self.marking:
                self.marked += arguments["ids"]
        if verb == "make" and self.conflict is not None:
            raise self.conflict
        after = arguments["after"] if verb == "quarantine_ids" else 0
        unmarked = [row_id for row_id in range(1, self.waiting + 1) if row_id not in self.marked]
        return {
            "look": {
                "quarantined": self.waiting,
                "kept_last": self.waiting,
                "following": FOLLOWING,
                "verify": {**COMPARED, "is": id(self)},
            },
            "quarantine": {
                "rows": [],
                "total": self.waiting,
                "waiting": self.waiting,
                "after": None,
                "tables": [],
                "batches": [],
                "newest": self.waiting,
            },
            "quarantine_row": {**ROW, "id": arguments.get("row_id")},
            "mark": {"marked": len(arguments.get("ids", ()))},
            "mark_transactions": {"marked": len(arguments.get("ids", ()))},
            "delete_transactions": {"deleted": len(arguments.get("ids", ()))},
            "expire_quarantine": {"deleted": self.waiting, "more": False},
            "verify": {**COMPARED, "under_way": True},
            "quarantine_count": {"rows": self.waiting},
            "quarantine_transactions": {
                "transactions": [] if arguments.get("position") else [(row_id, 1) for row_id in unmarked],
                "position": ["end"],
            },
            "quarantine_ids": {"ids": [row_id for row_id in unmarked if row_id > after]},
            "make_some": {
                "made": arguments.get("ids", [])[:1],
                "unfit": [{"id": one, "kind": "unique", "text": "no"} for one in arguments.get("ids", [])[1:]],
            },
            "unmarked_changes": {"ids": self.applied},
            "aside": ASIDE,
            "drop_aside": ASIDE["sets"][0],
        }.get(verb, {"made": True})


SWEPT = BulkJob(BulkActions(Link(0).ask, lambda ids: {}, lambda state: None, lambda: None)).state()


class Wire:
    """Joins two gateways; cut, nobody answers."""

    def __init__(self) -> None:
        self.handlers: dict[str, dict[str, Any]] = {A: {}, B: {}}
        self.cut = False

    def end(self, own: str) -> Any:
        other = self.handlers[B if own == A else A]

        def ask(verb: str, timeout_s: float = 0.0, repeatable: bool = True, **arguments: Any) -> Any:
            if self.cut:
                raise PeerUnavailable("The other gateway does not answer.")
            if verb not in other:
                raise RequestRefused(NOT_UNDERSTOOD)
            return other[verb](own, arguments)

        def handle(verb: str, handler: Any) -> None:
            self.handlers[own][verb] = handler

        return SimpleNamespace(ask=ask, handle=handle)


class Two:
    def __init__(self, active: str = A) -> None:
        self.wire = Wire()
        self.events = []
        self.link = {A: Link(0), B: Link(2)}
        self.admin = {node: self._admin(node, active) for node in (A, B)}
        self.verbs = {A: DataVerbs(), B: DataVerbs()}
        for node, verbs in self.verbs.items():
            verbs._data_admin = self.admin[node]

    def _admin(self, node: str, active: str) -> DataAdmin:
        settings = SimpleNamespace(nodes=NODES, peer_of=lambda own: NODES[1] if own == A else NODES[0])
        revision_state = SimpleNamespace(applied=SimpleNamespace(settings=settings))
        cluster: Any = SimpleNamespace(
            node_id=node,
            config=SimpleNamespace(state_dir="/nonexistent"),
            foreign=False,
            revision_state=lambda: revision_state,
            role=lambda: "active" if node == active else "passive",
            store=SimpleNamespace(record=lambda *words: self.events.append((node, *words))),
        )
        link: Any = self.link[node]
        return DataAdmin(cluster, self.wire.end(node), link, lambda: link.ask("look"))

    def done(self, node: str) -> list[str]:
        return [verb for verb, _arguments in self.link[node].asked if verb != "look"]


@pytest.fixture
def two() -> Two:
    return Two()


@pytest.mark.parametrize(("asked", "lies"), [(A, A), (A, B), (B, A), (B, B)])
def test_rows_are_read_where_they_lie(two: Two, asked: str, lies: str) -> None:
    page = two.verbs[asked].quarantine(node=lies, table="public.voucher")
    assert page["node"] == lies
    assert two.done(lies) == ["quarantine"]
    assert two.done(B if lies == A else A) == []
    assert two.link[lies].asked[-1][1]["names"] == {A: "gw-a", B: "gw-b"}
    assert two.verbs[asked].quarantine_row(7, lies) == {**ROW, "id": 7}
    assert two.verbs[asked].discard([1, 2], lies) == {"discarded": 2}
    assert two.events == [(lies, "discarded", "info", "Quarantined changes discarded: 2")]


@pytest.mark.parametrize(("asked", "lies"), [(A, A), (A, B), (B, A), (B, B)])
def test_a_change_is_made_on_the_active_gateway_and_marked_where_it_lies(two: Two, asked: str, lies: str) -> None:
    two.verbs[asked].reapply(7, False, lies, "")
    assert "make" in two.done(A)
    assert "make" not in two.done(B)
    assert "mark_transactions" in two.done(lies)
    assert [kind for _node, kind, *_rest in two.events] == ["reapplied"]


@pytest.mark.parametrize(("asked", "lies"), [(A, A), (A, B), (B, A), (B, B)])
def test_many_changes_are_made_on_the_active_gateway_and_marked_where_they_lie(
    two: Two, asked: str, lies: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bulk, "PROMPT_S", 100.0)
    two.link[lies].waiting = 2
    verbs = two.verbs[asked]
    verbs.sweep("reapply", lies, upto=5)
    assert within(10, lambda: not verbs.swept(lies)["under_way"])
    assert {verb for verb in two.done(A) if "make" in verb} == {"make_some"}
    assert "make_some" not in two.done(B)
    assert two.link[lies].marked == [1, 2], "the second one fitted in the second pass"
    assert two.events == [(lies, "reapplied", "info", "Quarantined changes applied again: 2", ())]


@pytest.mark.parametrize("lies", [A, B])
def test_discarding_of_many_is_recorded_where_they_lie(two: Two, lies: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk, "PROMPT_S", 0.0)
    two.link[lies].waiting = 3
    with two.link[lies].marking:
        two.verbs[A].sweep("discard", lies, table="public.voucher", upto=5)
    assert within(10, lambda: len(two.events) == 2)
    assert [words[1:4] for words in two.events] == [
        ("discarded", "info", "Started to discard quarantined changes: 3; table public.voucher"),
        ("discarded", "info", "Quarantined changes discarded: 3; table public.voucher"),
    ]
    assert two.verbs[A].sweep_stop(lies)["done"] == 3


def test_many_changes_wait_on_while_the_other_gateway_is_away(two: Two, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bulk, "RETRY_S", 0.0)
    two.wire.cut = True
    two.verbs[B].sweep("reapply", B, upto=5)
    assert within(10, lambda: not two.verbs[B].swept(B)["under_way"])
    assert two.verbs[B].swept(B)["error"] == "The other gateway does not answer."
    assert two.link[B].marked == []
    failed = ("reapplied", "warning", "Quarantined changes applied again: 0; the action then failed")
    assert within(10, lambda: [words[1:4] for words in two.events[-1:]] == [failed])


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
def test_an_active_gateway_that_makes_nothing_of_what_it_was_asked_ends_it(
    two: Two, monkeypatch: pytest.MonkeyPatch, answer: Any
) -> None:
    monkeypatch.setattr(bulk, "RETRY_S", 0.0)
    two.wire.handlers[A]["data_apply_some"] = lambda _sender, _told: answer
    two.verbs[B].sweep("reapply", B, upto=5)
    assert within(10, lambda: not two.verbs[B].swept(B)["under_way"])
    assert two.verbs[B].swept(B)["error"]
    assert two.link[B].marked == []


@pytest.mark.parametrize("lies", [A, B])
def test_the_filter_reaches_the_worker_as_flat_arguments(two: Two, lies: str) -> None:
    only = {
        "after": 3,
        "limit": 7,
        "table": "voucher",
        "state": "",
        "whole": True,
        "batch": "01234567-89ab-cdef-0123-456789abcdef",
    }
    two.verbs[A].quarantine(node=lies, **only)
    assert two.link[lies].asked == [("quarantine", {**only, "names": {A: "gw-a", B: "gw-b"}})]


def test_ids_together_with_a_filter_are_refused(two: Two) -> None:
    with pytest.raises(RequestRefused, match="both by id and by a filter"):
        two.verbs[A].sweep("discard", B, ids=[1], table="public.room")
    assert two.done(B) == []


def test_an_active_gateway_of_a_former_version_applies_row_by_row(two: Two) -> None:
    for verb in ("data_apply", "data_apply_some", "data_unmarked", "data_release"):
        del two.wire.handlers[A][verb]
    two.wire.handlers[A]["data_make_some"] = lambda _sender, request: {"made": request["ids"], "unfit": []}
    assert two.verbs[B].reapply(1)["made"]
    two.verbs[B].sweep("reapply", upto=5)
    assert within(10, lambda: not two.verbs[B].swept()["under_way"])
    assert (two.verbs[B].swept()["error"], two.link[B].marked[:2]) == ("", [1, 2])


@pytest.mark.parametrize(("action", "only"), [("discard", {"row": 1}), ("delete", {})])
def test_a_former_version_is_not_sent_a_selection_that_it_would_widen(two: Two, action: str, only: Any) -> None:
    del two.wire.handlers[B]["data_bulk"]
    with pytest.raises(RequestRefused, match="does not understand"):
        two.verbs[A].sweep(action, B, upto=5, **only)


def test_a_long_transaction_is_left_to_a_bulk_job_that_marks_it(two: Two, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_module, "APPLY_TIMEOUT_S", 0.0)
    two.link[B].waiting = 1
    with pytest.raises(RequestRefused, match="goes on as a bulk action"):
        two.verbs[A].reapply(1, node=B)
    assert within(10, lambda: two.link[B].marked == [1])


@pytest.mark.parametrize("step", ["discard", "sweep", "expire"])
def test_what_an_interrupted_action_has_applied_is_marked_before_it_can_be_discarded(two: Two, step: str) -> None:
    two.link[A].applied = [1]
    {
        "discard": lambda: two.verbs[B].discard([1]),
        "sweep": lambda: two.verbs[B].sweep("discard", ids=[1]),
        "expire": two.admin[B].expire,
    }[step]()
    marks = [arguments for verb, arguments in two.link[B].asked if verb == "mark_transactions"]
    assert marks[0] == {"ids": [1], "before": "kept", "after": "reapplied"}


def test_deleting_and_expiring_are_recorded(two: Two) -> None:
    two.verbs[A].sweep("delete", B, upto=5, state="discarded")
    assert within(10, lambda: two.events and two.events[-1][3] == "Changes deleted from quarantine: 2")
    assert two.link[B].asked[-2] == ("delete_transactions", {"ids": [1, 2], "state": "discarded"})
    two.admin[B].expire()
    assert two.events[-1][3] == "Changes deleted from quarantine 30 days after they were applied or discarded: 2"


def test_nothing_is_chosen_by_naming_nothing(two: Two) -> None:
    with pytest.raises(RequestRefused, match="No change was selected"):
        two.verbs[A].sweep("discard")


def test_an_event_says_which_changes_were_meant_and_why_some_were_left() -> None:
    reasons = [{"kind": "unique", "rows": 2, "example": "voucher 7 has a value that another row has", "id": 7}]
    state = {
        **SWEPT,
        "action": "reapply",
        "table": "public.voucher",
        "batch": "0123456789abcdef",
        "total": 9,
        "done": 5,
        "unfit": 2,
        "stopped": True,
        "reasons": reasons,
    }
    assert event(state)[2:] == (
        "Quarantined changes applied again: 5; table public.voucher; resync 01234567; still in quarantine because of "
        "conflicts: 2; the action was stopped",
        ("Conflicts: 2, for example change 7",),
    )


@pytest.mark.parametrize("lies", [A, B])
def test_what_was_put_aside_is_deleted_where_it_lies_and_recorded(two: Two, lies: str) -> None:
    assert two.verbs[A].aside(lies) == {**ASIDE, "node": lies}
    assert two.verbs[A].aside_delete("hsmx_cluster_aside", lies)["rows"] == 52
    assert two.done(lies) == ["aside", "drop_aside"]
    assert two.events == [
        (
            lies,
            "aside_deleted",
            "info",
            "Archived data was deleted on this gateway (tables: 2, rows: 52)",
            ("schema hsmx_cluster_aside", "Archived on 2030-05-06T07:08:09+00:00"),
        )
    ]


def test_a_conflict_comes_back_whole_and_marks_nothing(two: Two) -> None:
    two.link[A].conflict = DataConflict("It was changed.", kind="changed", present={"id": "1"}, seen="f" * 64)
    with pytest.raises(DataConflict) as caught:
        two.verbs[A].reapply(7, False, B, "")
    assert caught.value.present == {"id": "1"}
    assert two.link[B].marked == []
    assert two.events == []


def test_overwriting_says_which_row_was_seen(two: Two) -> None:
    assert two.verbs[A].reapply(7, True, B, "f" * 64) == {"made": True, "name": "voucher KX7-22Q", "changes": 1}
    (made,) = [arguments for verb, arguments in two.link[A].asked if verb == "make"]
    assert (made["overwrite"], made["seen"]) == (True, "f" * 64)
    assert two.events[0][3:] == (
        "Quarantined change 7 to the table voucher was applied again on the active gateway",
        ("The current row was overwritten",),
    )


def test_another_gateway_than_the_two_is_refused(two: Two) -> None:
    for ask in (lambda: two.verbs[A].quarantine_row(1, "c" * 32), lambda: two.verbs[A].discard([1], "'; DROP TABLE x")):
        with pytest.raises(RequestRefused, match="no such gateway"):
            ask()


def test_both_counts_are_shown_and_alarmed(two: Two) -> None:
    admin = two.admin[A]
    assert [one["waiting"] for one in admin.quarantine_status()] == [0, None], "not known yet"
    assert admin.alarms() == []
    admin.ask_peer()
    assert [(one["name"], one["waiting"]) for one in admin.quarantine_status()] == [("gw-a", 0), ("gw-b", 2)]
    ((key, severity, text, remedy),) = admin.alarms()
    assert severity == "warning"
    assert text.startswith("Changes in quarantine on gw-b: 2.")
    assert remedy
    assert B[:8] in key
    two.wire.cut = True
    assert "does not answer" in admin.ask_peer() and admin.alarms(), "what was seen last may be so still"


@pytest.mark.parametrize(
    ("verb", "told"),
    [
        ("data_quarantine", {"after": -1, "limit": 1, "table": "", "state": "kept"}),
        ("data_quarantine", {"after": 0, "limit": 1, "table": "x" * 300, "state": "kept"}),
        ("data_quarantine", {"after": 0, "limit": 1, "table": "", "state": "gone"}),
        ("data_quarantine", {}),
        ("data_row", {"row_id": "1; DROP"}),
        ("data_row", {"row_id": True}),
        ("data_value", {"row_id": 1, "which": "id", "column": "x", "offset": 0}),
        ("data_value", {"row_id": 1, "which": "key", "column": 5, "offset": 0}),
        ("data_value", {"row_id": 1, "which": "key", "column": "x", "offset": -1}),
        ("data_discard", {"ids": []}),
        ("data_discard", {"ids": [1] * 1001}),
        ("data_discard", {"ids": "all"}),
        ("data_reapply", {"row_id": 1, "seen": 5}),
        ("data_make", {"row_id": "all"}),
        ("data_make", {"row_id": 1, "seen": "x" * 300}),
        ("data_make_some", {"ids": [1] * 1001}),
        ("data_value", {"row_id": 1, "which": ["key"], "column": "x", "offset": 0}),
        ("data_sweep", {"action": ["discard"], "only": {"table": "", "batch": "", "ids": [], "upto": 5}}),
        ("data_sweep", {"action": "drop", "only": {"table": "", "batch": "", "ids": [], "upto": 5}}),
        ("data_sweep", {"action": "discard", "only": {"table": "", "batch": "", "ids": [], "upto": 0}}),
        ("data_sweep", {"action": "discard", "only": {"table": "", "batch": "'; DROP", "ids": [], "upto": 5}}),
        ("data_sweep", {"action": "discard", "only": {"table": "", "batch": "", "ids": ["x"], "upto": 5}}),
        ("data_sweep", {"action": "discard", "only": "all"}),
        ("data_aside_delete", {"name": ["public"]}),
    ],
)
def test_what_a_hostile_gateway_asks_is_refused(two: Two, verb: str, told: dict[str, Any]) -> None:
    with pytest.raises(ClusterError):
        two.wire.handlers[A][verb](B, told)
    assert two.done(A) == []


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
def test_what_a_broken_gateway_answers_breaks_no_page(two: Two, whole: bool) -> None:
    verbs = two.verbs[A]
    handlers = two.wire.handlers[B]

    def told(verb: str, answer: Any) -> Any:
        handlers[verb] = lambda _sender, _told: answer
        return {
            "data_quarantine": lambda: verbs.quarantine(node=B, whole=whole),
            "data_row": lambda: verbs.quarantine_row(1, B),
            "data_look": verbs.verified,
            "data_verify": verbs.verify,
            "data_discard": lambda: verbs.discard([1], B),
            "data_swept": lambda: verbs.swept(B),
            "data_value": lambda: verbs.quarantine_value(1, "key", "id", 0, B),
            "data_aside": lambda: verbs.aside(B),
            "data_aside_delete": lambda: verbs.aside_delete("x", B),
        }[verb]

    good = [
        ("data_quarantine", PAGE),
        ("data_row", ROW),
        ("data_look", {"verify": {**COMPARED, "result": RESULT}}),
        ("data_verify", {**COMPARED, "progress": STEP}),
        ("data_discard", {"discarded": 1}),
        ("data_value", {"text": "x", "length": 5}),
        ("data_swept", SWEPT),
        ("data_aside", ASIDE),
        ("data_aside_delete", ASIDE["sets"][0]),
    ]
    for verb, answer in good:
        assert told(verb, answer)()
    bad: list[tuple[str, Any]] = [(verb, answer) for verb, _good in good for answer in ({}, {"rows": 5})]
    bad += [("data_row", {**ROW, name: value}) for name in ROW for value in ([1], 1.5, {"id": 5})]
    bad += [
        ("data_quarantine", {**PAGE, "rows": [{**ROW, "new_row": {"id": 7}}]}),
        ("data_quarantine", {**PAGE, "after": "1"}),
        ("data_swept", {**SWEPT, "reasons": ["x"]}),
        ("data_swept", {**SWEPT, "left_s": "soon"}),
        ("data_aside", {**ASIDE, "sets": [5]}),
        ("data_aside_delete", {**ASIDE["sets"][0], "listed": [{"table": 5}]}),
        ("data_look", {"verify": {**COMPARED, "result": {**RESULT, "tables": [{}]}}}),
        ("data_look", {"verify": {**COMPARED, "result": {**RESULT, "tables": [{**TABLE, "differing": [5]}]}}}),
        ("data_look", {"verify": {**COMPARED, "progress": {**STEP, "left_s": "soon"}}}),
    ]
    if not whole:
        bad += [
            ("data_quarantine", {**PAGE, "tables": [1]}),
            ("data_quarantine", {**PAGE, "waiting": None}),
            ("data_quarantine", {**PAGE, "batches": [{"batch": 1}]}),
        ]
    for verb, answer in bad:
        with pytest.raises(RequestRefused, match="cannot be read"):
            told(verb, answer)()


@pytest.mark.parametrize("result", [[], None, "x", 5])
def test_an_answer_without_an_object_is_none(result: object) -> None:
    with pytest.raises(ValueError, match="no answer"):
        result_from_dict({"ok": True, "result": result})


def test_the_comparison_runs_on_the_passive_gateway(two: Two) -> None:
    assert two.verbs[A].verify()["under_way"]
    assert two.verbs[B].verify()["under_way"]
    assert two.done(A) == []
    assert two.done(B) == ["verify", "verify"]
    assert two.verbs[A].verified()["is"] == two.verbs[B].verified()["is"] == id(two.link[B])


def test_news_are_recorded_once(two: Two) -> None:
    admin = two.admin[B]
    admin.record_events()
    two.link[B].waiting = 5
    admin.record_events()
    admin.record_events()
    assert [kind for _node, kind, *_rest in two.events] == ["quarantined"]
