"""The judge without a pair: its verdicts on made-up records, its schedule and its results file."""

from dataclasses import replace
from pathlib import Path

import pytest

from tests.tools.judge import harms
from tests.tools.judge.books import tally
from tests.tools.judge.control import compare_with_control, measure
from tests.tools.judge.harms import Harm, Trait
from tests.tools.judge.headlines import Served, Sight, list_wrong_headlines
from tests.tools.judge.lab import stage as lab
from tests.tools.judge.record import Absence, Blow, Move, Quarantine, Record, Span, Write
from tests.tools.judge.report import format_table
from tests.tools.judge.run import Result, play_episodes, read_results, summarise
from tests.tools.judge.schedule import SCENARIOS, draw_episode
from tests.tools.judge.simulated import stage as simulated
from tests.tools.judge.table import EVENTS, STATES, list_cells
from tests.tools.judge.verdict import judge


def blow(harm: Harm, gateway: str | None, start: float, end: float, traits: Trait = Trait.NONE) -> Blow:
    return Blow("fault", harm, gateway, start, end, traits)


def find(
    blows: list[Blow], browse: tuple[float, float] | None = None, moves: tuple[float, ...] = (), **more: object
) -> list[str]:
    """Return the findings' names. Those counted apart are in brackets. The role begins on gateway a."""
    record = Record(blows=blows, **more)
    record.outages["browse"] += [Span(*browse)] if browse else []
    record.moves = [Move(at, "ab"[number % 2], "ba"[number % 2]) for number, at in enumerate(moves)]
    return [f"({each.name})" if each.apart else each.name for each in judge(record)]


@pytest.mark.parametrize(("harm", "limit_s"), [(harms.FACT, 2), (harms.DEATH, 5), (harms.SILENT, 30)])
def test_outage_beyond_the_limit_of_its_fault_is_a_violation(harm: Harm, limit_s: float) -> None:
    blows = [blow(harm, "a", 10, 100)]
    assert find(blows, (10, 10 + limit_s)) == []
    assert find(blows, (10, 10.1 + limit_s)) == ["offline"]
    assert find(blows, (10, 10.1 + limit_s), own_s=15) == []


def test_outage_counts_only_while_one_gateway_could_serve() -> None:
    blows = [blow(harms.FACT, "b", 0, 50), blow(harms.FACT, "a", 10, 100)]
    assert find(blows, (10, 52)) == []
    assert find(blows, (10, 53)) == ["offline"]


def test_booting_gateway_gets_its_own_time() -> None:
    blows = [blow(harms.DEATH, "b", 0, 50), blow(harms.FACT, "a", 10, 100)]
    assert find(blows, (10, 50 + harms.BOOT_S)) == []
    assert find(blows, (10, 80)) == ["offline"]


def test_second_fact_gets_no_more_time_than_the_first() -> None:
    blows = [blow(harms.FACT, "a", 0, 5), blow(harms.FACT, "b", 10, 100)]
    assert find(blows, (10, 65), moves=(0.1, 65)) == ["offline"]


def test_fact_is_not_excused_by_an_earlier_trial() -> None:
    blows = [blow(harms.SILENT, "a", 0, 20), blow(harms.FACT, "b", 30, 100)]
    assert find(blows, (30, 100), moves=(8,)) == ["offline"]


def test_gateway_with_a_dead_database_can_still_forward() -> None:
    assert find([blow(harms.DEAD_DATABASE, "b", 0, 50), blow(harms.FACT, "a", 10, 100)], (10, 20)) == ["offline"]


def test_invisible_fault_is_named_and_counted_apart() -> None:
    assert find([blow(harms.INVISIBLE, "a", 0, 50)], (0, 50)) == ["(no rule sees fault)"]
    assert find([blow(harms.INVISIBLE, "a", 0, 50)], (0, 90)) == ["offline"]


def test_fault_of_one_network_is_excused_only_behind_a_portal() -> None:
    excused = {site.name for site in lab.SITES if not site.kinds["rule_by_mark"].harm.visible}
    assert excused == {"sample", "default_drop"}


