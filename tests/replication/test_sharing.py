"""What was local stays local until that is safe or decided, and no new table is local by a guess."""

import re
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.replication.in_agent.inspection import DatabaseInspection
from flask_hsmx_cluster.replication.in_replicator import inventory
from flask_hsmx_cluster.replication.inventory_api import LARGE_OBJECTS, Amount
from flask_hsmx_cluster.replication.prepare.inspection import DatabaseInspector
from flask_hsmx_cluster.replication.prepare.preflight import DatabasePreflightReport
from flask_hsmx_cluster.replication.scope.rules import IN_KEY, rule_why
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.scope.site_tables import add_site_tables
from flask_hsmx_cluster.replication.storage.archived_copies import ASIDE
from flask_hsmx_cluster.replication.streams import synced_tables
from flask_hsmx_cluster.sharing import api, ledger, manager, measuring, record
from flask_hsmx_cluster.sharing.measuring import Measurer
from flask_hsmx_cluster.sharing.peer_api import Parts, TablePart
from flask_hsmx_cluster.sharing.states import State
from tests.support.waiting import wait_until

from .gateway_database import boot_time_s
from .migrating import GUEST, SCOPE, Form, form, quarantine
from .sharing_pair import Agent, SharingPair

__all__ = ["form"]

thorough = pytest.mark.thorough
TABLES = """CREATE TABLE plate (name text PRIMARY KEY); CREATE TABLE radius (name text PRIMARY KEY);
CREATE TABLE port (kind text, name text, PRIMARY KEY (kind, name))"""
LOG = SCOPE.tables[1]
PORT = TableScope("public", "port", "shared", key=("kind", "name"))
PLATE = TableScope("public", "plate", "shared")
#: The table ``radius`` has no model here, and ``guest.seen`` is local.
BEFORE = Scope((GUEST, LOG, replace(PLATE, kind="local"), replace(PORT, rows="kind <> 'wan'")))
AFTER = Scope((TableScope("public", "guest", "shared"), LOG, PLATE, PORT, TableScope("public", "radius", "shared")))
ALL_FOUR = "guest.seen (a: 1, b: 1), plate (a: 1, b: 1), port (a: 1, b: 1), radius (a: 1, b: 1)"
Begin = Callable[..., SharingPair]


