"""The orchestrator runs steps in order. A participant that fails or hangs blocks no other."""

import threading
import time
from typing import Any

import pytest

from flask_hsmx_cluster import features
from flask_hsmx_cluster.files.participant import FileSync
from flask_hsmx_cluster.pppoe.participant import DISCONNECT_TIMEOUT_S, PPPoE
from flask_hsmx_cluster.services.hooks import Hooks, Runner
from flask_hsmx_cluster.services.interface import Participant, Stage, Transition
from flask_hsmx_cluster.services.managed_services import STOP_TIMEOUT_S
from flask_hsmx_cluster.services.orchestrator import BEFORE_STEP_TIMEOUT_S, Orchestrator, _get_step_timeout_s
from flask_hsmx_cluster.services.passive_internet import PassiveInternet
from flask_hsmx_cluster.services.subprocesses import SEARCH_TIMEOUT_S
from tests.support.waiting import within

from .fakes import LoggingParticipant


class Recorder(Participant):
    """A participant that records its steps in a shared list."""

    def __init__(self, name: str, steps: list[str]) -> None:
        self.name = name
        self.steps = steps

    def before_active(self) -> None:
        self.steps.append(f"{self.name} before active")

    def after_active(self) -> None:
        self.steps.append(f"{self.name} active")

    def before_passive(self) -> None:
        self.steps.append(f"{self.name} before passive")

    def after_passive(self) -> None:
        self.steps.append(f"{self.name} passive")


class ExclusiveRecorder(Recorder):
    exclusive = True


@pytest.fixture
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each step is awaited, however busy the machine is."""
    for name in ("BEFORE_STEP_TIMEOUT_S", "BEFORE_STAGE_TIMEOUT_S", "STOP_TIMEOUT_S"):
        monkeypatch.setattr(f"flask_hsmx_cluster.services.orchestrator.{name}", 60)


@pytest.mark.own_process
@pytest.mark.usefixtures("patient")
def test_component_that_must_never_run_on_both_gateways_starts_in_order_but_stops_first() -> None:
    steps: list[str] = []
    reached = threading.Event()
    orchestrator = Orchestrator(
        [ExclusiveRecorder("line", steps), Recorder("dhcp", steps)], lambda *_: None, lambda *_: reached.set()
    )
    assert reached.wait(60)
    for turn, stage in enumerate((Stage.ACTIVE, Stage.BEFORE_PASSIVE), 1):
        steps.clear()
        reached.clear()
        orchestrator.request_stage(stage, turn)
        assert reached.wait(60)
        if stage is Stage.ACTIVE:
            assert steps == ["line before active", "dhcp before active", "line active", "dhcp active"]
    assert steps == ["line before passive", "dhcp before passive"]


@pytest.mark.slow
@pytest.mark.own_process
def test_role_change_does_not_wait_for_the_tick_of_a_component_that_is_not_awaited() -> None:
    steps: list[str] = []
    failures = []
    ticking, released, reached = threading.Event(), threading.Event(), threading.Event()

    class Busy(Recorder):
        def is_awaited(self, stage: Stage) -> bool:
            return False

        def tick(self, now_s: float) -> None:
            ticking.set()
            released.wait(60)

    participants = [Busy("table", steps), Recorder("dhcp", steps)]
    orchestrator = Orchestrator(participants, lambda name, *_: failures.append(name), lambda *_: reached.set())
    assert ticking.wait(60)
    reached.clear()
    orchestrator.request_stage(Stage.BEFORE_ACTIVE, 1)
    assert reached.wait(60)
    assert "table" not in failures
    released.set()
    assert within(10, lambda: {"dhcp before active", "table before active"} <= set(steps))


def test_role_change_components_of_all_features_run_in_a_fixed_order() -> None:
    modules = features.load("participant")
    participants = [participant for module in modules for participant in module.create_participants(Transition())]
    names_by_order = {participant.order: participant.name for participant in participants}
    expected = [
        "pppoe",
        "conntrack",
        "passive_internet",
        "files",
        "drain",
        "services",
        "hooks",
        "checks",
        "guest_checks",
    ]
    assert [name for _order, name in sorted(names_by_order.items())] == expected


def test_only_the_wait_for_web_requests_may_take_more_than_half_a_second() -> None:
    longer = [
        (participant.name, stage)
        for module in features.load("participant")
        for participant in module.create_participants(Transition())
        for stage in (Stage.BEFORE_ACTIVE, Stage.BEFORE_PASSIVE)
        if _get_step_timeout_s(participant, stage) > 0.5
    ]
    assert longer == [("drain", Stage.BEFORE_PASSIVE)]


def test_step_timeout_exceeds_the_time_to_kill_services_and_pppd() -> None:
    """A process that is killed only after the handover could overlap with the peer's."""
    assert max(DISCONNECT_TIMEOUT_S, STOP_TIMEOUT_S + SEARCH_TIMEOUT_S) < BEFORE_STEP_TIMEOUT_S


