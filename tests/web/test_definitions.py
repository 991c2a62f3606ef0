"""The warning about definitions that differ, their page and their commands, with a simulated pair."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from click.testing import Result

from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.replication.definitions.comparison import make_digest
from flask_hsmx_cluster.replication.definitions.worker_api import Definition
from flask_hsmx_cluster.testing import Gateway, SimulatedPair
from flask_hsmx_cluster.testing.machine.loader import load
from flask_hsmx_cluster.testing.site import describe_end

from . import real_agent
from .conftest import PREFIX, Lend
from .real_agent import RealAgent

PAGE = f"{PREFIX}/coverage"


def define(name: str, sql: str, kind: Any = "other", table: str = "") -> Definition:
    digest = make_digest(sql)
    return Definition(kind=kind, name=name, table=table, sql=sql, digest=digest, portable=digest)


TAX = define("function add_tax()", "CREATE FUNCTION add_tax() ... net < 109")
OLD_TAX = define("function add_tax()", "CREATE FUNCTION add_tax() ... net < 106")


@pytest.fixture
def agent(lend: Lend) -> Iterator[RealAgent]:
    with lend(real_agent.form_pair, has_database=True) as lent:
        yield lent


def install(pair: SimulatedPair, on_a: list[Definition], on_b: list[Definition]) -> None:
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
        assert f"-- function add_tax(), on gateway-a\n{TAX['sql']}\n" in output and OLD_TAX["sql"] in output
    page = client.get(PAGE).text
    assert "net &lt; 109" in page and "net &lt; 106" in page
    client.post(f"{PAGE}/accept", data={"digest": make_digest("what another page has shown")})
    reply = agent.call("definitions")
    assert reply["open"] == 1
    client.post(f"{PAGE}/accept", data={"digest": reply["digest"]})
    assert "(accepted)" in run("definitions").output
    assert "add_tax" not in run("verify").output


@pytest.mark.slow
def test_lasting_difference_warns_until_it_is_accepted_and_again_when_it_changes(
    agent: RealAgent, monkeypatch: pytest.MonkeyPatch
) -> None:
    pair = agent.pair

    def change(on_a: list[Definition], on_b: list[Definition]) -> None:
        install(pair, on_a, on_b)
        for gateway in pair.gateways:
            gateway.call("definitions")

    def expect(verdict: str, *alarms: str) -> None:
        pair.wait_until(lambda: all(observe(gateway) == (verdict, list(alarms)) for gateway in pair.gateways), 20)

    index = define("index on room (code)", "CREATE INDEX ...", "index")
    change([index], [])
    pair.wait(6)
    assert observe(pair.a) == ("protected", [])
    monkeypatch.setattr(load("replication.definitions.manager"), "ALARM_DELAY_S", 1.0)
    expect("protected", "indexes_differ")
    change([index, TAX], [OLD_TAX])
    expect("unprotected", "definitions_differ")
    assert "function add_tax(); index on room (code)" in pair.a.status()["verdict"]["cause"]
    pair.fail_over()
    pair.b.call("accept_definitions")
    expect("protected")
    change([index, define(TAX["name"], "another rate")], [OLD_TAX])
    expect("unprotected", "definitions_differ")
    change([index, TAX], [TAX])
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
