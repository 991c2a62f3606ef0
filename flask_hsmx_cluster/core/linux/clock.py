"""The agent's clock: boot time, which ignores wall-clock steps and includes suspends."""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path


def boot_time_s() -> float:
    """Return the seconds since the machine booted, including time in suspend (CLOCK_BOOTTIME)."""
    try:
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    except AttributeError:  # a developer runs the host's app on macOS or Windows
        return time.monotonic()


def poll(timeout_s: float, interval_s: float) -> Iterator[None]:
    """Pace a loop's attempts: one at once, and one after each interval, until an attempt ends after the timeout."""
    deadline = boot_time_s() + timeout_s
    yield
    while boot_time_s() < deadline:
        time.sleep(interval_s)
        yield


def wait_until(condition: Callable[[], object], timeout_s: float, interval_s: float) -> bool:
    """Poll a condition, at least once. Return whether it has become true in time."""
    return any(condition() for _attempt in poll(timeout_s, interval_s))


def wall_time(timespec: str = "milliseconds") -> str:
    """Return the wall-clock time, ISO 8601 in UTC. It is for display, never for timeouts."""
    return datetime.now(UTC).isoformat(timespec=timespec)


def wall_time_ago(seconds: float) -> str:
    """Return what the wall clock, as it is set now, showed so many seconds ago."""
    return (datetime.now(UTC) - timedelta(seconds=seconds)).isoformat(timespec="milliseconds")


def machine_boot_id() -> str:
    """Return the kernel's random id of this boot of the machine."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


@dataclass(frozen=True)
class Moment:
    """A point in time that stays meaningful after a restart.

    :param boot_id: the boot in which it was recorded.
    :param boot_s: seconds on the boot clock, valid only during that boot.
    :param wall: wall-clock time (ISO 8601), used after a reboot. :meth:`end_of` stores an interval, ``start/end``.
    """

    boot_id: str
    boot_s: float
    wall: str

    @classmethod
    def after(cls, seconds: float = 0.0) -> Moment:
        """Return the moment ``seconds`` from now."""
        wall = datetime.now(UTC) + timedelta(seconds=seconds)
        return cls(machine_boot_id(), boot_time_s() + seconds, wall.isoformat(timespec="seconds"))

    @classmethod
    def end_of(cls, seconds: float) -> Moment:
        """Return the end of an interval that starts now. No clock that is set back can make it longer."""
        end = cls.after(seconds)
        start = datetime.fromisoformat(end.wall) - timedelta(seconds=seconds)
        return cls(end.boot_id, end.boot_s, f"{start.isoformat()}/{end.wall}")

    def left_s(self) -> float:
        """Return the remaining time; negative if the moment has passed.

        :raises ValueError: ``wall`` is invalid.
        """
        if self.boot_id == machine_boot_id():
            # In floating point, (now + 60) - now can be more than 60. That would look like a clock that was set back.
            return round(self.boot_s - boot_time_s(), 6)
        *start, end = map(datetime.fromisoformat, self.wall.split("/"))
        return (end - max([datetime.now(UTC), *start])).total_seconds()
