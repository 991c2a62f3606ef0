"""One registry delays, dates and records the alarms of all managers."""

import logging

import pytest

from flask_hsmx_cluster.core.health.alarm_events import CALM_S, MAX_SINGLE_TIMES, SAME_FAULT_S
from flask_hsmx_cluster.core.health.alarm_journal import AlarmJournal
from flask_hsmx_cluster.core.health.alarm_kinds import KINDS, identify
from flask_hsmx_cluster.core.health.alarms import Alarm, AlarmRegistry, attribute_to_gateway
from flask_hsmx_cluster.core.health.blind_spots import HIDDEN_KINDS, KINDS_OF_ONE_ROLE
from flask_hsmx_cluster.core.heartbeat.worker_clients import ArbiterClient
from flask_hsmx_cluster.core.node import manager
from flask_hsmx_cluster.core.node import status as agent_status
from flask_hsmx_cluster.core.node.api import MAX_REPORTED_ALARMS, GetProofs
from flask_hsmx_cluster.network.manager import NetworksManager
from flask_hsmx_cluster.status import alarm_causes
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
    journal.store_events({}, (), 10.0)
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
            journal.store_events({}, (), now)
        return key in journal.list_unresolved(until)

    assert is_open_after(0, 10, key) and is_open_after(10, 600, hiding) and is_open_after(600, 605)
    assert (f"alarm_{key}", "info") not in events
    if has_lasted:
        assert is_open_after(605, 625, key) and not is_open_after(625, 630)
    else:
        assert not is_open_after(605, 660)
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


@pytest.mark.slow
def test_every_kind_of_alarm_waits_for_its_delay_and_leaves_a_start_and_an_end(site: Site) -> None:
    alarms = {Alarm(name, "warning", "It fails.", subject="a_b" * ("*" in name)): kind for name, kind in KINDS.items()}
    for alarm, kind in alarms.items():
        assert identify(alarm.key) == (kind, alarm.subject, False)
        assert identify(f"peer_{alarm.key}") == (kind, alarm.subject, True)
    for seconds in (4, 16, 100):
        shown = site.hold(seconds, *alarms)
        assert shown == [alarm.key for alarm, kind in alarms.items() if kind.delay_s <= site.now]
    assert site.hold(5) == []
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


