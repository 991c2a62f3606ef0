"""PPPoE connections as the agent tends them: events, what the other gateway is told, and what it takes from there."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.core.rpc.dispatch import UnknownRequest
from flask_hsmx_cluster.errors import PeerUnavailable, RequestRefused
from flask_hsmx_cluster.peer.rpc import NOT_UNDERSTOOD
from flask_hsmx_cluster.pppoe import manager
from flask_hsmx_cluster.pppoe.api import SetConnection
from flask_hsmx_cluster.pppoe.manager import PPPoEManager
from flask_hsmx_cluster.values import write
from tests.unit.services.peer_requests import receive

MAC = "02:00:00:00:00:0a"
OTHER = "02:aa:bb:cc:dd:ee"
SESSION = {"name": "fibre", "session": 7, "concentrator_mac": OTHER, "mac": MAC}


class Surroundings:
    """Stands in for the cluster, the store, the peer and the services manager."""

    def __init__(self) -> None:
        self.rows: list[dict[str, Any]] = []
        self.events: list[tuple[str, str, str]] = []
        self.asked: list[tuple[str, dict[str, Any]]] = []
        self.wishes: list[dict[str, Any]] = []
        self.active = True
        self.absent = False
        self.roles_asked = 0
        self.config = SimpleNamespace(pppd="sh")
        self.connections: list[SimpleNamespace] = []
        self.reply: dict[str, Any] | Exception = {}
        self.workers_sessions: list[dict[str, Any]] = []

        self.manager = PPPoEManager(self, self.config, self, self, self)  # type: ignore[arg-type]

    @property
    def peer_sessions(self) -> Any:
        return write(self.manager._peer_sessions)

    def settings(self) -> SimpleNamespace:
        return SimpleNamespace(pppoe=self.connections)

    require_settings = settings

    def set_up(self) -> None:
        self.workers_sessions = self.peer_sessions

    def record(self, kind: str, severity: str, text: str) -> None:
        self.events.append((kind, severity, text))

    def role(self) -> str:
        self.roles_asked += 1  # the heartbeat loop is woken up for it
        return "active" if self.active else "passive"

    def peer(self) -> object:
        return object()

    def send(self, request: Any) -> Any:
        if request.wire_name == "command":
            return self.wishes.append(request.to_json())
        self.asked.append((request.wire_name, request.to_json()))
        if self.absent:
            raise PeerUnavailable("It does not answer.")
        if isinstance(self.reply, Exception):
            raise self.reply
        return request.read_reply(self.reply)

    def report_of(self, _key: object) -> dict[str, Any]:
        return {"connections": self.rows, "others": self.workers_sessions}


@pytest.fixture
def around() -> Surroundings:
    return Surroundings()


@pytest.fixture
def side(around: Surroundings) -> PPPoEManager:
    return around.manager


def row(state: str, fault: str = "") -> dict[str, Any]:
    more = {"text": f"is {state}", "address": "10.60.0.10", "interface": "ppp0"}
    return {**SESSION, "state": state, "fault": fault, **more}


def test_what_changes_is_recorded_once(side: PPPoEManager, around: Surroundings) -> None:
    looped = ("error", "The line is looped back.")
    for state, fault in (("dialling", ""), ("up", ""), ("up", ""), looped, looped):
        around.rows = [row(state, fault)]
        side.look()
    assert [event[:2] for event in around.events] == [("pppoe_up", "info"), ("pppoe_down", "warning")]
    assert "looped back" in around.events[1][2]


def test_the_other_gateway_is_told_sessions_that_are_new(side: PPPoEManager, around: Surroundings) -> None:
    around.rows = [row("up")]
    side.look()
    side.look()
    assert around.asked == [("pppoe_sessions", {"sessions": [SESSION]})]


def test_without_connections_the_heartbeat_is_not_asked(side: PPPoEManager, around: Surroundings) -> None:
    side.look()
    assert not around.roles_asked
    around.rows = [row("up")]
    side.look()
    around.active = False
    around.rows = [row("down")]
    side.look()
    asked = around.roles_asked
    side.look()
    assert around.roles_asked == asked, "nor where its sessions have ended with the role"


def test_an_absent_one_is_not_asked_all_the_time_and_a_passive_tells_nothing(
    side: PPPoEManager, around: Surroundings
) -> None:
    around.absent = True
    around.rows = [row("up")]
    for _ in range(3):
        side.look()
    assert len(around.asked) == 1
    around.active = False
    side.look()
    assert len(around.asked) == 1


def test_what_the_other_gateway_tells_is_kept(side: PPPoEManager, around: Surroundings) -> None:
    receive(side, "pppoe_sessions", {"sessions": [SESSION]})
    assert around.peer_sessions == [SESSION]
    receive(side, "pppoe_sessions", {"sessions": []})
    assert around.peer_sessions == []


@pytest.mark.parametrize(
    "told",
    [
        None,
        {},
        "x",
        [SESSION] * 17,
        [1],
        [{}],
        [{**SESSION, "session": 0}],
        [{**SESSION, "session": True}],
        [{**SESSION, "mac": "02:00:00:00:00:0A\n"}],
        [{**SESSION, "concentrator_mac": ["x"]}],
        [{**SESSION, "more": 1}],
        [{**SESSION, "name": "x" * 33}],
    ],
)
def test_what_is_no_session_is_refused(side: PPPoEManager, around: Surroundings, told: Any) -> None:
    with pytest.raises(RequestRefused):
        receive(side, "pppoe_sessions", {"sessions": told})
    assert around.peer_sessions == []


def test_a_wish_goes_to_where_the_role_is(side: PPPoEManager, around: Surroundings) -> None:
    assert side.set_connection(SetConnection(name="fibre", connect=True)) == {"name": "fibre", "connect": True}
    assert around.wishes == [{"participant": "pppoe", "name": "fibre", "connect": True}]
    around.active = False
    around.reply = {"name": "fibre", "connect": False}
    side.set_connection(SetConnection(name="fibre", connect=False))
    assert around.asked[-1] == ("pppoe", {"name": "fibre", "connect": False})
    with pytest.raises(RequestRefused):  # both think that the other one is active
        receive(side, "pppoe", {"name": "fibre", "connect": True})


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr(manager, "boot_time_s", lambda: clock.now)
    return clock


@pytest.fixture
def passive(side: PPPoEManager, around: Surroundings, clock: SimpleNamespace) -> PPPoEManager:
    around.active = False
    around.connections = [SimpleNamespace(port="lo", enabled=True, default_route=False)]
    around.reply = {"active": True, "sessions": [SESSION]}
    return side


def test_a_restarted_passive_gateway_fetches_the_sessions(passive: PPPoEManager, around: Surroundings) -> None:
    assert [proof.observed_at for proof in passive.proofs()] == [None]
    passive.look()
    assert around.workers_sessions == [SESSION]
    assert [(proof.holds, proof.observed_at) for proof in passive.proofs()] == [(True, 100.0)]


def test_a_rebooted_peer_does_not_erase_its_old_sessions(passive: PPPoEManager, around: Surroundings) -> None:
    receive(passive, "pppoe_sessions", {"sessions": [SESSION]})
    around.reply = {"active": False, "sessions": []}
    passive.look()
    assert around.workers_sessions == [SESSION]


def test_an_older_peer_leaves_the_gateway_ready(passive: PPPoEManager, around: Surroundings) -> None:
    around.reply = UnknownRequest(NOT_UNDERSTOOD)
    passive.look()
    assert [proof.holds for proof in passive.proofs()] == [True]


def test_unanswered_requests_age_the_proof_and_raise_an_alarm(
    passive: PPPoEManager, around: Surroundings, clock: SimpleNamespace
) -> None:
    passive.look()
    around.absent = True
    clock.now += 31
    passive.look()
    assert [proof.observed_at for proof in passive.proofs()] == [100.0]
    assert [alarm.key for alarm in passive.alarms()] == ["pppoe"]
    around.absent = False
    clock.now += 5
    passive.look()
    assert not list(passive.alarms())


@pytest.mark.parametrize(("program", "port", "cause"), [("/no/pppd", "lo", "/no/pppd"), ("sh", "absent0", "absent0")])
def test_a_gateway_that_could_not_dial_fails_its_proof(
    passive: PPPoEManager, around: Surroundings, program: str, port: str, cause: str
) -> None:
    around.config.pppd = program
    around.connections[0].port = port
    passive.look()
    assert [proof.holds for proof in passive.proofs()] == [False]
    assert [cause in alarm.text for alarm in passive.alarms()] == [True]


def test_the_report_is_repeated_for_an_older_peer(
    side: PPPoEManager, around: Surroundings, clock: SimpleNamespace
) -> None:
    around.rows = [row("up")]
    side.look()
    clock.now += manager.REPORT_INTERVAL_S
    side.look()
    assert around.asked == [("pppoe_sessions", {"sessions": [SESSION]})] * 2
