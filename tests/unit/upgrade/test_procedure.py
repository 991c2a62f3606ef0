"""The steps of ``hsmx-cluster upgrade`` on each gateway, where it stops, and its last line."""

import sys
from dataclasses import replace
from itertools import repeat
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.errors import AgentUnavailable, RequestRefused
from flask_hsmx_cluster.replication.migration.api import Model
from flask_hsmx_cluster.upgrade import advice
from flask_hsmx_cluster.upgrade.advice import Outcome, Stop
from flask_hsmx_cluster.upgrade.api import LAST_TURN_FILE
from flask_hsmx_cluster.upgrade.fingerprint import Fingerprints
from flask_hsmx_cluster.upgrade.installed_app import NotLoaded, UnknownRevision
from flask_hsmx_cluster.upgrade.release import Release, Table

from .examples import FORMER, PLAIN, ROOM, SHARING, UNNAMED_SHARING
from .gateway import Gateway

MIGRATE: dict[str, Any] = {"migrate": ("flask", "db", "upgrade")}
INSTALL = ["maintenance on", "install", "sync"]
APP = "systemctl restart firmware"
AGENT = ["agent install", "agent restart"]
TAKE_OVER = ["announce", "maintenance off", "failover"]
COMPLETE = "the pair is upgraded and protected."
DAY_S = 86400