def test_standstill_of_the_judge_excuses_only_its_own_time() -> None:
    blows = [blow(harms.SILENT, "a", 0, 50)]
    assert find(blows, (0, 31), stalls=[Span(20, 22)]) == ["(the judge's machine stood still)"]
    assert find(blows, (0, 33), stalls=[Span(20, 22)]) == ["offline"]


def test_neither_a_trial_nor_a_return_excuses_a_later_outage() -> None:
    first = blow(harms.SILENT, None, 0, 20)
    assert find([first, blow(harms.SILENT, "b", 50, 90)], (50, 90), moves=(8,)) == ["offline"]
    assert find([first, blow(harms.SILENT, "a", 50, 90)], (50, 90), moves=(8, 16)) == ["offline"]


@pytest.mark.parametrize(
    ("harm", "traits", "offline_s", "expected"),
    [
        (harms.SILENT, Trait.NONE, 40, "(maintenance does not yield to traffic)"),
        (harms.SILENT, Trait.NONE, 80, "offline"),
        (harms.FACT, Trait.ONE_NETWORK, 40, "(maintenance does not yield to a partial fault)"),
        (harms.FACT, Trait.NONE, 3, "offline"),
        (harms.DEATH, Trait.NONE, 6.5, "(maintenance yields late to a death)"),
        (harms.DEATH, Trait.NONE, 7.5, "offline"),
    ],
)
def test_maintenance_must_yield_to_what_surely_cuts_all_guests_off(
    harm: Harm, traits: Trait, offline_s: float, expected: str
) -> None:
    blows = [blow(harms.REQUEST, "b", 0, 50, Trait.MAINTENANCE), blow(harm, "a", 10, 100, traits)]
    assert find(blows, (10, 10 + offline_s)) == [expected]


@pytest.mark.parametrize(
    "fault",
    [
        blow(harms.MISLEADING, "a", 0, 99),
        blow(harms.NUISANCE, None, 0, 99),
        blow(harms.FACT, "b", 0, 99),
        blow(harms.FACT, "a", 0, 5),
    ],
    ids=["harmless", "nuisance", "on the passive gateway", "repaired long ago"],
)
def test_move_without_a_fault_of_the_active_gateway_is_a_violation(fault: Blow) -> None:
    assert find([fault], moves=(50,)) == ["moved for nothing"]


def test_gateway_that_returns_with_the_newest_data_may_get_the_role() -> None:
    blows = [blow(harms.DEATH, "b", 10, 48)]
    assert find(blows, moves=(50,), writes=[Write("1", "b", 9), Write("menu", "a", 30, "file")]) == []
    assert find(blows, moves=(50,), writes=[Write("1", "b", 9), Write("2", "a", 30)]) == ["moved for nothing"]


def test_third_move_for_one_fault_is_a_swing() -> None:
    blows = [blow(harms.IMPAIRMENT, None, 0, 600)]
    assert find(blows, moves=(10, 20)) == []
    assert find(blows, moves=(10, 20, 500, 510)) == ["swings"]


def test_absent_write_is_a_violation_even_if_both_gateways_accepted_writes() -> None:
    sale = Write("1", "a", 10)
    both = [Write("0", "b", 5), sale, Write("2", "b", 20)]
    assert find([], writes=both, absences=[Absence(sale, 30, True)]) == ["sale out of service"]
    assert find([], writes=both, absences=[Absence(sale, 15, True)]) == ["needless quarantine"]
    assert find([], writes=both, absences=[Absence(sale, 30, False)]) == ["write lost"]


LAG = blow(harms.NUISANCE, None, 0, 900, Trait.HOLDS_COPY)
LOSS = ["sale out of service", "number given twice"]
OUTLASTED = ["(a fault outlasted the wait)"]


