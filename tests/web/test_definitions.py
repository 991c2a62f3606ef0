"""The warning about definitions that differ, their page and their commands, with a simulated pair."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from click.testing import Result

from flask_hsmx_cluster.core.i18n.translations.catalog import Translator
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.replication.definitions.comparison import Mismatch
from flask_hsmx_cluster.replication.definitions.listing import Entry, make_digest
from flask_hsmx_cluster.replication.definitions.wording import join_names
from flask_hsmx_cluster.replication.scope.table_schema import ColumnLayout, Layout
from flask_hsmx_cluster.testing import Gateway, SimulatedPair
from flask_hsmx_cluster.testing.machine.loader import load
from flask_hsmx_cluster.testing.site import describe_end

from . import real_agent
from .conftest import PREFIX, Lend
from .real_agent import RealAgent

PAGE = f"{PREFIX}/coverage"


def define(name: str, sql: str, kind: Any = "other", table: str = "", **node: Any) -> Entry:
    digest = make_digest(sql)
    details: Any = {"create": sql, "shape": "", **node}
    return Entry(kind=kind, name=name, table=table, sql=sql, digest=digest, portable=digest, node=details)


def define_stay(is_required: bool = False) -> list[Entry]:
    """Return a table and its only column."""
    layout = Layout("public.stay", (ColumnLayout("guest", "text", required=is_required),))
    table = define("table stay", "CREATE TABLE stay ...", "table", "stay", role="table", layout=layout.to_dict())
    column = define("column stay.guest", "", "unlisted", "stay", role="column", column="guest", label="guest")
    column["node"] |= {"table": "stay", "type": "text", "is_required": is_required, "is_generated": False}
    return [{**table, "layout": make_digest(repr(layout))}, column]


TAX = define("function add_tax()", "CREATE FUNCTION add_tax() ... net < 109")
OLD_TAX = define("function add_tax()", "CREATE FUNCTION add_tax() ... net < 106")
INDEX = define("index on room (code)", "CREATE INDEX ...", "index", drop="DROP INDEX fast;")
CHECK = define(f"CHECK ({' AND '.join(['(guest <> 1)'] * 12)}) of stay", "ADD CHECK", table="stay", limits="0" * 12)


@pytest.fixture
def agent(lend: Lend) -> Iterator[RealAgent]:
    with lend(real_agent.form_pair, has_database=True) as lent:
        yield lent


def install(pair: SimulatedPair, on_a: list[Entry], on_b: list[Entry]) -> None:
    for gateway, definitions in zip(pair.gateways, (on_a, on_b), strict=True):
        gateway.server.definitions = definitions


def observe(gateway: Gateway) -> tuple[str, list[str]]:
    status = gateway.status()
    return status["verdict"]["state"], [alarm["key"] for alarm in status["alarms"]]


def test_page_and_commands_show_both_definitions_and_accept_them(
    client: Any, run: Callable[..., Result], agent: RealAgent
) -> None:
    assert "same definitions" in run("definitions").output
    install(agent.pair, [TAX], [OLD_TAX])
    for output in (run("definitions", code=1).output, run("verify").output):
        assert f"like gateway-a, run on gateway-b:\n{TAX['sql']}\n" in output and OLD_TAX["sql"] in output
    page = client.get(PAGE).text
    assert "net &lt; 109" in page and "net &lt; 106" in page
    client.post(f"{PAGE}/accept", data={"digest": make_digest("what another page has shown")})
    reply = agent.call("definitions")
    assert reply["open"] == 1
    client.post(f"{PAGE}/accept", data={"digest": reply["digest"]})
    assert "(accepted)" in run("definitions").output
    assert "add_tax" not in run("verify").output


def list_open(gateway: Gateway) -> list[str]:
    return [each["name"] for each in gateway.call("definitions")["differences"] if not each["is_accepted"]]


@pytest.mark.slow
def test_differences_are_accepted_one_by_one_unless_they_can_stop_replication(
    client: Any, run: Callable[..., Result], agent: RealAgent
) -> None:
    view = define("view <b>", "CREATE VIEW ...")
    install(agent.pair, [*define_stay(), CHECK, TAX, INDEX, view], [*define_stay(), OLD_TAX])
    ids = {each["name"]: each["id"] for each in agent.call("definitions")["differences"]}
    page = client.get(PAGE).text
    assert "DROP INDEX fast;" in page and "view &lt;b&gt;" in page
    assert [name for name, key in ids.items() if key not in page] == [CHECK["name"]]
    client.post(f"{PAGE}/accept", data={"id": ids[TAX["name"]]})
    assert f"(id {ids[INDEX['name']]})" in run("definitions", code=1).output
    run("definitions", "--accept", ids[INDEX["name"]], code=1)
    assert "cannot be accepted" in run("definitions", "--accept", ids[view["name"]], ids[CHECK["name"]], code=1).output
    assert "No present difference" in run("definitions", "--accept", "12", code=1).output
    run("definitions", ids[view["name"]], code=2)
    assert list_open(agent.pair.a) == list_open(agent.pair.b) == [CHECK["name"], view["name"]]
    run("definitions", "--accept", code=1)
    assert list_open(agent.pair.a) == list_open(agent.pair.b) == [CHECK["name"]]


@pytest.mark.slow
def test_stored_acceptances_hold_unless_the_difference_can_stop_replication(
    agent: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = agent.pair
    quoted: Entry = {**INDEX, "name": "index on user (code)", "printed_name": 'index on "user" (code)'}
    install(pair, [*define_stay(), CHECK, quoted], define_stay())
    a, b = (gateway.status()["node"]["id"] for gateway in pair.gateways)
    stored = [
        make_digest(each.get("printed_name", each["name"]), *sorted([a + each["digest"], b]))
        for each in (CHECK, quoted)
    ]
    monkeypatch.setattr(
        load("replication.definitions.manager").DefinitionsManager, "_load", lambda _: frozenset(stored)
    )
    pair.a.stop_agent()
    pair.a.start_agent()
    pair.wait_until(lambda: list_open(pair.a) == [CHECK["name"]], 60)


@pytest.mark.slow
def test_difference_that_can_stop_replication_has_one_alarm_which_names_its_table(
    agent: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = agent.pair
    monkeypatch.setattr(load("replication.definitions.manager"), "ALARM_DELAY_S", 0.0)

    def expect(on_a: list[Entry], on_b: list[Entry], *alarms: str) -> None:
        install(pair, on_a, on_b)
        for gateway in pair.gateways:
            assert gateway.call("accept_definitions")["open"] == 1
        pair.wait_until(lambda: all(observe(gateway)[1] == list(alarms) for gateway in pair.gateways), 20)

    expect([*define_stay(), CHECK], define_stay(), "definitions_differ")
    assert observe(pair.a)[0] == "unprotected" and "… of stay." in pair.a.status()["alarms"][0]["text"]
    expect(define_stay(), define_stay(is_required=True))  # a real replicator raises schema_column_required
    expect(define_stay(is_required=True), define_stay(), "definitions_differ")
    expect([], define_stay(), "definitions_differ")


@pytest.mark.slow
def test_lasting_difference_warns_until_it_is_accepted_and_again_when_it_changes(
    agent: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = agent.pair

    def change(on_a: list[Entry], on_b: list[Entry]) -> None:
        install(pair, on_a, on_b)
        for gateway in pair.gateways:
            gateway.call("definitions")

    def expect(verdict: str, *alarms: str) -> None:
        pair.wait_until(lambda: all(observe(gateway) == (verdict, list(alarms)) for gateway in pair.gateways), 20)

    change([INDEX], [])
    pair.wait(6)
    assert observe(pair.a) == ("protected", [])
    monkeypatch.setattr(load("replication.definitions.manager"), "ALARM_DELAY_S", 1.0)
    expect("protected", "indexes_differ")
    change([INDEX, TAX], [OLD_TAX])
    expect("unprotected", "definitions_differ")
    assert "function add_tax(); index on room (code)" in pair.a.status()["verdict"]["cause"]
    pair.fail_over()
    pair.b.call("accept_definitions")
    expect("protected")
    change([INDEX, define(TAX["name"], "another rate")], [OLD_TAX])
    expect("unprotected", "definitions_differ")
    change([INDEX, TAX], [TAX])
    expect("protected")


@pytest.mark.slow
def test_join_is_refused_without_a_shared_table_and_warns_of_other_differences(lend: Lend) -> None:
    with lend(real_agent.create_cluster, has_database=True) as agent:
        pair = agent.pair
        table = define("table call", "CREATE TABLE public.call (id serial);", "table", "call")
        install(pair, [table, TAX], [OLD_TAX])
        ends = {kind: describe_end(kind, 2) for kind in ("sync", "backup")}
        arguments = {"address": describe_end("sync", 1)["address"].partition("/")[0], "ends": ends}
        with pytest.raises(ClusterError) as refusal:
            pair.b.call("join", code=pair.a.call("pairing_code")["code"], **arguments)
        assert table["sql"] in str(refusal.value.as_dict())
        install(pair, [table, TAX], [table, OLD_TAX])
        assert "function add_tax()" in str(pair.b.call("join", code=pair.a.call("pairing_code")["code"], **arguments))


@pytest.mark.parametrize(
    ("name", "german"),
    [
        ("default of charge.hours", "Standardwert von charge.hours"),
        ("rights on add_tax()", "Rechte an add_tax()"),
        ("trigger audit on room", "Trigger audit auf room"),
        ("unique index on room (code)", "eindeutiger Index auf room (code)"),
        ("CHECK (note ~~ 'a of %') of room", "CHECK (note ~~ 'a of %') von room"),
    ],
)
def test_names_of_definitions_are_translated(name: str, german: str) -> None:
    joined = join_names([Mismatch(name, "", None, None)] * 2)
    assert (joined, Translator("de").gettext(joined)) == (f"{name}; {name}", f"{german}; {german}")


@pytest.mark.slow
def test_page_names_a_difference_in_the_users_language(make_app: Any, agent: RealAgent) -> None:
    install(agent.pair, [TAX], [OLD_TAX])
    agent.call("definitions")
    assert "<code>Funktion add_tax()</code>" in make_app(HSMX_CLUSTER_LANGUAGE="de").test_client().get(PAGE).text


@pytest.mark.slow
@pytest.mark.parametrize("is_changed", [False, True], ids=["as accepted", "changed since"])
def test_join_warns_only_of_differences_that_these_gateways_have_not_accepted(
    agent: RealAgent, is_changed: bool
) -> None:
    a, b = agent.pair.gateways
    install(agent.pair, [TAX], [OLD_TAX])
    agent.call("accept_definitions")
    b.call("leave")
    if is_changed:
        install(agent.pair, [TAX], [])
    ends = {kind: describe_end(kind, 2) for kind in ("sync", "backup")}
    address = describe_end("sync", 1)["address"].partition("/")[0]
    joined = b.call("join", address=address, code=a.call("pairing_code")["code"], ends=ends)
    assert [each["key"] for each in joined["findings"]].count("definitions_differ") == is_changed
