"""Holds back new private files for a moment, because the app may be about to give them their real mode.

``tempfile`` works like that. If the web app opened such a file to the agent meanwhile, a web server could not read it
until that is undone (:mod:`.undo`). A file that waits counts as not yet created. A folder never waits, because the peer
would take the files that are moved into it for deleted.
"""

import os
import stat
import time

from ...core.linux.clock import boot_time_s

#: A file waits until it has not changed for this many seconds.
QUIET_S = 2.0
#: One that keeps changing, such as a log, waits this many seconds.
MAX_WAIT_S = 4.0


class Settling:
    """The files of one tree that wait. Not thread-safe."""

    def __init__(self) -> None:
        self._since: dict[bytes, float] = {}
        self.files: set[bytes] = set()
        #: Whether files may wait at all, and whether further ones may begin to.
        self.is_on = self.admits = False

    def begin_round(self) -> set[bytes]:
        """Return the files that have waited so far. Each must be examined again."""
        waiting, self.files = self.files, set()
        self._since = {path: self._since[path] for path in waiting}
        return waiting

    def holds_back(self, path: bytes, full_path: bytes, status: os.stat_result) -> bool:
        """Return whether an entry that is not indexed yet is to wait."""
        mode = status.st_mode
        is_private_file = stat.S_ISREG(mode) and not mode & stat.S_IRWXG and not os.access(full_path, os.R_OK)
        if not (self.is_on and is_private_file and (self.admits or path in self._since)):
            return False
        waited_s = boot_time_s() - self._since.setdefault(path, boot_time_s())
        if waited_s >= MAX_WAIT_S or abs(time.time() - status.st_ctime) >= QUIET_S:
            return False
        self.files.add(path)
        return True
