"""When either gateway's web app counts as dead."""

import math
from unittest.mock import MagicMock, Mock

import pytest

from flask_hsmx_cluster.core.decision import reasons
from flask_hsmx_cluster.core.decision.model import WEB_APP_DOWN
from flask_hsmx_cluster.core.node import web_app
from flask_hsmx_cluster.core.rpc.http_client import PeerRoute
from tests.unit.settings.examples import GOOD

DIES = [True, *[False] * 7]


def watch(answers: list[bool], situation: str, monkeypatch, relays: int = 0) -> tuple[web_app.WebAppMonitor, Mock]:
    """Let the own app give these answers. Return the monitor, and the heartbeat service that it reports to.

    :param relays: for this many probes, the app relays the peer's requests, whatever the situation.
    """
    agent, readiness, own_app = MagicMock(), Mock(), Mock()
    agent.cluster.settings.return_value = agent.cluster.require_settings.return_value = GOOD
    agent.rpc.relayed_at = -math.inf
    agent.rpc.peer().routes = [PeerRoute("own", "spare")]
    monkeypatch.setattr(web_app, "is_own_address", lambda _: situation != "no address")
    agent.managers = [Mock(is_migrating=lambda: situation == "migrating" and own_app.called)]
    agent.heartbeat.role = "passive" if situation == "passive" else "active"
    agent.heartbeat.snapshot.return_value = {
        "peer": {"role": "unknown" if situation == "spare off" else "passive"},
        "paths": [{"kind": "sync", "state": "down" if situation in ("spare off", "no cable", "no address") else "up"}],
    }
    spare = situation not in ("spare dead", "no cable", "only relays")
    readiness.reach_peer_app.return_value = spare or situation == "only relays"
    proofs = [{"state": "failed" if situation == "spare not ready" else "proven"}]
    monkeypatch.setattr(web_app, "list_proofs_for_guests", Mock(return_value=proofs))
    monitor = web_app.WebAppMonitor(agent, readiness, Mock(), lambda host, *_: own_app() if host == "own" else spare)
    for number, own_app.return_value in enumerate(answers):
        monkeypatch.setattr(web_app, "boot_time_s", Mock(return_value=number * web_app.INTERVAL_S))
        if (situation == "only relays" or number < relays) and number % 3 == 0:
            agent.rpc.relayed_at = web_app.boot_time_s()
        monitor.check_peer_app()
        monitor.check()
    return monitor, agent.heartbeat


@pytest.mark.parametrize(
    ("answers", "situation", "alarmed", "moves"),
    [
        (DIES, "", True, True),
        (DIES[:-1], "", False, False),
        ([*DIES, True], "", False, False),
        ([False] * 7, "", True, True),
        ([False] * 20, "spare dead", False, False),
        ([False] * 20, "only relays", False, False),
        (DIES, "only relays", False, False),
        (DIES, "no address", False, False),
        (DIES, "spare not ready", True, False),
        (DIES, "spare dead", True, False),
        (DIES, "migrating", False, False),
        (DIES, "passive", False, False),
    ],
)
def test_own_app_is_dead_after_30_s_of_silence(answers, situation, alarmed, moves, monkeypatch) -> None:
    monitor, heartbeat = watch(answers, situation, monkeypatch)
    assert [alarm.key for alarm in monitor.alarms()] == ["web_app"] * alarmed
    heartbeat.report_health.assert_called_with(WEB_APP_DOWN, moves)
    works = answers[-1] if any(answers) else situation == "only relays"
    heartbeat.report_app.assert_called_with(works, is_peer_down=False)
    snapshot = {"node": {}, "peer": {"name": "gateway-b", "role": "passive"}}
    monitor.amend_snapshot(snapshot)
    assert ("why_stays" in snapshot["node"]) == (alarmed and not moves)


@pytest.mark.parametrize(
    ("answers", "situation", "count"),
    [
        (DIES, "", 0),
        (DIES, "spare dead", 1),
        ([*DIES, False, False], "spare not ready", 1),
        ([*DIES, *DIES], "spare not ready", 2),
    ],
)
def test_event_says_once_in_each_outage_that_no_failover_will_come(answers, situation, count, monkeypatch) -> None:
    monitor, _ = watch(answers, situation, monkeypatch)
    assert [call.args[:2] for call in monitor._store.record.mock_calls] == [("role_stays", "critical")] * count


def test_app_that_still_has_its_three_minutes_causes_no_event(monkeypatch) -> None:
    monkeypatch.setattr(web_app.WebAppMonitor, "_is_waiting", lambda _: True)
    monitor, _ = watch([*DIES, False], "", monkeypatch)
    assert monitor._why_stays.startswith("No failover yet")
    monitor._store.record.assert_not_called()


@pytest.mark.parametrize("answers", [[True], DIES[:-1]], ids=["answers", "restarts"])
@pytest.mark.parametrize(
    ("situation", "is_down"),
    [("spare dead", True), ("spare off", True), ("no cable", False), ("only relays", False)],
)
def test_spare_cannot_sell_while_only_the_own_app_is_alive(answers, situation, is_down, monkeypatch) -> None:
    _, heartbeat = watch(answers, situation, monkeypatch)
    assert heartbeat.report_app.call_args.kwargs == {"is_peer_down": is_down}


@pytest.mark.parametrize("situation", ["no cable", "spare off"])
@pytest.mark.parametrize("at_first", [False, True], ids=["always blocked", "blocked later"])
def test_app_that_the_probe_misses_is_unknown_without_the_peer(at_first, situation, monkeypatch) -> None:
    monitor, heartbeat = watch([at_first, *[False] * 30], situation, monkeypatch, relays=10)
    assert not list(monitor.alarms())
    heartbeat.report_health.assert_called_with(WEB_APP_DOWN, False)


