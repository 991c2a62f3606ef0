"""The steps of ``hsmx-cluster upgrade`` on each gateway, where it stops, and its last line."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.errors import AgentUnavailable, RequestRefused
from flask_hsmx_cluster.replication.migration.api import Model
from flask_hsmx_cluster.upgrade import advice
from flask_hsmx_cluster.upgrade.installed_app import NotLoaded, UnknownRevision
from flask_hsmx_cluster.upgrade.release import Release

from .examples import FORMER, PHOTOS, PLAIN, ROOM, SHARING, UNNAMED_SHARING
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


@pytest.mark.parametrize("release", [PLAIN, replace(FORMER, extension="0.12.0")], ids=["firmware", "extension"])
def test_only_the_first_gateway_takes_over(first: Gateway, second: Gateway, release: Release) -> None:
    options = {**MIGRATE, "then": (("restart", "the worker"),)}
    words = f"--migrate 'flask db upgrade' --then 'restart '\"'\"'the worker'\"'\"'' -- install {release.firmware}"
    assert first.upgrade(release, **options).endswith(f"Run the command on B: hsmx-cluster upgrade {words}")
    steps = [*INSTALL, APP, "restart 'the worker'", *AGENT, "maintenance off"]
    assert first.steps == [*steps, "announce", "failover"]
    assert second.upgrade(release, **options).endswith(COMPLETE)
    assert second.steps == steps
    assert_upgraded(first, second, release)


@pytest.mark.parametrize("release", [PLAIN, FORMER], ids=["new version", "same version"])
def test_a_migration_takes_over_before_the_agent_restarts(first: Gateway, second: Gateway, release: Release) -> None:
    assert "Run the command on B" in first.upgrade(release, "two", **MIGRATE)
    assert first.steps == [*INSTALL, "migrate lead", APP, *TAKE_OVER, *AGENT]
    assert second.upgrade(release, "two", **MIGRATE).endswith(COMPLETE)
    assert second.steps == [*INSTALL, "migrate follow", APP, *AGENT, "maintenance off"]
    assert_upgraded(first, second, release)


@pytest.mark.parametrize(("column", "restarts"), [("renamed", ["agent restart"]), ("note", [])])
def test_the_agent_restarts_in_the_pause_only_if_a_named_column_goes(
    first: Gateway, column: str, restarts: list[str]
) -> None:
    first.models = (Model("public", "room", ("id", column)),)
    first.upgrade(replace(PLAIN, tables=(replace(ROOM, columns=(), local=()),)), "two", lead=True, **MIGRATE)
    assert first.steps == [*INSTALL, "migrate lead", APP, *restarts, "announce lead", *TAKE_OVER[1:], *AGENT]


def test_a_release_that_nothing_tells_apart_names_the_failover(first: Gateway, second: Gateway) -> None:
    last_line = first.upgrade(FORMER)
    assert last_line.endswith("run `hsmx-cluster failover`, and then this on B: hsmx-cluster upgrade -- install 1.0")
    assert_upgraded(second, first, FORMER)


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
    assert "`hsmx-cluster failover`, and then this on B" in first.upgrade(PLAIN)
    first.take_over()
    assert second.upgrade(PLAIN).endswith(COMPLETE)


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
        assert "the table public.plate, the directory /srv/photos" in stop.message
        assert "hsmx-cluster upgrade --lead --migrate" in stop.remedy
        assert (first.steps, first.maintenance_s) == ([*INSTALL, "maintenance on"], DAY_S)
        if reboots:
            first.reboot()
    leader, other = (first, second) if source == "A" else (second, first)
    assert "--lead" not in leader.upgrade(release, head, lead=True, **MIGRATE)
    assert ("announce lead" in leader.steps) == (leader is first)
    assert other.upgrade(release, head, lead=True, **MIGRATE).endswith(COMPLETE)
    assert other.steps[-2:] == ["verify --repair", "maintenance off"]
    assert_upgraded(leader, other, release)


def test_the_question_says_how_to_look(first: Gateway, capsys: pytest.CaptureFixture[str]) -> None:
    first.stops(SHARING)
    assert "  runuser -u postgres -- psql hotel -c 'TABLE \"plate\"'\n  ls -lA /srv/photos\n" in capsys.readouterr().err


def test_a_release_that_was_started_by_hand_is_asked_about_too(first: Gateway) -> None:
    first.running = SHARING
    assert "--lead" in first.stops(SHARING).remedy


def test_another_path_of_the_peers_directory_is_no_question(first: Gateway, second: Gateway) -> None:
    second.running = replace(SHARING, directories=(replace(PHOTOS, path="/data/photos"),))
    assert first.upgrade(SHARING).endswith(COMPLETE)


def test_a_widened_directory_is_a_question_after_a_start_by_hand(first: Gateway, second: Gateway) -> None:
    first.running = replace(SHARING, firmware="3.0", directories=(replace(PHOTOS, path="/srv"),))
    second.running = SHARING
    assert "the directory /srv." in first.stops(first.running).message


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
    assert first.upgrade(SHARING).endswith(COMPLETE)
    assert_upgraded(second, first, SHARING)


def test_a_directory_that_moves_without_a_new_version_is_asked_about(first: Gateway, second: Gateway) -> None:
    first.running = second.running = SHARING
    moved = replace(SHARING, directories=(replace(PHOTOS, path="/srv"),))
    assert "the directory /srv." in first.stops(moved).message
    first.upgrade(moved, lead=True)
    assert second.upgrade(moved).endswith(COMPLETE)


def test_no_failover_is_advised_to_a_spare_that_has_started_a_wider_directory(first: Gateway, second: Gateway) -> None:
    first.running = second.running = SHARING
    wider = replace(SHARING, firmware="3.0", directories=(replace(PHOTOS, path="/srv"),))
    first.stops(wider)
    first.reboot()
    first.maintenance_s = None
    assert "failover" not in second.stops(wider).message
    assert "--lead" in first.stops(wider).remedy
    second.upgrade(wider, lead=True)
    assert first.upgrade(wider).endswith(COMPLETE)
    assert_upgraded(second, first, wider)


def test_a_release_that_loads_late_is_asked_about_before_a_takeover(first: Gateway) -> None:
    first.loads_early = False
    assert "--lead" in first.stops(SHARING, **MIGRATE).remedy
    assert (first.role, first.running) == ("passive", FORMER)


def test_a_second_gateway_that_has_replaced_the_first_is_asked(first: Gateway, second: Gateway) -> None:
    first.stops(SHARING)
    first.upgrade(SHARING, lead=True)
    second.is_killed_at("agent install", SHARING)
    second.role, first.role = "active", "unknown"
    second.stops(SHARING)
    assert "--lead" in second.stops(SHARING, in_place=True).remedy
    assert second.running == FORMER


def test_a_second_gateway_that_replaces_the_first_as_its_app_restarts_is_asked(first: Gateway, second: Gateway) -> None:
    def replace_first() -> None:
        second.role, first.role = "active", "unknown"

    first.upgrade(SHARING, lead=True)
    second.faults[APP] = replace_first
    assert "--in-place" in second.stops(SHARING).remedy
    second.stops(SHARING)
    assert "--lead" in second.stops(SHARING, in_place=True).remedy
    assert second.running == FORMER


# Without a spare -----------------------------------------------------------------------------------------------------


def test_an_urgent_release_needs_no_spare_but_still_an_answer(first: Gateway, second: Gateway) -> None:
    first.role = "unknown"
    stop = second.stops(SHARING, "two", **MIGRATE)
    assert "hsmx-cluster upgrade --in-place --migrate" in stop.message
    assert "--lead" not in stop.message + stop.remedy
    assert "upgrade --in-place --lead" in second.stops(SHARING, "two", in_place=True, **MIGRATE).remedy
    assert second.steps == ["install", "sync"]
    last_line = second.upgrade(SHARING, "two", in_place=True, lead=True, **MIGRATE)
    assert "on A: hsmx-cluster upgrade --migrate" in last_line
    assert second.steps == ["install", "sync", "migrate in_place", APP, *AGENT]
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
    first.is_killed_at(step, SHARING, head, lead=True, **MIGRATE)
    if reboots:
        first.reboot()
    was_active = first.role == "active"
    assert "Run the command on B" in first.upgrade(SHARING, head, lead=True, **MIGRATE)
    assert ("install" in first.steps) != was_active
    assert (first.steps[0] == "end migration") == (head == "two" and step != "install")
    second.is_killed_at("verify --repair", SHARING, head, **MIGRATE)
    assert second.upgrade(SHARING, head, **MIGRATE).endswith(COMPLETE)
    assert "verify --repair" in second.steps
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
    second.lacks_column = True
    assert "upgrade --in-place --migrate" in second.stops(PLAIN, in_place=True).remedy
    assert second.steps == ["install", "sync"]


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
    page = (Path(__file__).parents[3] / "docs/upgrading.md").read_text()
    for case in (advice.NOT_COMMITTED, advice.STRANDED, advice.FIRST_DIED, advice.CUT_OFF, advice.AGENT_DOWN):
        assert f"\n| {case}. |" in page
