"""The participant: when it dials, when it waits, and how it ends. A script stands in for pppd."""

import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux.clock import boot_time_s
from flask_hsmx_cluster.core.rpc.worker import WorkerDispatcher
from flask_hsmx_cluster.errors import ClusterError, RequestRefused
from flask_hsmx_cluster.pppoe import participant, pppd
from flask_hsmx_cluster.pppoe.participant import PPPoE
from flask_hsmx_cluster.services.interface import Transition
from tests.support.waiting import wait_until

UP = """echo "PPP session is 7"
echo "Connected to 02:AA:BB:CC:DD:EE via interface lo"
echo "local  IP address 10.60.0.10"
"""
WAITS = "while :; do sleep 0.02; done"
ENDS_CLEANLY = "trap 'echo Sent PADT; exit 5' TERM\n"
SEARCHES = ENDS_CLEANLY + WAITS
STAYS = ENDS_CLEANLY + UP + WAITS
DEAF = "trap '' TERM\n" + UP + WAITS
ROW = {"name": "fibre", "port": "lo", "user": "hotel", "password": "secret"}
PEERS = {"name": "fibre", "session": 9, "concentrator_mac": "02:aa:bb:cc:dd:ee", "mac": "02:00:00:00:00:0b"}
PEERS_PADT = ("lo", "02:00:00:00:00:0b", "02:aa:bb:cc:dd:ee", 9)
Make = Callable[..., PPPoE]


@pytest.fixture
def padts(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Any, ...]]:
    """Record the PADT packets that the participant sends itself, without pppd."""
    sent: list[tuple[Any, ...]] = []
    for module in (pppd, participant):
        monkeypatch.setattr(module, "send_padt", lambda *arguments: sent.append(arguments))
    return sent


@pytest.fixture
def make(tmp_path: Path, padts: list[tuple[Any, ...]]) -> Iterator[Make]:
    participants = []

    def make(script: str, *rows: dict[str, Any], **setup: Any) -> PPPoE:
        program = tmp_path / "fake-pppd"
        program.write_text(f"#!/bin/sh\ndate +%s.%N >>{tmp_path}/dialled\n{script}\n")
        program.chmod(0o755)
        pppoe = PPPoE(Transition())
        participants.append(pppoe)
        pppoe.configure(
            {
                "connections": list(rows or (ROW,)),
                "program": str(program),
                "directory": str(tmp_path / "pppoe"),
                "bound_s": 0.0,
                **setup,
            }
        )
        return pppoe

    yield make
    for pppoe in participants:
        pppoe.stop_now()
        wait_until(lambda pppoe=pppoe: all(row["state"] in ("down", "off") for row in pppoe.status()["connections"]))
        pppoe.close()


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """pppd may end by itself, however busy the machine is."""
    monkeypatch.setattr(participant, "DISCONNECT_TIMEOUT_S", 60)


def connection_status(pppoe: PPPoE, name: str = "fibre") -> dict[str, Any]:
    status: dict[str, Any] = next(row for row in pppoe.status()["connections"] if row["name"] == name)
    return status


def count_dials(path: Path) -> int:
    file = path / "dialled"
    return len(file.read_text().split()) if file.exists() else 0


def become_active(pppoe: PPPoE) -> None:
    """Make the participant active, as after a handover from the peer."""
    pppoe._transition.released = True
    pppoe.after_active()


def set_connection(pppoe: PPPoE, name: str, connect: bool) -> None:
    dispatcher = WorkerDispatcher(pppoe)
    dispatcher.dispatch(dispatcher.read("command", {"participant": "pppoe", "name": name, "connect": connect}))


def is_up(pppoe: PPPoE) -> bool:
    return connection_status(pppoe)["state"] == "up"


