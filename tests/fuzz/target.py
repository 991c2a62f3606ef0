"""What a fuzz target is, and what every one of them promises of whatever comes in.

*Only typed errors come out*: anything but a refusal is a crash, also an exception that the product caught, logged and
answered with an apology. *What is refused changes nothing.* *Memory is bounded*: each target states what may grow, and
how far. *Time is bounded*: processor time of the thread, so that a busy machine is no finding.
"""

import json
import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar

#: No single input of any kind may take longer, s of processor time.
MAX_S = 2.0


class InvariantViolated(AssertionError):
    """The product has violated an invariant."""


class Target(ABC):
    """An interface of the product that receives fuzzed input.

    :cvar name: the name of its case in the benchmark.
    :cvar longest: the maximum size of an input, in bytes.
    :cvar words: the fuzzer's dictionary.
    :cvar is_json: True if inputs are JSON. Their structure is then mutated too.
    :cvar max_time_s: the processor seconds allowed for each input.
    """

    name: ClassVar[str]
    longest: ClassVar[int] = 4096
    words: ClassVar[Sequence[bytes]] = ()
    is_json: ClassVar[bool] = False
    max_time_s: ClassVar[float] = MAX_S

    #: Processor time that the last input took in the product, s, where :meth:`take` does more than hand it in.
    handled_s: float | None = None

    @abstractmethod
    def seeds(self) -> list[bytes]:
        """Return real messages."""

    @abstractmethod
    def take(self, data: bytes) -> bool:
        """Feed an input, and return whether it was accepted. Any exception counts as a crash."""

    def state(self) -> Hashable:
        """Return what a refused input must leave as it was."""
        return None

    def check_bounds(self) -> None:  # noqa: B027 most have nothing to add
        """Raise :class:`InvariantViolated` if anything has grown beyond its bound."""

    def renew(self) -> None:  # noqa: B027
        """Start from the beginning, after an input that was taken and changed something."""

    def close(self) -> None:  # noqa: B027
        """Release the target's resources."""


class _LoggedExceptions(logging.Handler):
    """Records unexpected exceptions that the product has caught and logged."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.last: BaseException | None = None

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and record.exc_info[1] is not None:
            self.last = record.exc_info[1]


@dataclass
class Runner:
    """Feeds inputs to a target, checks the invariants and counts the executions."""

    target: Target
    executions: int = 0
    taken: int = 0
    _logged_exceptions: _LoggedExceptions = field(default_factory=_LoggedExceptions)

    def __post_init__(self) -> None:
        self._log = logging.getLogger("flask_hsmx_cluster")
        self._log.addHandler(self._logged_exceptions)
        self._propagated = self._log.propagate
        self._log.propagate = False
        self._level = self._log.level
        self._log.setLevel(logging.ERROR)  # whatever is shown of it

    def run(self, data: bytes) -> float:
        """Hand in one input, and return how long it took, s of processor time.

        :raises InvariantViolated: the product has violated an invariant.
        """
        target = self.target
        self._logged_exceptions.last = None
        before = target.state()
        began = time.thread_time()
        taken = target.take(data)
        took_s = time.thread_time() - began if target.handled_s is None else target.handled_s
        self.executions += 1
        self.taken += taken
        if self._logged_exceptions.last is not None:
            raise InvariantViolated(
                f"{target.name}: an untyped error was caught and logged"
            ) from self._logged_exceptions.last
        if took_s > target.max_time_s:
            raise InvariantViolated(
                f"{target.name}: one input of {len(data)} bytes took {took_s:.2f} s of processor time"
            )
        target.check_bounds()
        if target.state() != before:
            if not taken:
                raise InvariantViolated(f"{target.name}: something that was refused has changed something")
            target.renew()
        return took_s

    def close(self) -> None:
        """Close the target and restore the logger."""
        self._log.removeHandler(self._logged_exceptions)
        self._log.propagate = self._propagated
        self._log.setLevel(self._level)
        self.target.close()


def line(message: Any) -> bytes:
    """Return a message as a seed."""
    return json.dumps(message).encode()