@pytest.fixture
def first(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Gateway:
    """The passive gateway."""
    a, b = Gateway("A", "passive", tmp_path / "a", monkeypatch), Gateway("B", "active", tmp_path / "b", monkeypatch)
    a.peer, b.peer = b, a
    return a


@pytest.fixture
def second(first: Gateway) -> Gateway:
    assert first.peer is not None
    return first.peer


def assert_upgraded(active: Gateway, passive: Gateway, release: Release) -> None:
    for gateway, role in ((active, "active"), (passive, "passive")):
        assert (gateway.role, gateway.running, gateway.maintenance_s) == (role, release, None)
        assert not list(gateway.root.glob("*"))


@pytest.mark.parametrize(
    "release",
    [PLAIN, replace(FORMER, extension="0.13.0"), replace(FORMER, extension="0.11.0")],
    ids=["firmware", "extension", "former extension"],
)
def test_only_the_first_gateway_takes_over(first: Gateway, second: Gateway, release: Release) -> None:
    options = {**MIGRATE, "then": (("restart", "the worker"),)}
    words = f"--migrate 'flask db upgrade' --then 'restart '\"'\"'the worker'\"'\"'' -- install {release.firmware}"
    assert first.upgrade(release, **options).endswith(f"Run the command on B: hsmx-cluster upgrade {words}")
    steps = [*INSTALL, APP, "restart 'the worker'", *AGENT]
    assert first.steps == [*steps, "maintenance off", "announce", "failover"]
    assert second.upgrade(release, **options).endswith(COMPLETE)
    assert second.steps == [*steps, "maintenance off"]
    assert_upgraded(first, second, release)


@pytest.mark.parametrize("release", [PLAIN, FORMER], ids=["new version", "same version"])
def test_a_migration_takes_over_before_the_agent_restarts(first: Gateway, second: Gateway, release: Release) -> None:
    assert "Run the command on B" in first.upgrade(release, "two", **MIGRATE)
    assert first.steps == [*INSTALL, "migrate lead", APP, *TAKE_OVER, *AGENT]
    assert second.upgrade(release, "two", **MIGRATE).endswith(COMPLETE)
    assert second.steps == [*INSTALL, "migrate follow", APP, *AGENT, "maintenance off"]
    assert_upgraded(first, second, release)


def test_the_second_gateway_awaits_its_copy_after_the_agents_restart(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN, "two", **MIGRATE)
    second.faults["resync"] = RequestRefused("This gateway does not replicate yet.")
    assert "does not replicate yet" in second.stops(PLAIN, "two", **MIGRATE).message
    assert (second.running, bool(second.maintenance_s)) == (PLAIN, True)


WHOLE = replace(ROOM, columns=(), local=())


@pytest.mark.parametrize(
    ("before", "columns", "is_needed"),
    [
        pytest.param(ROOM, ("id", "remark"), True, id="a local column goes"),
        pytest.param(ROOM, ("id", "note"), False, id="a local column is no longer declared"),
        pytest.param(ROOM, ("number", "note"), True, id="the key of listed columns goes"),
        pytest.param(replace(WHOLE, rows="id > 9"), ("number",), True, id="the key of a filter goes"),
        pytest.param(WHOLE, ("number",), False, id="the key of a whole table goes"),
    ],
)
def test_the_agent_restarts_once_and_in_the_pause_only_if_replication_needs_that(
    first: Gateway, before: Table, columns: tuple[str, ...], is_needed: bool
) -> None:
    first.running = replace(FORMER, tables=(before,))
    first.models = (Model("public", "room", columns),)
    first.upgrade(replace(PLAIN, tables=(replace(WHOLE, key=columns[:1]),)), "two", **MIGRATE)
    ending = ["agent restart", *TAKE_OVER, "agent install"] if is_needed else [*TAKE_OVER, *AGENT]
    assert first.steps == [*INSTALL, *["agent install"] * is_needed, "migrate lead", APP, *ending]


def test_an_agent_that_has_restarted_with_outdated_units_restarts_again(first: Gateway) -> None:
    first.running = replace(FORMER, tables=(ROOM,))
    first.faults["failover"] = lambda: first.faults.update({"agent install": lambda: setattr(first, "units", "second")})
    first.upgrade(replace(PLAIN, tables=(WHOLE,)), "two", **MIGRATE)
    assert first.steps == [*INSTALL, "agent install", "migrate lead", APP, "agent restart", *TAKE_OVER, *AGENT]


def test_the_restart_in_a_migration_runs_the_releases_python(first: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    programs = []
    run = first._run
    monkeypatch.setattr(first, "_run", lambda program, **_options: programs.append(program) or run(program))
    monkeypatch.setattr(sys, "executable", "/opt/firmware/current/bin/python")
    first.running = replace(FORMER, tables=(ROOM,))
    first.upgrade(replace(PLAIN, tables=(WHOLE,)), "two", **MIGRATE)
    assert [program[0] for program in programs if "--within-s" in program] == [sys.executable]


@pytest.mark.parametrize("head", ["one", "two"])
def test_only_a_takeover_without_a_migration_names_the_way_back(first: Gateway, head: str) -> None:
    last_line = first.upgrade(PLAIN, head, **MIGRATE)
    assert (f"The way back to {FORMER} is `hsmx-cluster failover`." in last_line) == (head == "one")


def test_a_wrong_second_wheel_gets_no_guests(first: Gateway, second: Gateway) -> None:
    first.upgrade(replace(PLAIN, firmware="3.0"))
    last_line = second.upgrade(PLAIN)
    assert (second.role, second.maintenance_s, second.outcome) == ("passive", None, Outcome(last_line, changed=True))
    assert all(text in last_line for text in ("runs 2.0", "A serves 3.0", "`hsmx-cluster failover`"))
    assert "hsmx-cluster upgrade" not in last_line


def test_a_gateway_of_a_mixed_pair_takes_over_if_it_migrates_ahead(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN)
    second.upgrade(replace(PLAIN, firmware="3.0"), "two", **MIGRATE)
    assert second.role == "active"


@pytest.mark.parametrize("head", ["one", "two"])
def test_a_playbook_is_told_what_has_changed_and_who_is_next(first: Gateway, second: Gateway, head: str) -> None:
    def run(gateway: Gateway) -> object:
        try:
            gateway.upgrade(PLAIN, head, **MIGRATE)
        except Stop as stop:
            return stop.as_dict()["code"]
        assert gateway.outcome is not None
        return gateway.outcome.changed, gateway.outcome.done, gateway.outcome.next_gateway

    assert [run(each) for each in (second, first, second)] == ["gateway_active", (True, False, "B"), (True, True, None)]
    assert [run(each) for each in (first, second)] == ["gateway_active", (False, True, None)]
    assert second.steps == [*INSTALL, APP, *AGENT, "maintenance off"]


def test_the_last_line_follows_the_verdict_but_the_upgrade_is_done(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN)
    second.flaws = repeat("A column differs.")
    for beginning in ("The upgrade is complete", "Both gateways run"):
        last_line = second.upgrade(PLAIN)
        assert last_line.startswith(beginning)
        assert "but the pair is not protected. Guests are online. A column differs." in last_line
        assert second.outcome is not None and second.outcome.done


def test_the_last_line_awaits_the_end_of_the_alarms_about_two_releases(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN)
    second.flaws = repeat("The gateways share different tables.", 15)
    assert second.upgrade(PLAIN).endswith(COMPLETE)
    assert not list(second.flaws)


def test_a_release_that_nothing_tells_apart_names_the_failover(first: Gateway, second: Gateway) -> None:
    last_line = first.upgrade(FORMER)
    assert last_line.endswith("run `hsmx-cluster failover`, and then this on B: hsmx-cluster upgrade -- install 1.0")
    assert_upgraded(second, first, FORMER)


@pytest.mark.parametrize("there", ["second", "second, with other settings"])
def test_other_code_under_the_former_version_is_not_done_until_both_have_it(
    first: Gateway, second: Gateway, there: str
) -> None:
    def run(gateway: Gateway, code: str) -> tuple[bool, bool]:
        gateway.upgrade(FORMER, code=code)
        assert (gateway.role, gateway.outcome is not None) == ("passive", True)
        return gateway.outcome.changed, gateway.outcome.done

    assert [run(first, "second") for _repeat in range(2)] == [(True, False), (False, False)]
    assert all(text in first.outcome.next for text in ("its own firmware_version", "`hsmx-cluster failover`"))
    first.take_over()
    assert run(second, "first") == (False, False)
    assert [run(second, there) for _repeat in range(2)] == [(True, True), (False, True)]
    second.take_over()
    assert [run(first, code) for code in ("second", "third", "second")] == [(False, True), (True, False), (True, True)]


def test_what_a_given_up_release_leaves_behind_is_no_release(first: Gateway) -> None:
    first.pages = {"2.0": 500}
    first.stops(PLAIN, code="second")
    for _repeat in range(2):
        assert "as before" in first.upgrade(FORMER, code="first, with a library of the second")
        assert (first.outcome.done, first.role) == (True, "passive")


def test_a_difference_that_no_turn_removes_can_be_accepted(first: Gateway, second: Gateway) -> None:
    first.upgrade(FORMER, code="first, with a further library")
    first.take_over()
    assert f"delete {LAST_TURN_FILE} in the agent's state directory on A" in second.upgrade(FORMER)
    assert not second.outcome.done
    first.fingerprints = Fingerprints()
    second.upgrade(FORMER)
    assert second.outcome.done


def test_gateways_with_different_files_are_done_with_one_release(first: Gateway, second: Gateway) -> None:
    second.code = "first, with other settings"
    first.upgrade(PLAIN, code="second")
    for _repeat in range(2):
        assert "protected" in second.upgrade(PLAIN, code="second, with other settings")


def test_a_gateway_without_a_peer_just_installs(first: Gateway) -> None:
    first.peer, first.role = None, "standalone"
    assert "complete" in first.upgrade(SHARING, "two", **MIGRATE)
    assert first.steps == ["install", "sync", "migrate in_place", APP, *AGENT]


@pytest.mark.parametrize("lead", [False, True])
def test_the_active_gateway_of_a_sound_pair_installs_nothing(second: Gateway, lead: bool) -> None:
    stop = second.stops(PLAIN, lead=lead)
    assert (second.steps, stop.remedy) == ([], "Run the command on A: hsmx-cluster upgrade -- install 2.0")
    assert "--" not in stop.message


def test_a_failover_between_the_turns_is_named_on_both(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN)
    second.take_over()
    second.obstacle = "files_photos", "Its copy is not up to date yet."
    assert "`hsmx-cluster failover`" in second.stops(PLAIN).message
    second.obstacle = None
    assert "`hsmx-cluster failover`" in first.upgrade(PLAIN)
    first.take_over()
    assert second.upgrade(PLAIN).endswith(COMPLETE)


# The front page ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("before", [200, 404, None])
def test_a_release_whose_front_page_fails_gets_no_guests(first: Gateway, before: int | None) -> None:
    first.pages = {"1.0": before, "2.0": 500}
    for _repeat in range(2):
        stop = first.stops(PLAIN)
        assert all(text in stop.message for text in ("status 500", "To go on regardless", "To give up"))
        assert (first.role, "maintenance off" in first.steps, first.maintenance_s) == ("passive", False, DAY_S)
    assert "serves 2.1" in first.upgrade(replace(PLAIN, firmware="2.1"))


def test_a_migrated_release_whose_front_page_fails_names_its_case(first: Gateway) -> None:
    first.pages = {"2.0": 503}
    stop = first.stops(PLAIN, "two", **MIGRATE)
    assert (first.role, "status 503" in stop.message, advice.STRANDED in stop.message) == ("passive", True, True)
    assert "--in-place" in stop.remedy


def test_a_release_whose_front_page_hangs_gets_no_guests(first: Gateway) -> None:
    first.pages = {"2.0": 0}
    stop = first.stops(PLAIN)
    assert (first.role, "has not answered" in stop.message, "regardless" in stop.message) == ("passive", True, True)


def test_a_front_page_that_has_hung_before_keeps_no_worker_busy_at_the_takeover(first: Gateway) -> None:
    first.pages = {"1.0": 0, "2.0": 0}
    assert "This gateway serves" in first.upgrade(PLAIN)
    assert first.fetched == {"1.0"}


def test_a_serving_gateway_names_a_front_page_that_fails(first: Gateway, second: Gateway) -> None:
    first.pages = second.pages = {"2.0": 500}
    assert "status 500" in second.upgrade(PLAIN, in_place=True)
    first.peer, first.role = None, "standalone"
    assert "not finished. The release's front page answers with status 500" in first.upgrade(PLAIN)


def test_a_front_page_that_has_failed_before_stops_nothing(first: Gateway) -> None:
    first.pages = {"1.0": 500, "2.0": 500}
    assert "This gateway serves" in first.upgrade(PLAIN)


def test_a_second_gateway_whose_app_does_not_start_is_no_protection(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN)
    second.pages = {"2.0": None}
    assert "app does not answer" in second.stops(PLAIN).message


@pytest.mark.parametrize("release", [PLAIN, replace(PLAIN, firmware="2.1")], ids=["second gateway", "hotfix"])
def test_a_spare_whose_front_page_fails_is_no_protection(first: Gateway, second: Gateway, release: Release) -> None:
    first.upgrade(PLAIN)
    second.pages = {release.firmware: 500}
    last_line = second.upgrade(release)
    assert ("status 500" in last_line, "protected" in last_line) == (True, False)
    assert (second.outcome, second.maintenance_s) == (Outcome(last_line, changed=True), None)


def test_an_app_that_starts_slowly_is_awaited(first: Gateway) -> None:
    class Starting(dict[str, int | None]):
        def get(self, _version: object, _default: object = None) -> int | None:
            return next(answers)

    answers = iter([200, None, None, 503, 200])
    first.pages = Starting()
    assert "This gateway serves" in first.upgrade(PLAIN)
    assert not list(answers)


class Visits(dict[str, int | None]):
    """The release's page gives these statuses in turn, and then keeps the last."""

    def __init__(self, *statuses: int) -> None:
        self.statuses, self.count = statuses, 0

    def get(self, version: object, _default: object = None) -> int | None:
        self.count += version != FORMER.firmware
        return self.statuses[min(self.count, len(self.statuses)) - 1] if version != FORMER.firmware else 200


def test_a_rate_limit_hides_no_server_error_and_is_hardly_used(first: Gateway) -> None:
    first.pages = pages = Visits(500, 429)
    for run in (1, 2):
        assert "status 500" in first.stops(PLAIN).message
        assert (first.role, pages.count) == ("passive", 3 * run)


def test_a_page_that_has_passed_is_not_fetched_again_while_the_takeover_is_refused(first: Gateway) -> None:
    first.pages = pages = Visits(200)
    first.faults["announce"] = RequestRefused("The agent is busy.")
    assert "This gateway serves" in first.upgrade(PLAIN, "two", **MIGRATE)
    assert pages.count == 1


@pytest.mark.parametrize(("head", "way_back"), [("one", "`hsmx-cluster failover`"), ("two", "Going back")])
def test_a_page_that_writes_is_fetched_again_after_the_takeover(first: Gateway, head: str, way_back: str) -> None:
    first.pages = Visits(409, 409, 500)
    for _repeat in range(2):
        stop = first.stops(PLAIN, head, **MIGRATE)
        assert (first.role, "status 500" in stop.message) == ("active", True)
        assert way_back in stop.message + stop.remedy and "To give up" not in stop.message


@pytest.mark.parametrize(
    ("statuses", "is_checked"),
    [((401,), True), ((403,), True), ((302,), True), ((409, 200), True), *(((n,), False) for n in (404, 409, 429))],
)
def test_a_status_that_proves_nothing_is_named_and_stops_nothing(
    first: Gateway, second: Gateway, statuses: tuple[int, ...], is_checked: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    first.pages, second.pages = Visits(*statuses), Visits(*statuses)
    assert "This gateway serves" in first.upgrade(PLAIN)
    last_printed = capsys.readouterr().err.splitlines()[-1]
    assert ("was not checked" in last_printed and "--then" in last_printed) != is_checked
    assert second.upgrade(PLAIN).endswith(COMPLETE)


# The app's other units -----------------------------------------------------------------------------------------------


def test_the_upgrade_is_not_complete_while_a_unit_of_either_gateway_has_the_former_code(
    first: Gateway, second: Gateway, capsys: pytest.CaptureFixture[str]
) -> None:
    first.workers, second.workers = {"billing.service": [7]}, {"mail.service": [8]}
    assert "billing.service here" in first.upgrade(PLAIN)
    assert "--then 'systemctl restart billing.service'" in capsys.readouterr().err
    assert second.upgrade(PLAIN).endswith("former code: mail.service here, billing.service on A.")
    assert second.outcome is not None
    assert not second.outcome.done
    first.workers = {"billing.service": [9]}
    assert second.upgrade(PLAIN).endswith("former code: mail.service here.")
    second.workers = {"mail.service": [10]}
    assert second.upgrade(PLAIN).startswith("Both gateways run")


def test_a_unit_that_the_command_restarts_is_not_named(first: Gateway) -> None:
    first.workers = {"billing.service": [7]}
    assert "former code" not in first.upgrade(PLAIN, then=(("systemctl", "restart", "billing.service"),))


# A release that shares more ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("release", [SHARING, UNNAMED_SHARING], ids=["new version", "same version"])
@pytest.mark.parametrize("head", ["one", "two"])
@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("source", ["A", "B"])
def test_the_gateway_with_the_data_leads(
    first: Gateway, second: Gateway, release: Release, head: str, reboots: bool, source: str
) -> None:
    for _repeat in range(2):
        stop = first.stops(release, head, **MIGRATE)
        assert "photos/ (A: 0, B: 5)" in stop.message
        assert "hsmx-cluster upgrade --lead --migrate" in stop.remedy
        assert (first.steps, first.maintenance_s) == ([*INSTALL, "maintenance on"], DAY_S)
        if reboots:
            first.reboot()
    leader, other = (first, second) if source == "A" else (second, first)
    assert "--lead" not in leader.upgrade(release, head, lead=True, **MIGRATE)
    assert (leader.leads, other.leads) == (True, False)
    assert "protected" in other.upgrade(release, head, lead=True, **MIGRATE)
    assert not other.leads
    assert_upgraded(leader, other, release)


def test_data_that_is_alike_is_no_question(first: Gateway, second: Gateway) -> None:
    first.differs = second.differs = False
    first.upgrade(SHARING)
    assert second.upgrade(SHARING).endswith(COMPLETE)


def test_lead_counts_on_the_passive_gateway_only_after_the_question(first: Gateway) -> None:
    assert "only after this question" in first.stops(SHARING, lead=True).message
    first.upgrade(SHARING, lead=True)
    assert (first.role, first.leads) == ("active", True)


def test_a_needless_lead_answers_nothing_and_the_open_question_is_named(
    first: Gateway, second: Gateway, capsys: pytest.CaptureFixture[str]
) -> None:
    second.upgrade(SHARING, in_place=True)
    last_line = first.upgrade(SHARING, lead=True)
    assert advice.NEEDLESS_LEAD in capsys.readouterr().err
    assert ("`hsmx-cluster share`" in last_line, "protected" in last_line) == (True, False)
    assert (first.role, first.leads, second.leads) == ("passive", False, False)


def test_a_question_that_an_earlier_release_has_left_open_stops_the_next(first: Gateway, second: Gateway) -> None:
    first.running = second.running = SHARING
    assert "--lead" in first.stops(replace(SHARING, firmware="3.0")).remedy


def test_a_peer_that_cannot_be_asked_stops_the_release(first: Gateway, second: Gateway) -> None:
    first.faults["examine"] = lambda: setattr(second, "role", "unknown")
    assert "--in-place" in first.stops(SHARING).remedy
    assert APP not in first.steps


def test_an_undecided_table_refuses_the_first_gateway_before_its_installer(first: Gateway, second: Gateway) -> None:
    first.undecided = ("public.notes",)
    assert ("`share`" in first.stops(PLAIN).message, first.steps) == (True, [])
    first.undecided, second.undecided = (), ("public.notes",)
    first.upgrade(PLAIN)
    assert second.upgrade(PLAIN).endswith("--keep-local TABLE`: notes.")


def test_the_declarations_of_a_new_undecided_model_are_printed(
    first: Gateway, capsys: pytest.CaptureFixture[str]
) -> None:
    first.models = (Model("public", "license_plate", ("id",)),)
    assert "This gateway serves" in first.upgrade(PLAIN)
    printed = capsys.readouterr().err
    assert all(f'cluster.scope("license_plate", "{word}")' in printed for word in ("shared", "local"))


def test_in_place_waits_until_the_restarted_agent_serves_without_its_dead_spare(
    first: Gateway, second: Gateway
) -> None:
    def listen(requests: int = 9) -> None:
        second.role = "passive" if requests else "active"
        if requests:
            second.faults["request"] = lambda: listen(requests - 1)

    first.role = "unknown"
    second.faults["agent restart"] = listen
    assert second.upgrade(PLAIN, in_place=True).startswith("This gateway serves")
    assert second.steps == ["install", "sync", APP, *AGENT]


def test_lead_does_not_stand_for_in_place(first: Gateway, second: Gateway) -> None:
    first.maintenance_s = 600
    assert "the former release and --in-place" in second.stops(PLAIN, lead=True).message
    assert second.steps == ["install", "sync"]
    second.loads_early = False
    second.stops(PLAIN, lead=True, **MIGRATE)
    assert second.steps == ["install", "sync"]


def test_the_active_gateway_can_lead_after_the_spare_has_started_the_release(first: Gateway, second: Gateway) -> None:
    first.stops(SHARING)
    first.reboot()
    first.maintenance_s = None
    assert "failover" not in second.stops(SHARING).message
    second.upgrade(SHARING, lead=True)
    assert first.upgrade(SHARING).startswith("Both gateways run 2.0")
    assert_upgraded(second, first, SHARING)


def test_a_release_that_loads_late_leaves_the_question_to_the_agent(first: Gateway, second: Gateway) -> None:
    first.loads_early = second.loads_early = False
    first.upgrade(SHARING, "two", **MIGRATE)
    assert "`hsmx-cluster share`" in second.upgrade(SHARING, "two", **MIGRATE)
    assert (first.leads, second.leads) == (False, False)


def test_a_second_gateway_that_replaces_the_first_does_not_answer_for_it(first: Gateway, second: Gateway) -> None:
    def replace_first() -> None:
        second.role, first.role = "active", "unknown"

    first.stops(SHARING)
    first.upgrade(SHARING, lead=True)
    second.faults[APP] = replace_first
    assert "This gateway serves" in second.upgrade(SHARING, lead=True)
    assert (second.leads, second.maintenance_s) == (False, None)


# Without a spare -----------------------------------------------------------------------------------------------------


def test_an_urgent_release_needs_no_spare(first: Gateway, second: Gateway) -> None:
    first.role = "unknown"
    stop = second.stops(SHARING, "two", **MIGRATE)
    assert "hsmx-cluster upgrade --in-place --migrate" in stop.message
    assert "--lead" not in stop.message + stop.remedy
    last_line = second.upgrade(SHARING, "two", in_place=True, lead=True, **MIGRATE)
    assert "on A: hsmx-cluster upgrade --migrate" in last_line
    assert second.steps == ["install", "sync", "migrate in_place", APP, *AGENT, "lead"]
    first.role = "passive"
    assert first.upgrade(SHARING, "two", **MIGRATE).endswith(COMPLETE)


@pytest.mark.parametrize("head", ["one", "two"])
def test_a_long_wait_for_the_spare_names_the_way_without_it(
    first: Gateway, head: str, capsys: pytest.CaptureFixture[str]
) -> None:
    first.obstacle = "health", "A cable is out."
    stop = first.stops(PLAIN, head, **MIGRATE)
    assert "A cable is out." in stop.message
    assert "on B with --in-place" in stop.message
    assert capsys.readouterr().err.count("upgrade --in-place") == (head == "one")  # a migration has its own wait
    assert not {"maintenance off", "migrate lead"} & set(first.steps)


# Failures ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fault", [RequestRefused("It has failed."), OSError(28, "full"), KeyboardInterrupt()])
@pytest.mark.parametrize("step", ["install", "sync", "examine", APP, *AGENT])
def test_a_stop_holds_the_gateway_back_and_the_former_release_gives_up(
    first: Gateway, second: Gateway, step: str, fault: BaseException
) -> None:
    first.faults[step] = fault
    stop = first.stops(PLAIN)
    assert (first.steps[-1], first.maintenance_s) == ("maintenance on", DAY_S)
    assert all(text in stop.message for text in ("24 hours", "To give up", advice.NOT_COMMITTED))
    assert stop.remedy == "Mend the cause, and run this here: hsmx-cluster upgrade -- install 2.0"
    first.reboot()
    assert "as before" in first.upgrade(FORMER)
    assert_upgraded(second, first, FORMER)


def test_a_refused_takeover_brings_maintenance_back(first: Gateway) -> None:
    def refuse() -> None:
        first.faults["failover"] = refuse
        raise RequestRefused("Not now.")

    first.faults["failover"] = refuse
    assert "Not now." in first.stops(PLAIN).message
    assert (first.steps.count("maintenance off"), first.maintenance_s) == (1, DAY_S)


@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize(
    ("head", "step"),
    [
        *(("one", step) for step in ("install", "sync", APP, *AGENT, "maintenance off", "failover")),
        *(("two", step) for step in ("install", "migrate lead", *AGENT)),
    ],
)
def test_a_repeat_finishes_after_a_kill(first: Gateway, second: Gateway, head: str, step: str, reboots: bool) -> None:
    first.stops(SHARING, head, **MIGRATE)
    first.is_killed_at(step, SHARING, head, lead=True, **MIGRATE)
    if reboots:
        first.reboot()
    was_active = first.role == "active"
    assert "Run the command on B" in first.upgrade(SHARING, head, lead=True, **MIGRATE)
    assert ("install" in first.steps) != was_active
    assert (first.steps[0] == "end migration") == (head == "two" and step != "install")
    second.is_killed_at("maintenance off", SHARING, head, **MIGRATE)
    assert second.upgrade(SHARING, head, **MIGRATE).endswith(COMPLETE)
    assert_upgraded(first, second, SHARING)


@pytest.mark.parametrize("step", ["sync", "agent install"])
def test_stored_progress_permits_no_installation_on_the_active_gateway(first: Gateway, step: str) -> None:
    first.is_killed_at(step, PLAIN)
    first.take_over()
    first.stops(SHARING if step == "sync" else FORMER)
    assert first.steps == []


def test_an_upgrade_that_was_ended_by_hand_is_forgotten(first: Gateway, second: Gateway) -> None:
    first.is_killed_at("agent install", PLAIN)
    first.running, second.running, first.maintenance_s = PLAIN, PLAIN, None
    first.upgrade(FORMER)
    assert first.role == "active"


def test_a_gateway_that_takes_over_during_the_installer_restarts_nothing(first: Gateway) -> None:
    first.faults["sync"] = first.take_over
    assert "--in-place" in first.stops(PLAIN).remedy
    assert first.steps == INSTALL


def test_a_gateway_that_was_migrated_without_taking_over_names_its_case(first: Gateway, second: Gateway) -> None:
    first.faults[APP] = RequestRefused("It has failed.")
    for _repeat in range(2):
        stop = first.stops(PLAIN, "two", **MIGRATE)
        assert advice.STRANDED in stop.message
        assert "run this on B" in stop.remedy
        assert "upgrade --in-place" in stop.remedy
    assert "install" not in first.steps
    second.upgrade(PLAIN, "two", in_place=True, **MIGRATE)
    assert first.upgrade(PLAIN, "two", **MIGRATE).endswith(COMPLETE)


def test_the_second_gateway_names_the_death_of_the_first(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN, "two", **MIGRATE)
    first.role = "unknown"
    assert advice.FIRST_DIED in second.stops(PLAIN, "two", **MIGRATE).message
    assert "install" not in second.steps


def test_an_agent_that_restarts_by_itself_is_awaited(first: Gateway) -> None:
    first.faults["examine"] = lambda: first.faults.update(request=AgentUnavailable("It restarts."))
    assert "Run the command on B" in first.upgrade(PLAIN)


def test_an_agent_that_does_not_return_is_named(first: Gateway) -> None:
    first.faults["agent restart"] = lambda: setattr(first, "has_agent", False)
    for _repeat in range(2):
        assert advice.AGENT_DOWN in first.stops(PLAIN).message


def test_a_forgotten_migration_is_named(first: Gateway) -> None:
    assert "--migrate 'flask db upgrade'" in first.stops(PLAIN, "two").remedy
    assert first.steps == [*INSTALL, "maintenance on"]
    first.obstacle = "database_models", "The firmware needs a column."
    assert "--migrate is missing" in first.stops(PLAIN).message


def test_a_serving_gateway_names_a_forgotten_migration(second: Gateway) -> None:
    second.missing = {"columns": ["public.room.floor"]}
    assert "upgrade --in-place --migrate" in second.stops(PLAIN, in_place=True).remedy
    assert second.steps == ["install", "sync"]


def test_a_lone_gateway_names_a_forgotten_migration_by_the_tables_that_its_app_has_not_created(first: Gateway) -> None:
    first.peer, first.role = None, "active"
    first.missing = {"tables": ["public.spa"]}
    assert "--migrate 'flask db upgrade'" in first.stops(PLAIN).remedy
    first.faults[APP] = first.missing.clear
    assert "is complete" in first.upgrade(PLAIN)


def test_the_second_gateway_gets_no_advice_that_only_suits_the_first(first: Gateway, second: Gateway) -> None:
    first.upgrade(PLAIN)
    second.obstacle = "health", "A cable is out."
    message = second.stops(PLAIN).message
    assert ("Going back" in message, "--in-place" in message, "with the former" in message) == (True, False, False)


def test_a_release_older_than_the_database_points_to_the_way_back(first: Gateway) -> None:
    first.faults["examine"] = UnknownRevision("It does not know the revision.")
    assert "Going back to a former firmware" in first.stops(PLAIN, **MIGRATE).remedy
    assert (first.steps, list(first.root.iterdir())) == ([*INSTALL, "maintenance on"], [])


@pytest.mark.parametrize("is_cut_off", [True, False])
def test_broken_files_are_blamed_only_on_an_installer_that_was_cut_off(first: Gateway, is_cut_off: bool) -> None:
    if is_cut_off:
        first.is_killed_at("sync", PLAIN)
    for step, fault in [("install", RequestRefused("It has failed.")), *[("examine", NotLoaded("NameError"))] * 2]:
        first.faults[step] = fault
        assert (advice.CUT_OFF in first.stops(PLAIN).message) == is_cut_off


def test_the_manual_has_each_case_that_the_command_names() -> None:
    page = (Path(__file__).parents[3] / "docs/reference/upgrade-cases.md").read_text()
    for case in (advice.NOT_COMMITTED, advice.STRANDED, advice.FIRST_DIED, advice.CUT_OFF, advice.AGENT_DOWN):
        assert f"\n| {case}. |" in page
