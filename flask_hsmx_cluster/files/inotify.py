"""Notices changes in directories at once: the kernel's inotify, of which Python has no module."""

from __future__ import annotations

import ctypes
import fcntl
import os
import select
import struct
import termios
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from ..errors import ClusterError

_CLOSE_WRITE, _MOVED_FROM, _MOVED_TO, _CREATE, _DELETE = 0x8, 0x40, 0x80, 0x100, 0x200
_OVERFLOW, _IGNORED, _ONLYDIR, _DONT_FOLLOW, _IS_DIR = 0x4000, 0x8000, 0x0100_0000, 0x0200_0000, 0x4000_0000
_MODIFY, _OPEN, _DELETE_SELF, _MOVE_SELF = 0x2, 0x20, 0x400, 0x800
_EXCL_UNLINK = 0x0400_0000
_WANTED = _MODIFY | _CLOSE_WRITE | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _DELETE_SELF | _MOVE_SELF
_EVENT = struct.Struct("iIII")
_libc = ctypes.CDLL(None, use_errno=True)


@dataclass
class Changes:
    """What has changed in one tree.

    :param touched: files that were closed by a writer, or came or went.
    :param written: files that were written or cut; ``open``: those of them that were not closed afterwards.
    :param created: files that have just got a name; most are written next.
    :param whole: more than that, such as a directory that came or went: look at the whole tree.
    """

    touched: set[bytes] = field(default_factory=set)
    written: set[bytes] = field(default_factory=set)
    open: set[bytes] = field(default_factory=set)
    created: set[bytes] = field(default_factory=set)
    whole: bool = False


@dataclass(frozen=True)
class _Place:
    tree: str
    directory: bytes
    ignored: Callable[[bytes], bool]

    def path(self, name: bytes) -> bytes:
        return self.directory + b"/" + name if self.directory else name


class _Queue:
    """One of the kernel's queues, for some kinds of events."""

    def __init__(self, wanted: int) -> None:
        self._wanted = wanted | _ONLYDIR | _DONT_FOLLOW | _EXCL_UNLINK
        self.descriptor: int = _libc.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK)
        if self.descriptor < 0:
            raise ClusterError(f"Files cannot be watched: {os.strerror(ctypes.get_errno())}.",
                               "Raise the sysctl fs.inotify.max_user_instances.")  # fmt: skip
        self.close = weakref.finalize(self, os.close, self.descriptor)
        self._places: dict[int, _Place] = {}

    def add(self, full: bytes, place: _Place) -> bool:
        """Watch a directory; return whether the kernel does."""
        number: int = _libc.inotify_add_watch(self.descriptor, full, self._wanted)
        if number >= 0:
            self._places[number] = place
        return number >= 0

    def take(self) -> Iterator[tuple[_Place, int, bytes]]:
        """Yield place, kind and name of the events that wait now. Busy writers would never let the queue run empty."""
        (waiting,) = struct.unpack("i", fcntl.ioctl(self.descriptor, termios.FIONREAD, bytes(4)))
        data, offset = os.read(self.descriptor, waiting) if waiting else b"", 0
        while offset < len(data):
            number, mask, _cookie, length = _EVENT.unpack_from(data, offset)
            offset += _EVENT.size + length
            name = data[offset - length : offset].rstrip(b"\0")
            if mask & _OVERFLOW:
                yield from ((each, mask, b"") for each in self._places.values())
            elif mask & _IGNORED:
                self._places.pop(number, None)
            elif place := self._places.get(number):
                yield place, mask, name


class Inotify:
    """Watches the directories of trees."""

    def __init__(self) -> None:
        self._changes = _Queue(_WANTED)
        self._opens = _Queue(_OPEN)  # apart, so that readers wake nobody and crowd out no change
        #: Directories that are not watched, because the kernel has no room for more: their changes show later.
        self.unwatched: set[bytes] = set()

    def close(self) -> None:
        self._changes.close()
        self._opens.close()

    def add(self, tree: str, root: bytes, directory: bytes, ignored: Callable[[bytes], bool]) -> None:
        """Watch a directory of a tree.

        :param directory: relative to its root.
        :param ignored: tells whether a name in it does not count.
        """
        full, place = root + b"/" + directory if directory else root, _Place(tree, directory, ignored)
        if self._changes.add(full, place):
            self._opens.add(full, place)
            self.unwatched.discard(full)
        elif os.path.isdir(full):
            self.unwatched.add(full)

    def wait(self, timeout_s: float) -> bool:
        """Return whether something has changed within a time."""
        return bool(select.select([self._changes.descriptor], [], [], timeout_s)[0])

    def opened(self) -> list[bytes]:
        """Return the files that anybody has opened since the last time, in that order."""
        return [place.path(name) for place, mask, name in self._opens.take() if mask == _OPEN]

    def take(self) -> dict[str, Changes]:
        """Return what has changed since the last time, by tree."""
        found: dict[str, Changes] = defaultdict(Changes)
        for place, mask, name in self._changes.take():
            if name and place.ignored(name):
                continue
            changes, path = found[place.tree], place.path(name)
            if mask & (_OVERFLOW | _IS_DIR | _DELETE_SELF | _MOVE_SELF):
                changes.whole = True
            elif mask & _CREATE:
                changes.created.add(path)
            elif mask & _MODIFY:
                changes.written.add(path)
                changes.open.add(path)
            else:
                changes.touched.add(path)
                changes.open.discard(path)
        return dict(found)
