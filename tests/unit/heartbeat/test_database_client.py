"""How the database worker's replies become events of the decision core."""

from typing import Any

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Term
from flask_hsmx_cluster.core.heartbeat.worker_clients import DatabaseClient
from flask_hsmx_cluster.core.rpc.request import WorkerRequest

FIRST = Term(7, "a" * 32)
SECOND = Term(9, "a" * 32)


class Link:
    """A fake worker link that replies only when the test tells it to."""

    shared = True

    def __init__(self) -> None:
        self.answers: list[dict[str, Any]] = []
        self.sent: list[str] = []

    def fileno(self) -> None:
        return None

    def mark_broken(self) -> None:
        raise AssertionError("the client cannot read a message")

    def post(self, request: WorkerRequest[Any], at: float | None = None) -> bool:
        self.sent.append(request.wire_name)
        return True

    def receive(self) -> list[dict[str, Any]]:
        answers = self.answers
        self.answers = []
        return answers

    def answer(self, verb: str, term: Term | None, result: dict[str, Any] | None) -> None:
        outcome = {"ok": False, "error": {"message": "no"}} if result is None else {"ok": True, "result": result}
        self.answers.append({"id": 1, "verb": verb, "term": term and term.counter, **outcome})


def create_client() -> tuple[DatabaseClient, Link]:
    link = Link()
    return DatabaseClient(link), link


def test_database_reply_is_attributed_to_the_active_term_that_sent_the_request() -> None:
    database, link = create_client()
    database.promote(FIRST, 2.0)
    link.answer("promote", FIRST, {"term": 7})
    link.answer("is_synchronous", FIRST, {"term": 7, "synchronous": False})
    assert database.receive() == [events.DatabasePromoted(FIRST, True), events.CommitModeChanged(False)]


def test_reply_of_an_earlier_term_is_ignored() -> None:
    database, link = create_client()
    database.promote(FIRST, 2.0)
    database.demote()
    database.promote(SECOND, 2.0)
    link.answer("promote", FIRST, {"term": 7})
    link.answer("is_synchronous", FIRST, {"term": 7, "synchronous": True})
    link.answer("renew", FIRST, {"renewed": False, "term": 7, "synchronous": True})
    link.answer("demote", None, {})
    assert database.receive() == []
    link.answer("promote", SECOND, None)
    assert database.receive() == [events.DatabasePromoted(SECOND, False, "no")]


def test_a_late_renewal_does_not_report_a_database_as_writable_that_is_being_handed_over() -> None:
    database, link = create_client()
    database.renew(FIRST, 2.0)
    database.stop_writes(bulk=True)
    link.answer("renew", FIRST, {"renewed": True})
    assert database.receive() == []
    database.renew(FIRST, 2.0)  # the handover has failed
    link.answer("renew", FIRST, {"renewed": False, "synchronous": False})
    assert database.receive() == [events.DatabasePromoted(FIRST, True), events.CommitModeChanged(False)]


def test_write_lease_kept_over_a_restart_is_reported_once() -> None:
    """The new agent's promotion may fail or be late. The next renewal then finds the write lease."""
    database, link = create_client()
    database.promote(FIRST, 2.0)
    link.answer("promote", FIRST, None)
    database.renew(FIRST, 2.0)
    for _ in range(2):
        link.answer("renew", FIRST, {"renewed": True})
    assert database.receive() == [events.DatabasePromoted(FIRST, False, "no"), events.DatabasePromoted(FIRST, True)]
    link.answer("renew", FIRST, {"renewed": True})
    assert database.receive() == [], "it is known"


def test_commit_mode_is_requested_with_each_lease_renewal_until_the_worker_reports_it() -> None:
    database, link = create_client()
    database.promote(FIRST, 2.0)
    link.answer("promote", FIRST, {"term": 7})
    link.answer("is_synchronous", FIRST, None)
    assert database.receive() == [events.DatabasePromoted(FIRST, True)]
    database.renew(FIRST, 2.0)
    link.answer("is_synchronous", FIRST, {"term": 7, "synchronous": True})
    assert database.receive() == [events.CommitModeChanged(True)]
    database.renew(FIRST, 2.0)
    assert link.sent == ["promote", "is_synchronous", "renew", "is_synchronous", "renew"]


def test_commit_report_counts_only_while_the_database_is_writable_in_this_term() -> None:
    database, link = create_client()
    database.promote(FIRST, 2.0)
    link.answer("promote", FIRST, {"term": 7})
    link.answers.append({"event": "commit", "waited": True})
    assert database.receive() == [events.DatabasePromoted(FIRST, True), events.CommitProbeFinished(True)]
    database.demote()
    link.answers.append({"event": "commit", "waited": True})
    assert database.receive() == []


def test_an_initial_copy_ends_with_the_first_synchronous_commit() -> None:
    database, link = create_client()
    link.answers += [
        {"event": "follower", "streaming": filled, "caught_up": filled, "filled": filled} for filled in (False, True)
    ]
    database.receive()
    assert database.follower is not None
    assert not database.follower["filled"]
    link.answers.append({"event": "commit", "waited": True})
    database.receive()
    assert database.follower["filled"]


def test_lease_extension_result_is_reported() -> None:
    database, link = create_client()
    database.extend_lease(FIRST, 15.0)
    link.answer("keep", FIRST, {"kept": True})
    link.answer("keep", FIRST, {"kept": False})
    link.answer("keep", FIRST, None)
    assert database.receive() == [
        events.WriteLeaseExtended(True),
        events.WriteLeaseExtended(False),
        events.WriteLeaseExtended(False),
    ]