@pytest.fixture
def begin(form: Form, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Begin:
    """Return a function that forms a pair, in which a new table with rows is a question at once."""
    monkeypatch.setattr(ledger, "UNDECIDED_DELAY_S", 0.0)
    monkeypatch.setattr(manager, "HANDOFF_S", 0.0)

    def begin(keeps_record: bool = True) -> SharingPair:
        gateways, _history = form()
        for gateway in (gateways.b, gateways.a):
            gateway.sql(TABLES)
            gateway.install(BEFORE)
        assert gateways.settle() == ""
        return SharingPair(gateways, tmp_path, keeps_record)

    return begin


def fill(agent: Agent, value: str) -> None:
    agent.sql(
        f"INSERT INTO plate VALUES ('{value}'); INSERT INTO radius VALUES ('{value}'); "
        f"INSERT INTO port VALUES ('wan', '{value}'); UPDATE guest SET seen = '{value}'"
    )


def read(agent: Agent) -> list[str]:
    query = "TABLE plate UNION ALL TABLE radius UNION ALL SELECT name FROM port UNION ALL SELECT seen FROM guest"
    return [value for (value,) in agent.sql(query)]


def list_archived(agent: Agent, value: str) -> set[str]:
    copies = agent.sql(f"SELECT tablename FROM pg_tables WHERE schemaname = '{ASIDE}'", user="postgres")
    return {
        name.rpartition(".")[2]
        for (name,) in copies
        if value in str(agent.sql(f'TABLE {ASIDE}."{name}"', user="postgres"))
    }


def with_table(scope: Scope, name: str) -> Scope:
    return Scope((*scope.tables, TableScope("public", name, "shared")))


def with_key(scope: Scope, *names: str) -> Scope:
    return add_site_tables(scope, names, IN_KEY)


def is_replicated(pair: SharingPair, table: str) -> bool:
    [(value,)] = pair.active.sql(f"INSERT INTO {table} VALUES (gen_random_uuid()) RETURNING name")
    assert pair.gateways.caught_up()
    return (value,) in pair.active.other.sql(f"TABLE {table}")


def run_on_both(pair: SharingPair, statements: str) -> None:
    for agent in (pair.b, pair.a):
        agent.sql(statements)


# -- what was local -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("spare_has", ["none", pytest.param("the same", marks=thorough)])
def test_local_data_is_shared_unasked_if_the_spare_has_none_or_the_same(begin: Begin, spare_has: str) -> None:
    pair = begin()
    fill(pair.a, "hotel")
    if spare_has == "the same":
        fill(pair.b, "hotel")
    pair.install(AFTER)
    assert (read(pair.b), pair.a.list_alarms(), pair.b.list_alarms()) == (["hotel"] * 4, {}, {})


@pytest.mark.parametrize(("home", "keeps_record"), [("a", False), ("b", True)], ids=["first record", "on the spare"])
def test_differing_data_stays_local_until_one_answer_and_the_other_is_archived(
    begin: Begin, home: str, keeps_record: bool
) -> None:
    pair = begin(keeps_record)
    hotel: Agent = getattr(pair, home)
    fill(hotel, "hotel")
    fill(hotel.other, "other")
    pair.install(AFTER)
    pair.install(AFTER)  # a restart forgets nothing
    pair.a.sql("UPDATE guest SET price = 1")
    assert pair.gateways.caught_up()
    assert (read(hotel), read(hotel.other)) == (["hotel"] * 4, ["other"] * 4)
    assert all(ALL_FOUR in agent.list_alarms()["kept_local"] for agent in (pair.a, pair.b))

    pair.answer(home)
    assert read(hotel.other) == ["hotel"] * 4, "the answer has returned only after the copy"
    pair.settle()
    assert (pair.active, read(hotel), read(hotel.other)) == (hotel, ["hotel"] * 4, ["hotel"] * 4)
    assert list_archived(hotel.other, "other") == {"guest", "plate", "port", "radius"}
    assert (quarantine(pair.gateways), pair.a.list_alarms(), pair.b.list_alarms()) == ([], {}, {})


def test_failover_is_refused_while_only_the_spare_shares_what_the_active_gateway_has(begin: Begin) -> None:
    pair = begin()
    fill(pair.a, "hotel")
    lacking = ALL_FOUR.replace("b: 1", "b: 0")
    assert (pair.b.list_at_stake(BEFORE), pair.b.list_at_stake(AFTER)) == ("", lacking)
    pair.b.restart(AFTER)
    with pytest.raises(RequestRefused) as refusal:
        pair.fail_over()
    assert lacking in refusal.value.message
    pair.b.restart(BEFORE)
    pair.fail_over()  # the release was given up


@pytest.mark.parametrize("role_returns", [False, pytest.param(True, marks=thorough)])
def test_answer_in_advance_outlasts_a_restart_but_not_the_role(begin: Begin, role_returns: bool) -> None:
    pair = begin()
    fill(pair.a, "other")
    fill(pair.b, "hotel")
    pair.b.restart(AFTER)
    pair.b.sharing.lead()
    pair.fail_over()
    pair.b.restart()
    pair.settle()
    for _ in range(2 * role_returns):
        pair.move_role()
    pair.a.restart(AFTER)
    pair.settle()
    assert read(pair.a) == ["other" if role_returns else "hotel"] * 4
    assert ("kept_local" in pair.b.list_alarms()) == role_returns


@pytest.mark.parametrize("leads", [True, pytest.param(False, marks=thorough)], ids=["answered", "unasked"])
def test_active_gateway_that_fetches_the_peers_sales_keeps_what_it_is_about_to_share(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, leads: bool
) -> None:
    monkeypatch.setattr(manager, "TAKEOVER_TIMEOUT_S", 0.0)
    pair = begin()
    gateways, hotel, spare = pair.gateways, pair.a, pair.b
    fill(hotel, "hotel")
    hotel.restart(AFTER)
    if leads:
        fill(spare, "other")
        hotel.sharing.lead()
    gateways.power_cycle(hotel.gateway)
    spare.sql("INSERT INTO log VALUES (1)")
    spare.gateway.ask("demote")
    gateways.active, spare.may_follow = hotel.gateway, False  # the role is back, but its writes wait
    for agent in (hotel, spare):
        agent.restart(AFTER)
    with suppress(RequestRefused):
        hotel.sharing.settle()

    hotel.gateway.ask("follow", fork=spare.gateway.ask("fork", is_passive=True))
    wait_until(lambda: not hotel.gateway.replicator.follower.task.under_way())
    wait_until(lambda: hotel.sql("TABLE log"))
    assert read(hotel) == ["hotel"] * 4

    hotel.gateway.ask("renew", term=3, until_s=boot_time_s() + 3600)
    hotel.gateway.ask("tend_active")
    spare.may_follow = True
    pair.settle()
    assert (read(hotel), read(spare)) == (["hotel"] * 4, ["hotel"] * 4)
    assert list_archived(hotel, "hotel") == set()


def test_exchange_during_a_comparison_leaves_the_pair_ready(begin: Begin, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = begin()
    fill(pair.b, "hotel")
    pair.install(AFTER)
    pair.a.restart()
    assert list(pair.a.sharing.proofs()), "nothing has been compared yet"
    measure = Measurer.measure
    monkeypatch.setattr(Measurer, "measure", lambda *arguments: pair.b.sharing.exchange() and measure(*arguments))
    pair.a.sharing.settle()
    assert not list(pair.a.sharing.proofs())


def test_comparison_that_takes_too_long_is_a_question(begin: Begin, monkeypatch: pytest.MonkeyPatch) -> None:
    measure = Measurer.measure

    def measure_slowly(self: Measurer, parts: Parts, is_thorough: bool = False) -> dict[str, Amount]:
        if is_thorough:
            raise RequestRefused("The rows are still being counted.")
        return measure(self, parts)

    monkeypatch.setattr(measuring, "MAX_QUICKLY_DIGESTED_ROWS", 0)
    monkeypatch.setattr(Measurer, "measure", measure_slowly)
    pair = begin()
    fill(pair.a, "hotel")
    fill(pair.b, "other")
    pair.install(AFTER)
    pair.a.sharing.choose_data(api.ChooseData())
    pair.settle()
    assert read(pair.b) == ["hotel"] * 4


def test_table_of_a_pattern_that_the_spare_lacks_is_not_kept_local_in_silence(begin: Begin) -> None:
    pair = begin()
    pair.a.sql("CREATE TABLE bill_2027 (id int PRIMARY KEY); INSERT INTO bill_2027 VALUES (1)")
    for agent in (pair.b, pair.a):
        agent.restart(replace(BEFORE, patterns=(TableScope("public", "bill_*", "shared"),)))
    pair.a.sharing.settle()
    assert "bill_2027" in pair.a.list_alarms()["table_waits"]
    assert pair.gateways.settle() == ""
    pair.b.sql("CREATE TABLE bill_2027 (id int PRIMARY KEY)")
    pair.b.gateway.install(pair.b.gateway.scope)  # as the agent does when the replicator has seen the table
    pair.settle()
    assert pair.b.sql("TABLE bill_2027") == [(1,)]


@pytest.mark.parametrize("was_undecided", [False, True])
def test_question_about_a_table_of_a_pattern_outlasts_its_reload(begin: Begin, was_undecided: bool) -> None:
    pair = begin()
    if was_undecided:
        for statement in ("DROP TABLE radius", "CREATE TABLE radius (name text PRIMARY KEY)"):
            run_on_both(pair, statement)
            pair.settle()
    for agent in (pair.b, pair.a):
        agent.sql(f"INSERT INTO radius VALUES ('{agent is pair.a}')")
    pair.settle()
    assert list_undecided(pair.a) == ({"public.radius": True} if was_undecided else {})
    for agent in (pair.b, pair.a):
        agent.restart(replace(BEFORE, patterns=(TableScope("public", "rad*", "shared"),)))
    pair.settle()
    run_on_both(pair, "DROP TABLE radius")
    pair.settle()
    for agent in (pair.b, pair.a):
        agent.sql(f"CREATE TABLE radius (name text PRIMARY KEY); INSERT INTO radius VALUES ('{agent is pair.a}')")
    pair.settle()
    assert "radius" in pair.a.list_alarms()["kept_local"]
    assert pair.b.sql("TABLE radius") == [("False",)]


def test_column_that_is_compared_during_a_rejoin_is_still_copied(begin: Begin, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = begin()
    pair.a.sql("UPDATE guest SET seen = 'hotel'")
    for agent in (pair.b, pair.a):
        agent.restart(Scope((AFTER.tables[0], *BEFORE.tables[1:])))
    pair.a.sharing.settle()
    spare, record_synced = pair.b.gateway, synced_tables.record_synced_tables

    def check_meanwhile(*arguments: Any) -> None:
        record_synced(*arguments)
        spare.ask("check", passive=True)
        wait_until(lambda: not spare.replicator.checking.under_way())

    with monkeypatch.context() as patch:
        patch.setattr(synced_tables, "record_synced_tables", check_meanwhile)
        spare.ask("follow", fork=pair.a.gateway.fork())  # as each new agent does
        wait_until(lambda: not spare.replicator.follower.task.under_way())
    pair.settle()
    assert read(pair.b) == ["hotel"]


def test_seeds_were_never_local(begin: Begin) -> None:
    pair = begin()
    pair.install(AFTER)
    run_on_both(pair, "CREATE TABLE spa (at text PRIMARY KEY); INSERT INTO spa VALUES (clock_timestamp())")
    release = with_table(AFTER, "spa")
    assert pair.b.list_at_stake(release) == ""
    pair.b.restart(release)
    pair.a.sharing.check_operator_action("failover")
    pair.install(release)
    assert pair.b.sql("TABLE spa") == pair.a.sql("TABLE spa")
    assert pair.a.list_alarms() == {}


def test_release_that_is_taken_back_asks_nothing_until_the_gateways_differ(begin: Begin) -> None:
    pair = begin()
    pair.a.sql("INSERT INTO radius VALUES ('first')")
    pair.install(AFTER)
    pair.install(BEFORE)
    for agent in (pair.a, pair.b):
        [text] = [text for kind, text in agent.events if kind == "sharing_ended"]
        assert (text.endswith(": radius."), agent.list_alarms()) == (True, {})
    pair.fail_over()
    pair.b.sql("INSERT INTO radius VALUES ('since')")
    wait_until(lambda: list_undecided(pair.b) == {"public.radius": True})
    assert pair.a.list_at_stake(AFTER) == "radius (a: 1, b: 2)"

    pair.a.restart(AFTER)
    assert list_undecided(pair.a) == list_undecided(pair.b) == {}, "the releases differ"
    pair.move_role()
    pair.install(AFTER)
    assert (api.describe(pair.a.sharing.differences), len(pair.b.sql("TABLE radius"))) == ("radius (a: 1, b: 2)", 2)


@pytest.mark.parametrize("has_served", [False, True])
def test_model_that_only_the_spare_has_lacked_is_a_question_only_if_it_has_served(
    begin: Begin, has_served: bool
) -> None:
    pair = begin()
    pair.install(AFTER)
    pair.b.restart(Scope(AFTER.tables[:-1]))
    pair.settle()
    if has_served:
        pair.move_role()
        pair.b.sql("INSERT INTO radius VALUES ('hotel')")
        pair.move_role()
    pair.b.restart(AFTER)
    assert bool(pair.b.ledger.kept.names) == has_served
    pair.settle()
    assert api.describe(pair.a.sharing.differences) == ("radius (a: 0, b: 1)" if has_served else "")
    if has_served:
        pair.a.sql("INSERT INTO radius VALUES ('meanwhile')")
        pair.move_role()
        pair.settle()
        assert "radius" in pair.b.list_alarms()["kept_local"], "a move of the role answers nothing"


@pytest.mark.parametrize("by_pattern", [False, pytest.param(True, marks=thorough)])
def test_local_table_that_gets_a_shared_name_is_not_published_before_the_agent_has_seen_it(
    begin: Begin, by_pattern: bool
) -> None:
    pair = begin()
    pair.b.sql("INSERT INTO radius VALUES ('hotel')")
    pattern = replace(BEFORE, patterns=(TableScope("public", "log*", "shared"),))
    pair.install(pattern if by_pattern else with_table(BEFORE, "login"))
    run_on_both(pair, "ALTER TABLE radius RENAME TO login")
    for agent in (pair.a, pair.b):
        agent.gateway.ask("migration_share_new_tables")
        assert agent.sql("SELECT 1 FROM pg_publication_tables WHERE tablename = 'login'") == []
    pair.settle()
    assert (api.describe(pair.a.sharing.differences), pair.b.sql("TABLE login")) == ("login (a: 0, b: 1)", [("hotel",)])


@thorough
def test_renamed_table_keeps_its_record(begin: Begin) -> None:
    pair = begin()
    fill(pair.b, "hotel")
    pair.a.sql("INSERT INTO plate VALUES ('other'); INSERT INTO log VALUES (1)")
    renamed = [replace(each, table=f"{each.table}s") for each in (PLATE, LOG)]
    release = Scope((GUEST, BEFORE.tables[3], *renamed))
    assert pair.b.list_at_stake(release) == "plate (a: 1, b: 1)"
    assert pair.gateways.caught_up()
    run_on_both(pair, "ALTER TABLE plate RENAME TO plates; ALTER TABLE log RENAME TO logs")
    pair.install(release)
    assert api.describe(pair.a.sharing.differences) == "plates (a: 1, b: 1)"


@thorough
def test_column_that_a_model_gains_was_local_if_it_was_never_published(begin: Begin) -> None:
    pair = begin()
    pair.install(Scope((replace(GUEST, columns=("id", "mail"), local=("seen", "price")), *BEFORE.tables[1:])))
    pair.install(Scope((replace(GUEST, columns=("id", "mail")), *BEFORE.tables[1:])))
    pair.b.sql("UPDATE guest SET price = 1")
    pair.install(BEFORE)
    assert api.describe(pair.a.sharing.differences) == "guest.price (a: 1, b: 1)"


# -- new tables -----------------------------------------------------------------------------------------------------


def list_undecided(agent: Agent) -> dict[str, bool]:
    return {
        each["name"]: each["can_be_shared"] for each in agent.undecided.get_questions(api.GetQuestions())["undecided"]
    }


def test_new_table_with_rows_is_a_question_with_two_answers(begin: Begin) -> None:
    pair = begin()
    by_name = TableScope("public", "license_plate", "local", why=rule_why("a licence"))
    run_on_both(
        pair,
        """CREATE TABLE license_plate (name text PRIMARY KEY); CREATE TABLE scratch (n int); CREATE TABLE empty (n int);
        CREATE TABLE alembic_version_extra (version_num text); INSERT INTO alembic_version_extra VALUES ('1');
        CREATE TABLE radius_2027 () INHERITS (radius); INSERT INTO radius_2027 VALUES ('old')""",
    )
    pair.install(Scope((*BEFORE.tables, by_name)))
    pair.a.sql("INSERT INTO license_plate VALUES ('B-1'); SELECT lo_from_bytea(0, 'scan')")
    pair.b.sql("INSERT INTO scratch VALUES (1); CREATE TABLE lonely AS SELECT 1")
    pair.settle()
    wanted = {LARGE_OBJECTS: False, "public.license_plate": True, "public.lonely": False, "public.scratch": True}
    assert list_undecided(pair.a) == list_undecided(pair.b) == wanted
    with pytest.raises(RequestRefused, match="license_plate, lonely, scratch"):
        pair.fail_over()
    pair.a.sharing.check_operator_action("maintenance")  # it still moves the role
    pair.a.undecided.check_operator_action("maintenance")
    for name in (LARGE_OBJECTS, "public.lonely", "public.guest", "public.misspelt", "public.license_plate"):
        with pytest.raises(RequestRefused) as refusal:
            pair.b.undecided.decide_tables(api.DecideTables(names=(name,), answer="shared"))
    assert "`HSMX_CLUSTER_SHARED_TABLES=license_plate`" in refusal.value.remedy

    pair.install(with_key(pair.a.declared, "license_plate"))
    with pytest.raises(RequestRefused, match="license_plate is no table that is local"):
        pair.a.undecided.decide_tables(api.DecideTables(names=("public.license_plate",), answer="local"))
    pair.a.undecided.decide_tables(api.DecideTables(names=(LARGE_OBJECTS, "public.scratch"), answer="local"))
    pair.b.sql("DROP TABLE lonely")
    pair.settle()
    assert (pair.b.sql("TABLE license_plate"), pair.a.list_alarms(), pair.b.list_alarms()) == ([("B-1",)], {}, {})

    (pair.b.state_dir / record.FILE_NAME).unlink()  # the answers come back from the peer
    pair.b.restart()
    pair.settle()
    pair.fail_over()
    pair.b.sql("INSERT INTO license_plate VALUES ('B-2')")
    assert pair.gateways.caught_up()
    assert pair.a.sql("SELECT count(*) FROM license_plate") == [(2,)]

    pair.install(Scope((*BEFORE.tables, replace(by_name, why="declared"))))  # that outranks the key
    pair.b.sql("INSERT INTO license_plate VALUES ('B-3')")
    assert pair.gateways.caught_up()
    assert pair.a.sql("SELECT count(*) FROM license_plate") == [(2,)]


def test_question_opens_only_after_its_delay_and_a_declaration_answers_it(
    begin: Begin, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = begin()
    run_on_both(pair, "CREATE TABLE job (id int PRIMARY KEY)")
    monkeypatch.setattr(ledger, "UNDECIDED_DELAY_S", 600.0)
    pair.a.sql("INSERT INTO job VALUES (1)")
    pair.settle()
    assert list_undecided(pair.b) == {}
    monkeypatch.setattr(ledger, "UNDECIDED_DELAY_S", 0.0)
    pair.a.restart()
    pair.settle()
    assert list_undecided(pair.b) == {}, "the first deadline has outlasted the restart"
    monkeypatch.setattr(ledger.Moment, "left_s", lambda _moment: 0.0)
    pair.settle()
    assert list_undecided(pair.b) == {"public.job": True}
    pair.install(with_table(BEFORE, "job"))
    assert (pair.b.sql("TABLE job"), pair.a.list_alarms()) == ([(1,)], {})


def test_replacement_gateway_asks_about_a_table_that_was_new_and_empty_when_it_joined(begin: Begin) -> None:
    pair = begin()
    run_on_both(pair, "CREATE TABLE job (id int PRIMARY KEY)")
    pair.settle()
    (pair.b.state_dir / record.FILE_NAME).unlink()
    pair.b.is_paired = False
    pair.b.restart()
    pair.b.is_paired = True
    pair.settle()
    pair.move_role()
    pair.b.sql("INSERT INTO job VALUES (1); INSERT INTO radius VALUES ('there at forming')")
    pair.settle()
    assert list_undecided(pair.a) == {"public.job": True}


@pytest.mark.parametrize(
    ("removal", "is_on_both"),
    [("DROP TABLE radius", True), ("ALTER TABLE radius RENAME TO former", True), ("DROP TABLE radius", False)],
)
def test_table_with_a_former_local_ones_name_is_new_once_neither_gateway_has_had_that(
    begin: Begin, removal: str, is_on_both: bool
) -> None:
    pair = begin()
    gateways = (pair.a, pair.b) if is_on_both else (pair.a,)
    for statement in (removal, "CREATE TABLE radius (name text)"):
        for gateway in gateways:
            gateway.sql(statement)
        pair.settle()
    pair.a.sql("INSERT INTO radius VALUES ('guest')")
    pair.settle()
    assert list_undecided(pair.a) == ({"public.radius": True} if is_on_both else {})


@pytest.mark.parametrize("is_answered", [False, True])
def test_question_and_answer_follow_a_renamed_table(begin: Begin, is_answered: bool) -> None:
    pair = begin()
    run_on_both(pair, "CREATE TABLE job (id int PRIMARY KEY)")
    pair.a.sql("INSERT INTO job VALUES (1)")
    pair.settle()
    if is_answered:
        pair.a.undecided.decide_tables(api.DecideTables(names=("public.job",), answer="local"))
    for agent in (pair.b, pair.a):
        agent.sql("ALTER TABLE job RENAME TO task")
        pair.settle()
    assert list_undecided(pair.a) == list_undecided(pair.b) == ({} if is_answered else {"public.task": True})


@pytest.mark.parametrize(
    ("change", "asked"),
    [
        ("ALTER TABLE job RENAME TO old_job; CREATE TABLE job (id int)", ["public.old_job"]),
        ("DROP TABLE radius; ALTER TABLE job RENAME TO radius", []),
    ],
    ids=["rotated", "rebuilds a local table"],
)
def test_question_follows_the_rows_of_a_swapped_table(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, change: str, asked: list[str]
) -> None:
    pair = begin()
    run_on_both(pair, "CREATE TABLE job (id int PRIMARY KEY)")
    pair.a.sql("INSERT INTO job VALUES (1)")
    pair.settle()
    monkeypatch.setattr(ledger, "UNDECIDED_DELAY_S", 600.0)
    run_on_both(pair, change)
    pair.settle()
    assert list(list_undecided(pair.a)) == asked


def test_undecided_table_is_read_again_only_after_it_was_written(begin: Begin, monkeypatch: pytest.MonkeyPatch) -> None:
    pair = begin()
    run_on_both(pair, "CREATE TABLE month_1 AS SELECT generate_series(1, 100) AS id")
    run_on_both(pair, "CREATE TABLE day_1 () INHERITS (month_1)")
    monkeypatch.setattr(inventory, "measure", measure := Mock(wraps=inventory.measure))

    def reads_nothing() -> bool:
        measure.reset_mock()
        pair.settle()
        return not measure.called

    wait_until(reads_nothing)
    assert (pair.a.sharing.states, pair.a.list_alarms()) == ({"public.month_1": State.UNDECIDED}, {})
    with pytest.raises(RequestRefused, match="No question is open"):  # as from an outdated page
        pair.a.undecided.decide_tables(api.DecideTables(names=("public.month_1",), answer="local", is_asked=True))
    pair.b.sql("INSERT INTO day_1 VALUES (0)")
    wait_until(lambda: list_undecided(pair.a) == {"public.month_1": True})


# -- the key, and inherited tables ----------------------------------------------------------------------------------


def test_table_is_shared_while_either_key_has_it_and_is_undecided_then(begin: Begin) -> None:
    pair = begin()
    for agent, scope in ((pair.b, with_key(BEFORE, "radius")), (pair.a, with_key(BEFORE, "radius")), (pair.b, BEFORE)):
        agent.restart(scope)
        pair.settle()
        assert is_replicated(pair, "radius")
        for each in (pair.a, pair.b):
            assert list(each.list_alarms()) == ["scopes_kept"] * (each.declared == BEFORE)
            assert record.load(str(each.state_dir)).decisions["public.radius"].state == "shared"
    pair.a.restart(BEFORE)
    pair.settle()
    assert not is_replicated(pair, "radius")
    wait_until(lambda: list_undecided(pair.a) == {"public.radius": True})


def test_table_that_is_shared_against_its_name_outlasts_releases_and_a_replacement(begin: Begin) -> None:
    pair = begin()
    radius = TableScope("public", "radius", "shared")
    by_name = Scope((*BEFORE.tables, replace(radius, kind="local", why=rule_why("a name"))), formerly_shared=(radius,))
    for scope in (with_table(BEFORE, "radius"), by_name) * 2:
        pair.install(scope)
        assert is_replicated(pair, "radius")
    (pair.b.state_dir / record.FILE_NAME).unlink()
    pair.b.is_paired = False
    pair.b.restart()
    pair.b.is_paired = True
    pair.settle()
    pair.fail_over()
    assert is_replicated(pair, "radius")
    [alarm] = pair.b.undecided.alarms()
    assert "`HSMX_CLUSTER_SHARED_TABLES=radius`" in alarm.remedy
    pair.a.undecided.decide_tables(api.DecideTables(names=("public.radius",), answer="local"))
    pair.settle()
    assert (is_replicated(pair, "radius"), pair.a.list_alarms(), pair.b.list_alarms()) == (False, {}, {})


def test_checks_of_a_join_are_silent_about_what_an_operator_has_kept_local(begin: Begin) -> None:
    pair = begin()
    run_on_both(pair, "SELECT lo_create(0)")
    pair.settle()

    def survey(agent: Agent, **of_inviter: Any) -> DatabasePreflightReport:
        supervisor = Mock(run_without_config=lambda: nullcontext((agent.gateway.server.dsn, "")))
        worker = Mock(send=DatabaseInspector().survey_database)
        report = DatabaseInspection(Mock(), worker, supervisor, agent.pair_scope).survey(Mock(links=()), **of_inviter)
        assert report and report.version
        return report

    def list_warnings() -> list[str]:
        inviter = survey(pair.a)
        joiner = survey(pair.b, inherited=(), kept_local=inviter.kept_local)
        return [each.key for each in (*inviter.findings, *joiner.findings) if re.search("radius|large obj", each.text)]

    assert list_warnings() == ["table_unknown", "database_large_objects"] * 2
    pair.a.undecided.decide_tables(api.DecideTables(names=("public.radius", LARGE_OBJECTS), answer="local"))
    assert list_warnings() == []


def test_newly_shared_table_whose_columns_differ_waits_alone(begin: Begin) -> None:
    pair = begin()
    pair.a.sql("ALTER TABLE plate ADD room int")
    pair.install(Scope((*BEFORE.tables[:2], PLATE, BEFORE.tables[3], AFTER.tables[-1])))
    pair.a.sql("INSERT INTO plate VALUES ('a', 1); INSERT INTO radius VALUES ('a')")
    pair.settle()
    assert (pair.b.sql("TABLE plate"), pair.b.sql("TABLE radius")) == ([], [("a",)])
    for agent in (pair.a, pair.b):
        assert "public.plate has no column room on b" in agent.list_alarms()["table_waits"]
    pair.b.sql("ALTER TABLE plate ADD room int")
    pair.settle()
    assert pair.b.sql("TABLE plate") == [("a", 1)]
    assert not pair.a.list_alarms() and not pair.b.list_alarms()


MINIBAR = "CREATE TABLE minibar (name text PRIMARY KEY)"
SHARING_MINIBAR = {
    "key": with_key(BEFORE, "minibar"),
    "declaration": with_table(BEFORE, "minibar"),
    "pattern": replace(BEFORE, patterns=(TableScope("public", "mini*", "shared"),)),
}


def share_table_that_the_spare_lacks(begin: Begin, way: str) -> SharingPair:
    pair = begin()
    pair.a.sql(f"{MINIBAR}; INSERT INTO minibar VALUES ('before')")
    pair.install(SHARING_MINIBAR[way])
    pair.a.sql("INSERT INTO minibar VALUES ('since')")
    return pair


def create_minibar(agent: Agent, *names: str) -> None:
    agent.sql("; ".join([MINIBAR, *(f"INSERT INTO minibar VALUES ('{name}')" for name in names)]))
    agent.gateway.install(agent.gateway.scope)  # as the agent does when the replicator has seen the table


@pytest.mark.parametrize("way", SHARING_MINIBAR)
def test_newly_shared_table_that_the_spare_lacks_waits_alone(begin: Begin, way: str) -> None:
    pair = share_table_that_the_spare_lacks(begin, way)
    pair.install(SHARING_MINIBAR[way])  # a restart forgets nothing
    pair.a.sql("INSERT INTO log VALUES (1)")
    assert pair.gateways.caught_up() and pair.b.sql("TABLE log")
    for agent in (pair.a, pair.b):
        [alarm] = agent.waiting.alarms()
        assert "public.minibar, but b does not have it" in alarm.text and "pg_dump" in alarm.remedy
    with pytest.raises(RequestRefused, match="minibar"):
        pair.fail_over()

    create_minibar(pair.b, "a default of the plug-in")
    pair.settle()
    assert pair.b.sql("TABLE minibar ORDER BY 1") == [("before",), ("since",)]
    assert pair.a.list_alarms() == pair.b.list_alarms() == {}
    pair.fail_over()


@pytest.mark.parametrize("way", ["key", *(pytest.param(each, marks=thorough) for each in ("declaration", "pattern"))])
def test_missing_table_waits_again_when_the_role_is_back(begin: Begin, way: str) -> None:
    pair = share_table_that_the_spare_lacks(begin, way)
    pair.move_role()
    pair.settle()
    pair.fail_over()
    pair.settle()
    assert list(pair.a.list_alarms()) == ["table_waits"]
    create_minibar(pair.b)
    pair.settle()
    assert (pair.b.sql("TABLE minibar ORDER BY 1"), pair.a.list_alarms()) == ([("before",), ("since",)], {})


@pytest.mark.parametrize("way", ["key", *(pytest.param(each, marks=thorough) for each in ("declaration", "pattern"))])
def test_missing_table_that_is_created_after_a_takeover_is_a_question(begin: Begin, way: str) -> None:
    pair = share_table_that_the_spare_lacks(begin, way)
    pair.move_role()
    create_minibar(pair.b)
    pair.b.sql("INSERT INTO minibar VALUES ('served')")
    for agent in (pair.a, pair.b) * 2:
        agent.sharing.settle()
    assert "minibar (a: 2, b: 1)" in pair.b.list_alarms()["kept_local"]
    pair.gateways.settle()
    pair.answer("a")
    assert pair.b.sql("TABLE minibar ORDER BY 1") == [("before",), ("since",)]
    assert list_archived(pair.b, "served") == {"minibar"}


@thorough
@pytest.mark.parametrize("steps", ["Bb Aa", "BA ba", "AB ba", "ba BA", "Bb aA", "Aa Bb"])
def test_release_that_creates_a_table_by_hand_makes_nothing_wait(
    begin: Begin, monkeypatch: pytest.MonkeyPatch, steps: str
) -> None:
    """A capital migrates that gateway, and a small letter restarts its agent."""
    monkeypatch.setattr(ledger, "UNDECIDED_DELAY_S", 600.0)
    pair = begin()
    for step in steps.replace(" ", ""):
        agent: Agent = getattr(pair, step.lower())
        if step.isupper():
            create_minibar(agent, f"seed of {step}")
        else:
            agent.restart(SHARING_MINIBAR["declaration"])
        pair.settle()
        assert pair.a.list_alarms() == pair.b.list_alarms() == {}
    assert pair.b.sql("TABLE minibar") == [("seed of A",)]


def test_table_that_a_pending_migration_will_create_raises_no_alarm(form: Form, tmp_path: Path) -> None:
    gateways, history = form(f'op.execute("{MINIBAR}")')
    pair = SharingPair(gateways, tmp_path)
    gateways.b.migrate(history)
    assert pair.active is pair.b
    parts = Parts(tables={"minibar": TablePart(wanted=TableScope("public", "minibar", "shared"), shared=None)})
    for agent in (pair.a, pair.b):
        assert agent.waiting.select_fitting(parts, ["minibar"]) == ["minibar"]
        assert not list(agent.waiting.alarms())
