"""A simulated process: its threads, descriptors and signal handlers."""

import errno
import itertools
import signal
from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

from .scheduler import Killed, Task, running

if TYPE_CHECKING:
    from .machine import Machine

#: No real descriptor has such a number.
_numbers = itertools.count(1 << 24)


class Descriptor:
    """Something that a process can wait for. It closes with its last owner."""

    def __init__(self) -> None:
        self.number = next(_numbers)
        self.owners: set[Process] = set()
        self.is_closed = False

    def fileno(self) -> int:
        return -1 if self.is_closed else self.number

    def is_readable(self) -> bool:
        return False

    def close(self) -> None:
        task = running.task
        self.release(task.process if task else None)

    def release(self, process: Process | None) -> None:
        if process in self.owners:
            self.owners.remove(process)
            del process.descriptors[self.number]
        self.is_closed = not self.owners


class Process:
    """A process, with the methods of :class:`subprocess.Popen`.

    :ivar resources: closes its real files when it has ended.
    """

    def __init__(self, machine: Machine, main: Callable[[], object]) -> None:
        self.machine = machine
        self.scheduler = machine.scheduler
        self.descriptors: dict[int, Descriptor] = {}
        self.handlers: dict[int, Callable[[int, None], object]] = {}
        self.resources = ExitStack()
        self.returncode: int | None = None
        self._main = main
        machine.processes.append(self)
        self.spawn(self._run)

    def _run(self) -> None:
        try:
            self._main()
        finally:
            self.end(0)

    def spawn(self, work: Callable[[], object], delay_s: float = 0.0) -> Task:
        return self.scheduler.spawn(self, work, delay_s)

    def own(self, descriptor: Descriptor) -> int:
        descriptor.owners.add(self)
        self.descriptors[descriptor.number] = descriptor
        return descriptor.number

    def get_descriptor(self, number: int | Descriptor) -> Descriptor:
        try:
            return self.descriptors[number if isinstance(number, int) else number.number]
        except KeyError:
            raise OSError(errno.EBADF, "Bad file descriptor") from None

    def end(self, returncode: int) -> None:
        if self.returncode is None:
            self.returncode = returncode
            self.machine.processes.remove(self)
            self.scheduler.kill(self)
            for descriptor in list(self.descriptors.values()):
                descriptor.release(self)
            # The threads unwind first.
            self.scheduler.spawn(self, self.resources.close)

    def poll(self) -> int | None:
        return self.returncode

    def wait(self, timeout: float | None = None) -> int | None:
        if not self.scheduler.wait(lambda: self.returncode is not None, timeout):
            self.kill()
        return self.returncode

    def terminate(self) -> None:
        handler = self.handlers.get(signal.SIGTERM)
        if handler is None or self.returncode is not None:
            self.end(-signal.SIGTERM)
        else:
            self.scheduler.thaw(self)
            self.spawn(lambda: handler(signal.SIGTERM, None))

    def kill(self) -> None:
        self.end(-signal.SIGKILL)


def get_process() -> Process:
    """Return the calling thread's process. A killed thread gets no further, so it can do nothing while it unwinds."""
    task = running.task
    if task is None or task.process is None or task.is_killed:
        raise Killed
    return task.process


def wait(condition: Callable[[], object] | None, timeout_s: float | None = None) -> bool:
    return get_process().scheduler.wait(condition, timeout_s)