def test_nothing_is_dialled_before_the_gateway_is_active(make: Make, tmp_path: Path) -> None:
    pppoe = make(STAYS)
    pppoe.before_active()
    pppoe.after_passive()
    pppoe.tick(0.0)
    assert connection_status(pppoe)["state"] == "down"
    assert not count_dials(tmp_path)


@pytest.mark.usefixtures("patient")
def test_connection_is_dialled_when_active_and_ended_at_a_handover(
    make: Make, tmp_path: Path, padts: list[Any]
) -> None:
    pppoe = make(STAYS)
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))
    assert pppoe.status()["alarms"] == []
    assert connection_status(pppoe) | {
        "address": "10.60.0.10",
        "session": 7,
        "concentrator_mac": "02:aa:bb:cc:dd:ee",
    } == connection_status(pppoe)
    pppoe.before_passive()
    assert connection_status(pppoe)["state"] == "down", "before_passive ends when the session has ended"
    assert count_dials(tmp_path) == 1
    assert not padts, "pppd itself has told the provider"


def test_dialling_waits_until_the_other_gateway_had_time_to_end_its_pppoe_session(make: Make, tmp_path: Path) -> None:
    pppoe = make(STAYS, bound_s=600.0)
    pppoe.after_active()
    assert connection_status(pppoe)["state"] == "waiting"
    assert "Waiting" in connection_status(pppoe)["text"]
    with pytest.raises(RequestRefused):  # the connection does not exist
        set_connection(pppoe, "nobody", connect=True)
    set_connection(pppoe, "fibre", connect=True)
    assert connection_status(pppoe)["state"] == "waiting"
    assert not count_dials(tmp_path)


@pytest.mark.slow
def test_pppd_that_ignores_sigterm_is_killed_and_a_padt_is_sent(make: Make, padts: list[Any]) -> None:
    pppoe = make(DEAF)
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))
    pppoe.before_passive()
    wait_until(lambda: connection_status(pppoe)["state"] == "down")
    assert padts
    assert padts[0][0] == "lo"
    assert padts[0][2:] == ("02:aa:bb:cc:dd:ee", 7)


def test_emergency_stop_from_any_thread_ends_the_session(make: Make, padts: list[Any]) -> None:
    pppoe = make(STAYS)
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))
    thread = threading.Thread(target=pppoe.stop_now)
    thread.start()
    thread.join()
    assert padts, "it was told before stop_now came back"
    wait_until(lambda: connection_status(pppoe)["state"] == "down")
    for step in (pppoe.after_active, lambda: pppoe.tick(0.0)):  # a step that was already running does not dial
        step()
        assert connection_status(pppoe)["state"] == "down"
    pppoe.before_active()
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))


def test_refused_password_is_reported_and_not_retried_at_once(make: Make, tmp_path: Path) -> None:
    pppoe = make('echo "PAP authentication failed"; exit 19')
    become_active(pppoe)
    wait_until(lambda: connection_status(pppoe)["state"] == "error")
    assert [(alarm["key"], alarm["severity"]) for alarm in pppoe.status()["alarms"]] == [("pppoe_fibre", "critical")]
    assert "refused the user name or password" in connection_status(pppoe)["text"]
    assert "secret" not in str(pppoe.status())
    pppoe.tick(0.0)
    assert count_dials(tmp_path) == 1


