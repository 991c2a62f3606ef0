"""Holds back new private entries for a moment, because the app may be about to give them their real mode.

``tempfile`` and ``tarfile`` work like that. If the web app opened such an entry to the agent meanwhile, a web server
could not read it until that is undone (:mod:`.undo`). An entry that waits counts as not yet created.
"""

import os
import stat
import time

from ...core.linux.clock import boot_time_s

#: An entry waits until it has not changed for this many seconds.
QUIET_S = 2.0
#: One that keeps changing, such as a log, waits this many seconds.
MAX_WAIT_S = 4.0


class Settling:
    """The entries of one tree that wait. Not thread-safe."""

    def __init__(self) -> None:
        self._since: dict[bytes, float] = {}
        self.files: set[bytes] = set()
        self.directories: set[bytes] = set()
        #: Whether entries may wait at all, and whether further ones may begin to.
        self.is_on = self.admits = False

    def begin_round(self) -> tuple[set[bytes], set[bytes]]:
        """Return the files and the directories that have waited so far. Each must be examined again."""
        waiting = self.files, self.directories
        self._since = {path: self._since[path] for path in self.files | self.directories}
        self.files, self.directories = set(), set()
        return waiting

    def holds_back(self, path: bytes, full_path: bytes, status: os.stat_result) -> bool:
        """Return whether an entry that is not indexed yet is to wait."""
        is_private = not status.st_mode & stat.S_IRWXG and not os.access(full_path, os.R_OK)
        if not (self.is_on and is_private and (self.admits or path in self._since)):
            return False
        waited_s = boot_time_s() - self._since.setdefault(path, boot_time_s())
        if waited_s >= MAX_WAIT_S or abs(time.time() - status.st_ctime) >= QUIET_S:
            return False
        (self.directories if stat.S_ISDIR(status.st_mode) else self.files).add(path)
        return True
