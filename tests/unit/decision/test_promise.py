"""The generated guarantee pages match the decision code, and list every combination of inputs once."""

import ast
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.decision import tables
from flask_hsmx_cluster.core.decision.bounds import Fault, Site, bound
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Timing
from flask_hsmx_cluster.status import guarantees as words
from tests.tools.guarantees.__main__ import GENERATED
from tests.tools.guarantees.questions import TABLES
from tests.tools.guarantees.tables import Column, Table

AGAIN = "run `python -m tests.tools.guarantees`"
#: The methods by which the decision core claims and releases the role.
MOVES = ("claim", "step_down")


@pytest.mark.slow
@pytest.mark.parametrize("path", GENERATED, ids=lambda path: path.name)
def test_generated_guarantees_documentation_is_up_to_date(path: Path) -> None:
    assert path.read_text() == GENERATED[path](), AGAIN


@pytest.mark.slow
@pytest.mark.parametrize("table", TABLES, ids=lambda table: table.title)
def test_each_input_combination_is_in_exactly_one_table_row(table: Table) -> None:
    rows = table.rows()
    for case in table.cases():
        fitting = [row for row in rows if row.fits(case)]
        assert len(fitting) == 1, case
        assert fitting[0].outcome == table.by_case[case], case


@pytest.mark.slow
def test_every_claim_and_step_down_is_covered_by_a_table(monkeypatch: pytest.MonkeyPatch) -> None:
    """The tables must reach every call that claims or releases the role, or they would omit behaviour."""
    places = {
        (file.name, node.lineno)
        for file in Path(tables.__file__).parent.glob("*.py")
        for node in ast.walk(ast.parse(file.read_text()))
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr in MOVES
    }
    reached = set()

    def watched(move: Callable[..., None]) -> Callable[..., None]:
        def call(*arguments: Any, **named: Any) -> None:
            caller = sys._getframe(1)
            reached.add((Path(caller.f_code.co_filename).name, caller.f_lineno))
            move(*arguments, **named)

        return call

    for name in MOVES:
        monkeypatch.setattr(Core, name, watched(getattr(Core, name)))
    for table in TABLES:
        assert replace(table).by_case  # evaluate a fresh copy of the table, without cached results
    assert len(places) > 15, places - reached
    assert places <= reached, places - reached


def test_decision_table_with_an_unreachable_or_undeclared_outcome_is_an_error() -> None:
    columns = (Column("number", {"one": (1,), "two": (2,)}),)
    for declared in (("1", "2", "3"), ("1",)):
        with pytest.raises(ValueError, match="declared"):
            Table("Number", "", columns, str, declared).rows()
    assert len(Table("Number", "", columns, str, ("1", "2")).rows()) == 2


def test_decision_table_label_covering_states_with_different_outcomes_is_an_error() -> None:
    columns = (Column("number", {"small": (1, 2), "large": (10,)}),)
    table = Table("Parity", "", columns, lambda number: str(number % 2), ("0", "1"))
    with pytest.raises(ValueError, match="small"):
        table.rows()


def test_cases_with_the_same_outcome_share_a_decision_table_row() -> None:
    yes_no = {"yes": (True,), "no": (False,)}
    columns = tuple(Column(name, yes_no) for name in "abc")
    table = Table("And", "", columns, lambda a, b, c: str(a and b), ("True", "False"))
    assert table.to_markdown().splitlines() == [
        "| a | b | it |",
        "|---|---|---|",
        "| yes | yes | True |",
        "| yes | no | False |",
        "| no | – | False |",
    ]


def test_each_fault_has_a_worst_case_time_and_a_description() -> None:
    assert set(Fault) == {Fault(guarantee.fault) for guarantee in words.list_guarantees(Site(Timing()))}
    assert all(bound(fault, Site(Timing())).fault is fault for fault in Fault)


def test_slower_heartbeats_and_a_shared_database_never_shorten_a_worst_case_time() -> None:
    for fault in Fault:
        quick = bound(fault, Site(Timing()))
        slow = bound(fault, Site(Timing(interval_s=1.0, lease_s=4.0)))
        shared = bound(fault, Site(Timing(), data=True, services=True))
        assert quick.none_s <= slow.none_s
        assert quick.two_s <= slow.two_s
        assert quick.none_s <= shared.none_s
        assert quick.two_s <= shared.two_s


def test_displayed_times_are_rounded_up() -> None:
    assert [words.format_worst_case_duration(s) for s in (0.0, 0.2, 0.2001, 0.999, 1.0, 2.01, float("inf"))] == [
        "none",
        "0.20 s",
        "0.21 s",
        "1.00 s",
        "1.0 s",
        "2.1 s",
        "until the fault ends",
    ]