def test_a_lost_session_is_dialled_again(make: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(participant, "REDIAL_DELAYS_S", (0.01, 0.02))
    pppoe = make(UP + "exit 16")
    become_active(pppoe)
    wait_until(lambda: count_dials(tmp_path) >= 3)
    wait_until(lambda: connection_status(pppoe)["fault"] == "The provider has ended the session.")


class Line:
    """A connection whose attempts the test ends, with a clock that the test moves."""

    def __init__(self, make: Make, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 10.0  # soon after a boot
        monkeypatch.setattr(participant, "boot_time_s", lambda: self.now)
        self._script = directory / "attempt"
        self._script.write_text(STAYS)
        self.pppoe = make(f"trap 'exit 16' HUP\n. {self._script}")
        become_active(self.pppoe)
        self.wait_for("up")

    def wait_for(self, state: str) -> None:
        wait_until(lambda: connection_status(self.pppoe)["state"] == state)

    def drop(self) -> None:
        self.pppoe._diallers["fibre"].pppd._process.send_signal(signal.SIGHUP)
        self.wait_for("error")

    def redial(self, script: str, state: str) -> None:
        attempts = connection_status(self.pppoe)["attempts"]
        self._script.write_text(script)
        self.now += 3
        self.pppoe.tick(self.now)
        wait_until(lambda: connection_status(self.pppoe)["attempts"] > attempts)
        self.wait_for(state)

    def is_told(self) -> bool:
        status = self.pppoe.status()
        assert bool(status["alarms"]) != (status["routine_ends"] == ["fibre"])
        return bool(status["alarms"])


@pytest.fixture
def line(make: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Line:
    return Line(make, tmp_path, monkeypatch)


def test_first_drop_raises_its_alarm_only_after_the_delay(line: Line) -> None:
    line.drop()
    due_at = line.now + participant.ALARM_DELAY_S
    assert not line.is_told()
    line.redial("exit 10", "error")
    line.now = due_at - 0.1
    assert not line.is_told()
    line.now = due_at
    assert line.is_told()


@pytest.mark.parametrize(("up_s", "is_told"), [(1, True), (3590, True), (3600, False)])
def test_second_drop_within_an_hour_raises_its_alarm_at_once(line: Line, up_s: float, is_told: bool) -> None:
    line.drop()
    line.redial(STAYS, "up")
    line.now += up_s
    line.drop()
    assert line.is_told() == is_told


def test_password_that_is_refused_after_the_first_drop_raises_its_alarm_at_once(line: Line) -> None:
    line.drop()
    line.redial("exit 19", "error")
    assert line.is_told()


def test_operators_disconnect_counts_as_no_drop(line: Line) -> None:
    for connect, state in ((False, "held"), (True, "up")):
        set_connection(line.pppoe, "fibre", connect)
        line.wait_for(state)
    line.drop()
    assert not line.is_told()


def test_manual_disconnect_lasts_until_the_next_failover(make: Make) -> None:
    pppoe = make(STAYS)
    with pytest.raises(RequestRefused):
        set_connection(pppoe, "fibre", connect=True)
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))
    set_connection(pppoe, "fibre", connect=False)
    wait_until(lambda: connection_status(pppoe)["state"] == "held")
    set_connection(pppoe, "fibre", connect=True)
    wait_until(lambda: is_up(pppoe))
    set_connection(pppoe, "fibre", connect=False)
    pppoe.before_passive()
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))


def test_settings_change_affects_only_the_changed_connection(make: Make, tmp_path: Path) -> None:
    spare = {**ROW, "name": "spare", "enabled": False}
    pppoe = make(STAYS, ROW, spare)
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))
    setup = {"program": str(tmp_path / "fake-pppd"), "directory": str(tmp_path / "pppoe"), "bound_s": 0.0}
    pppoe.configure({**setup, "connections": [ROW, {**spare, "enabled": True}]})
    wait_until(lambda: connection_status(pppoe, "spare")["state"] == "up")
    assert is_up(pppoe)
    assert count_dials(tmp_path) == 2
    pppoe.configure({**setup, "connections": [{**ROW, "mtu": 1400}, {**spare, "enabled": True}]})
    wait_until(lambda: count_dials(tmp_path) == 3 and is_up(pppoe))
    pppoe.configure({})
    wait_until(lambda: not any(pppoe.status().values()))


