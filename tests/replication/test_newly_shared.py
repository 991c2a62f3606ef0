"""A firmware begins to share a table. Each gateway has its real replicator."""

from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.notify.manager import collect_events
from flask_hsmx_cluster.quarantine.manager import QuarantineManager
from flask_hsmx_cluster.replication.scope.scope import Scope, TableScope
from flask_hsmx_cluster.replication.storage.archived_copies import ASIDE

from .migrating import SCOPE, Form, form
from .migrating_pair import Gateway, MigratingPair

__all__ = ["form"]

LOCAL = Scope((*SCOPE.tables, TableScope("public", "plate", "local")))
SHARED = Scope((*SCOPE.tables, TableScope("public", "plate", "shared")))
thorough = pytest.mark.thorough


def form_with_plates(form: Form, *releases: Scope) -> MigratingPair:
    gateways, _history = form()
    add_plates(gateways, *releases)
    return gateways


def add_plates(gateways: MigratingPair, *releases: Scope) -> None:
    for gateway in (gateways.b, gateways.a):
        gateway.sql("CREATE TABLE plate (name text PRIMARY KEY, owner text)")
    for scope in releases:
        for gateway in (gateways.b, gateways.a):
            gateway.install(scope)
        assert gateways.settle() == ""


def read_archived_plates(gateway: Gateway) -> set[tuple[str, str]]:
    copies = gateway.sql(f"SELECT tablename FROM pg_tables WHERE schemaname = '{ASIDE}'", user="postgres")
    tables = (f'{ASIDE}."{name}"' for (name,) in copies if "plate" in name)
    return {row for table in tables for row in gateway.sql(f"TABLE {table}", user="postgres")}


@pytest.mark.parametrize(
    ("releases", "order"),
    [
        pytest.param((LOCAL,), "ba", id="passive first"),
        pytest.param((LOCAL,), "ab", id="active first", marks=thorough),
        pytest.param((SHARED, LOCAL), "ba", id="again, passive first"),
        pytest.param((SHARED, LOCAL), "ab", id="again, active first", marks=thorough),
    ],
)
def test_newly_shared_table_is_copied_from_the_active_gateway_and_the_spares_rows_are_archived(
    form: Form, releases: tuple[Scope, ...], order: str
) -> None:
    gateways = form_with_plates(form, *releases)
    a, b = gateways.a, gateways.b
    a.sql("INSERT INTO plate VALUES ('B-1', 'Ada'), ('B-2', 'Grace')")
    b.sql("INSERT INTO plate VALUES ('B-1', 'spare'), ('B-3', 'spare')")
    for name in order:
        getattr(gateways, name).install(SHARED)
        a.sql("UPDATE plate SET owner = owner || '.' WHERE name = 'B-1'")
        assert gateways.settle() == ""
    assert b.sql("TABLE plate ORDER BY 1") == [("B-1", "Ada.."), ("B-2", "Grace")]
    assert read_archived_plates(b) >= {("B-1", "spare"), ("B-3", "spare")}
    assert read_quarantine(b) == []
    gateways.fail_over()


def read_quarantine(gateway: Gateway) -> list[tuple[str, str]]:
    query = "SELECT operation, new_row ->> 'name' FROM hsmx_cluster.quarantine ORDER BY 2"
    return gateway.sql(query, user="postgres")


@pytest.mark.parametrize("order", ["ba", pytest.param("ab", marks=thorough)])
@pytest.mark.parametrize("releases", [(LOCAL,), (SHARED, LOCAL)], ids=["first", "again"])
def test_spare_with_more_rows_archives_what_it_loses(form: Form, releases: tuple[Scope, ...], order: str) -> None:
    gateways = form_with_plates(form, *releases)
    gateways.a.sql("INSERT INTO plate VALUES ('B-1', 'Ada'), ('B-2', 'default')")
    gateways.b.sql("INSERT INTO plate VALUES ('B-1', 'Ada'), ('B-2', 'Grace'), ('B-3', 'Edsger')")
    for name in order:
        getattr(gateways, name).install(SHARED)
        assert gateways.settle() == ""
    assert read_archived_plates(gateways.b) >= {("B-2", "Grace"), ("B-3", "Edsger")}
    assert {each["reason"] for each in gateways.b.ask("take_only_archived")["tables"]} >= {"local"}