@pytest.mark.parametrize(
    ("blows", "overruled_at", "expected"),
    [
        ([blow(harms.DEATH, "a", 10, 800)], 60, LOSS),
        ([blow(harms.DEATH, "a", 10, 800)], 70, OUTLASTED),
        ([blow(harms.DEATH, "a", 10, 20)], 70, LOSS),
        ([blow(harms.DEAD_DATABASE, "a", 10, 800)], 70, OUTLASTED),
        ([blow(harms.DEATH, "a", 10, 800, Trait.CLEAN_STOP)], 600, LOSS),
        ([blow(harms.DEATH, "a", 10, 800, Trait.CLEAN_STOP)], 610, OUTLASTED),
        ([blow(harms.FACT, "a", 10, 800)], 700, LOSS),
        ([blow(harms.FACT, "b", 0, 110, Trait.CUTS_OFF), blow(harms.DEATH, "a", 100, 800)], 111, LOSS),
        ([blow(harms.FACT, "b", 0, 110, Trait.CUTS_OFF), blow(harms.DEATH, "a", 100, 800)], 170, OUTLASTED),
        ([blow(harms.NUISANCE, "b", 0, 900, Trait.NO_COPY), blow(harms.DEATH, "a", 10, 800)], 700, LOSS),
        ([blow(harms.IMPAIRMENT, None, 5, 20, Trait.SPLITS)], 11, ["(a split without any link)"]),
    ],
)
def test_sale_may_be_in_quarantine_only_after_the_wait_or_a_split(
    blows: list[Blow], overruled_at: float, expected: list[str]
) -> None:
    writes = [Write("1", "a", 9, numbers=("invoice-1",)), Write("2", "b", overruled_at, numbers=("invoice-1",))]
    assert find([LAG, *blows], writes=writes, absences=[Absence(writes[0], 950, True)]) == expected


def test_split_excuses_nothing_in_a_later_step() -> None:
    writes = [Write("1", "a", 50), Write("2", "b", 51)]
    split = blow(harms.IMPAIRMENT, None, 5, 20, Trait.SPLITS)
    assert find([split], writes=writes, audits=[30, 60], absences=[Absence(writes[0], 60, True)]) == LOSS[:1]


@pytest.mark.parametrize(
    ("in_service", "lacking", "expected"),
    [
        ({"1"}, set(), "needless quarantine"),
        ({"1"}, {"2"}, "needless quarantine"),
        (set(), set(), "needless quarantine"),
        (set(), {"2"}, "(an unconfirmed write is in quarantine)"),
    ],
)
def test_quarantine_may_hold_only_what_the_active_gateway_lacks(
    in_service: set[str], lacking: set[str], expected: str
) -> None:
    assert find([], writes=[Write("1", "a", 5)], quarantines=[Quarantine(30, 4, in_service, lacking)]) == [expected]


@pytest.mark.parametrize(
    ("saved_at", "blows", "expected"),
    [
        (19, [], "(a file was not copied yet)"),
        (10, [], "file out of service"),
        (19, [blow(harms.NUISANCE, None, 0, 30, Trait.CUTS_LINKS)], "file out of service"),
    ],
)
def test_failover_may_outrun_a_file_but_a_fetch_must_bring_it(
    saved_at: float, blows: list[Blow], expected: str
) -> None:
    writes = [Write("menu", "a", saved_at, "file"), Write("1", "b", 35)]
    blows = [*blows, blow(harms.FACT, "a", 20, 40)]
    assert find(blows, moves=(20,), writes=writes, absences=[Absence(writes[0], 50, True)]) == [expected]


def test_summary_counts_the_books_outside_and_within_the_exceptions() -> None:
    sales = [(10, "a", "1"), (11, "b", "1"), (40, "a", "2"), (41, "a", "3"), (42, "b", "2"), (43, "b", "3")]
    writes = [Write(str(at), gateway, at, numbers=(number,)) for at, gateway, number in sales]
    record = Record(
        blows=[blow(harms.IMPAIRMENT, None, 5, 20, Trait.SPLITS)],
        writes=writes,
        audits=[30, 60, 90],
        absences=[Absence(writes[0], 30, True), Absence(writes[2], 60, True), Absence(writes[3], 60, False)],
        quarantines=[Quarantine(30, 4, set(), {"10"}), Quarantine(90, 4, {"43"}, set())],
    )
    assert summarise([fake_result(1) | {"books": tally(record)}]).splitlines()[2:5] == [
        "       2  sales out of service (1 within them)",
        "       2  numbers given twice (1 within them)",
        "       1  needless quarantines",
    ]


