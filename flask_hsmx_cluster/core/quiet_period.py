"""The moment in which the addresses move. Guests are offline then, so background work leaves the processors free."""

import threading
import time

from .linux.clock import boot_time_s

#: A quiet period ends by itself after this many seconds.
MAX_QUIET_S = 0.1
#: At a planned failover, ordinary jobs wait this many seconds, so that the first writes and their replication go first.
FIRST_WRITES_S = 0.35


class QuietPeriod:
    """The heartbeat loop begins and ends the period. Other threads wait for its end."""

    def __init__(self) -> None:
        self._ended = threading.Event()
        self._deadline = self._jobs_start_at = 0.0

    def begin(self) -> None:
        self._ended.clear()
        self._deadline = boot_time_s() + MAX_QUIET_S

    def defer_jobs(self) -> None:
        self._jobs_start_at = boot_time_s() + FIRST_WRITES_S

    def end(self) -> None:
        self._ended.set()

    def wait(self) -> None:
        if (left_s := self._deadline - boot_time_s()) > 0:
            self._ended.wait(left_s)

    def wait_for_job(self) -> None:
        self.wait()
        if (left_s := self._jobs_start_at - boot_time_s()) > 0:
            time.sleep(left_s)
