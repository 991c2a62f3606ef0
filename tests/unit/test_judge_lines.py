"""The judge checks each line of a history against its own faults."""

from dataclasses import replace
from typing import Any

import pytest

from tests.tools.judge.harms import HARMLESS
from tests.tools.judge.lab import stage
from tests.tools.judge.lab.faults import FAULTS
from tests.tools.judge.lab.layouts import TABLE_LAYOUT
from tests.tools.judge.lab.signs import list_signs
from tests.tools.judge.lines import INVENTED, MISFILED, MISSING, SCATTERED, WRONG_LENGTH, judge_lines, read_lines
from tests.tools.judge.record import Blow, Line, Move, Quarantine, Record, Span
from tests.tools.judge.schedule import draw_episode

HIDDEN = "(another fault hides a fault)"


def blow(name: str, gateway: str, start: float, end: float, **more: float) -> Blow:
    kind = stage.SITES[0].kinds.get(name) or stage.TABLE_SITE.kinds[name]
    return Blow(name, kind.harm, None if kind.whole else gateway, start, end, kind.traits, kind.signs, **more)


def fault(key: str, at: float, seconds: float | None, gateway: str = "a", **more: Any) -> Line:
    return Line(at, "fault", key, gateway, seconds, **more)


def find(blows: list[Blow], lines: list[Line], **more: Any) -> list[str]:
    """Return the findings' names. Those counted apart are in brackets."""
    record = Record(blows=blows, lines={"a": lines}, **more)
    return [f"({each.name})" if each.apart else each.name for each in judge_lines(record)]


@pytest.mark.parametrize(
    ("lasted_s", "told_s", "names"),
    [
        (10, 7, []),
        (10, 13, []),
        (10, 6, [WRONG_LENGTH]),
        (10, 14, [WRONG_LENGTH]),
        (50, 60, []),
        (50, 61, [WRONG_LENGTH]),
        (20, 205, [WRONG_LENGTH]),
        (2, 6, [WRONG_LENGTH]),
        (10, None, [WRONG_LENGTH]),
    ],
)
def test_length_is_right_within_3_s_or_a_fifth(lasted_s: float, told_s: float | None, names: list[str]) -> None:
    assert find([blow("pull_lan", "a", 10, 10 + lasted_s)], [fault("carrier_lan0", 11, told_s)]) == names


def test_length_may_include_a_boot_or_not() -> None:
    cut = blow("power_cut", "a", 10, 30, repaired_in_s=8)
    assert [find([cut], [fault("peer", 11, seconds)]) for seconds in (8, 12, 20)] == [[WRONG_LENGTH], [], []]


def test_fault_of_over_5_s_needs_its_line() -> None:
    assert find([blow("pull_sync", "a", 10, 15)], []) == []
    assert find([blow("pull_sync", "a", 10, 16)], []) == [MISSING]
    assert find([blow("maintenance", "a", 10, 60), blow("tcp_tuned", "a", 10, 60)], []) == []


def test_each_history_is_judged() -> None:
    record = Record(blows=[blow("pull_sync", "a", 10, 20)], lines={"a": [fault("path_sync", 11, 10)], "b": []})
    assert [each.text[:7] for each in judge_lines(record)] == ["b lacks"]


def test_repeated_fault_has_a_line_for_each_time_or_one_that_counts_them() -> None:
    pulls = [blow("pull_sync", "a", at, at + 6) for at in (10, 31, 52)]
    first = fault("path_sync", 11, 6)
    assert find(pulls, [fault("path_sync", at, 6) for at in (11, 32, 53)]) == []
    assert find(pulls, [fault("path_sync", 11, 18, times=3)]) == []
    assert find(pulls, [first, fault("path_sync", 32, 12, times=2)]) == []
    assert find(pulls, [first, fault("path_sync", 32, 27)]) == [WRONG_LENGTH, MISSING]
    assert find(pulls, [first, fault("path_sync", 32, 27, times=2)]) == [WRONG_LENGTH]
    assert find(pulls, [first, fault("path_sync", 32, 12, times=3)]) == [WRONG_LENGTH]


def test_pause_within_the_judges_precision_need_not_end_a_line() -> None:
    pulls = [blow("pull_lan", "a", 10, 20), blow("pull_lan", "a", 21, 31)]
    assert find(pulls, [fault("carrier_lan0", 10, 21)]) == []
    assert find(pulls, [fault("carrier_lan0", 10, 10), fault("carrier_lan0", 21, 10)]) == []


