"""One registry delays, dates and records the alarms of all managers."""

import logging

import pytest

from flask_hsmx_cluster.core.health.alarm_journal import SAME_FAULT_S, AlarmJournal
from flask_hsmx_cluster.core.health.alarm_kinds import KINDS, identify
from flask_hsmx_cluster.core.health.alarms import Alarm, AlarmRegistry, attribute_to_gateway
from flask_hsmx_cluster.core.health.blind_spots import HIDDEN_KINDS, KINDS_OF_ONE_ROLE
from flask_hsmx_cluster.core.heartbeat.worker_clients import ArbiterClient
from flask_hsmx_cluster.core.node import manager
from flask_hsmx_cluster.core.node import status as agent_status
from flask_hsmx_cluster.core.node.api import MAX_REPORTED_ALARMS, GetProofs
from flask_hsmx_cluster.network.manager import NetworksManager
from tests.unit.gateways import World


def test_each_alarm_has_its_own_age_which_restarts_when_it_returns() -> None:
    ages = AlarmRegistry()

    def at(now: float, *keys: str) -> list[float]:
        ages.update([Alarm(key, "warning", str(now)) for key in keys], now)
        ages_by_key = {alarm["key"]: alarm["since_s"] for alarm in ages.as_dicts(now)}
        return [ages_by_key[key] for key in sorted(ages_by_key)]

    assert [at(100, "a"), at(103, "a", "b"), at(104, "b"), at(109, "a", "b")] == [[0], [3, 0], [1], [0, 6]]


def test_an_alarm_that_both_registries_raise_has_one_start_and_one_end() -> None:
    severities: list[str] = []
    journal = AlarmJournal(lambda _kind, severity, *_: severities.append(severity))
    registries = AlarmRegistry(journal), AlarmRegistry(journal)
    for alarms in ([Alarm("peer_database", "critical", "It is down.")], []):
        for registry in registries:
            registry.update(alarms, 0.0)
    assert severities == ["critical", "info"]


@pytest.mark.parametrize("has_lasted", [True, False])
@pytest.mark.parametrize(
    ("key", "hiding"),
    [("path_sync", "peer"), ("peer_database", "peer"), ("quarantine_a", "database"), ("loss_sync", "path_sync")],
)
def test_an_alarm_ends_only_when_it_can_be_checked_again(key: str, hiding: str, has_lasted: bool) -> None:
    events: list[tuple[str, str]] = []
    journal = AlarmJournal(lambda *event: events.append(event[:2]))
    registry = AlarmRegistry(journal)

    def is_open_after(since: int, until: int, *keys: str) -> bool:
        for now in range(since, until, 5):
            registry.update([Alarm(each, "warning", "It fails.") for each in keys], now)
            journal.end_quiet_alarms(now)
        return key in journal.list_unresolved(until)

    assert is_open_after(0, 10, key) and is_open_after(10, 600, hiding) and is_open_after(600, 620)
    assert (f"alarm_{key}", "info") not in events
    if has_lasted:
        assert is_open_after(620, 625, key) and not is_open_after(625, 630)
    else:
        assert not is_open_after(620, 660)
    assert [severity for kind, severity in events if kind == f"alarm_{key}"] == ["warning", "info"]


def test_blind_spots_name_only_declared_kinds(world: World) -> None:
    names = {name.removeprefix("peer_") for hiding, hidden in HIDDEN_KINDS.items() for name in hiding + hidden}
    assert {*names, *KINDS_OF_ONE_ROLE} <= KINDS.keys()


