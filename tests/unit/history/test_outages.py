"""An outage counts from the fault until guests are served again, and ends only as far as that was seen."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.decision import reasons
from flask_hsmx_cluster.history import outages
from flask_hsmx_cluster.history.timeline import iso


class Gateway:
    """An active gateway whose role, doubts and verdict the test dictates."""

    def __init__(self):
        self.now = 1000.0
        self.role = "active"
        self.why = "it had a fault"
        self.answered_at = {}
        self.served_s = {}
        self.alarms = []
        self.passed_checks = []
        self.failing_s = {}
        self.verdict = {"state": "protected", "text": "", "cause": "", "alarm": None, "since_s": 2.0}
        self.app_outage_s = 0
        self.events = []
        self.stored = []
        self.touch = Mock()
        self.restart()

    def restart(self, after_s=0):
        sampled_at = self.now
        self.now += after_s
        store = SimpleNamespace(record=self.record, events=lambda _limit: self.stored[::-1])
        self.recorder = outages.OutageRecorder(
            store, self, self.get_status, print, lambda: sampled_at, lambda: self.app_outage_s, self.touch
        )
        self.recorder.start()

    def record(self, kind, _severity, text, _evidence=(), facts=None):
        assert not any(map(str.isdigit, text)), "only the incident gives a length"
        seconds = str(max(1, round(facts["ended_at"] - facts["began_at"]))) if "ended_at" in facts else None
        self.events.append((kind, seconds))
        self.stored.append({"kind": kind, "at": iso(self.now), "text": text, "evidence": [], "facts": facts})

    def snapshot(self):
        return {
            "node": {"why": self.why},
            "passed_checks": self.passed_checks,
            "failing_s": self.failing_s,
            "unanswered_s": {port: self.now - at for port, at in self.answered_at.items()},
        }

    def get_status(self, _asks_peer):
        path = {"ports": ["lan0", "lan1"], "uplinks": [], "served_s": self.served_s}
        return {"node": {"role": self.role}, "peer": None, "virtual_ips": [], "guest_path": path, "alarms": self.alarms}

    def wait(self, seconds):
        for _ in range(seconds):
            self.recorder.observe()
            self.now += 1


@pytest.fixture
def gateway(monkeypatch):
    gateway = Gateway()
    monkeypatch.setattr(outages, "boot_time_s", lambda: gateway.now)
    monkeypatch.setattr(outages, "time", SimpleNamespace(time=lambda: gateway.now))
    monkeypatch.setattr(outages, "judge", lambda _status: gateway.verdict)
    gateway.wait(1)
    return gateway


@pytest.mark.parametrize(
    ("last_answer_s", "served_port", "end"),
    [
        (8, "lan0", ("guests_served", "11")),
        (8, "lan1", ("guests_unknown", "8")),
        (9000, "lan0", ("guests_served", "3")),
    ],
    ids=["cured", "its guests gave up", "idle before"],
)
def test_a_silent_fault_that_a_trial_cures_counts_from_the_last_answer(gateway, last_answer_s, served_port, end):
    gateway.answered_at = {"lan0": gateway.now - last_answer_s}
    gateway.role = "passive"
    gateway.wait(3)
    gateway.served_s = {served_port: 0.0}
    gateway.wait(30)
    assert gateway.events == [("guests_offline", None), end]


@pytest.mark.parametrize(
    ("course", "lengths"),
    [("ddddrrrrr", ["4"]), ("ddddddrrrrrddddddrrrrr", ["6", "7"]), ("rrr", ["1"])],
    ids=["once", "it fails again", "it is back before the first look"],
)
def test_an_outage_ends_when_the_database_answers_although_its_alarm_lasts(gateway, monkeypatch, course, lengths):
    """Each letter is a second in which the database is down, or recovering."""
    raised_at = gateway.now

    def judge(status):
        outage = {"state": "partly_offline", "since_s": gateway.now - raised_at}
        return gateway.verdict | (outage if status["alarms"] else {})

    monkeypatch.setattr(outages, "judge", judge)
    gateway.alarms = [{"key": "database"}]
    for letter in course:
        gateway.passed_checks = ["database"] * (letter == "r")
        gateway.wait(1)
    assert [seconds for kind, seconds in gateway.events if kind == "guests_served"] == lengths


@pytest.mark.parametrize(("cause", "seconds"), [("database", "9"), ("carrier_lan0", "7")])
def test_a_hung_database_counts_from_its_first_unanswered_check(gateway, cause, seconds):
    gateway.wait(60)
    gateway.failing_s = {"database": 4.0}
    gateway.verdict |= {"state": "partly_offline", "alarm": cause, "since_s": 2.0}
    gateway.wait(5)
    gateway.verdict["state"] = "protected"
    gateway.wait(3)
    assert gateway.events == [("guests_offline", None), ("guests_served", seconds)]


def test_a_failover_without_a_doubt_is_no_outage(gateway):
    gateway.role = "passive"
    gateway.wait(30)
    assert gateway.events == []


def test_a_handover_just_while_the_status_is_read_is_no_outage(gateway):
    def hand_over(asks_peer):
        gateway.role = "passive"
        gateway.verdict["state"] = "offline"
        return Gateway.get_status(gateway, asks_peer)

    gateway.get_status = hand_over
    gateway.restart()
    gateway.wait(2)
    assert gateway.events == []


@pytest.mark.parametrize(
    ("state", "end"), [("protected", ("guests_served", "12")), ("unknown", ("guests_unknown", "11"))]
)
def test_an_outage_has_ended_only_if_guests_are_known_to_be_online(gateway, state, end):
    gateway.verdict["state"] = "offline"
    gateway.wait(10)
    gateway.verdict["state"] = state
    gateway.wait(25)
    assert gateway.events == [("guests_offline", None), end]


@pytest.mark.parametrize(
    ("pause_s", "lasts_s", "ends"),
    [
        (3, 10, [("guests_served", "120")]),
        (3, 0, [("guests_unknown", "102")]),
        (9000, 10, [("guests_unknown", "102"), ("guests_offline", None), ("guests_served", "12")]),
    ],
    ids=["it goes on", "it ended meanwhile", "another one"],
)
def test_a_restart_of_the_agent_keeps_the_length_of_an_outage(gateway, pause_s, lasts_s, ends):
    gateway.verdict["state"] = "offline"
    gateway.wait(100)
    gateway.restart(pause_s)
    for state, seconds in (("protected", 5), ("offline", lasts_s), ("protected", 30)):
        gateway.verdict["state"] = state
        gateway.wait(seconds)
    gateway.restart()
    gateway.wait(30)
    assert gateway.events == [("guests_offline", None), *ends]


def test_a_planned_failover_is_no_outage_despite_a_doubt(gateway):
    gateway.answered_at = {"lan0": gateway.now - 8}
    gateway.role, gateway.why = "passive", reasons.REQUESTED
    gateway.wait(30)
    assert gateway.events == []


def test_two_outages_under_one_alarm_do_not_overlap(gateway):
    for state, since_s in (("offline", 0), ("protected", 10), ("offline", 20), ("protected", 30)):
        gateway.verdict |= {"state": state, "since_s": since_s}
        gateway.wait(10)
    first, second = (event["facts"] for event in gateway.stored if event["kind"] == "guests_served")
    assert first == {"began_at": 1001, "ended_at": 1011}
    assert first["ended_at"] < second["began_at"] < second["ended_at"] == 1031


@pytest.mark.parametrize(
    ("active_s", "role", "state", "seconds"),
    [(60, "active", "partly_offline", "36"), (60, "passive", "protected", "35"), (9, "active", "partly_offline", "11")],
    ids=["it answers again", "a handover comes before the verdict", "it was silent before it got the role"],
)
def test_a_silent_app_counts_from_its_last_answer(gateway, active_s, role, state, seconds):
    gateway.wait(active_s)
    gateway.app_outage_s, gateway.role, gateway.verdict["state"] = 35, role, state
    gateway.wait(1)
    gateway.verdict["state"] = "protected"
    gateway.wait(3)
    assert gateway.events == [("guests_offline", None), ("guests_served", seconds)]


@pytest.mark.parametrize(("alone_s", "writes"), [(60, 10), (86400, 0)])
def test_a_gateway_that_stays_alone_spares_its_disk(gateway, monkeypatch, alone_s, writes):
    status = gateway.get_status(False) | {
        "node": {"role": "active", "since_s": 10 * alone_s},
        "peer": {"role": "unknown", "heard_ms": 1000 * alone_s},
    }
    monkeypatch.setattr(outages, "is_cut_off", lambda _status: False)
    gateway.get_status = lambda _asks_peer: status
    gateway.restart()
    gateway.wait(10)
    assert gateway.touch.call_count == writes
