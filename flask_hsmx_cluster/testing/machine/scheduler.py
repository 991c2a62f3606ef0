"""Simulated time. One thread runs at a time, and the clock jumps when all threads wait.

A busy computer therefore slows the simulation down, but never makes a heartbeat late.
"""

import logging
import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from queue import SimpleQueue
from typing import TYPE_CHECKING

from ...errors import ConfigError

if TYPE_CHECKING:
    from .process import Process

log = logging.getLogger(__name__)

#: Each change of thread takes this long, so that no loop can stop the clock.
SWITCH_S = 0.00002
#: The boot clock's first reading. The agent takes 0 for "never".
START_S = 1000.0


class Killed(BaseException):
    """Unwinds a thread whose process has ended."""


class Task:
    """A thread of a simulated process, or without a process a caller from outside."""

    def __init__(self, process: Process | None = None, work: Callable[[], object] = tuple) -> None:
        self.process = process
        self.work = work
        self.condition: Callable[[], object] | None = None
        self.deadline = math.inf
        self.has_started = False
        self.has_ended = False
        self.is_killed = False
        self.has_turn = False
        self._wakeups: SimpleQueue[None] = SimpleQueue()

    def give_turn(self) -> None:
        self.has_turn = True
        self._wakeups.put(None)

    def wait_for_turn(self) -> None:
        """Block until it is this task's turn. A call that was interrupted at any point can be repeated."""
        while not self.has_turn:
            self._wakeups.get()


class _Running(threading.local):
    task: Task | None = None


#: The task that the calling thread runs.
running = _Running()


class Scheduler:
    """Runs the tasks of all machines in turn. They run only while a caller from outside waits.

    :ivar now: the boot clock, in seconds.
    :ivar epoch: the wall clock minus the boot clock.
    """

    def __init__(self, behind_s: float = 0.0) -> None:
        self.now = START_S
        # With a fraction, the jobs' times would be rounded differently in each run, and the threads' order would vary.
        self.epoch = math.floor(time.time() - behind_s) - START_S
        self._waiting: list[Task] = []
        self._frozen: list[Task] = []
        self._entrance = threading.Lock()
        self._pid = os.getpid()

    @contextmanager
    def enter(self) -> Iterator[None]:
        """Give the calling thread sole access to the simulation."""
        if running.task is not None:
            yield
            return
        if os.getpid() != self._pid:
            raise ConfigError(
                "The simulated pair's threads did not survive a fork.", "Run the server without --preload."
            )
        with self._entrance:
            running.task = Task()
            running.task.has_started = True
            try:
                yield
            finally:
                running.task = None

    def spawn(self, process: Process, work: Callable[[], object], delay_s: float = 0.0) -> Task:
        task = Task(process, work)
        task.deadline = self.now + delay_s
        self._waiting.append(task)
        return task

    def cancel(self, task: Task) -> None:
        """Drop a task unless it has started."""
        if not task.has_started and not task.has_ended:
            self._waiting.remove(task)
            task.has_ended = True

    def freeze(self, process: Process) -> None:
        self._frozen += [task for task in self._waiting if task.process is process]
        self._waiting = [task for task in self._waiting if task.process is not process]

    def is_frozen(self, process: Process) -> bool:
        return any(task.process is process for task in self._frozen)

    def thaw(self, process: Process) -> None:
        self._waiting += [task for task in self._frozen if task.process is process]
        self._frozen = [task for task in self._frozen if task.process is not process]

    def kill(self, process: Process) -> None:
        self.thaw(process)
        for task in (*self._waiting, running.task):
            if task is not None and task.process is process:
                self.cancel(task)
                task.is_killed = True
                task.deadline = self.now

    def wait(self, condition: Callable[[], object] | None, timeout_s: float | None) -> bool:
        """Let the other tasks run until a condition holds, and return whether it does.

        :param condition: is called at each change of thread, so it must be quick and must not wait.
        """
        task = running.task
        assert task is not None
        if task.is_killed:
            raise Killed
        if condition is not None and condition():
            return True
        if timeout_s is not None and timeout_s <= 0:
            self.now += SWITCH_S
            return False
        task.condition = condition
        task.deadline = math.inf if timeout_s is None else self.now + timeout_s
        self._waiting.append(task)
        if (successor := self._choose()) is not task:
            task.has_turn = False
            self._resume(successor)
            self._await_turn(task)
        if task.is_killed:
            raise Killed
        return condition is not None and bool(condition())

    def sleep(self, seconds: float) -> None:
        self.wait(None, seconds)

    def _await_turn(self, task: Task) -> None:
        try:
            task.wait_for_turn()
        except BaseException:  # Ctrl-C: two threads must not run at once, even now
            task.deadline = self.now
            task.wait_for_turn()
            raise

    def _choose(self) -> Task:
        now = self.now = self.now + SWITCH_S
        first = self._waiting[0]
        for task in self._waiting:
            if task.deadline <= now or (task.condition is not None and task.condition()):
                first = task
                break
            if task.deadline < first.deadline:
                first = task
        else:
            self.now = first.deadline
        self._waiting.remove(first)
        return first

    def _resume(self, task: Task) -> None:
        if task.has_started:
            task.give_turn()
        else:
            threading.Thread(target=self._run, args=(task,), name="simulated", daemon=True).start()

    def _run(self, task: Task) -> None:
        while not task.has_started:  # a thread is expensive, so the next new task gets this one
            task.has_started = True
            running.task = task
            with suppress(Killed):
                try:
                    Context().run(task.work)
                except Exception:
                    if not task.is_killed:
                        log.exception("A simulated thread has failed")
            task.has_ended = True
            task = self._choose()
        task.give_turn()
