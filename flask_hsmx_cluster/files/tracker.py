"""Keeps the manifest of one tree up to date, including files that a program keeps open.

Each tree has a thread of its own: leases do not wait while a large upload elsewhere is read.
"""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable

from ..linux.clock import boot_time_s
from .config import Tree
from .inotify import Changes, Inotify
from .manifest import Manifest, Summary
from .state_files import StateFiles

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
#: After a change it is waited this long for more of them, s: a saved file is several events.
SETTLE_S = 0.01
#: Changes that come without a pause are taken together for this long, s.
GATHER_S = 0.2
#: How often the active gateway polls for changes that the kernel does not report, s.
POLL_EVERY_S = 0.4
#: How often a passive gateway looks up from waiting, s.
IDLE_S = 1.0
#: The whole tree is looked at again after this time, s: a change may go unnoticed.
READ_EVERY_S = 300.0


# Files that a program keeps open: when to read them again.
# The kernel reports each ``write``, but no write to a memory mapping. Only the first write to a clean page leaves a
# trace, in the file's times. So times are polled, and a file that has changed and was not closed is read for a while.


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


class Tracker:
    """Follows a tree.

    :param say: takes the tree's name and files that have changed; None: the whole tree is to be looked at.
    """

    def __init__(self, tree: Tree, places: StateFiles, say: Callable[[str, set[bytes] | None], None]) -> None:
        self._tree, self._places, self._say = tree, places, say
        self._manifest, self._watch = Manifest(tree), Inotify()
        self._open = OpenFiles(self._manifest)
        self._lock = threading.Lock()
        self._read_at = self._polled_at = float("-inf")
        self._ended = False
        #: This gateway is active: only there programs write.
        self.polls = False
        #: Set when the tree has been read once.
        self.known = threading.Event()
        self.summary = Summary()

    @property
    def unwatched(self) -> int:
        """How many directories the kernel has no room to watch."""
        return len(self._watch.unwatched)

    def run(self) -> None:
        """Follow the tree until :meth:`end`."""
        while not self._ended:
            began = boot_time_s()
            if self.catch_up(began):
                time.sleep(max(0.0, began + GATHER_S - boot_time_s()))
            if self._watch.wait(POLL_EVERY_S if self.polls or self._open.waiting else IDLE_S):
                time.sleep(SETTLE_S)
        with self._lock:
            self._watch.close()

    def end(self) -> None:
        self._ended = True
        self.known.set()

    def catch_up(self, now: float) -> bool:
        """Take note of what has happened until now (boot time, s); return whether anything has."""
        with self._lock:
            if self._ended:
                return False
            changes = self._watch.take().get(self._tree.name, Changes())
            appeared = not self.summary.digest and os.path.isdir(self._tree.path)  # nothing was there to be watched
            whole = changes.whole or appeared or now - self._read_at > READ_EVERY_S
            changed = self._update(changes, now)
            if changed:
                self.summary = self._summarised()
            if there := set(filter(self._manifest.has, changed)):
                self._say(self._tree.name, there)  # first: a whole pass is slow, and goes by lengths and times
            if (whole and self._read(now)) or changed - there:  # what went is found by a whole pass
                self._say(self._tree.name, None)
            return changes != Changes()

    def _update(self, changes: Changes, now: float) -> set[bytes]:
        """Look at single files, and return those that have changed or gone."""
        manifest, written = self._manifest, self._open.written(changes, now)
        looked = written | changes.touched | manifest.complete(changes.created - changes.touched)
        # A file may be written back to what it was, and have been copied half done in between.
        changed = manifest.update(looked) | set(filter(manifest.has, written))
        if self.polls and now - self._polled_at >= GATHER_S:
            self._polled_at = now
            unreported = manifest.update(self._open.suspects(self._watch.opened(), now) - looked)
            self._open.changed(unreported, now)
            changed |= unreported
        if looked or changed:  # rsync keeps to what is copied, before the other gateway is told to pull
            self._places.leave_out(self._tree, manifest.left_out)
        return changed

    def _read(self, now: float) -> bool:
        """Look at the whole tree and return whether it has changed. A directory is watched before it is read."""
        manifest, root = self._manifest, os.fsencode(self._tree.path)
        before = self.summary, manifest.directories
        known: set[bytes] = set()
        while True:  # until no directory has come meanwhile
            known |= manifest.directories | {b""}
            for directory in known:
                self._watch.add(self._tree.name, root, directory, manifest.is_excluded)
            manifest.read()
            if manifest.directories <= known:
                break
        self._places.leave_out(self._tree, manifest.left_out)
        self.summary, self._read_at = self._summarised(), now
        self.known.set()
        return (self.summary, manifest.directories) != before

    def _summarised(self) -> Summary:
        return self._manifest.summary() if os.path.isdir(self._tree.path) else Summary()
