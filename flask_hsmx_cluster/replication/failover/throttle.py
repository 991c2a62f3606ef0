"""Decides how much writers are slowed while the peer lags. :mod:`.write_fence` applies the delay.

Commits become synchronous only once the peer has caught up, which under steady load it might never do.
:mod:`.follower_monitor` supplies the WAL positions.
"""

from typing import Final

#: Throttling aims to reduce the peer's replication lag steadily to zero within this many seconds.
CATCH_UP_TARGET_S: Final = 5.0
#: Maximum delay of each transaction, in milliseconds.
MAX_DELAY_MS: Final = 50
#: Throttling ends if the lag reaches no new minimum for this many seconds, because throttling is not helping.
THROTTLE_TIMEOUT_S: Final = 30.0


class WriteThrottle:
    """Computes the delay per transaction that lets a lagging peer catch up during asynchronous commits.

    The delay doubles while the lag shrinks too slowly to reach zero within ``CATCH_UP_TARGET_S``, and halves otherwise.
    A busy peer reports its position late, so the delay may be slightly too high.
    """

    def __init__(self) -> None:
        self.ms = 0
        self._written: int | None = None
        self._first = self._low = 0  # the lag when throttling began, and the lowest since, in bytes
        self._began: float | None = None
        self._low_at = 0.0

    def update(self, at: float, written: int, applied: int | None) -> int:
        """Return the delay to add to each transaction until the next update, in milliseconds.

        :param at: the current time, in seconds on the monotonic clock.
        :param written: this gateway's current WAL position, in bytes.
        :param applied: the WAL position that the peer has applied. None turns throttling off.
        """
        before = self._written
        self._written = written
        if applied is None or before is None or applied >= before:  # the peer has all writes up to the previous poll
            self._began = None
            self.ms = 0
            return 0
        left = written - applied
        if self._began is None:
            self._began = at
            self._first = left
            self._low = left
            self._low_at = at
            return 0
        if left < self._low:
            self._low = left
            self._low_at = at
        if at - self._low_at > THROTTLE_TIMEOUT_S:
            self.ms = 0
        elif left > self._first * (1 - (at - self._began) / CATCH_UP_TARGET_S):
            self.ms = min(max(1, self.ms * 2), MAX_DELAY_MS)
        else:
            self.ms //= 2
        return self.ms