def start_orchestrator(
    *loggers: LoggingParticipant,
) -> tuple[Orchestrator, list[tuple[str, str]], list[tuple[Stage, int]]]:
    failed: list[tuple[str, str]] = []
    reached: list[tuple[Stage, int]] = []
    participants: list[Any] = list(loggers)
    orchestrator = Orchestrator(
        participants,
        lambda name, step, _error: failed.append((name, step)),
        lambda *arguments: reached.append(arguments),
    )
    assert within(10, lambda: reached == [(Stage.PASSIVE, 0)])
    reached.clear()
    loggers[0].log.clear()
    return orchestrator, failed, reached


@pytest.mark.own_process
@pytest.mark.usefixtures("patient")
def test_participants_start_in_order_and_stop_in_reverse_order() -> None:
    log: list[str] = []
    orchestrator, _failed, reached = start_orchestrator(LoggingParticipant("x", log), LoggingParticipant("y", log))
    for turn, stage in enumerate((Stage.BEFORE_ACTIVE, Stage.ACTIVE, Stage.BEFORE_PASSIVE, Stage.PASSIVE), 1):
        orchestrator.request_stage(stage, turn)
        orchestrator.request_stage(stage, turn)
        assert within(10, lambda stage=stage, turn=turn: (stage, turn) in reached)
    assert log[:6] == [
        "x before_active",
        "y before_active",
        "x after_active",
        "y after_active",
        "y before_passive",
        "x before_passive",
    ]
    assert sorted(log[6:]) == ["x after_passive", "y after_passive"], "at the same time"


@pytest.mark.slow
@pytest.mark.own_process
def test_failing_or_hanging_participant_is_reported_and_blocks_no_other() -> None:
    log: list[str] = []
    hangs = LoggingParticipant("hangs", log, hangs="before_active")
    orchestrator, failed, reached = start_orchestrator(
        hangs, LoggingParticipant("fails", log, fails="before_active"), LoggingParticipant("good", log)
    )
    orchestrator.request_stage(Stage.BEFORE_ACTIVE, 1)
    assert within(10, lambda: (Stage.BEFORE_ACTIVE, 1) in reached)
    assert ("hangs", "before_active") in failed
    assert within(10, lambda: ("fails", "before_active") in failed and "good before_active" in log)
    orchestrator.request_stage(Stage.PASSIVE, 2)
    assert within(10, lambda: (Stage.PASSIVE, 2) in reached)
    assert "hangs stop_now" in log
    assert log.index("hangs stop_now") < log.index("hangs after_passive")


@pytest.mark.slow
@pytest.mark.own_process
def test_queued_activation_steps_are_skipped_after_the_active_role_is_lost() -> None:
    log: list[str] = []
    hangs = LoggingParticipant("hangs", log, hangs="before_active")
    hangs.stop_now = lambda: log.append("stop_now")  # type: ignore[method-assign] # of no use
    orchestrator, _failed, reached = start_orchestrator(hangs)
    orchestrator.request_stage(Stage.BEFORE_ACTIVE, 1)
    assert within(10, lambda: (Stage.BEFORE_ACTIVE, 1) in reached)
    orchestrator.request_stage(Stage.ACTIVE, 2)
    time.sleep(0.05)
    orchestrator.request_stage(Stage.PASSIVE, 3)
    assert within(10, lambda: "stop_now" in log)
    hangs.freed.set()
    assert within(10, lambda: (Stage.PASSIVE, 3) in reached)
    assert "hangs after_active" not in log
    assert "hangs after_passive" in log


@pytest.mark.own_process
def test_components_restart_when_activation_is_requested_again_after_an_emergency_stop() -> None:
    log: list[str] = []
    orchestrator, _failed, reached = start_orchestrator(LoggingParticipant("x", log))
    assert not orchestrator.stop_now(), "nothing runs"
    orchestrator.request_stage(Stage.ACTIVE, 1)
    assert within(10, lambda: (Stage.ACTIVE, 1) in reached)
    assert orchestrator.stop_now()
    assert within(10, lambda: "x after_passive" in log and "x stop_now" in log)
    orchestrator.request_stage(Stage.ACTIVE, 1)
    assert within(10, lambda: log.count("x after_active") == 2)


@pytest.mark.own_process
def test_activation_requested_right_after_an_emergency_stop_restarts_the_components() -> None:
    """The agent's next request arrives before the orchestrator's thread has noticed the emergency stop."""
    log: list[str] = []
    x = LoggingParticipant("x", log, hangs="after_active")
    orchestrator, _failed, reached = start_orchestrator(x)
    orchestrator.request_stage(Stage.ACTIVE, 1)
    assert within(10, lambda: "x after_active" in log)
    with orchestrator._changed:  # this keeps the orchestrator's thread from seeing the state between the two calls
        assert orchestrator.stop_now()
        orchestrator.request_stage(Stage.ACTIVE, 1)
    assert within(10, lambda: (Stage.ACTIVE, 1) in reached)
    assert log.count("x after_active") == 2


