"""The judge's operator without a pair: its audit of made-up sights, its drawing and its shrinking."""

import itertools
import random
from collections.abc import Sequence
from typing import Any
from unittest.mock import Mock

import pytest

from tests.tools.judge.operator.audit import Sight, accept, list_violations
from tests.tools.judge.operator.deeds import Operator
from tests.tools.judge.operator.hotel import GATEWAYS, File, Hotel, Month, Release, Table, number_rows, open_hotel
from tests.tools.judge.operator.play import Outcome, shrink
from tests.tools.judge.operator.steps import KINDS, draw, is_possible, split

NAME = "license_plate"
DUE = {NAME: {"1a"}}
ASKED = frozenset([NAME])


def build_hotel(how: str, **table: Any) -> Hotel:
    return Hotel(Release(1, frozenset(), {}).declare(NAME, how), {NAME: Table({"1a"}, **table)})


def see(served: str, spare: str, is_protected: bool = True, **more: Any) -> Sight:
    return Sight({NAME: set(served.split())}, {NAME: set(spare.split())}, is_protected, **more)


@pytest.mark.parametrize(
    ("hotel", "sight", "expected"),
    [
        (build_hotel("shared"), see("1a", "1a"), []),
        (build_hotel("shared"), see("1a unconfirmed", "1a"), []),
        (build_hotel("local"), see("", ""), ["rows lost"]),
        (build_hotel("shared", may_be_set_aside={"1a"}), see("", ""), ["rows lost"]),
        (build_hotel("shared"), see("", "", set_aside={"1a"}), ["rows set aside"]),
        (build_hotel("shared", may_be_set_aside={"1a"}), see("", "", set_aside={"1a"}), []),
        (build_hotel("shared"), see("", "1a"), ["rows not served", "spare differs"]),
        (build_hotel("shared"), see("", "1a", False, disputed=ASKED), []),
        (build_hotel("shared", is_copied=True), see("1a", "", False, disputed=ASKED), ["needless question"]),
        (build_hotel("shared", deleted={"2a"}), see("1a 2a", "1a 2a"), ["deleted rows served"]),
        (build_hotel("shared", was_local=True), see("1a", ""), ["spare differs"]),
        (build_hotel("model"), see("1a", ""), ["spare differs"]),
        (build_hotel("model"), see("1a", "", False, undecided=ASKED), []),
        (build_hotel("model"), see("1a", "", undecided=ASKED), ["wrongly protected"]),
        (build_hotel("model", was_local=True), see("", "1a"), []),
        (build_hotel("nothing", is_kept_local=True), see("", "1a"), []),
        (build_hotel("local"), see("", "1a"), []),
        (build_hotel("shared"), see("1a", "1a", False), ["needlessly unprotected"]),
        (build_hotel("shared"), see("1a", "1a", obstacles=["behind"]), ["not whole"]),
    ],
)
def test_audit_excuses_only_what_the_manual_does(hotel: Hotel, sight: Sight, expected: list[str]) -> None:
    assert [each.name for each in list_violations(hotel, DUE, sight)] == expected


def judge(hotel: Hotel, sight: Sight) -> list[str]:
    return [each.name for each in list_violations(hotel, {name: t.due for name, t in hotel.tables.items()}, sight)]


def test_audit_counts_equal_rows() -> None:
    hotel = build_hotel("shared")
    hotel.tables[NAME].due = both = number_rows(["1a", "1a"])
    assert judge(hotel, Sight({NAME: both}, {NAME: both}, True)) == []
    assert judge(hotel, Sight({NAME: both}, {NAME: number_rows(["1a"])}, True)) == ["spare differs"]


@pytest.mark.parametrize(
    ("kind", "is_accepted", "may_be_protected"),
    [
        ("function", False, False),
        ("function", True, True),
        *((kind, True, False) for kind in ("column", "enum", "check")),
    ],
)
def test_only_a_harmless_hotfix_can_be_accepted(kind: str, is_accepted: bool, may_be_protected: bool) -> None:
    hotel = build_hotel("shared")
    hotel.hotfixes[kind]["a"], hotel.is_accepted = 1, is_accepted
    assert judge(hotel, see("1a", "1a")) == ["wrongly protected"] * (not may_be_protected)
    assert judge(hotel, see("1a", "1a", False)) == ["needlessly unprotected"] * may_be_protected