@pytest.mark.parametrize("cause", ["release", "migrate"])
def test_archived_table_is_reported_once(form: Form, cause: str) -> None:
    gateways, history = form('op.execute("ALTER TABLE guest ADD colour text")')
    add_plates(gateways, LOCAL)
    a, b = gateways.a, gateways.b
    loser = b if cause == "release" else a
    loser.sql("INSERT INTO plate SELECT generate_series(1, 3), 'Ada'")
    loser.other.sql("INSERT INTO plate VALUES ('B-1', 'Grace')")
    b.install(SHARED)
    if cause == "migrate":
        b.migrate(history)
        a.migrate(history)
        gateways.follow()
    a.install(SHARED)
    assert gateways.settle() == ""
    assert (loser.sql("TABLE plate"), read_quarantine(loser)) == ([("B-1", "Grace")], [])
    loser.stop()
    loser.start()
    core = Mock(config=Mock(node_name=loser.name))
    manager = QuarantineManager(core, Mock(), Mock(), loser, Mock())
    for _ in range(2):
        manager.report_archived_tables()
    [((kind, severity, text, _evidence), _)] = core.store.record.call_args_list
    assert f"public.plate had data that was local on {loser.name}" in text
    assert len(loser.sql(f"TABLE {text.values['copy']}")) == 3
    assert collect_events([{"id": 1, "at": "", "kind": kind, "severity": severity, "text": text}], loser.name)


@pytest.mark.parametrize("releases", [(LOCAL,), pytest.param((SHARED, LOCAL), marks=thorough)], ids=["first", "again"])
@pytest.mark.parametrize("cause", ["migrate", *(pytest.param(each, marks=thorough) for each in ("failover", "crash"))])
def test_rows_are_kept_if_the_role_moves_away_from_them(form: Form, releases: tuple[Scope, ...], cause: str) -> None:
    gateways, history = form('op.execute("ALTER TABLE guest ADD colour text")')
    add_plates(gateways, *releases)
    a, b = gateways.a, gateways.b
    a.sql("INSERT INTO plate VALUES ('B-1', 'Ada'), ('B-2', 'Grace')")
    b.install(SHARED)
    if cause == "migrate":
        b.migrate(history)
        a.migrate(history)
        gateways.follow()  # the block restarts the agent only after the resync
    elif cause == "failover":
        gateways.fail_over()
    else:
        gateways.power_cycle(a)
    a.install(SHARED)
    assert gateways.settle() == ""
    assert a.sql("TABLE plate") == []
    if cause == "migrate":
        assert read_archived_plates(a) == {("B-1", "Ada"), ("B-2", "Grace")}
    else:
        assert read_quarantine(a) == [("insert", "B-1"), ("insert", "B-2")]


@thorough
@pytest.mark.parametrize("name", ["a", "b"])
def test_table_that_one_gateway_kept_local_between_two_checks_is_copied_anew(form: Form, name: str) -> None:
    gateways = form_with_plates(form, SHARED)
    gateway = getattr(gateways, name)
    gateway.install(LOCAL)
    gateway.sql("INSERT INTO plate VALUES ('B-1', 'Ada')")
    gateway.install(SHARED)
    assert gateways.settle() == ""
    assert gateways.b.sql("TABLE plate") == gateways.a.sql("TABLE plate")
    assert ("B-1", "Ada") in {*gateways.b.sql("TABLE plate"), *read_archived_plates(gateways.b)}


@thorough
def test_release_that_makes_a_table_local_can_fail_over_and_back(form: Form) -> None:
    gateways = form_with_plates(form, SHARED)
    gateways.a.sql("INSERT INTO plate VALUES ('B-1', 'Ada')")
    gateways.a.ask("tend_active")
    assert gateways.caught_up()
    gateways.b.install(LOCAL)
    for _ in range(3):
        assert gateways.settle() == ""
        gateways.fail_over()