@pytest.mark.own_process
@pytest.mark.usefixtures("patient")
def test_second_emergency_stop_waits_for_the_first() -> None:
    log: list[str] = []
    slow = LoggingParticipant("slow", log)
    stopping = threading.Event()
    goes_on = threading.Event()

    def stop_now() -> None:
        stopping.set()
        goes_on.wait(60)
        log.append("stopped")

    slow.stop_now = stop_now  # type: ignore[method-assign]
    orchestrator, _failed, reached = start_orchestrator(slow)
    orchestrator.request_stage(Stage.ACTIVE, 1)
    assert within(10, lambda: (Stage.ACTIVE, 1) in reached)
    first = threading.Thread(target=orchestrator.stop_now)
    first.start()
    assert stopping.wait(60)
    threading.Timer(0.05, goes_on.set).start()
    assert not orchestrator.stop_now()
    assert "stopped" in log
    first.join()
    with orchestrator._stopping:  # as when a signal handler interrupts the thread that is in an emergency stop
        assert not orchestrator.stop_now()


@pytest.mark.slow
@pytest.mark.own_process
def test_hanging_hook_blocks_neither_stopping_services_nor_periodic_tasks() -> None:
    log: list[str] = []
    service = LoggingParticipant("service", log)
    hook = LoggingParticipant("hook", log, hangs="after_passive")
    hook.stop_now = lambda: None  # type: ignore[method-assign]
    looked = threading.Semaphore(0)
    service.tick = lambda now_s: looked.release()  # type: ignore[method-assign]
    hook.freed.set()
    orchestrator, _failed, reached = start_orchestrator(service, hook)
    hook.freed.clear()
    orchestrator.request_stage(Stage.ACTIVE, 1)
    assert within(10, lambda: (Stage.ACTIVE, 1) in reached)
    log.clear()
    orchestrator.request_stage(Stage.PASSIVE, 2)
    assert within(10, lambda: "service after_passive" in log and "hook after_passive" in log)
    while looked.acquire(blocking=False):
        pass
    assert looked.acquire(timeout=10)
    assert (Stage.PASSIVE, 2) not in reached
    hook.freed.set()


@pytest.mark.slow
@pytest.mark.own_process
def test_delayed_emergency_stop_does_not_stop_what_the_next_activation_starts() -> None:
    steps: list[str] = []
    may_stop = threading.Event()

    class Starved(Recorder):
        def stop_now(self) -> None:
            may_stop.wait(60)
            steps.append("stopped")

    orchestrator = Orchestrator([Starved("dhcp", steps)], lambda *_: None, lambda *_: None)
    orchestrator.request_stage(Stage.ACTIVE, 1)
    assert within(2, lambda: "dhcp active" in steps)
    steps.clear()
    assert orchestrator.stop_now()
    orchestrator.request_stage(Stage.ACTIVE, 1)
    time.sleep(0.2)
    may_stop.set()
    assert within(2, lambda: {"stopped", "dhcp active"} <= set(steps))
    assert steps[-3:] == ["stopped", "dhcp before active", "dhcp active"]


@pytest.mark.slow
@pytest.mark.own_process
def test_abort_of_a_busy_tick_does_not_undo_what_the_passive_role_sets_up() -> None:
    steps: list[str] = []
    ticking, aborted, passive = threading.Event(), threading.Event(), threading.Event()

    class SlowToStop(Recorder):
        def tick(self, now_s: float) -> None:
            ticking.set()
            aborted.wait(60)

        def stop_now(self) -> None:
            aborted.set()
            passive.wait(0.3)
            steps.append("route stopped")

    orchestrator = Orchestrator([SlowToStop("route", steps)], lambda *_: None, lambda *_: passive.set())
    assert ticking.wait(60)
    steps.clear()
    passive.clear()
    orchestrator.request_stage(Stage.PASSIVE, 1)
    assert within(10, lambda: len(steps) == 2)
    assert steps == ["route stopped", "route passive"]


def test_role_change_waits_only_for_the_steps_that_a_component_has() -> None:
    class Starter(Participant):
        def after_active(self) -> None:
            """Start something."""

    assert [stage for stage in Stage if Starter().is_awaited(stage)] == [Stage.ACTIVE]


def test_guests_wait_for_no_step_that_the_host_has_not_declared() -> None:
    transition = Transition(needs_data=False)
    hooks = Hooks(transition, Runner())
    undeclared = [hooks, PassiveInternet(), PPPoE(transition)]
    files = FileSync(transition)
    assert not any(each.is_awaited(stage) for each in undeclared for stage in Stage)
    assert not files.is_awaited(Stage.BEFORE_ACTIVE)
    assert files.is_awaited(Stage.ACTIVE), "services must not start while files are copied"

    transition.needs_data = True
    hooks.configure({"hooks": [{"name": "early", "step": "before_active", "command": ["/bin/true"]}]})
    assert files.is_awaited(Stage.BEFORE_ACTIVE)
    assert [stage for stage in Stage if hooks.is_awaited(stage)] == [Stage.BEFORE_ACTIVE]