def test_standby_that_was_cut_off_waits_only_while_its_peer_is_away() -> None:
    cut_off = blow(harms.FACT, "b", 0, 20, Trait.CUTS_OFF)
    pause = {"browse": [], "buy": [Span(20, 70)]}
    assert find([cut_off, blow(harms.DEATH, "a", 10, 800)], outages=pause) == [
        "(writes wait for a gateway that may know more)"
    ]
    assert find([cut_off], outages=pause) == ["offline"]


@pytest.mark.parametrize(("harm", "expected"), [(harms.IMPAIRMENT, ["moved for nothing"]), (harms.FACT, [])])
def test_only_a_fault_that_guests_feel_may_move_the_role_to_a_dead_app(harm: Harm, expected: list[str]) -> None:
    assert find([blow(harms.DEAD_APP, "b", 0, 99), blow(harm, "a", 50, 99)], moves=(50,)) == expected


def test_repairs_after_a_wait_come_in_either_order_and_also_at_a_sale() -> None:
    episodes = [
        draw_episode(1, number, lab.SITES, replace(lab.PACE, waits=1.0, tries_history=False)) for number in range(1, 60)
    ]
    repairs = [step.faults for episode in episodes for step in episode.steps]
    assert len({(first.target, last.ends_at_sale) for first, last in repairs}) == 4
    assert {round(last.end - first.end) for first, last in repairs if not last.ends_at_sale} == set(range(11))


@pytest.mark.parametrize("scenario", ["ordinary_day", "ordinary_night"])
def test_no_ordinary_event_excuses_a_failover(scenario: str) -> None:
    kinds = [lab.SEASON_SITE.kinds[fault.kind] for step in SCENARIOS[scenario] for fault in step.faults]
    assert find([blow(kind.harm, None, 0, 99) for kind in kinds], moves=(50,)) == ["moved for nothing"]


def test_only_writes_may_wait_and_only_on_a_gateway_that_is_behind() -> None:
    def pause(blows: list[Blow], until: float) -> list[str]:
        return find(blows, outages={"browse": [], "buy": [Span(10, until)]})

    death = blow(harms.DEATH, "a", 10, 800)
    assert pause([LAG, death], 70) == ["(writes wait on a gateway that is behind)"]
    assert pause([LAG, death], 200) == ["offline"]
    assert pause([death], 70) == ["offline"]
    assert pause([LAG, blow(harms.FACT, "a", 10, 13)], 70) == ["offline"]
    assert find([LAG, death], (10, 70)) == ["offline"]


def test_pause_beyond_the_repair_is_worse_than_one_gateway_and_is_named_as_grown() -> None:
    event = blow(harms.FACT, "a", 10, 20)
    old, new = (Record(blows=[event], event=event, outages={"browse": [], "buy": [Span(10, end)]}) for end in (21, 30))
    assert not list(compare_with_control(old))
    assert [each.name for each in compare_with_control(new)] == ["worse than one gateway"]
    results = [[{"episode": 1, "cell": "cell", "findings": [], "figures": measure(each)}] for each in (new, old)]
    assert format_table(*results).endswith("\n- cell: pause of sales, s: 11.0 -> 20.0")


def test_lab_has_every_cell_and_the_simulator_lacks_only_what_the_cores_do_not_decide() -> None:
    in_lab, in_simulator = (
        {episode.cell for episode in list_cells(1, stage.TABLE_SITE, stage.PACE)} for stage in (lab, simulated)
    )
    assert in_lab >= {f"{state}/{event}/active" for state in STATES for event in EVENTS}
    lacking = {cell.split("/")[0] for cell in in_lab - in_simulator if "dead_wan_port" not in cell}
    assert {cell.split("/")[1] for cell in in_simulator - in_lab} == {"answers_dropped"}
    assert lacking == {"unused_port_unplugged", "names_at_gateway", "names_outside", "udp_only", "dead_server"}


def test_critical_alarm_of_a_healthy_site_is_a_violation() -> None:
    assert find([], alarms={"a: peer": 3.0}) == ["false alarm"]


