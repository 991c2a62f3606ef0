"""Chaos without a lab: the same seed gives the same faults, a broken record is reported as broken, and it is drawn."""

from __future__ import annotations

import itertools
import math
import xml.etree.ElementTree as ET
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.decision.model import ArbiterUse
from sample_app.lab.measure import Interval
from tests.tools.chaos.bounds import CONVERGED_WITHIN_S, FAULTS, HARMLESS, bound
from tests.tools.chaos.faults import INJECTORS
from tests.tools.chaos.kinds import KINDS
from tests.tools.chaos.probe import Gaps
from tests.tools.chaos.record import (
    FAULT,
    HELD,
    LOST,
    NO_ANSWER,
    NO_WRITE,
    ROLE,
    SERVED,
    TWO_MACS,
    WORKED,
    Record,
    Span,
    joined,
    lane,
    numbered,
    read,
    without,
)
from tests.tools.chaos.schedule import Episode, episodes
from tests.tools.chaos.timeline import draw, draw_run
from tests.tools.chaos.verdict import highest_terms, judge

VIRTUAL_IP = "10.0.0.100"


def draw_first_episodes(number: int, seed: int = 7) -> list[Episode]:
    return list(itertools.islice(episodes(seed), number))


def make_failover_record(kind: str = "power_off", on: str = "active") -> Record:
    """Return a record without violations: power loss at 101 s, takeover 0.15 s later, recovery at 112 s."""
    record = Record()
    record.begin("episode 3", 100, 113)
    record.add(FAULT, kind, 101, 105, gateway="a", on=on, amount=0.5, refused="")
    record.add(lane(ROLE, "a"), "active", 100, 101, term=4)
    record.add(lane(ROLE, "a"), "unreachable", 101, 107)
    record.add(lane(ROLE, "a"), "passive", 107, 113, term=5)
    record.add(lane(ROLE, "b"), "passive", 100, 101.15, term=4)
    record.add(lane(ROLE, "b"), "active", 101.15, 113, term=5)
    record.add(lane(HELD, "a"), VIRTUAL_IP, 100, 101)
    record.add(lane(HELD, "b"), VIRTUAL_IP, 101.15, 113)
    record.add(NO_ANSWER, "gap", 101, 101.16)
    record.add(WORKED, "in order", 105, 112, why="")
    return record


def make_quiet_record(kind: str, on: str = "active") -> Record:
    """Return a record of the same period, in which gateway a stays active without an outage."""
    record = Record()
    record.begin("episode 3", 100, 113)
    record.add(FAULT, kind, 101, 105, gateway="a" if on == "active" else "b", on=on, amount=0.5, refused="")
    record.add(lane(ROLE, "a"), "active", 100, 113, term=4)
    record.add(lane(ROLE, "b"), "passive", 100, 113, term=4)
    record.add(lane(HELD, "a"), VIRTUAL_IP, 100, 113)
    record.add(lane(SERVED, "a"), "DHCP", 100, 113)
    record.add(WORKED, "in order", 105, 112, why="")
    return record


def list_violations(record: Record) -> list[str]:
    return [violation.invariant for violation in judge(record).violations]


# Fault schedules


def test_fault_schedule_is_determined_by_the_seed() -> None:
    assert draw_first_episodes(60) == draw_first_episodes(60)
    assert draw_first_episodes(60) != draw_first_episodes(60, seed=8)