@pytest.mark.parametrize(
    ("holders", "is_protected", "alarms", "expected"),
    [
        ("a", False, "door_c waits", []),
        ("a", True, "door_c waits", ["wrongly protected"]),
        ("a", False, "", ["table not named"]),
        ("b", True, "", []),
        ("b", False, "", []),
        ("ab", False, "door_c waits", ["spare differs", "needlessly unprotected"]),
    ],
)
def test_table_under_the_pattern_waits_only_while_a_gateway_lacks_it(
    holders: str, is_protected: bool, alarms: str, expected: list[str]
) -> None:
    hotel = Hotel(Release(1, frozenset(), {}), {"door_c": Table({"1a"})})
    hotel.months["door_c"] = Month("door_log", 1, "new", frozenset(holders))
    served, spare = ({"door_c": {"1a"} if holders[0] == gateway else set()} for gateway in "ab")
    assert judge(hotel, Sight(served, spare, is_protected, alarms=alarms)) == expected


@pytest.mark.parametrize("found", [{}, {"door_a": ""}, {"door_b": "door_log"}, {"door_a": "door_log", "door_b": ""}])
def test_both_gateways_must_have_the_same_partitions(found: dict[str, str]) -> None:
    hotel = build_hotel("shared")
    hotel.months["door_a"] = Month("door_log", 1)
    months = {gateway: {"door_a": "door_log"} for gateway in GATEWAYS}
    assert judge(hotel, see("1a", "1a", months=months)) == []
    assert judge(hotel, see("1a", "1a", months=months | {"b": found})) == ["partitions differ"]


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        ({"a.jpg": File("new", False)}, []),
        ({"a.jpg": File("new", True)}, ["wrong readers"]),
        ({"a.jpg": File("old", False)}, ["files differ"]),
        ({"b.jpg": File("new", False)}, ["files differ"] * 2),
    ],
)
def test_each_gateway_has_each_file_for_its_readers(found: dict[str, File], expected: list[str]) -> None:
    hotel = build_hotel("shared")
    hotel.files["a.jpg"] = File("new", False)
    assert judge(hotel, see("1a", "1a", files={"a": hotel.files, "b": found})) == expected


def test_detached_month_must_stay_local() -> None:
    hotel = build_hotel("shared")
    hotel.months["door_a"] = Month("door_log", 1, "detached")
    assert judge(hotel, see("1a", "1a", published=frozenset(["door_a"]))) == ["detached month shared"]


def test_dropped_month_stays_only_where_a_step_has_archived_it() -> None:
    hotel, sight = build_hotel("shared"), see("1a", "1a", set_aside={"2a"})
    hotel.expired = {"2a"}
    assert judge(hotel, sight) == ["dropped month kept"]
    hotel.may_be_archived = {"2a"}
    assert judge(hotel, sight) == []


def test_table_that_was_shared_once_is_no_longer_local_since_forming() -> None:
    hotel = build_hotel("shared", was_local=True)
    accept(hotel, DUE, see("1a", "1a", published=ASKED))
    hotel.release = hotel.release.declare(NAME, "model")
    hotel.note_declarations()
    assert [each.name for each in list_violations(hotel, DUE, see("1a", ""))] == ["spare differs"]


def test_drawn_steps_are_possible_and_repeatable_and_lack_the_kinds_left_out() -> None:
    operator = Operator(Mock(), open_hotel(), Mock(), 0, print)
    first, second = (list(itertools.islice(draw(operator, random.Random(1), ["reboot"]), 200)) for _ in range(2))
    assert first == second
    assert all(is_possible(operator, step) for step in first)
    assert "reboot" not in {words[0] for step in first for words in split(step)}
    assert not is_possible(operator, "restore")
    assert all(callable(getattr(operator, kind)) for kind in KINDS)


def test_shrinking_keeps_only_what_the_same_violation_needs() -> None:
    def replay(steps: Sequence[str]) -> Outcome:
        kinds = [split(step)[0][0] for step in steps]
        return Outcome(list(steps), "" if "share" not in kinds else "rows lost" if "drop" in kinds else "not whole")

    steps = ["fill", "share+reboot", *["fill"] * 9, "drop", "fill", "form_again"]
    assert shrink(replay(steps), replay).steps == ["share", "drop", "form_again"]
