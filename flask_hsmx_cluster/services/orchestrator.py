"""Moves the participants from stage to stage, in their order, each step limited in time."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial

from ..errors import ClusterError, cause_of
from ..linux.clock import boot_time_s
from ..sentence import Sentence
from .interface import Participant, Stage
from .worker_api import WorkerReport

log = logging.getLogger(__name__)
#: Time limits of a ``before_*`` stage, s: for all participants together, and for one. A hanging hook must not leave
#: services running on both gateways.
MAX_BEFORE_S = 1.0
MAX_ALONE_S = 0.5
#: One participant is waited for this long in the other stages before the next one goes on, s.
MAX_AFTER_S = 60.0
TICK_INTERVAL_S = 0.5
#: How long stopping everything at once may take, s.
MAX_STOP_S = 0.4

#: Called with participant, step and error.
Failed = Callable[[str, str, ClusterError], None]
#: Takes a stage that has been reached, and the turn in which the agent wanted it.
Reached = Callable[[Stage, int], None]


class _Lane:
    """A participant and its thread: one that hangs delays no other."""

    def __init__(self, participant: Participant) -> None:
        self.participant = participant
        self.setup: Mapping[str, object] = {}
        self._pool = ThreadPoolExecutor(1, thread_name_prefix=participant.name)
        self._last: Future[None] | None = None
        self._aborts: list[threading.Thread] = []

    @property
    def busy(self) -> bool:
        return self._last is not None and not self._last.done()

    def begin(self, work: Callable[[], None]) -> Future[None]:
        self._last = self._pool.submit(work)
        return self._last

    def abort(self, stop: Callable[[], None]) -> threading.Thread:
        """Run ``stop`` beside the step that is under way."""
        thread = threading.Thread(target=stop, daemon=True)
        thread.start()
        self._aborts = [*(other for other in self._aborts if other.is_alive()), thread]
        return thread

    def await_aborts(self) -> None:
        """Wait for the stops that were begun. One that hangs is waited for only once."""
        waited = self._aborts
        deadline = boot_time_s() + MAX_AFTER_S
        for thread in waited:
            thread.join(max(0.0, deadline - boot_time_s()))
        waited.clear()  # abort() makes a new list


class Orchestrator:
    """Brings every participant to the stage that the agent wants.

    :param participants: in activation order.
    :param failed: called for each step that failed or timed out.
    :param reached: called for each stage reached, unless another was requested meanwhile.
    """

    def __init__(self, participants: Sequence[Participant], failed: Failed, reached: Reached) -> None:
        self._lanes = [_Lane(participant) for participant in participants]
        self._failed = failed
        self._reached = reached
        self._changed = threading.Condition()
        self._wanted = (Stage.PASSIVE, 0)
        #: The stage and turn that are reached or under way; None at the start, and after everything was stopped.
        self._at: tuple[Stage, int] | None = None
        self._stopping = threading.RLock()  # a signal may come to the thread that stops everything
        self._ticked_at: float | None = None
        threading.Thread(target=self._run, name="orchestrator", daemon=True).start()

    def want(self, stage: Stage, turn: int) -> None:
        """Request a stage. A repeated request does nothing.

        :param turn: changes with each new request of the agent.
        """
        with self._changed:
            self._wanted = (stage, turn)
            self._changed.notify_all()

    def configure(self, setups: Mapping[str, Mapping[str, object]]) -> None:
        """Give each participant its part of the set-up, by name, and wait for it.

        :raises ClusterError: the first refusal; the others have theirs.
        """
        begun = []
        for lane in self._lanes:
            setup = setups.get(lane.participant.name, {})
            if setup != lane.setup:
                begun.append((lane, setup, lane.begin(partial(lane.participant.configure, setup))))
        refused = []
        for lane, setup, future in begun:
            try:
                future.result(MAX_AFTER_S)
                lane.setup = setup
            except Exception as error:
                if not isinstance(error, ClusterError):
                    log.exception("%s could not be set up", lane.participant.name)
                refused.append(_as_error(error))
        if refused:
            raise refused[0]

    def stop_now(self) -> bool:
        """Stop everything that is active-only at once; return whether anything could have been running.

        Any thread may call it; a second one waits for the first. The stage is *passive* afterwards.
        """
        with self._stopping:
            with self._changed:
                if {self._wanted[0], self._at[0] if self._at else Stage.PASSIVE} == {Stage.PASSIVE}:
                    return False
                # The next request counts as a change, even if it repeats the last.
                self._wanted = (Stage.PASSIVE, 0)
                self._at = None
                self._changed.notify_all()
                stopping = [lane.abort(partial(self._stop, lane)) for lane in self._lanes]
            deadline = boot_time_s() + MAX_STOP_S
            for thread in stopping:
                thread.join(max(0.0, deadline - boot_time_s()))
            return True

    def settle(self, limit_s: float) -> None:
        """Wait for what is under way, but no longer than a limit, s."""
        deadline = boot_time_s() + limit_s
        while (self._wanted != self._at or any(lane.busy for lane in self._lanes)) and boot_time_s() < deadline:
            time.sleep(0.01)

    def status(self) -> WorkerReport:
        """Return the stage, the boot time of the last tick, and each participant's report."""
        shown = {lane.participant.name: lane.participant.status() for lane in self._lanes}
        stage = self._at[0] if self._at else Stage.PASSIVE
        return {"stage": stage.value, "ticked_at": self._ticked_at, "participants": shown}

    # -- the orchestrator's thread ------------------------------------------------------------------------------

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._wanted != self._at, TICK_INTERVAL_S)
                before = self._at
                self._at = self._wanted
                stage, turn = self._wanted
            if (stage, turn) != before:
                self._go(before, stage, turn)
            else:
                self._tick(stage)

    def _tick(self, stage: Stage) -> None:
        self._ticked_at = boot_time_s()
        for lane in self._lanes:
            if not lane.busy:
                self._begin(lane, stage, "tick")

    def _go(self, before: tuple[Stage, int] | None, stage: Stage, turn: int) -> None:
        match stage:
            case Stage.BEFORE_ACTIVE:
                self._lead(stage, MAX_BEFORE_S)
            case Stage.ACTIVE:
                if before is None or before[0] is not Stage.BEFORE_ACTIVE:
                    self._lead(Stage.BEFORE_ACTIVE, MAX_BEFORE_S)
                self._lead(stage, MAX_AFTER_S)
            case Stage.BEFORE_PASSIVE:
                self._free_lanes()
                self._lead(stage, MAX_BEFORE_S)
            case Stage.PASSIVE:
                self._free_lanes()
                self._lead(stage, MAX_AFTER_S)
        if self._wanted == self._at == (stage, turn):
            self._reached(stage, turn)

    def _lead(self, stage: Stage, limit_s: float) -> None:
        """Run a step on all participants in order. After the time limit they are started without waiting.

        ``after_passive`` runs in parallel: a hanging hook must not keep a service running.
        """
        together = stage in (Stage.BEFORE_ACTIVE, Stage.BEFORE_PASSIVE)
        alone_s = MAX_ALONE_S if together else limit_s
        deadline = boot_time_s() + (limit_s if together else float("inf"))
        lanes = self._lanes if stage.upwards else self._downwards()
        begun = {lane: self._begin(lane, stage, stage.value) for lane in lanes if stage is Stage.PASSIVE}
        for lane in lanes:
            future = begun.get(lane) or self._begin(lane, stage, stage.value)
            if not self._wait(future, min(deadline, boot_time_s() + alone_s), None if together else stage):
                why = Sentence(
                    "%(name)s: %(stage)s took more than %(seconds)s s, so the role change continued without it.",
                    name=lane.participant.name,
                    stage=stage.value,
                    seconds=f"{alone_s:.1f}",
                )
                self._failed(lane.participant.name, stage.value, ClusterError(why))

    def _downwards(self) -> list[_Lane]:
        """Return the lanes in the order in which they become passive."""
        return sorted(reversed(self._lanes), key=lambda lane: not lane.participant.exclusive)

    def _wait(self, future: Future[None], deadline: float, ticking: Stage | None) -> bool:
        """Wait for a step, unless the agent wants something else meanwhile; False: it was too slow.

        :param ticking: the others are looked after meanwhile, at this stage.
        """
        done = threading.Event()

        def wake(_: object) -> None:
            done.set()
            with self._changed:
                self._changed.notify_all()

        def over() -> bool:
            return done.is_set() or self._wanted != self._at

        future.add_done_callback(wake)
        while True:
            left_s = max(0.0, deadline - boot_time_s())
            with self._changed:
                if self._changed.wait_for(over, left_s if ticking is None else min(left_s, TICK_INTERVAL_S)):
                    return True
            if boot_time_s() >= deadline:
                return False
            if ticking is not None:
                self._tick(ticking)

    def _begin(self, lane: _Lane, stage: Stage, step: str) -> Future[None]:
        participant = lane.participant

        def work() -> None:
            if stage.upwards:
                lane.await_aborts()  # a late one would stop what this step starts, for the whole term
            if stage.upwards != self._wanted[0].upwards:
                return  # the participant was busy until the role went another way
            try:
                participant.tick(boot_time_s()) if step == "tick" else getattr(participant, step)()
            except Exception as error:
                if not isinstance(error, ClusterError):
                    log.exception("%s of %s failed", step, participant.name)
                self._failed(participant.name, step, _as_error(error))

        return lane.begin(work)

    def _free_lanes(self) -> None:
        """On losing the role, abort participants that are still busy with an earlier step."""
        with self._changed:
            for lane in self._lanes:
                if lane.busy:
                    lane.abort(partial(self._stop, lane))

    def _stop(self, lane: _Lane) -> None:
        try:
            lane.participant.stop_now()
        except Exception as error:
            log.exception("%s could not be stopped", lane.participant.name)
            self._failed(lane.participant.name, "stop_now", _as_error(error))


def _as_error(error: Exception) -> ClusterError:
    if isinstance(error, ClusterError):
        return error
    return ClusterError(cause_of(error)[:300])