def test_the_schedule_has_every_kind_of_fault_alone_and_some_combined() -> None:
    turn = draw_first_episodes(len(KINDS) * 3 // 2)
    assert {episode.case for episode in turn} == {*KINDS, "overlapping"}
    assert [episode.number for episode in turn] == list(range(len(turn)))


def test_simultaneous_scheduled_faults_affect_different_components() -> None:
    mixed = [episode for episode in draw_first_episodes(600) if len(episode.faults) > 1]
    assert {len(episode.faults) for episode in mixed} == {2, 3}
    for episode in mixed:
        for earlier, other in itertools.combinations(episode.faults, 2):
            assert not earlier.struck & other.struck, episode
        assert not any(KINDS[fault.kind].single for fault in episode.faults)
        for earlier, other in itertools.pairwise(episode.faults):
            assert other.after_s <= earlier.after_s + earlier.lasts_s


def test_schedule_has_only_the_requested_fault_kinds() -> None:
    drawn = list(itertools.islice(episodes(1, ("loss",)), 5))
    assert [episode.case for episode in drawn] == ["loss"] * 5


# Observations


def test_lost_pings_count_as_an_outage_only_while_the_reference_address_answers() -> None:
    gaps = Gaps(0.004)
    for number, at in enumerate((10.0, 10.004, 10.1)):  # a late ping is no outage if it is answered
        gaps.asked(number, at)
        gaps.control(number)
        assert gaps.answered(number, at + 0.001) == ([["seen", 10.001]] if number == 0 else [])
    for number, at in enumerate((10.11, 10.12, 10.2, 10.25, 10.3), 3):
        gaps.asked(number, at)
        # The control address also missed the first and the last ping, so the machine caused those.
        if at not in (10.11, 10.3):
            gaps.control(number)
    gaps.asked(8, 10.31)
    assert gaps.answered(8, 10.311) == [["gap", 10.12, 10.254], ["seen", 10.311]]
    for number, at in ((11, 10.5), (12, 10.51), (13, 11.5)):
        gaps.asked(number, at)
        gaps.control(number)
    gaps.asked(14, 11.51)
    assert gaps.answered(14, 11.511)[0] == ["gap", 10.5, pytest.approx(10.614)], "nobody asked for a second"


def test_a_single_lost_ping_is_no_outage() -> None:
    gaps = Gaps(0.004)
    gaps.asked(9, 10.4)
    gaps.control(9)
    gaps.asked(10, 10.404)
    assert gaps.answered(10, 10.405) == [["seen", 10.405]]


def test_consecutive_arp_replies_from_both_gateways_count_as_one_dual_active_period() -> None:
    answers = [Interval(1, 1.01), Interval(1.01, 1.02), Interval(1.025, 1.035), Interval(2, 2.01)]
    assert joined(answers, 0.01) == [Interval(1, 1.035), Interval(2, 2.01)]


def test_addresses_of_a_powered_off_gateway_do_not_count_as_held() -> None:
    off = [Interval(3, 4), Interval(6, 7)]
    assert without([Interval(1, 5)], off) == [Interval(1, 3), Interval(4, 5)]
    assert without([Interval(3, 4), Interval(5, 9)], off) == [Interval(5, 6), Interval(7, 9)]
    assert without([Interval(1, 2)], [Interval(0, float("inf"))]) == []


# Invariants


def test_every_fault_kind_has_a_time_limit_and_an_injector() -> None:
    assert FAULTS.keys() | HARMLESS.keys() == set(KINDS) == set(INJECTORS)
    assert not FAULTS.keys() & HARMLESS.keys()
    assert all(bound([kind], arbiter=arbiter).why for kind in KINDS for arbiter in ArbiterUse)


def test_chaos_run_record_without_violations_passes_the_checks() -> None:
    verdict = judge(make_failover_record())
    assert verdict.violations == ()
    assert (verdict.case, verdict.faults, verdict.lost) == ("power_off_after_stall", 1, 0)
    assert (verdict.two_ms, round(verdict.none_ms), verdict.converged_s) == (0, 160, 7)


def test_same_address_on_both_gateways_is_a_violation() -> None:
    record = make_failover_record()
    record.add(lane(HELD, "a"), VIRTUAL_IP, 107, 107.002)
    assert list_violations(record) == ["two_holders"]
    assert judge(record).two_ms == pytest.approx(2)


def test_different_addresses_on_the_gateways_are_no_violation() -> None:
    record = make_failover_record()
    record.add(lane(HELD, "a"), "fd00:0:0:1::100", 107, 113)
    assert list_violations(record) == []


def test_arp_replies_from_two_macs_are_a_violation() -> None:
    record = make_failover_record()
    record.add(TWO_MACS, "two", 107, 107.01)
    assert list_violations(record) == ["two_holders"]


def test_both_gateways_may_serve_during_a_partition() -> None:
    record = make_failover_record("partition", on="both")
    record.add(lane(HELD, "a"), VIRTUAL_IP, 102, 105)
    assert list_violations(record) == []
    assert judge(record).two_ms == pytest.approx(3000)


@pytest.mark.parametrize(
    ("arbiter", "kinds", "most_ms"),
    [
        (ArbiterUse.NONE, ["partition"], math.inf),
        (ArbiterUse.ASKED, ["partition"], 1000),
        (ArbiterUse.ASKED, ["partition", "kill_agent"], 3150),
        (ArbiterUse.ASKED, ["partition", "kill_etcd"], math.inf),
        (ArbiterUse.ASKED, ["cut_lan", "cut_links"], math.inf),
        (ArbiterUse.REQUIRED, ["partition"], 0),
        (ArbiterUse.REQUIRED, ["partition", "kill_etcd", "freeze_agent"], 50),
        (ArbiterUse.REQUIRED, ["kill_etcd"], 0),
    ],
)
def test_both_gateways_may_be_active_only_while_their_arbiter_is_unreachable(
    arbiter: ArbiterUse, kinds: list[str], most_ms: float
) -> None:
    assert bound(kinds, arbiter=arbiter).two_ms == pytest.approx(most_ms)


def test_allowed_time_with_two_active_gateways_depends_on_the_arbiter_mode() -> None:
    for arbiter, expected in ((ArbiterUse.NONE, []), (ArbiterUse.REQUIRED, ["two_holders"])):
        record = make_failover_record("partition", on="both")
        record.begin("episode 3", 100, 113, arbiter=arbiter)
        record.add(lane(HELD, "a"), VIRTUAL_IP, 102, 105)
        assert list_violations(record) == expected


def test_outage_longer_than_the_faults_time_limit_is_reported() -> None:
    record = make_failover_record()
    record.add(NO_ANSWER, "gap", 108, 108 + bound(["power_off"]).none_ms / 1000 + 0.001)
    assert list_violations(record) == ["none"]


@pytest.mark.parametrize(("patience_ms", "most_ms"), [(0, 1000), (400, 3000), (None, 3000)])
def test_power_loss_allows_a_longer_outage_only_after_a_recent_stall(patience_ms: int | None, most_ms: int) -> None:
    record = make_failover_record()
    record.spans = [span for span in record.spans if not span.lane.startswith(ROLE)]
    details = {} if patience_ms is None else {"patience_ms": patience_ms}
    for gateway in "ab":
        record.add(lane(ROLE, gateway), "passive", 99, 100, **details)
    assert most_ms - 1000 <= judge(record).bound.none_ms < most_ms
    assert judge(record).case == ("power_off_after_stall" if patience_ms != 0 else "power_off")


@pytest.mark.parametrize(
    "kind, on, most_s",
    [("loss", "active", 1.2), ("freeze_database", "active", 9.3), ("freeze_database", "passive", 1.2)],
)
def test_reachable_gateway_that_refuses_writes_is_a_violation(kind: str, on: str, most_s: float) -> None:
    record = make_quiet_record(kind, on)
    record.add(NO_WRITE, "gap", 99, 101 + most_s - 0.2)  # observations before the fault do not count
    assert list_violations(record) == []
    record.add(NO_WRITE, "gap", 105, 105 + most_s)
    assert list_violations(record) == ["no_write"]


def test_failure_of_the_firmwares_web_app_is_no_violation() -> None:
    record = make_quiet_record("freeze_web")
    record.add(NO_WRITE, "gap", 101, 113)
    assert list_violations(record) == []


def test_address_held_by_neither_gateway_counts_as_an_outage_even_without_ping_data() -> None:
    record = Record(span for span in make_failover_record().spans if span.lane != NO_ANSWER)
    assert judge(record).none_ms == pytest.approx(150)
    gone = Record(span for span in record.spans if span.lane != lane(HELD, "b"))
    assert list_violations(gone) == ["none"]


def test_fault_on_the_passive_gateway_must_cause_no_outage() -> None:
    record = make_quiet_record("power_off", on="passive")
    record.add(NO_ANSWER, "gap", 102, 103)
    assert list_violations(record) == ["none"]


def test_an_outage_is_allowed_during_overlapping_faults_and_briefly_after() -> None:
    record = make_failover_record()
    record.add(FAULT, "power_off", 102, 106, gateway="b", on="passive", amount=0, refused="")
    record.add(NO_ANSWER, "gap", 102, 107)
    assert list_violations(record) == []
    assert judge(record).none_ms == pytest.approx(1000)
    record.add(NO_ANSWER, "gap", 107, 130)
    assert list_violations(record) == ["none"]


def test_outage_of_overlapping_faults_without_extra_allowance_is_timed_from_the_first_fault() -> None:
    record = make_quiet_record("kill_web")
    record.add(FAULT, "clock_agent", 102, 106, gateway="b", on="passive", amount=0, refused="")
    assert list_violations(record) == []
    record.add(NO_ANSWER, "gap", 103, 104)
    assert list_violations(record) == ["none"]


def test_two_faults_of_the_passive_gateway_allow_no_outage() -> None:
    record = make_quiet_record("freeze_agent", on="passive")
    record.add(FAULT, "pull_lan", 102, 106, gateway="b", on="passive", amount=0, refused="")
    record.add(NO_ANSWER, "gap", 103, 104)
    assert list_violations(record) == ["none"]


def test_a_failover_after_a_harmless_fault_is_reported() -> None:
    assert (
        list_violations(make_quiet_record("kill_web"))
        == list_violations(make_quiet_record("power_off", on="passive"))
        == []
    )
    for record in (make_quiet_record("kill_web"), make_quiet_record("power_off", on="passive")):
        record.add(lane(ROLE, "b"), "active", 112, 113, term=5)
        assert list_violations(record) == ["moved_for_nothing"]


def test_an_active_only_service_running_on_both_gateways_is_reported() -> None:
    record = make_quiet_record("failover")
    record.add(lane(SERVED, "b"), "DHCP", 102, 103.5)
    assert list_violations(record) == []
    record.add(lane(SERVED, "b"), "DHCP", 105, 107)
    assert list_violations(record) == ["served_twice"]


def test_outage_after_booting_both_gateways_counts_from_the_agents_start() -> None:
    record = Record()
    record.begin("episode 3", 100, 130)
    record.add(FAULT, "boot_both", 101, 105, gateway="", on="both", refused="")
    for gateway, started, role in (("a", 112, "active"), ("b", 113, "passive")):
        record.add(lane(ROLE, gateway), "unreachable", 101, started)
        record.add(lane(ROLE, gateway), role, started, 130, term=9)
    record.add(lane(HELD, "a"), VIRTUAL_IP, 115, 130)
    record.add(WORKED, "in order", 105, 120, why="")
    record.add(NO_ANSWER, "gap", 101, 115)
    assert list_violations(record) == []
    assert judge(record).none_ms == pytest.approx(2000)
    record.add(NO_ANSWER, "gap", 113, 113 + bound(["boot_both"]).none_ms / 1000 + 0.001)
    assert list_violations(record) == ["none"]


def test_two_active_gateways_after_a_partition_are_reported() -> None:
    record = make_failover_record("partition", on="both")
    record.add(lane(HELD, "a"), VIRTUAL_IP, 104, 105.1)
    assert list_violations(record) == []
    record.add(lane(HELD, "a"), VIRTUAL_IP, 105.1, 105.4)
    assert list_violations(record) == ["two_holders"]


def test_two_active_gateways_are_a_violation_even_after_a_power_off() -> None:
    assert bound(["power_off", "kill_web"]).two_ms < 100
    assert bound(["power_off", "cut_links", "isolated"]).two_ms == float("inf")


def test_agent_that_ignores_a_stop_is_a_violation_unless_frozen() -> None:
    record = make_failover_record()
    refused = "not done: ... 'cluster', 'agent']' timed out after 15 seconds"
    record.add(FAULT, "reboot", 102, 117, gateway="a", on="active", amount=0, refused=refused)
    assert list_violations(record) == ["did_not_stop"]
    record.add(FAULT, "freeze_agent", 101.5, 110, gateway="a", on="active", amount=0, refused="")
    assert list_violations(record) == []


def test_a_lost_write_is_reported() -> None:
    record = make_failover_record()
    record.add(LOST, "lost", 112, 112, count=2, names=["b1", "h1-7"])
    assert list_violations(record) == ["lost_acknowledged"]
    assert judge(record).lost == 2


def test_a_pair_that_does_not_converge_is_reported() -> None:
    record = Record(span for span in make_failover_record().spans if span.lane != WORKED)
    assert list_violations(record) == ["unconverged"]
    record.add(WORKED, "not in order", 105, 106, why="gateway-a is not ready")
    assert "gateway-a is not ready" in judge(record).violations[0].text
    late = Record(span for span in make_failover_record().spans if span.lane != WORKED)
    late.add(WORKED, "in order", 105, 105 + CONVERGED_WITHIN_S + 1, why="")
    assert list_violations(late) == ["unconverged"]


def test_decreasing_election_term_number_is_reported_as_a_violation() -> None:
    record = make_failover_record()
    record.add(lane(ROLE, "b"), "active", 113, 114, term=4)
    assert list_violations(record) == ["term"]
    assert [violation.invariant for violation in judge(make_failover_record(), {"a": 4, "b": 6}).violations] == ["term"]
    assert highest_terms(make_failover_record()) == {"a": 4, "b": 5}


def test_fault_that_could_not_be_injected_is_ignored_when_judging_the_run() -> None:
    record = make_failover_record()
    record.add(FAULT, "kill_web", 102, 103, gateway="b", on="passive", amount=0, refused="not done: it has no power")
    assert judge(record).faults == 1


def test_faults_that_together_cut_every_link_allow_two_active_gateways() -> None:
    assert bound(["pull_sync", "pull_backup", "isolated"]).two_ms == float("inf")
    assert bound(["pull_sync", "isolated"]).two_ms == bound(["kill_web", "isolated"]).two_ms < 100


# Record files and pictures


def test_record_file_is_read_back_despite_a_truncated_line(tmp_path: Path) -> None:
    path = tmp_path / "run.jsonl"
    assert list(read(path)) == []
    make_failover_record().append_to(path)
    make_failover_record("kill_agent").append_to(path)
    with path.open("a") as file:
        file.write('{"lane": "epi')
    records = list(read(path))
    assert [record.spans for record in records] == [
        make_failover_record().spans,
        make_failover_record("kill_agent").spans,
    ]
    assert len(numbered(records)) == 2


def test_the_timeline_picture_is_valid_and_names_the_violation() -> None:
    record = make_failover_record()
    record.add(lane(HELD, "a"), VIRTUAL_IP, 107, 107.002)
    record.add(LOST, "lost", 112, 112, count=1, names=["<b1>"])
    picture = draw(record)
    root = ET.fromstring(picture)
    texts = [text.text or "" for text in root.iter("{http://www.w3.org/2000/svg}text")]
    assert any(text.startswith("BROKEN two_holders: two gateways had an address for 2.0 ms") for text in texts)
    assert any(text.startswith("BROKEN lost_acknowledged") for text in texts)
    assert "power_off (a, active)" in texts
    assert f"{VIRTUAL_IP} on b" in texts
    assert "160 ms" in texts
    assert "prefers-color-scheme: dark" in picture
    assert "http" not in picture.replace("http://www.w3.org/2000/svg", "")


def test_timeline_picture_of_a_whole_chaos_run_shows_every_fault() -> None:
    spans = make_quiet_record("loss").spans
    later = Record(Span(each.lane, each.what, each.start + 20, each.end + 20, each.more) for each in spans)
    texts = [text.text for text in ET.fromstring(draw_run([make_failover_record(), later], "seed 7")).iter()]
    assert {"power_off (a, active)", "loss (a, active)", "Every invariant held in 2 episodes."} <= set(texts)


@pytest.mark.parametrize("fault, kept", [("stop_agent", True), ("restart_agent", True), ("kill_backend", False)])
def test_the_address_of_a_killed_agent_expires_with_its_lease(fault: str, kept: bool) -> None:
    record = make_failover_record("partition", on="both")
    record.add(FAULT, fault, 102, 104, gateway="a", on="active")
    record.add(lane(HELD, "a"), VIRTUAL_IP, 102, 105.2)
    assert list_violations(record) == ([] if kept else ["two_holders"])


@pytest.mark.parametrize(
    "kinds, unattended",
    [
        (("freeze_agent", "wrong_vlan"), True),
        (("isolated", "kill_agent"), True),
        (("freeze_agent", "pull_sync"), False),
        (("wrong_vlan", "pull_sync"), False),
    ],
)
def test_an_unreachable_dead_agent_may_hold_the_address_for_its_lease(kinds: tuple[str, ...], unattended: bool) -> None:
    assert (3000 < bound(kinds).two_ms < 4000) is unattended
