"""Keeps what is known of one tree up to date, and says what changes.

Each tree has a thread of its own: leases do not wait while a large upload elsewhere is read.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable

from ..network.clock import boot_time_s
from .declare import Tree
from .manifest import Manifest, Summary
from .open_files import OpenFiles
from .places import Places
from .watch import Changes, Watch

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


class Tracker:
    """Follows a tree.

    :param say: takes the tree's name and files that have changed; None: the whole tree is to be looked at.
    """

    def __init__(self, tree: Tree, places: Places, say: Callable[[str, set[bytes] | None], None]) -> None:
        self._tree, self._places, self._say = tree, places, say
        self._manifest, self._watch = Manifest(tree), Watch()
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
