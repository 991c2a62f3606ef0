"""How busy the processors are. On a saturated machine, a run measures the machine more than the contender."""

import os
import time
from pathlib import Path


class ProcessorUse:
    """The use of the benchmark's processors from now on, by any program."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self._idle_s = _read_idle_s()

    def read_percent(self) -> float:
        """Return 100 if none of them was ever idle."""
        return 100 * (1 - (_read_idle_s() - self._idle_s) / (time.monotonic() - self._began))


def _read_idle_s() -> float:
    """Return the processors' mean idle time, with the waits for a disk. The kernel only samples their busy time."""
    names = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    rows = map(str.split, Path("/proc/stat").read_text().splitlines())
    ticks = sum(int(row[4]) + int(row[5]) for row in rows if row[0] in names)
    return ticks / len(names) / os.sysconf("SC_CLK_TCK")
