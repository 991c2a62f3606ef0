"""Tells :mod:`.tracker` which files of a directory tree have changed, and which are open.

It calls Linux's inotify through ctypes, because the standard library does not wrap it.
"""

import ctypes
import fcntl
import os
import re
import select
import struct
import termios
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from ...core.i18n.sentence import Sentence
from ...errors import ClusterError, cause_of

_CLOSE_WRITE = 0x8
_MOVED_FROM = 0x40
_MOVED_TO = 0x80
_CREATE = 0x100
_DELETE = 0x200
_OVERFLOW = 0x4000
_IGNORED = 0x8000
_ONLYDIR = 0x0100_0000
_DONT_FOLLOW = 0x0200_0000
_IS_DIR = 0x4000_0000
_MODIFY = 0x2
_OPEN = 0x20
_DELETE_SELF = 0x400
_MOVE_SELF = 0x800
_ATTRIB = 0x4
_UNMOUNT = 0x2000
_EXCL_UNLINK = 0x0400_0000
_WANTED = _MODIFY | _ATTRIB | _CLOSE_WRITE | _MOVED_FROM | _MOVED_TO | _CREATE | _DELETE | _DELETE_SELF | _MOVE_SELF
_EVENT = struct.Struct("iIII")
_MOUNTS = "/proc/self/mountinfo"
_libc = ctypes.CDLL(None, use_errno=True)


@dataclass
class Changes:
    """The changes that inotify has reported for a directory tree.

    :param touched: files that were closed after writing, moved or deleted.
    :param written: files that were written or truncated.
    :param open: the written files that have not been closed since.
    :param created: files that were newly created. A write usually follows.
    :param attributes: files whose mode, owner or timestamps have changed.
    :param ignored: the paths with ignored names that had an event. They do not count as a change.
    :param directories: directories that were created, moved or deleted, or whose attributes have changed.
    :param moved: files and directories that have lost their name by a move.
    :param mounts: the absolute paths at which a mount has come, gone or changed, anywhere on the machine.
    :param whole: whether the whole tree needs a rescan, for example because events were lost.
    """

    touched: set[bytes] = field(default_factory=set)
    written: set[bytes] = field(default_factory=set)
    open: set[bytes] = field(default_factory=set)
    created: set[bytes] = field(default_factory=set)
    attributes: set[bytes] = field(default_factory=set)
    ignored: set[bytes] = field(default_factory=set, compare=False)
    directories: set[bytes] = field(default_factory=set)
    moved: set[bytes] = field(default_factory=set, compare=False)
    mounts: set[str] = field(default_factory=set, compare=False)
    whole: bool = False


class _InotifyEventQueue:
    """One inotify instance with a fixed event mask."""

    def __init__(self, wanted: int) -> None:
        self._wanted = wanted | _ONLYDIR | _DONT_FOLLOW | _EXCL_UNLINK
        self.descriptor: int = _libc.inotify_init1(os.O_CLOEXEC | os.O_NONBLOCK)
        if self.descriptor < 0:
            code = ctypes.get_errno()
            raise ClusterError(
                Sentence("Files cannot be watched: %(why)s.", why=cause_of(OSError(code, os.strerror(code)))),
                Sentence("Raise the sysctl fs.inotify.max_user_instances."),
            )
        self.close = weakref.finalize(self, os.close, self.descriptor)
        self._prefixes: dict[int, bytes] = {}  # the watched directories, by watch descriptor

    def add(self, full: bytes, directory: bytes) -> bool:
        """Watch a directory; return whether that succeeded."""
        number: int = _libc.inotify_add_watch(self.descriptor, full, self._wanted)
        if number >= 0:
            self._prefixes[number] = os.path.join(directory, b"")
        return number >= 0

    def take(self) -> Iterator[tuple[int, bytes, bytes]]:
        """Yield the mask, name and path of each pending inotify event.

        The queue is read only once, because it would never become empty while programs keep writing.
        """
        (waiting,) = struct.unpack("i", fcntl.ioctl(self.descriptor, termios.FIONREAD, bytes(4)))
        data = os.read(self.descriptor, waiting) if waiting else b""
        offset = 0
        while offset < len(data):
            number, mask, _cookie, length = _EVENT.unpack_from(data, offset)
            offset += _EVENT.size + length
            name = data[offset - length : offset].rstrip(b"\0")
            if mask & _OVERFLOW:
                yield mask, b"", b""
            elif mask & _IGNORED:
                self._prefixes.pop(number, None)
            elif number in self._prefixes:
                yield mask, name, self._prefixes[number] + name


