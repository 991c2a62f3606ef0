"""The names and content hashes of a tree's files, and one digest to compare with the peer.

Links, special files and excluded names are not copied and do not count. Directories do not count either: one that
contains a local-only file cannot be deleted. Only changed files are hashed again.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import time
from collections.abc import Iterator
from dataclasses import dataclass

from .config import Tree, excluder

#: A file read this soon after a change may change again without new timestamps.
_UNSURE_NS = 50_000_000
_CHUNK = 1024 * 1024
_DIRECTORY = b"d"

#: Inode, size, mtime and ctime.
Stamp = tuple[int, int, int, int]


@dataclass(frozen=True, slots=True)
class _Entry:
    content: bytes
    size: int = 0
    stamp: Stamp | None = None
    sure: bool = False  # the next write changes the stamp


@dataclass(frozen=True)
class Summary:
    """The reported state of a tree.

    :param digest: hex; empty while the directory cannot be read.
    :param left_out: links, special files and files that are too large.
    :param unreadable: paths that this process may not read, a few of them.
    """

    digest: str = ""
    files: int = 0
    size: int = 0
    left_out: int = 0
    unreadable: tuple[str, ...] = ()
    unreadable_count: int = 0


class Manifest:
    """The index of one tree. Not thread-safe."""

    def __init__(self, tree: Tree) -> None:
        self._root = os.fsencode(tree.path)
        self._max_size = tree.file_mb * 1024 * 1024
        self._excluded = excluder(tree.exclude)
        self._entries: dict[bytes, _Entry] = {}
        #: Links, special files and files that are too large.
        self.left_out: set[bytes] = set()
        self._unreadable: set[bytes] = set()
        self.directories: set[bytes] = set()

    def is_excluded(self, name: bytes) -> bool:
        """Return whether a file or directory of this name is never sent."""
        return self._excluded.fullmatch(name) is not None

    def read(self) -> None:
        """Scan the whole tree."""
        former, self._entries = self._entries, {}
        self.left_out, self._unreadable, self.directories = set(), set(), {b""}
        waiting = [b""]
        while waiting:  # iterative, so depth is unlimited
            above = waiting.pop()
            for name, status in self._list(above):
                path = above + b"/" + name if above else name
                if self._record(path, status, former.get(path)):
                    waiting.append(path)

    def update(self, paths: set[bytes]) -> set[bytes]:
        """Rescan files; return those whose content or existence changed."""
        changed = set()
        for path in paths:
            before = self._entries.pop(path, None)
            self.left_out.discard(path)
            self._unreadable.discard(path)
            with contextlib.suppress(OSError):  # deleted meanwhile
                self._record(path, os.stat(self._full(path), follow_symlinks=False), None)
            after = self._entries.get(path)
            if (before and before.content) != (after and after.content):
                changed.add(path)
        return changed

    def complete(self, paths: set[bytes]) -> set[bytes]:
        """Return the new paths that expect no write: hard links, symlinks and special files."""
        found = set()
        for path in paths:
            with contextlib.suppress(OSError):  # deleted meanwhile
                status = os.stat(self._full(path), follow_symlinks=False)
                if not stat.S_ISREG(status.st_mode) or status.st_nlink > 1:
                    found.add(path)
        return found

    def has(self, path: bytes) -> bool:
        """Return whether there is a file or directory at a path."""
        return path in self._entries

    def paths(self) -> list[bytes]:
        """Return the paths of all files and directories."""
        return list(self._entries)

    def size(self, path: bytes) -> int:
        """Return a file's size at the last scan, bytes."""
        return self._entries[path].size if path in self._entries else 0

    def is_stale(self, path: bytes) -> bool:
        """Return whether a known file's stamp has changed since the last scan."""
        entry = self._entries.get(path)
        try:
            return bool(entry and entry.stamp and entry.stamp != _stamp(os.lstat(self._full(path))))
        except OSError:  # inotify reports deletions
            return False

    def summary(self) -> Summary:
        """Summarise the last scan."""
        whole = hashlib.sha256()
        files = size = 0
        for path, entry in sorted(self._entries.items()):
            if entry.content != _DIRECTORY:
                whole.update(len(path).to_bytes(4, "big") + path + entry.content)
                files += 1
                size += entry.size
        unreadable = tuple(path[:200].decode(errors="backslashreplace") for path in sorted(self._unreadable)[:5])
        return Summary(whole.hexdigest(), files, size, len(self.left_out), unreadable, len(self._unreadable))

    def _full(self, path: bytes) -> bytes:
        return self._root + b"/" + path if path else self._root

    def _list(self, directory: bytes) -> Iterator[tuple[bytes, os.stat_result]]:
        try:
            with os.scandir(self._full(directory)) as found:
                for entry in found:
                    if not self.is_excluded(entry.name):
                        try:
                            yield entry.name, entry.stat(follow_symlinks=False)
                        except FileNotFoundError:
                            continue
        except FileNotFoundError:
            self.directories.discard(directory)
        except OSError:
            self._unreadable.add(directory or b".")

    def _record(self, path: bytes, status: os.stat_result, former: _Entry | None) -> bool:
        """Record a path; return whether it is a directory."""
        if stat.S_ISDIR(status.st_mode):
            self._entries[path] = _Entry(_DIRECTORY)
            self.directories.add(path)
            return True
        if not stat.S_ISREG(status.st_mode) or status.st_size > self._max_size:
            self.left_out.add(path)
            return False
        stamp = _stamp(status)
        if former is not None and former.sure and former.stamp == stamp:
            self._entries[path] = former
            return False
        try:
            content = self._digest(path)
        except FileNotFoundError:
            return False
        except OSError:
            self._unreadable.add(path)
            content = b"?"
        sure = time.time_ns() - status.st_ctime_ns > _UNSURE_NS
        self._entries[path] = _Entry(content, status.st_size, stamp, sure)
        return False

    def _digest(self, path: bytes) -> bytes:
        found = hashlib.sha256()
        descriptor = os.open(self._full(path), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            while piece := os.read(descriptor, _CHUNK):
                found.update(piece)
        finally:
            os.close(descriptor)
        return b"f" + found.digest()


def _stamp(status: os.stat_result) -> Stamp:
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