@pytest.mark.parametrize("situation", ["no cable", "spare off"])
@pytest.mark.parametrize("relays", [1, 4], ids=["dies", "revives briefly"])
def test_dead_app_raises_its_alarm_without_the_peer(situation, relays, monkeypatch) -> None:
    monitor, _ = watch([True, *[False] * 9], situation, monkeypatch, relays)
    assert [alarm.key for alarm in monitor.alarms()] == ["web_app"]


@pytest.mark.parametrize(("answers", "works"), [([False] * 3, True), ([False] * 7, False), ([True, False], False)])
def test_spare_whose_probe_is_blocked_may_step_in_while_its_app_relays(answers, works, monkeypatch) -> None:
    _, heartbeat = watch(answers, "passive", monkeypatch, relays=1)
    heartbeat.report_app.assert_called_with(works, is_peer_down=False)


@pytest.mark.parametrize(("probes", "moves"), [(9, False), (10, True)])
def test_app_that_the_probe_misses_has_30_s_from_the_peers_next_request(probes, moves, monkeypatch) -> None:
    _, heartbeat = watch([False] * probes, "", monkeypatch, relays=1)
    heartbeat.report_health.assert_called_with(WEB_APP_DOWN, moves)


class Site:
    """An active gateway beside a ready spare. The test says what becomes of each probe."""

    def __init__(self, monkeypatch) -> None:
        self.now = 0.0
        monkeypatch.setattr(web_app, "boot_time_s", lambda: self.now)
        monkeypatch.setattr(web_app, "is_own_address", lambda _: True)
        monkeypatch.setattr(web_app, "list_proofs_for_guests", lambda _: [])
        agent = Mock(managers=[])
        agent.rpc.relayed_at = -math.inf
        agent.rpc.peer().routes = [PeerRoute("own", "spare")]
        self.heartbeat = agent.heartbeat
        self.monitor = web_app.WebAppMonitor(agent, Mock(), Mock(), self.probe)
        self.become("active")

    def probe(self, _address, _port, _path, pending) -> bool:
        """A "full" backlog refuses the new probe, and a free worker "overtakes" the old ones. Both leave the queue."""
        if self.state in ("answers", "stopped"):
            pending.clear()
        if self.state in ("waits", "slow"):
            pending.append(object())
        if self.state == "slow":
            del pending[0]
        return self.state in ("answers", "slow", "overtakes")

    def become(self, role: str, why: str = "it had a fault") -> None:
        self.heartbeat.role = role
        self.heartbeat.snapshot.return_value = {"node": {"why": why}}
        self.play("answers 5")

    def play(self, story: str) -> float | None:
        """Play states with their seconds. Return when the gateway asks for a handover, from the first probe on."""
        began_at = self.now + 5
        for self.state, seconds in map(str.split, story.split(",")):
            for _ in range(int(seconds) // 5):
                self.now += 5
                self.monitor.check()
                if self.heartbeat.report_health.call_args.args[1]:
                    return self.now - began_at
        return None


@pytest.mark.parametrize(
    ("story", "handover_s"),
    [
        ("waits 175, answers 5, waits 175", None),
        ("waits 200", 180),
        ("waits 5, full 200", 180),
        ("waits 40, stopped 200", 180),
        ("waits 40, answers 5, stopped 200", 75),
        ("waits 15, stopped 5, waits 15", 30),
        ("waits 5, overtakes 60, stopped 200", 95),
        ("waits 40, slow 300", None),
    ],
)
def test_an_app_whose_probes_queue_up_gets_three_minutes(story, handover_s, monkeypatch) -> None:
    assert Site(monkeypatch).play(story) == handover_s


@pytest.mark.parametrize(
    ("story", "outage_s", "advice"),
    [
        ("waits 30", 0, ""),
        ("waits 35", 35, "database lock"),
        ("stopped 35", 35, "journal"),
        ("waits 40, slow 60", 35, "database lock"),
        ("waits 10, slow 60", 0, ""),
        ("waits 5, overtakes 60", 0, ""),
    ],
)
def test_the_operator_is_told_while_nothing_is_answered_within_30_s(story, outage_s, advice, monkeypatch) -> None:
    site = Site(monkeypatch)
    site.play(story)
    assert site.monitor.measure_outage_s() == outage_s
    assert [advice in alarm.remedy for alarm in site.monitor.alarms()] == [True] * bool(advice)


@pytest.mark.parametrize(
    ("first", "why_back", "second", "handover_s"),
    [
        ("waits 200", "", "waits 30, full 3600", 3590),
        ("waits 200", "", "stopped 200", 30),
        ("stopped 200", "", "waits 200", 180),
        ("waits 200", reasons.REQUESTED, "waits 200", 180),
    ],
)
def test_only_handovers_for_a_wait_are_an_hour_apart(first, why_back, second, handover_s, monkeypatch) -> None:
    site = Site(monkeypatch)
    site.play(first)
    site.become("passive")
    site.become("active", why_back)
    assert site.play(second) == handover_s


@pytest.mark.parametrize(("story", "is_busy"), [("waits 5, full 5", True), ("waits 5, stopped 5", False)])
def test_an_app_whose_backlog_fills_at_once_is_busy(story, is_busy, monkeypatch) -> None:
    site = Site(monkeypatch)
    site.play(story)
    assert site.monitor.is_busy() is is_busy
