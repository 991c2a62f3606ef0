"""Files that a program keeps open: when to read them again.

The kernel reports each ``write``, but no write to a memory mapping. Only the first write to a clean page leaves a
trace, in the file's times. So times are polled, and a file that has changed and was not closed is read for a while.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from .manifest import Manifest
from .watch import Changes

#: A poll looks at the times of so many files that were opened last, and of as many others in turn.
POLLED = 16
#: The kernel writes a page to the disk within 35 s. Until then it may change without a trace, s.
DIRTY_S = 45.0
#: A file that one writer has closed may be mapped by another. The last so many count as open, up to so many bytes.
CLOSED, CLOSED_SIZE = 4, 1024 * 1024
#: An open file is read at most so fast, bytes a second: a large upload is not read and copied for each of its pieces.
WRITTEN_PER_S = 20_000_000
#: The same for all files together that may have changed without a trace.
POLLED_PER_S = 10_000_000


class OpenFiles:
    """Knows them of one tree. Times are boot time in s. Not thread-safe."""

    def __init__(self, manifest: Manifest) -> None:
        self._manifest = manifest
        self._written: set[bytes] = set()  # and not read since
        self._changed_at: dict[bytes, float] = {}  # of files that were not closed since
        self._closed: deque[tuple[bytes, float]] = deque(maxlen=CLOSED)
        self._opened: list[bytes] = []
        self._turn: list[bytes] = []
        self._reread_at = float("-inf")

    @property
    def waiting(self) -> bool:
        """Whether a written file waits for its time."""
        return bool(self._written)

    def written(self, changes: Changes, now: float) -> set[bytes]:
        """Take what the kernel has reported; return the written files that are to be copied now."""
        self._written |= changes.written
        closed = changes.touched - changes.open
        for path in closed:
            self._changed_at.pop(path, None)
            self._closed.append((path, now))
        due = {path for path in self._written if self._rested(path, now)}
        self._written -= due
        self.changed(due - closed, now)
        return due

    def suspects(self, opened: Iterable[bytes], now: float) -> set[bytes]:
        """Return the files that may have changed without a report.

        :param opened: files that somebody has opened since the last time, in that order.
        """
        self._changed_at = {path: at for path, at in self._changed_at.items() if now - at < DIRTY_S}
        others = [path for path in opened if path not in self._changed_at]  # those are opened by each poll
        self._opened = list(dict.fromkeys([*reversed(others), *self._opened]))[:POLLED]
        self._turn = self._turn or self._manifest.paths()
        polled = {*self._opened, *self._turn[-POLLED:]}
        del self._turn[-POLLED:]
        found = set(filter(self._manifest.is_stale, polled - self._changed_at.keys() - self._written))
        self.changed(found, now)
        closed = {path for path, at in self._closed if now - at < DIRTY_S and self._manifest.size(path) <= CLOSED_SIZE}
        dirty = (self._changed_at.keys() | closed) - self._written
        if now - self._reread_at >= sum(map(self._manifest.size, dirty)) / POLLED_PER_S:
            self._reread_at = now
            found |= dirty
        return found

    def changed(self, paths: Iterable[bytes], now: float) -> None:
        """Take note of files that have changed and are still open."""
        self._changed_at.update(dict.fromkeys(paths, now))

    def _rested(self, path: bytes, now: float) -> bool:
        return now - self._changed_at.get(path, float("-inf")) >= self._manifest.size(path) / WRITTEN_PER_S