class Inotify:
    """Watches the directories of one tree. Paths are relative to ``root``, and ignored ones are no changes.

    :param ignored: takes a path, and whether it is a directory.
    """

    def __init__(self, root: bytes, ignored: Callable[[bytes, bool], bool]) -> None:
        self._root = root
        self._ignored = ignored
        self._changes = _InotifyEventQueue(_WANTED)
        # Open events have their own queue, so that files that are only read do not crowd out the change events.
        self._opens = _InotifyEventQueue(_OPEN)
        # inotify does not report a mount over a watched directory, so this file is polled for changes of the mounts.
        self._mounts = os.open(_MOUNTS, os.O_RDONLY)
        self._close_mounts = weakref.finalize(self, os.close, self._mounts)
        self._mount_table = _read_mount_table()
        self._remounted = False
        #: Directories beyond the kernel's watch limit. Their changes are detected later.
        self.unwatched: set[bytes] = set()

    def close(self) -> None:
        self._changes.close()
        self._opens.close()
        self._close_mounts()

    def add(self, directory: bytes) -> None:
        """Watch a directory, without its subdirectories."""
        # The trailing slash makes inotify follow a root directory that is a symlink.
        full = self._root + b"/" + directory
        if self._changes.add(full, directory):
            self._opens.add(full, directory)
            self.unwatched.discard(full)
        elif os.path.isdir(full):
            self.unwatched.add(full)

    def wait(self, timeout_s: float) -> bool:
        """Wait for a change; False on timeout."""
        changed, _, remounted = select.select([self._changes.descriptor], [], [self._mounts], timeout_s)
        self._remounted |= bool(remounted)
        return bool(changed or remounted)

    def take_opened_files(self) -> list[bytes]:
        """Return the files opened since the last call, in order."""
        return [path for mask, _name, path in self._opens.take() if mask == _OPEN]

    def take(self) -> Changes:
        """Return the changes since the last call."""
        changes = Changes()
        self.wait(0.0)
        if self._remounted:
            self._remounted = False
            former, self._mount_table = self._mount_table, _read_mount_table()
            changes.mounts = set(map(_parse_mount_point, former ^ self._mount_table))
            changes.whole = not changes.mounts  # a mount has come and gone again, and may have been anywhere
        for mask, name, path in self._changes.take():
            if mask & _MOVED_FROM:
                changes.moved.add(path)
            if name and self._ignored(path, bool(mask & _IS_DIR)):
                changes.ignored.add(path)
            elif mask & (_OVERFLOW | _UNMOUNT) or not path:
                changes.whole = True
            elif mask & (_IS_DIR | _DELETE_SELF | _MOVE_SELF):
                changes.directories.add(path.removesuffix(b"/"))
            elif mask & _CREATE:
                changes.created.add(path)
            elif mask & _ATTRIB:
                changes.attributes.add(path)
            elif mask & _MODIFY:
                changes.written.add(path)
                changes.open.add(path)
            else:
                changes.touched.add(path)
                changes.open.discard(path)
        return changes


def _read_mount_table() -> set[bytes]:
    with open(_MOUNTS, "rb") as table:
        return set(table)


def _parse_mount_point(line: bytes) -> str:
    """The kernel writes white space and backslashes in octal."""
    return os.fsdecode(re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), line.split(b" ")[4]))
