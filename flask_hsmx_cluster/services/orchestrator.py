"""Moves the participants from stage to stage, in their order, each step limited in time."""

import logging
import threading
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from ..core.i18n.sentence import Sentence
from ..core.linux.clock import boot_time_s, wait_until
from ..errors import ClusterError, cause_of
from .interface import Participant, Stage
from .worker_api import WorkerReport

log = logging.getLogger(__name__)
#: The time limits of a ``before_*`` stage, in seconds: for all participants together, and for a single one.
#: Without these limits, a hanging hook could leave services running on both gateways.
BEFORE_STAGE_TIMEOUT_S = 1.0
BEFORE_STEP_TIMEOUT_S = 0.5
#: In the ``after_*`` stages, the next participant starts after this many seconds even if the previous one is busy.
AFTER_STEP_TIMEOUT_S = 60.0
TICK_INTERVAL_S = 0.5
#: The timeout of an emergency stop, in seconds.
STOP_TIMEOUT_S = 0.4

#: The callback for a failed step. Its arguments are the participant's name, the step and the error.
FailureCallback = Callable[[str, str, ClusterError], None]
#: The callback for a reached stage. Its arguments are the stage and the number of the agent's request.
StageCallback = Callable[[Stage, int], None]


class _StepExecutor:
    """Runs one participant's steps on a separate thread, so that a hanging participant delays no other."""

    def __init__(self, participant: Participant) -> None:
        self.participant = participant
        self.setup: Mapping[str, object] = {}
        self._pool = ThreadPoolExecutor(1, thread_name_prefix=participant.name)
        self._last: Future[None] | None = None
        self._aborts: list[threading.Thread] = []

    @property
    def busy(self) -> bool:
        return self._last is not None and not self._last.done()

    def submit(self, run_step: Callable[[], None]) -> Future[None]:
        self._last = self._pool.submit(run_step)
        return self._last

    def abort(self, stop: Callable[[], None]) -> threading.Thread:
        """Run ``stop`` on another thread while the current step is still running."""
        thread = threading.Thread(target=stop, daemon=True)
        thread.start()
        self._aborts = [*(other for other in self._aborts if other.is_alive()), thread]
        return thread

    def wait_for_emergency_stops(self) -> None:
        """Wait for the emergency stops that are running on other threads. A stop that hangs is waited for only once."""
        waited = self._aborts
        deadline = boot_time_s() + AFTER_STEP_TIMEOUT_S
        for thread in waited:
            thread.join(max(0.0, deadline - boot_time_s()))
        waited.clear()  # Clearing this list loses no newer abort, because abort() creates a new list.