def test_an_alarm_that_comes_and_goes_is_recorded_each_time_and_logged_as_one_lasting_fault(
    site: Site, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(7):
        assert (site.hold(20, DISK), site.hold(10)) == (["disk"], []), "the status says what holds now"
    assert site.events() == [START, END] * 7
    assert sum(record.levelno >= logging.WARNING for record in caplog.records) == 3
    site.hold(SAME_FAULT_S)
    assert sum(record.levelno >= logging.WARNING for record in caplog.records) == 4
    assert site.events() == [START, END] * 7


class Journal:
    """A journal without an agent. It looks at the conditions once in each step."""

    def __init__(self) -> None:
        self.now = 0.0
        self.events: list[tuple[str, str, dict]] = []
        self.journal = AlarmJournal(
            lambda kind, level, _text, _why, facts, _at: self.events.append((kind, level, facts))
        )
        self.registry = AlarmRegistry(self.journal)

    def hold(self, seconds: int, *alarms: Alarm, step_s: int = 1, cause: str | None = None) -> None:
        for _ in range(seconds // step_s):
            self.registry.update(alarms, self.now)
            self.journal.end_quiet_alarms(self.now)
            self.journal.store_events({alarm.key: cause for alarm in alarms}, (), self.now)
            self.now += step_s

    def list_ends(self, key: str = "disk") -> list[dict]:
        return [facts for kind, level, facts in self.events if (kind, level) == (f"alarm_{key}", "info")]


@pytest.mark.slow
@pytest.mark.parametrize("pause_s", [10, 130, 1000])
def test_an_alarm_that_flaps_for_days_stores_few_events_and_counts_every_time(pause_s: int) -> None:
    journal = Journal()
    times = 3 * 86400 // (10 + pause_s)
    for _ in range(times):
        journal.hold(10, DISK, step_s=10)
        journal.hold(pause_s, step_s=10)
    journal.hold(round(CALM_S), step_s=10)
    assert len(journal.events) <= 2 * (MAX_SINGLE_TIMES + 5)
    assert sum(end["times"] for end in journal.list_ends()) == times
    assert sum(end["lasted_s"] for end in journal.list_ends()) == 10 * times
    journal.hold(10, DISK)
    journal.hold(1)
    assert journal.list_ends()[-1] == {"times": 1, "lasted_s": 10}, "after a calm hour, each time is listed again"


def test_a_long_fault_is_not_counted_among_the_short_ones_before_it() -> None:
    journal = Journal()
    for _ in range(MAX_SINGLE_TIMES + 2):
        journal.hold(10, DISK, step_s=10)
        journal.hold(10, step_s=10)
    journal.hold(6 * 3600, DISK, step_s=10)
    journal.hold(round(CALM_S), step_s=10)
    assert journal.list_ends()[-2:] == [{"times": 2, "lasted_s": 20}, {"times": 1, "lasted_s": 6 * 3600}]


def test_a_lost_carrier_is_stored_at_once_because_the_power_may_follow() -> None:
    journal = Journal()
    journal.hold(1, Alarm("carrier_lan0", "critical", "No carrier."))
    assert journal.events == [("alarm_carrier_lan0", "critical", {})]


def test_an_alarm_from_before_a_reboot_has_no_length() -> None:
    journal = Journal()
    start = {"kind": "alarm_disk", "severity": "warning", "text": "", "at": "2020-01-01T00:00:00.000+00:00"}
    journal.journal.resume([start], journal.now)
    journal.hold(5, DISK)
    journal.hold(1)
    assert journal.list_ends() == [{"times": 1, "unseen": True}]


def test_a_length_is_that_of_the_fault_and_not_of_its_alarm() -> None:
    journal = Journal()
    journal.hold(10, DISK._replace(unnoticed_s=4))
    journal.hold(5, DISK._replace(is_recovering=True))
    journal.hold(1)
    assert journal.list_ends() == [{"times": 1, "lasted_s": 14}]


def test_a_fault_that_returns_while_its_alarm_lasts_has_two_lengths() -> None:
    journal = Journal()
    for seconds in (6, 7):
        journal.hold(seconds, DISK)
        journal.hold(4, DISK._replace(is_recovering=True))
    journal.hold(1)
    assert journal.list_ends() == [{"times": 1, "lasted_s": 6}, {"times": 1, "lasted_s": 7}]


@pytest.mark.parametrize(("seconds", "ends"), [(2, []), (10, [{"times": 1, "lasted_s": 10}])])
def test_files_that_follow_the_awaited_rows_at_once_are_no_outdated_data(seconds, ends) -> None:
    journal = Journal()
    journal.hold(seconds, Alarm("stale", "critical", "The other gateway may have newer data."))
    journal.hold(5)
    assert journal.list_ends("stale") == ends


def test_a_fault_that_ended_unseen_has_no_length_and_does_not_lengthen_the_next() -> None:
    journal = Journal()
    cable = Alarm("path_sync", "warning", "It is silent.")
    for seconds, alarms in (10, [cable]), (60, [Alarm("peer", "critical", "Gone.")]), (20, []), (7, [cable]), (1, []):
        journal.hold(seconds, *alarms)
    assert journal.list_ends("path_sync") == [{"times": 1, "unseen": True}, {"times": 1, "lasted_s": 7}]


@pytest.mark.parametrize(("outlives_s", "starts"), [(20, [{"follows": "peer"}]), (40, [{"follows": "peer"}, {}])])
def test_a_start_awaits_its_cause_and_is_stored_anew_if_it_outlives_that(outlives_s: int, starts: list[dict]) -> None:
    journal = Journal()
    journal.hold(2, DISK)
    journal.hold(10, DISK, cause="peer")
    journal.hold(outlives_s, DISK)
    assert [facts for _, _, facts in journal.events] == starts


def list_causes(site: Site) -> dict[str, str | None]:
    starts = (event for event in site.world.a.store.events(100) if event["severity"] != "info")
    return {event["kind"]: event.get("facts", {}).get("follows") for event in starts}


def test_a_fault_that_moves_the_role_at_once_is_stored_under_its_lasting_alarm(site: Site) -> None:
    site.hold(1, Alarm("unreachable_*", "critical", "It forwards nothing.", subject="lan0"))
    site.hold(5, Alarm("routing_*", "warning", "It forwards nothing.", subject="lan0"))
    assert list_causes(site) == {"alarm_unreachable_lan0": "routing_lan0", "alarm_routing_lan0": None}


@pytest.mark.parametrize(("up_s", "cause"), [(0, "peer"), (60, None)])
def test_a_database_that_is_still_starting_is_part_of_the_absence(site: Site, up_s: int, cause: str | None) -> None:
    site.now = site.world.a.agent.membership.started_at + up_s
    site.hold(10, Alarm("data_problem", "critical", "It is starting up."))
    assert list_causes(site) == {"alarm_data_problem": cause}


@pytest.mark.slow
@pytest.mark.parametrize(("earlier_s", "follows"), [(1, "path_service"), (8, "path_service"), (600, None)])
@pytest.mark.parametrize("doubt", ["silence", "unseen"])
def test_a_doubt_leads_on_the_page_but_follows_from_a_link_just_lost_in_the_history(
    site: Site, monkeypatch: pytest.MonkeyPatch, doubt: str, earlier_s: float, follows: str | None
) -> None:
    monkeypatch.setattr(alarm_causes, "_find_port_by_name", lambda *_: "lan0")
    link = Alarm("path_*", "warning", "No heartbeats arrive.", subject="service")
    site.hold(earlier_s, link)
    site.hold(5, link, Alarm(f"{doubt}_*", "warning", "Guests may be cut off.", subject="lan0"))
    assert list_causes(site) == {"alarm_path_service": None, f"alarm_{doubt}_lan0": follows}
    assert [alarm["cause"] for alarm in site.world.a.service.status()["alarms"]] == [f"{doubt}_lan0", None]


def test_replication_that_is_still_being_set_up_follows_from_the_join(site: Site) -> None:
    site.world.a.agent.status.on_join()
    site.hold(10, Alarm("not_following", "critical", "It is refused."), DISK)
    assert list_causes(site) == {"alarm_not_following": "joining", "alarm_disk": None}


def test_a_silent_peer_is_one_fault_before_and_after_the_takeover(site: Site) -> None:
    silence = Alarm("peer", "critical", "It is unreachable.")
    site.hold(10, silence, Alarm("hold", "critical", "It may still serve."))
    site.hold(60, silence)
    assert site.events().count(("alarm_peer", "critical")) == 1


def test_an_agent_that_stops_stores_the_alarms_that_await_their_cause(site: Site) -> None:
    site.hold(1, DISK)
    site.world.a.agent.status.cancel()
    assert site.events() == [START]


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