class Site:
    """A real agent with a dictated clock, and a manager whose conditions the test sets."""

    def __init__(self, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world = world
        self.now = 0.0
        self.conditions: list[Alarm] = []
        self.manager = manager.Manager()
        self.manager.alarms = lambda: self.conditions
        monkeypatch.setattr(agent_status, "boot_time_s", lambda: self.now)
        world.a.agent.managers.append(self.manager)

    def hold(self, seconds: float, *conditions: Alarm) -> list[str]:
        """Let these conditions hold while the job runs, and return the keys in the status."""
        self.conditions = list(conditions)
        interval_s, job = self.world.a.jobs()["alarms"]
        until = self.now + seconds
        while self.now < until:
            job()
            self.now = min(until, self.now + interval_s())
        return [alarm["key"] for alarm in self.world.a.service.status()["alarms"]]

    def restart(self) -> None:
        self.world.restart("A").agent.managers.append(self.manager)

    def events(self) -> list[tuple[str, str]]:
        events = reversed(self.world.a.store.events(1000))
        return [(event["kind"], event["severity"]) for event in events if event["kind"].startswith("alarm_")]


@pytest.fixture
def site(world: World, monkeypatch: pytest.MonkeyPatch) -> Site:
    return Site(world, monkeypatch)


DISK = Alarm("disk", "warning", "The disk is nearly full.")
START = ("alarm_disk", "warning")
END = ("alarm_disk", "info")


def test_every_kind_of_alarm_waits_for_its_delay_and_leaves_a_start_and_an_end(site: Site) -> None:
    alarms = {Alarm(name, "warning", "It fails.", subject="a_b" * ("*" in name)): kind for name, kind in KINDS.items()}
    for alarm, kind in alarms.items():
        assert identify(alarm.key) == (kind, alarm.subject, False)
        assert identify(f"peer_{alarm.key}") == (kind, alarm.subject, True)
    for seconds in (4, 16, 100):
        shown = site.hold(seconds, *alarms)
        assert shown == [alarm.key for alarm, kind in alarms.items() if kind.delay_s <= site.now]
    assert site.hold(1) == []
    expected = [(f"alarm_{alarm.key}", severity) for alarm in alarms for severity in ("warning", "info")]
    assert sorted(site.events()) == sorted(expected)


def test_the_peer_learns_of_a_warning_that_ends_protected_among_too_many_others(site: Site) -> None:
    checks = (Alarm("check_*", "warning", "It fails.", subject=str(n)) for n in range(MAX_REPORTED_ALARMS))
    site.hold(1, *checks, Alarm("table_waits", "warning", "It waits."))
    report = site.world.b.agent.rpc.send(GetProofs())
    assert "table_waits" in [alarm["key"] for alarm in report.alarms]


def test_a_condition_that_ends_within_its_delay_leaves_nothing(site: Site) -> None:
    for _ in range(3):
        assert site.hold(14, Alarm("arbiter", "warning", "It is silent.")) == site.hold(1) == []
    assert site.events() == []


def test_an_alarm_that_comes_and_goes_is_recorded_and_logged_as_one_lasting_fault(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(7):
        assert (site.hold(20, DISK), site.hold(10)) == (["disk"], []), "the status says what holds now"
    assert site.events() == [START, END, START]
    assert sum(record.levelno >= logging.WARNING for record in caplog.records) == 3
    site.hold(SAME_FAULT_S)
    assert site.events() == [START, END] * 2
    site.hold(5, DISK)
    site.hold(5)
    assert site.events() == [START, END] * 3


def test_an_alarm_that_becomes_critical_is_recorded_once_more(site: Site) -> None:
    for alarm in (DISK, DISK._replace(severity="critical")) * 2:
        site.hold(5, alarm)
    site.hold(5)
    assert site.events() == [START, ("alarm_disk", "critical"), END]


@pytest.mark.parametrize("outlasts_restart", [True, False])
def test_an_alarm_has_one_start_and_one_end_across_a_restart(site: Site, outlasts_restart: bool) -> None:
    site.hold(5, DISK)
    site.restart()
    if outlasts_restart:
        site.hold(2 * SAME_FAULT_S, DISK)
    assert site.events() == [START]
    site.hold(1 if outlasts_restart else SAME_FAULT_S + 5)
    assert site.events() == [START, END]


def test_brief_and_planned_alarms_are_not_logged(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    site.hold(3, DISK)
    site.hold(20, Alarm("restart", "warning", "Its agent restarts."))
    site.hold(5)
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


def test_alarms_with_one_cause_are_logged_once(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    def list_logged() -> list[str]:
        return [record.getMessage().strip() for record in caplog.records if record.levelno >= logging.WARNING]

    consequence = Alarm("degraded", "critical", "More.")
    site.hold(15, consequence, Alarm("peer", "critical", "Cause."))
    site.hold(20, consequence)
    assert list_logged() == ["Cause.", "Cleared: Cause."]
    site.hold(15, consequence)
    assert list_logged()[2:] == ["More."], "it stays without its cause"


def test_a_manager_that_fails_keeps_its_alarms_and_does_not_stop_the_report(site: Site) -> None:
    site.hold(1, DISK)
    site.manager.alarms = lambda: [1 / 0]
    assert [alarm["key"] for alarm in site.world.b.agent.rpc.send(GetProofs()).alarms] == ["disk"]


def test_alarm_about_being_replaced_counts_its_age_from_the_replacement(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = world.b.agent.membership.started_at + 86400
    monkeypatch.setattr(agent_status, "boot_time_s", lambda: now)
    world.b.agent.cluster.withdraw()
    world.b.service.status()
    now += 7
    status = world.b.service.status()
    assert {alarm["key"]: alarm["since_s"] for alarm in status["alarms"]}["replaced"] == status["node"]["since_s"] == 7


def test_the_arbiter_alarm_keeps_its_age_when_the_worker_restarts() -> None:
    client = ArbiterClient(None)
    client.record_reachability(False, "away")
    client.since = -1.0
    client.record_reachability(None, "its process is started again")
    client.record_reachability(False, "away")
    assert client.since == -1.0
    client.record_reachability(True, "")
    assert client.since > 0


def test_periodic_alarm_job_does_not_query_the_heartbeat_loop(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.b.agent.cluster.withdraw()
    monkeypatch.setattr(world.b.heartbeat, "alarms", list)
    monkeypatch.setattr(world.b.heartbeat, "snapshot", None)
    assert world.b.jobs()["alarms"][1]() == "1 alarms"


def test_applying_new_settings_runs_the_paused_jobs_once(world: World) -> None:
    service = world.a.service
    woken = world.a.woken
    jobs = world.a.jobs()
    jobs["put settings in force"][1]()
    woken.clear()
    present = service.settings()
    present["settings"]["advanced"]["preferred"] = present["node_id"]
    assert jobs["preferred gateway"][0]() == 60
    service.propose(present["settings"], present["revision"])
    for _ in range(2):
        jobs["put settings in force"][1]()
    assert woken.count("preferred gateway") == 1
    assert jobs["preferred gateway"][0]() == 5


def test_an_alarm_about_the_guests_networks_decides_the_next_step(world: World) -> None:
    data = manager.Manager()
    data.alarms = lambda: [Alarm("wal_kept", "critical", "Much WAL is kept.")]
    world.a.agent.managers.insert(0, data)
    world.a.agent.get(NetworksManager).alarms = lambda: [Alarm("proxy_arp", "critical", "Both gateways answer.")]
    status = world.a.service.status()
    assert [alarm["key"] for alarm in status["alarms"]] == ["proxy_arp", "wal_kept"]
    assert status["next_step"] == "networks"


def test_a_relayed_alarm_begins_with_its_gateways_name_only_once() -> None:
    assert attribute_to_gateway("gw-b", "It is full.", "Free it.") == ("gw-b reports: It is full.", "On gw-b: Free it.")
    assert attribute_to_gateway("gw-b", "gw-b: It is full.", "Free it.") == ("gw-b: It is full.", "On gw-b: Free it.")