class Orchestrator:
    """Leads all components that react to role changes (the participants) to the stage that the agent requests.

    :param participants: the components, in the order in which they become active.
    :param failed: called for each step that failed or timed out.
    :param reached: called when a stage is reached, unless the agent has requested another stage meanwhile.
    """

    def __init__(self, participants: Sequence[Participant], failed: FailureCallback, reached: StageCallback) -> None:
        self._executors = [_StepExecutor(participant) for participant in participants]
        self._failed = failed
        self._reached = reached
        self._changed = threading.Condition()
        self._wanted = (Stage.PASSIVE, 0)
        #: The current stage and the number of the request for it. None at the start and after an emergency stop.
        self._current: tuple[Stage, int] | None = None
        # The lock is reentrant, because a signal handler may start an emergency stop during another one.
        self._stopping = threading.RLock()
        self._ticked_at: float | None = None
        threading.Thread(target=self._run, name="orchestrator", daemon=True).start()

    def request_stage(self, stage: Stage, turn: int) -> None:
        """Request a stage of a role change. A repeated request does nothing.

        :param turn: a number that changes with each new request of the agent.
        """
        with self._changed:
            self._wanted = (stage, turn)
            self._changed.notify_all()

    def report_grant(self) -> None:
        """Start the step ``at_drain``, without waiting for it."""
        executors = [executor for executor in self._executors if executor.participant.has_step("at_drain")]
        self._abort_busy_steps(executors)
        for executor in executors:
            self._submit_step(executor, Stage.BEFORE_PASSIVE, "at_drain")

    def configure(self, setups: Mapping[str, Mapping[str, object]]) -> None:
        """Pass each participant its own configuration, and wait until all participants have applied theirs.

        :raises ClusterError: the first error; the other participants are still configured.
        """
        submitted = []
        for executor in self._executors:
            setup = setups.get(executor.participant.name, {})
            if setup != executor.setup:
                submitted.append((executor, setup, executor.submit(partial(executor.participant.configure, setup))))
        refused = []
        for executor, setup, future in submitted:
            try:
                future.result(AFTER_STEP_TIMEOUT_S)
                executor.setup = setup
            except Exception as error:
                if not isinstance(error, ClusterError):
                    log.exception("%s could not be set up", executor.participant.name)
                refused.append(_to_cluster_error(error))
        if refused:
            raise refused[0]

    def stop_now(self) -> bool:
        """Stop all active-only work at once, and return whether any such work could have been running.

        Any thread may call this method. A second caller waits for the first. Afterwards the stage is *passive*.
        """
        with self._stopping:
            with self._changed:
                if {self._wanted[0], self._current[0] if self._current else Stage.PASSIVE} == {Stage.PASSIVE}:
                    return False
                # Reset the wanted stage, so that the next request takes effect even if it repeats the previous one.
                self._wanted = (Stage.PASSIVE, 0)
                self._current = None
                self._changed.notify_all()
                stopping = [executor.abort(partial(self._stop, executor)) for executor in self._executors]
            deadline = boot_time_s() + STOP_TIMEOUT_S
            for thread in stopping:
                thread.join(max(0.0, deadline - boot_time_s()))
            return True

    def wait_until_idle(self, limit_s: float) -> None:
        """Wait until the running steps have finished, or until the timeout."""
        wait_until(
            lambda: self._wanted == self._current and not any(one.busy for one in self._executors), limit_s, 0.01
        )

    def status(self) -> WorkerReport:
        """Return the current stage, the time of the last periodic run, and each participant's report."""
        reports = {executor.participant.name: executor.participant.status() for executor in self._executors}
        stage = self._current[0] if self._current else Stage.PASSIVE
        return {"stage": stage.value, "ticked_at": self._ticked_at, "participants": reports}

    # -- the orchestrator's thread ------------------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._wanted != self._current, TICK_INTERVAL_S)
                before = self._current
                self._current = self._wanted
                stage, turn = self._wanted
            if (stage, turn) != before:
                self._enter_stage(before, stage, turn)
            else:
                self._tick_participants(stage)

    def _tick_participants(self, stage: Stage) -> None:
        self._ticked_at = boot_time_s()
        for executor in self._executors:
            if not executor.busy:
                self._submit_step(executor, stage, "tick")

    def _enter_stage(self, before: tuple[Stage, int] | None, stage: Stage, turn: int) -> None:
        if not stage.activates:
            self._abort_busy_steps(self._executors)
        elif stage is Stage.ACTIVE and (before is None or before[0] is not Stage.BEFORE_ACTIVE):
            self._run_stage(Stage.BEFORE_ACTIVE)
        self._run_stage(stage)
        if self._wanted == self._current == (stage, turn):
            self._reached(stage, turn)

    def _run_stage(self, stage: Stage) -> None:
        """Run one step of a role change on all participants in order.

        Once the time limit has passed, the remaining participants are started without waiting for each other. The step
        ``after_passive`` always runs in parallel, so that a hanging hook cannot keep a service running.
        """
        is_before_stage = stage in (Stage.BEFORE_ACTIVE, Stage.BEFORE_PASSIVE)
        deadline = boot_time_s() + (BEFORE_STAGE_TIMEOUT_S if is_before_stage else float("inf"))
        executors = self._executors if stage.activates else self._sort_executors_for_handover()
        submitted = {
            executor: self._submit_step(executor, stage, stage.value)
            for executor in executors
            if stage is Stage.PASSIVE
        }
        for executor in executors:
            step_timeout_s = _get_step_timeout_s(executor.participant, stage)
            future = submitted.get(executor) or self._submit_step(executor, stage, stage.value)
            if executor.participant.is_awaited(stage) and not self._wait_for_step(
                future, min(deadline, boot_time_s() + step_timeout_s), None if is_before_stage else stage
            ):
                why = Sentence(
                    "%(name)s: %(stage)s took more than %(seconds)s s, so the role change continued without it.",
                    name=executor.participant.name,
                    stage=stage.value,
                    seconds=f"{step_timeout_s:.1f}",
                )
                self._failed(executor.participant.name, stage.value, ClusterError(why))

    def _sort_executors_for_handover(self) -> list[_StepExecutor]:
        """Return the executors in the order in which their participants become passive."""
        return sorted(reversed(self._executors), key=lambda executor: not executor.participant.exclusive)

    def _wait_for_step(self, future: Future[None], deadline: float, ticking: Stage | None) -> bool:
        """Wait for a step to finish, or for the agent to request another stage. Return False on a timeout.

        :param ticking: the stage that must be current for the other participants' ``tick`` to be called during the
            wait.
        """

        def on_step_done(_: object) -> None:
            with self._changed:
                self._changed.notify_all()

        def is_done_or_superseded() -> bool:
            return future.done() or self._wanted != self._current

        future.add_done_callback(on_step_done)
        while True:
            left_s = max(0.0, deadline - boot_time_s())
            with self._changed:
                if self._changed.wait_for(
                    is_done_or_superseded, left_s if ticking is None else min(left_s, TICK_INTERVAL_S)
                ):
                    return True
            if boot_time_s() >= deadline:
                return False
            if ticking is not None:
                self._tick_participants(ticking)

    def _submit_step(self, executor: _StepExecutor, stage: Stage, step: str) -> Future[None]:
        participant = executor.participant

        def run_step() -> None:
            if stage is not Stage.BEFORE_PASSIVE:  # That stage stays quick, because guests may be offline during it.
                # Wait for pending emergency stops, or one of them could stop what this step is about to start.
                executor.wait_for_emergency_stops()
            if stage.activates != self._wanted[0].activates:
                return  # the role has changed again while the step was queued
            try:
                participant.tick(boot_time_s()) if step == "tick" else getattr(participant, step)()
            except Exception as error:
                if not isinstance(error, ClusterError):
                    log.exception("%s of %s failed", step, participant.name)
                self._failed(participant.name, step, _to_cluster_error(error))

        return executor.submit(run_step)

    def _abort_busy_steps(self, executors: Sequence[_StepExecutor]) -> None:
        """On losing the role, abort participants that are still busy with an earlier step."""
        with self._changed:
            for executor in executors:
                if executor.busy:
                    executor.abort(partial(self._stop, executor))

    def _stop(self, executor: _StepExecutor) -> None:
        try:
            executor.participant.stop_now()
        except Exception as error:
            log.exception("%s could not be stopped", executor.participant.name)
            self._failed(executor.participant.name, "stop_now", _to_cluster_error(error))


def _get_step_timeout_s(participant: Participant, stage: Stage) -> float:
    if stage is Stage.BEFORE_PASSIVE:
        return participant.handover_timeout_s or BEFORE_STEP_TIMEOUT_S
    return BEFORE_STEP_TIMEOUT_S if stage is Stage.BEFORE_ACTIVE else AFTER_STEP_TIMEOUT_S


def _to_cluster_error(error: Exception) -> ClusterError:
    if isinstance(error, ClusterError):
        return error
    return ClusterError(cause_of(error)[:300])
