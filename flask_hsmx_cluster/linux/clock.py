"""The one clock by which the agent measures: boot time, which no wall-clock step moves and which counts suspends."""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path


def boot_time_s() -> float:
    """Return CLOCK_BOOTTIME, s."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def machine_boot_id() -> str:
    """Return the kernel's random id of this boot of the machine."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()


@dataclass(frozen=True)
class Moment:
    """A moment that is still known after this process has ended.

    :param boot_id: of the machine's boot in which it was noted.
    :param boot_s: boot time, s; it counts as long as the machine runs.
    :param wall: the same by the wall clock, ISO 8601: only that can tell after another boot.
    """

    boot_id: str
    boot_s: float
    wall: str

    @classmethod
    def after(cls, seconds: float = 0.0) -> Moment:
        """Return the moment that comes so many seconds from now."""
        wall = datetime.now(UTC) + timedelta(seconds=seconds)
        return cls(machine_boot_id(), boot_time_s() + seconds, wall.isoformat(timespec="seconds"))

    def left_s(self) -> float:
        """Return how long it is until then, s; less than 0 if it has passed.

        :raises ValueError: its wall time is none.
        """
        if self.boot_id == machine_boot_id():
            return self.boot_s - boot_time_s()
        return (datetime.fromisoformat(self.wall) - datetime.now(UTC)).total_seconds()
