"""How the replicator answers the agent's messages, without a database."""

from typing import Any

import psycopg
import pytest

from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.replication.in_replicator.replicator import Replicator
from flask_hsmx_cluster.replication.in_replicator.worker import MAX_REQUEST_AGE_S, ReplicatorDispatcher


@pytest.fixture
def replicator(monkeypatch: pytest.MonkeyPatch) -> Replicator:
    replicator = Replicator()
    monkeypatch.setattr(replicator.role, "promote", lambda request: {"term": request.term, "lsn": "0/1"})
    monkeypatch.setattr(replicator.role, "demote", lambda: None)
    return replicator


def send(dispatcher: ReplicatorDispatcher, verb: str, age_s: float = 0.0, **arguments: object) -> Any:
    return dispatcher.answer({"id": 7, "verb": verb, "at": boot_time_s() - age_s, "arguments": arguments})


def test_replicator_reply_carries_the_same_election_term_as_the_request(replicator: Replicator) -> None:
    answer = send(ReplicatorDispatcher(replicator), "promote", term=3, until_s=10)
    assert answer == {"id": 7, "verb": "promote", "term": 3, "ok": True, "result": {"term": 3, "lsn": "0/1"}}


def test_expired_promotion_request_is_refused_and_the_reply_carries_its_election_term(replicator: Replicator) -> None:
    dispatcher = ReplicatorDispatcher(replicator)
    answer = send(dispatcher, "promote", MAX_REQUEST_AGE_S + 1, term=3, until_s=10)
    assert not answer["ok"]
    assert answer["term"] == 3
    assert not dispatcher.active.is_set()


def test_demotion_request_is_executed_even_if_late_and_stops_replica_status_reports(replicator: Replicator) -> None:
    dispatcher = ReplicatorDispatcher(replicator)
    send(dispatcher, "promote", term=3, until_s=10)
    assert dispatcher.active.is_set()
    assert send(dispatcher, "demote", MAX_REQUEST_AGE_S + 1)["result"] == {}
    assert not dispatcher.active.is_set()


@pytest.mark.parametrize(
    ("error", "text"),
    [(psycopg.DataError("out of range"), "The database operation failed"), (KeyError("x"), "an internal error")],
)
def test_exception_becomes_a_readable_error_reply(
    replicator: Replicator, monkeypatch: pytest.MonkeyPatch, error: Exception, text: str
) -> None:
    def fail() -> None:
        raise error

    monkeypatch.setattr(replicator.role, "demote", fail)
    assert text in str(send(ReplicatorDispatcher(replicator), "demote")["error"])