@pytest.mark.parametrize(
    ("extra", "name"),
    [
        (fault("carrier_lan0", 12, 8), SCATTERED),
        (fault("path_service", 11, 10), INVENTED),
        (fault("degraded", 11, 2), INVENTED),
        (fault("carrier_lan0", 11, 10, "b"), INVENTED),
        (fault("carrier_lan1", 11, 10), INVENTED),
        (fault("carrier_lan0", 24, 1), INVENTED),
        (Line(22, "outage", "uplink_lan0", "a", 5), INVENTED),
        (Line(12, "split-brain", "", "a", 5), INVENTED),
        (Line(12, "failover", "", "b"), INVENTED),
    ],
)
def test_fault_explains_one_line_and_no_other(extra: Line, name: str) -> None:
    assert find([blow("pull_lan", "a", 10, 20)], [fault("carrier_lan0", 10, 10), extra]) == [name]


def test_outage_stands_for_the_fault_that_it_names_and_ends_with() -> None:
    pulls = [blow("pull_wan", gateway, 10, 28) for gateway in "ab"]
    assert find(pulls, [Line(10, "outage", "carrier_wan0", "a", 18)]) == []
    assert find(pulls, [Line(10, "outage", "carrier_wan0", "a", 6)]) == [MISSING, MISSING]


def test_failover_has_its_line_and_gives_only_reasons_that_the_judge_made() -> None:
    def judge(*texts: str) -> list[str]:
        lines = [Line(10.2, "failover", "", "b", text=text) for text in texts]
        return find([blow("pull_lan", "a", 10, 12)], lines, moves=[Move(10.3, "a", "b")])

    assert judge("gateway-a had a fault (no cable or carrier on lan0)") == []
    assert judge("gateway-a had a fault (no cable or carrier on lan0, database unavailable)") == [INVENTED]
    assert judge("gateway-a's heartbeats stopped and its lease expired") == [INVENTED]
    assert judge() == [MISSING]


@pytest.mark.parametrize(("back_at", "names"), [(10.9, []), (11.5, [INVENTED, INVENTED])])
def test_judge_may_miss_only_a_move_that_is_taken_back_at_once(back_at: float, names: list[str]) -> None:
    lines = [Line(10.2, "failover", "", "b"), Line(back_at, "failover", "", "a")]
    assert find([blow("pull_lan", "a", 10, 12)], lines) == names
    assert find([], lines) == [INVENTED, INVENTED]


def test_line_about_waiting_writes_needs_buyers_who_waited() -> None:
    line = fault("stale_wait", 11, 2)
    assert find([], [line], outages={"browse": [], "buy": [Span(11, 13)]}) == []
    assert find([], [line]) == [INVENTED]


@pytest.mark.parametrize(("gateway", "until", "names"), [("a", 40, []), ("a", 9, [MISFILED]), ("b", 40, [MISFILED])])
def test_maintenance_explains_only_its_own_time_and_gateway(gateway: str, until: float, names: list[str]) -> None:
    blows = [blow("maintenance", gateway, 0, until), blow("power_cut", "a", 10, 20)]
    assert find(blows, [fault("peer", 11, 10, is_planned=True)]) == names


def test_only_what_a_dead_gateway_hides_is_excused() -> None:
    cut, dead = blow("power_cut", "a", 10, 40), fault("peer", 11, 30)
    assert find([cut, blow("pull_lan", "a", 15, 30)], [dead]) == [HIDDEN]
    assert find([cut, blow("pull_sync", "b", 15, 30)], [dead]) == [HIDDEN]
    assert find([cut, blow("pull_lan", "b", 15, 30)], [dead]) == [MISSING]
    assert find([cut, blow("pull_lan", "a", 0, 30)], [dead]) == [MISSING]
    for seconds, names in ((None, []), (10, []), (30, []), (5, [WRONG_LENGTH]), (40, [WRONG_LENGTH])):
        assert find([cut, blow("pull_lan", "a", 0, 30)], [fault("carrier_lan0", 0, seconds), dead]) == names


