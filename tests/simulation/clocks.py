"""The clocks of a simulated machine, and how the shipped code comes to read these instead of the real ones."""

import time
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

from flask_hsmx_cluster.core.heartbeat import data_freshness
from flask_hsmx_cluster.core.linux import clock

#: What the wall clocks show when a world begins.
WALL = datetime(2030, 1, 1, tzinfo=UTC)


class Clocks:
    """A boot clock that drifts, and a wall clock that may step. Within ``with`` the shipped code reads them.

    :param world: has the true time, s.
    """

    def __init__(self, world: SimpleNamespace) -> None:
        self._world = world
        self._epoch = 0.0
        self._base = 0.0
        self.rate = 1.0
        self.wall_offset_s = 0.0
        self.stood_s = 0.0  #: total time for which the clock was stopped
        self.reading_s = 0.0  #: the time that the shipped code reads; it does not advance during a turn
        self._outer: list[tuple[object, ...]] = []
        self._module = SimpleNamespace(clock_gettime=lambda _which: self.reading_s, CLOCK_BOOTTIME=time.CLOCK_BOOTTIME)
        self._datetime = SimpleNamespace(
            now=lambda _zone=None: WALL + timedelta(seconds=self._world.now + self.wall_offset_s),
            fromisoformat=datetime.fromisoformat,
        )

    def boot_s(self) -> float:
        """Return this machine's boot time at the present true time."""
        return self._base + (self._world.now - self._epoch) * self.rate

    def true_s(self, boot_s: float) -> float:
        """Return the true time at which the boot clock shows ``boot_s``."""
        return self._epoch + (boot_s - self._base) / self.rate

    def boot(self, shows_s: float) -> None:
        """Restart the boot clock, as a boot of the machine does."""
        self._epoch = self._world.now
        self._base = shows_s

    def read(self) -> float:
        """Read the clock. The shipped code sees this value until the next reading."""
        self.reading_s = self.boot_s()
        return self.reading_s

    def record_standstill(self, seconds: float) -> None:
        """Record a time during which the machine and its clock were stopped."""
        self._epoch += seconds
        self.stood_s += seconds

    def wall_s(self) -> float:
        return WALL.timestamp() + self._world.now + self.wall_offset_s

    def __enter__(self) -> None:
        self._outer.append((clock.time, data_freshness.datetime, time.time))
        self.read()
        clock.time = self._module  # type: ignore[assignment]
        data_freshness.datetime = self._datetime  # type: ignore[assignment, misc]
        time.time = self.wall_s

    def __exit__(self, *_error: object) -> None:
        clock.time, data_freshness.datetime, time.time = self._outer.pop()  # type: ignore[assignment, misc]
