"""Remembers on disk with which files this gateway became active: the base of the three-way merge in :mod:`.fetcher`.

A file that differs from the base was changed by this gateway, so the peer's version must not replace it. If the role
has moved away and back quickly, there can also be changes from this gateway's earlier term (period as the active
gateway) that never reached the peer. They are marked in the base, and the later of the two gateways' versions wins.
"""

import json
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from ...core import values
from ...core.linux import file_io
from ..config import Tree
from ..tracking.index import FileVersionStamp
from ..tracking.manifest import make_file_stamp
from .moves import list_files_changed_since

#: The files that came from the peer, each with the version that was copied, if that is known.
Copies = Mapping[bytes, FileVersionStamp | None]
#: Marks a path that this gateway has changed. It equals no real version, so the mark outlasts the file's deletion.
_OWN = "own"
#: Precedes the version of a file that this gateway saved in an earlier term, and may not have delivered.
_EARLIER = "earlier "
#: Precedes the ``mtime`` of a file that it deleted in an earlier term. Such an entry is a tombstone.
_DELETED = "deleted "


def read_version(path: bytes) -> str | None:
    """Return a text that changes with each write to a file, but not with a rename; None if there is no such file."""
    try:
        status = os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    return _format_version(status)


def _format_version(status: os.stat_result) -> str:
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns}"


class MergeBase:
    """The version that each file of a tree had when this gateway became active.

    The base is loaded from ``file`` if that exists, also after a reboot. Otherwise it is built from the tree and the
    following arguments, and stored there.

    :param since_ns: when this gateway became active, on the wall clock.
    :param common_ns: a file with a later ``ctime`` may never have reached the peer.
    :param copies: the files that were copied from the peer. Some may be deleted by now.
    :param tombstones: the ``mtime`` of each file whose deletion may never have reached the peer.
    """

    def __init__(
        self, file: Path, tree: Tree, since_ns: float, common_ns: float, copies: Copies, tombstones: Mapping[bytes, int]
    ) -> None:
        self._file = file
        self._root = os.fsencode(tree.path)
        try:
            stored = values.read(dict[str, str], json.loads(file.read_bytes()))
            self.versions = {bytes.fromhex(path): version for path, version in stored.items()}
        except OSError, ValueError:
            self.versions = {path: f"{_DELETED}{saved_ns}" for path, saved_ns in tombstones.items()}
            self.versions |= dict.fromkeys(copies, _OWN)
            for path in list_files_changed_since(tree, 0):
                self.versions[path] = _OWN
                with suppress(FileNotFoundError, NotADirectoryError):
                    status = os.lstat(os.path.join(self._root, path))
                    version = _format_version(status)
                    if copies.get(path) == make_file_stamp(status):  # a copy, even if it arrived after since_ns
                        self.versions[path] = version
                    # The file is from before this term. A ctime in the future means that too: a flat clock battery has
                    # set the clock back.
                    elif not since_ns <= status.st_ctime_ns <= time.time_ns():
                        self.versions[path] = _EARLIER + version if status.st_ctime_ns > common_ns else version
            self.store()

    def is_unchanged(self, path: bytes) -> bool:
        """Return whether this gateway has neither saved nor deleted a file at this path."""
        return self.versions.get(path) == read_version(os.path.join(self._root, path))

    def may_replace(self, path: bytes) -> bool:
        """Return whether the peer's file at this path can win, because this gateway has left it alone in this term."""
        return self.is_unchanged(path) or self.is_from_earlier_term(path) or self.has_tombstone(path)

    def is_from_earlier_term(self, path: bytes) -> bool:
        return self.versions.get(path) == f"{_EARLIER}{read_version(os.path.join(self._root, path))}"

    def has_tombstone(self, path: bytes) -> bool:
        return self.versions.get(path, "").startswith(_DELETED)

    def drop_superseded_change(self, path: bytes, saved_ns: int) -> None:
        """Drop this gateway's change of an earlier term, if the peer has saved that file again since.

        :param saved_ns: the ``mtime`` of the peer's file.
        """
        if self.is_from_earlier_term(path) and saved_ns > os.lstat(os.path.join(self._root, path)).st_ctime_ns:
            self.versions[path] = self.versions[path].removeprefix(_EARLIER)
        elif self.has_tombstone(path) and self.versions[path] != f"{_DELETED}{saved_ns}":
            del self.versions[path]

    def store(self) -> None:
        file_io.write(self._file, json.dumps({path.hex(): version for path, version in self.versions.items()}))
