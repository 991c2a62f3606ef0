"""A table that a pattern matches is published only once both gateways have it."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.scope.scope import TableScope
from flask_hsmx_cluster.sharing import manager, waiting

from .migrating import SCOPE, Form, form
from .sharing_pair import Agent, SharingPair

__all__ = ["form"]

DECLARED = replace(SCOPE, patterns=(TableScope("public", "bill*", "shared"),))
CREATE = "CREATE TABLE bill_1 (day int, name text)"
BILL = "CREATE TABLE bill (day int, name text) PARTITION BY LIST (day)"
Begin = Callable[[], SharingPair]


@pytest.fixture
def begin(form: Form, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Begin:
    monkeypatch.setattr(manager, "HANDOFF_S", 0.0)
    return lambda: declare_pattern(SharingPair(form()[0], tmp_path))


def declare_pattern(pair: SharingPair) -> SharingPair:
    pair.install(DECLARED)
    return pair


def create(agent: Agent, *names: str) -> None:
    """Each row has its own transaction, so none counts as a seed."""
    agent.sql(CREATE)
    for name in names:
        agent.sql(f"INSERT INTO bill_1 VALUES (1, '{name}')")


def read(agent: Agent) -> list[str]:
    return [name for (name,) in agent.sql("SELECT name FROM bill_1 ORDER BY 1")]


def is_published(agent: Agent) -> bool:
    """Let the replicator look at the tables by itself first."""
    agent.gateway.install(agent.gateway.scope)
    return bool(agent.sql("SELECT 1 FROM pg_publication_tables WHERE tablename = 'bill_1'"))


def test_table_of_the_active_gateway_waits_alone_and_is_copied_once_both_have_it(
    begin: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = begin()
    create(pair.a, "first")
    assert not is_published(pair.a), "the agent has not even seen it"
    pair.settle()
    pair.a.sql("INSERT INTO bill_1 VALUES (1, 'second'); INSERT INTO log VALUES (1)")
    assert pair.gateways.caught_up() and pair.b.sql("TABLE log")
    for agent in (pair.a, pair.b):
        [alarm] = agent.waiting.alarms()
        assert (alarm.severity, "bill_1" in alarm.text) == ("warning", True)
        assert "attach" in alarm.remedy and "migration" not in alarm.remedy
    monkeypatch.setattr(waiting, "LOADING_S", 0.0)
    assert [alarm.severity for alarm in pair.a.waiting.alarms()] == ["critical"]

    create(pair.b)
    pair.settle()
    assert (read(pair.b), pair.a.list_alarms(), pair.b.list_alarms()) == (["first", "second"], {}, {})


@pytest.mark.parametrize("on_spare", ["", "CREATE TABLE bill_1 (day int)"], ids=["missing", "other columns"])
def test_no_planned_handover_leaves_a_table_behind_that_is_a_moment_old(begin: Begin, on_spare: str) -> None:
    pair = begin()
    if on_spare:
        pair.b.sql(on_spare)
    create(pair.a, "first")
    with pytest.raises(RequestRefused, match="bill_1"):
        pair.a.sharing.require_replicated_data()
    assert pair.a.waiting.find_failback_obstacle()
    pair.a.sql("DROP TABLE bill_1")
    pair.a.sharing.settle()
    assert not pair.a.waiting.find_failback_obstacle()
    pair.fail_over()


def test_new_table_is_noticed_at_once_but_is_no_change_of_the_shared_tables(begin: Begin) -> None:
    """That would end "protected" until they have been checked."""
    pair = begin()
    before = pair.a.gateway.ask("look")
    create(pair.a)
    after = pair.a.gateway.ask("look")
    assert after["names_digest"] != before["names_digest"]
    assert after["outgoing"]["tables_digest"] == before["outgoing"]["tables_digest"]


def test_failover_shares_a_table_first_that_both_have_just_created(begin: Begin) -> None:
    pair = begin()
    create(pair.b)
    create(pair.a, "first")
    with pytest.raises(RequestRefused, match="has not been copied yet"):
        pair.fail_over()
    pair.settle()
    pair.fail_over()
    assert (pair.active, read(pair.b)) == (pair.b, ["first"])


@pytest.mark.parametrize("has_served", [False, True])
def test_rows_that_the_spare_has_put_there_are_a_question_only_if_it_has_served(begin: Begin, has_served: bool) -> None:
    pair = begin()
    create(pair.b, "of b")
    pair.settle()
    assert pair.a.list_alarms() == pair.b.list_alarms() == {}
    for _ in range(2 * has_served):
        pair.move_role()
        assert not is_published(pair.b)
    create(pair.a, "of a")
    pair.settle()
    expected = (["kept_local"], ["of b"]) if has_served else ([], ["of a"])
    assert (list(pair.a.list_alarms()), read(pair.b)) == expected


def test_table_that_both_have_made_in_a_split_brain_is_a_question(begin: Begin) -> None:
    """The gateway that stays active sees no change of its role."""
    pair = begin()
    create(pair.a, "of a")
    create(pair.b, "of b")
    for part in (pair.b.waiting, pair.b.sharing):
        part.on_role_change()
    pair.settle()
    assert (list(pair.a.list_alarms()), read(pair.b)) == (["kept_local"], ["of b"])


def test_jobs_table_waits_between_the_halves_of_a_release(form: Form, tmp_path: Path) -> None:
    gateways, history = form('op.execute("CREATE TABLE other (id int)")')
    pair = declare_pattern(SharingPair(gateways, tmp_path))
    gateways.b.migrate(history)
    create(pair.b, "first")
    for agent in (pair.b, pair.a, pair.b):
        agent.sharing.settle()
    assert (list(pair.b.list_alarms()), is_published(pair.b)) == (["table_waits"], False)


def test_table_that_is_loaded_and_attached_ends_its_alarm(begin: Begin) -> None:
    pair = begin()
    for agent in (pair.b, pair.a):
        agent.sql(BILL)
    create(pair.a, "first")
    pair.settle()
    assert list(pair.a.list_alarms()) == ["table_waits"]
    pair.a.sql("ALTER TABLE bill ATTACH PARTITION bill_1 FOR VALUES IN (1)")
    for agent in (pair.a, pair.b):
        agent.sharing.settle()
    assert pair.a.list_alarms() == pair.b.list_alarms() == {}


def test_detached_partition_is_not_shared_anew(begin: Begin) -> None:
    pair = begin()
    for agent in (pair.b, pair.a):
        agent.sql(f"{BILL}; CREATE TABLE bill_1 PARTITION OF bill FOR VALUES IN (1)")
    pair.settle()
    pair.a.sql("ALTER TABLE bill DETACH PARTITION bill_1")
    pair.a.restart()
    pair.a.sharing.settle()
    assert (is_published(pair.a), pair.a.ledger.kept.names, pair.a.list_alarms()) == (False, set(), {})


@pytest.mark.parametrize("restarts", [False, True])
def test_table_that_the_spare_still_shares_is_shared_as_soon_as_it_is_back(begin: Begin, restarts: bool) -> None:
    """A restore drops it for a while. Once neither gateway has it, the next table of that name is new."""
    pair = begin()
    for agent in (pair.b, pair.a):
        create(agent)
    pair.settle()
    pair.a.sql("DROP TABLE bill_1")
    if restarts:
        pair.a.restart()
    pair.a.ledger.review()
    pair.a.set_up()
    create(pair.a)
    assert is_published(pair.a)
    for agent in (pair.a, pair.b):
        agent.sql("DROP TABLE bill_1")
    pair.settle()
    create(pair.a)
    assert not is_published(pair.a)


def test_table_that_the_command_migrates_does_not_wait(form: Form, tmp_path: Path) -> None:
    gateways, history = form(f'op.execute("{CREATE}")')
    pair = declare_pattern(SharingPair(gateways, tmp_path))
    pair.gateways.b.migrate(history)
    assert (pair.active, is_published(pair.b)) == (pair.b, True)
    pair.b.sql("INSERT INTO bill_1 VALUES (1, 'first')")
    pair.gateways.a.migrate(history)
    pair.settle()
    assert (read(pair.a), pair.a.list_alarms(), pair.b.list_alarms()) == (["first"], {}, {})