def test_two_faults_may_part_the_gateways() -> None:
    links, unheard = blow("pull_links", "a", 10, 14), [fault("peer", 12, 3)]
    assert find([links, blow("hung_switch", "a", 11, 14)], unheard) == []
    assert find([links, blow("pull_lan", "a", 11, 14)], unheard) == [INVENTED]


def test_unwatched_fault_may_lack_its_line_but_has_no_other() -> None:
    closed = [blow("ssh_port_closed", "a", 10, 30)]
    assert find(closed, []) == find(closed, [fault("files_login", 20, 60)]) == ["(no gateway watches ssh_port_closed)"]
    assert find(closed, [fault("files_login", 12, 18), fault("files_failed_portal", 12, 18)]) == [SCATTERED]
    assert INVENTED in find(closed, [fault("path_sync", 12, 18)])


def test_overload_excuses_only_slowness_that_no_fault_explains() -> None:
    load = {"overloads": [Span(0, 99)]}
    slow = fault("degraded", 11, 2)
    assert find([], [slow], **load) == ["(an overloaded web app or database was slow)"]
    assert find([], [slow]) == [INVENTED]
    assert find([blow("pull_sync", "a", 10, 14)], [slow], **load) == [INVENTED]
    assert find([], [fault("path_sync", 11, 2)], **load) == [INVENTED]


def test_standstill_of_the_judge_excuses_a_stall() -> None:
    assert find([], [fault("stall", 11, None)], stalls=[Span(10, 11)]) == ["(the judge's machine stood still)"]
    assert find([], [fault("stall", 31, None)], stalls=[Span(10, 11)]) == [INVENTED]


def test_forming_the_pair_excuses_only_slowness() -> None:
    assert find([], [fault("data_late", -20, None)]) == ["(the machine was slow while the pair was formed)"]
    assert find([], [fault("joining", -20, 1)]) == [INVENTED]


def test_line_about_a_quarantine_needs_one() -> None:
    line = fault("quarantine_a", 11, 20)
    assert find([], [line], quarantines=[Quarantine(30, 1, set(), {"sale/1"})]) == []
    assert find([], [line]) == [INVENTED]


def test_lines_are_read_on_the_episodes_clock_and_name_the_gateway_that_they_blame() -> None:
    def read(kind: str, **more: Any) -> tuple[Any, ...]:
        incident = {"at": "1970-01-01T00:02:00+00:00", "node": "gateway-a", "text": "", "severity": "warning"}
        incident |= {"kind": kind, "failover": False, "outage": None, "maintenance": False, "lasted_s": 7, **more}
        return read_lines({"incidents": [incident]}, 100)[0][:-1]

    assert read("alarm_carrier_lan0", times=2) == (20, "fault", "carrier_lan0", "a", 7, 2, False)
    assert read("alarm_peer_carrier_lan0", severity="info") == (20, "fault", "carrier_lan0", "b", 7, 1, True)
    assert read("alarm_peer", maintenance=True) == (20, "fault", "peer", "b", 7, 1, True)
    assert read("passive", failover=True, severity="info") == (20, "failover", "", "b", None, 1, False)
    outage = {"cause": "database", "outage": {"ms": 9000, "began_at": 118}}
    assert read("guests_offline", **outage) == (18, "outage", "database", "a", 9, 1, False)


def test_each_kind_that_is_not_harmless_says_what_it_breaks() -> None:
    faults = [name for name, each in FAULTS.items() if each.kind.harm is not HARMLESS]
    assert [name for name in faults if list_signs(name, TABLE_LAYOUT) is None] == []


@pytest.mark.parametrize("number", range(1, 21))
def test_lab_episode_ends_a_maintenance_beside_a_dead_gateway_and_repeats_a_fault(number: int) -> None:
    episode = draw_episode(1, number, stage.SITES, stage.PACE)
    maintenance, cut, first, second = episode.steps[-1].faults
    assert (maintenance.kind, cut.kind, cut.target) == ("maintenance", "power_cut", "other")
    assert maintenance.at < cut.at < maintenance.end < cut.end < first.at
    assert (second.kind, second.target) == (first.kind, "same")
    assert min(first.lasts_s, second.lasts_s, second.at - first.end) > 5
    assert second.end - first.at < 120
    without = draw_episode(1, number, stage.SITES, replace(stage.PACE, tries_history=False))
    assert without.steps == episode.steps[:-1]