@pytest.mark.slow
def test_seed_decides_the_episodes_and_they_cover_every_kind_and_site() -> None:
    def draw(seed: int) -> list:
        return [draw_episode(seed, number, simulated.SITES, simulated.PACE) for number in range(1, 301)]

    episodes = draw(1)
    assert episodes == draw(1) != draw(2)
    for site in simulated.SITES:
        steps = [step for episode in episodes if episode.site is site for step in episode.steps]
        assert {fault.kind for step in steps for fault in step.faults} == site.kinds.keys()


def fake_result(number: int) -> Result:
    findings = [{"name": "offline", "text": "", "apart": False}] * (number == 2)
    lists = {"findings": findings, "worst_s": {"browse, fact": number}, "faults": ["pull_lan on a"], "moves": []}
    return {"seed": 1, "episode": number, "site": "router", "seconds": 1800.0, **lists}


def fail(number: int) -> Result:
    raise AssertionError(f"episode {number} is played again")


def test_interrupted_run_goes_on_with_the_missing_episodes(tmp_path: Path) -> None:
    path = tmp_path / "results.jsonl"
    assert len(list(play_episodes(fake_result, range(1, 9), 1.0, 1, path))) == 2
    path.write_text(path.read_text() + '{"seed": 1, "epis')
    assert len(list(play_episodes(fail, range(1, 9), 1.0, 1, path))) == 2
    results = list(play_episodes(fake_result, range(1, 9), 1.5, 1, path))
    assert read_results(path) == results
    assert "1.50 hours" in summarise(results)
    assert "violations: 1\n       1  offline" in summarise(results)


@pytest.mark.parametrize(
    ("served", "harm", "holder_says", "other_says", "expected"),
    [
        ("all", None, "protected", "protected", []),
        ("all", None, "protected", "unknown", ["wrong headline"]),
        ("all", harms.FACT, "protected", "unprotected", ["wrong headline"]),
        ("all", harms.SILENT, "offline", "unknown", ["wrong headline"]),
        ("none", harms.SILENT, "offline", "unknown", []),
        ("none", harms.SILENT, "unknown", "partly_offline", ["wrong headline"] * 2),
        ("some", harms.INVISIBLE, "partly_offline", "protected", ["no headline shows fault"]),
        (None, harms.HARMLESS, "protected", "protected", []),
        (None, harms.HARMLESS, "unknown", "unknown", ["wrong headline"] * 2),
        (None, harms.SILENT, "offline", "protected", ["wrong headline"]),
        (None, harms.FACT, "offline", "protected", ["wrong headline"]),
    ],
)
def test_headline_must_say_what_guests_get(
    served: Served, harm: Harm | None, holder_says: str, other_says: str, expected: list[str]
) -> None:
    sight = Sight(served, {"a": holder_says, "b": other_says}, formerly_served=3)
    faults = [blow(harm, "b", 0, 100)] if harm else []
    assert [finding.name for finding in list_wrong_headlines(sight, faults, "a", 30)] == expected


@pytest.mark.parametrize(
    ("traits", "formerly_served", "state", "reason", "expected"),
    [
        (Trait.SILENCES, 3, "unknown", "", []),
        (Trait.SILENCES, 3, "unprotected", "", ["wrong headline"]),
        (Trait.UPSTREAM, 1, "unknown", "", []),
        (Trait.UPSTREAM, 3, "unknown", "", ["wrong headline"]),
        (Trait.UPSTREAM, 3, "offline", "Ask the provider.", []),
        (Trait.UPSTREAM, 3, "offline", "Check the cable.", ["provider not named"]),
    ],
)
def test_headline_of_an_outage_says_what_could_be_seen(
    traits: Trait, formerly_served: int, state: str, reason: str, expected: list[str]
) -> None:
    sight = Sight("none", {"a": state}, reasons={"a": reason}, formerly_served=formerly_served)
    faults = [blow(harms.SILENT, None, 0, 100, traits)]
    assert [finding.name for finding in list_wrong_headlines(sight, faults, "a", 30)] == expected
