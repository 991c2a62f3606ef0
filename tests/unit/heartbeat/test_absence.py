"""A gateway that serves again after an absence says that the other gateway may have newer data."""

from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.decision.model import Role, Start, Term
from flask_hsmx_cluster.core.heartbeat import absence
from flask_hsmx_cluster.core.heartbeat.absence import MAX_PAUSE_S, AbsenceTracker

TERM = Term(5, "a")
NEXT_TERM = Term(6, "a")


class Gateway:
    """An active gateway whose peer is alive."""

    def __init__(self, path, monkeypatch):
        self.path = path
        self.monkeypatch = monkeypatch
        self.now = 100.0
        self.plan = SimpleNamespace(peer="b", peer_name="gw-b", data=True)
        self.start(claim=True)
        self.alarms(heard=True)

    def start(self, after_s=1.0, **conditions):
        self.now += after_s
        self.tracker = AbsenceTracker(self.path)
        self.tracker.begin(Start(hold_s=3, **conditions), self.now)

    def reboot(self):
        self.monkeypatch.setattr(absence, "machine_boot_id", lambda boot=str(self.now): boot)
        self.start()

    def alarms(self, term=TERM, role=Role.ACTIVE, heard=False, behind=False):
        self.now += 1
        core = SimpleNamespace(plan=self.plan, role=role, term=term, is_peer_fresh=lambda: heard)
        core.newest = SimpleNamespace(behind=behind, writes_wait=lambda: False)
        self.tracker.tick(core, self.now)
        return [alarm.key for alarm in self.tracker.alarms(core)]


@pytest.fixture
def gateway(tmp_path, monkeypatch):
    return Gateway(tmp_path / "absence", monkeypatch)


def test_absence_alarm_survives_restarts_and_ends_when_the_peer_is_heard(gateway):
    gateway.alarms()
    gateway.reboot()
    assert gateway.alarms(role=Role.PASSIVE) == []
    assert gateway.alarms() == ["stale"]
    for restart in (lambda: gateway.start(adopt=TERM), gateway.start, gateway.reboot):
        restart()
        assert gateway.alarms() == ["stale"]
    assert gateway.alarms(heard=True) == []
    assert gateway.alarms() == []


def test_absence_alarm_ends_when_the_peer_is_replaced(gateway):
    gateway.reboot()
    gateway.plan.peer = ""
    assert gateway.alarms() == []
    gateway.plan.peer = "c"
    assert gateway.alarms() == []


def test_restart_that_keeps_the_addresses_raises_no_absence_alarm(gateway):
    gateway.start(adopt=TERM)
    assert gateway.alarms() == []


@pytest.mark.parametrize(("pause_s", "alarms"), [(10, []), (MAX_PAUSE_S, ["stale"])])
def test_only_a_long_agent_stop_raises_the_absence_alarm_while_the_peer_is_silent(gateway, pause_s, alarms):
    gateway.alarms()
    gateway.start(after_s=pause_s)
    assert gateway.alarms(NEXT_TERM) == alarms


def test_agent_stop_with_a_live_peer_raises_the_absence_alarm(gateway):
    gateway.start()
    assert gateway.alarms(NEXT_TERM) == ["stale"]


def test_stalled_machine_that_finds_no_peer_raises_the_absence_alarm(gateway):
    gateway.alarms(role=Role.PASSIVE)
    assert gateway.alarms(NEXT_TERM) == ["stale"]


def test_takeover_raises_no_absence_alarm(gateway):
    gateway.alarms(role=Role.PASSIVE, heard=True)
    assert gateway.alarms(NEXT_TERM) == []


def test_absence_alarm_is_not_duplicated_and_needs_no_shared_database(gateway):
    gateway.reboot()
    assert gateway.alarms(behind=True) == []
    gateway.plan.data = False
    assert gateway.alarms() == ["stale"]