@pytest.mark.slow
def test_renamed_connection_is_disconnected_before_it_is_dialled_under_its_new_name(make: Make, tmp_path: Path) -> None:
    pppoe = make(DEAF)
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe))
    setup = {"program": str(tmp_path / "fake-pppd"), "directory": str(tmp_path / "pppoe"), "bound_s": 0.0}
    pppoe.configure({"connections": [{**ROW, "name": "glass"}], **setup})
    wait_until(lambda: count_dials(tmp_path) == 2)
    assert len(pppoe._list_diallers()) == 1
    wait_until(lambda: connection_status(pppoe, "glass")["state"] == "up")


@pytest.mark.slow
@pytest.mark.parametrize("released", [False, True], ids=["silent peer", "handover"])
def test_the_peers_session_is_terminated_before_dialling_in_every_term(
    make: Make, padts: list[Any], released: bool
) -> None:
    pppoe = make(STAYS, others=[PEERS, {**PEERS, "name": "else"}])
    pppoe._transition.released = released
    for term in (1, 2):
        pppoe.after_active()
        wait_until(lambda: is_up(pppoe))
        assert padts.count(PEERS_PADT) == term
        pppoe.before_passive()
    assert len(padts) == 3, "the second term also ends this gateway's own session"


def test_a_lost_session_is_terminated_before_each_attempt_until_another_is_up(
    make: Make, tmp_path: Path, padts: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(participant, "REDIAL_DELAYS_S", (0.01, 0.02))
    refused = UP.replace("is 7", "is 8").rpartition("echo")[0]
    pppoe = make(f"if mkdir {tmp_path}/once; then {UP} else {refused} fi; echo Sent PADT; exit 15")
    become_active(pppoe)
    wait_until(lambda: count_dials(tmp_path) >= 4)
    assert [padt[3] for padt in padts[:5]] == [7, 7, 8, 7, 8]
    assert [session["session"] for session in pppoe.status()["sessions"]] == [7, 8]


@pytest.mark.usefixtures("patient")
def test_a_session_id_that_another_connection_has_now_is_left_alone(make: Make, padts: list[Any]) -> None:
    pppoe = make(STAYS, ROW, {**ROW, "name": "spare"})
    become_active(pppoe)
    wait_until(lambda: is_up(pppoe) and connection_status(pppoe, "spare")["state"] == "up")
    set_connection(pppoe, "fibre", connect=False)
    wait_until(lambda: connection_status(pppoe)["state"] == "held")
    set_connection(pppoe, "fibre", connect=True)
    wait_until(lambda: is_up(pppoe))
    assert not padts


@pytest.mark.slow
@pytest.mark.parametrize("first", ["exit 1", SEARCHES], ids=["delayed", "searching"])
@pytest.mark.parametrize("news", ["carrier", "session"])
def test_a_returned_carrier_or_a_late_report_of_the_peers_session_starts_a_new_attempt(
    make: Make, tmp_path: Path, padts: list[Any], monkeypatch: pytest.MonkeyPatch, first: str, news: str
) -> None:
    monkeypatch.setattr(participant, "REDIAL_DELAYS_S", (600.0, 600.0))
    pppoe = make(f"if mkdir {tmp_path}/once; then {first}; fi\n{STAYS}")
    become_active(pppoe)
    wait_until(lambda: (tmp_path / "once").exists() and (first == SEARCHES or connection_status(pppoe)["fault"]))
    if news == "carrier":
        monkeypatch.setattr(participant, "count_carrier_returns", lambda _port: 99)
        pppoe.tick(boot_time_s())
    else:
        setup = {"program": str(tmp_path / "fake-pppd"), "directory": str(tmp_path / "pppoe"), "bound_s": 0.0}
        pppoe.configure({**setup, "connections": [ROW], "others": [PEERS]})
    wait_until(lambda: is_up(pppoe))
    assert padts == [PEERS_PADT] * (news == "session")


def test_connection_with_an_unsafe_value_is_refused(make: Make) -> None:
    with pytest.raises(ClusterError):
        make(UP, {**ROW, "user": "a\nplugin evil.so"})
