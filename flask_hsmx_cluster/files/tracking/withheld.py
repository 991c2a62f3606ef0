"""Lists the entries of a tree from which :mod:`.readers` are withheld, or to which some are added.

The peer closes and opens its copies by that list.
"""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Mapping
from contextlib import suppress

from ..disk import acl
from ..disk.readers import ADDED, Readers, get_group_name, get_reading_right

#: The names of the withheld and the added readers, by path.
Withheld = Mapping[bytes, tuple[str, ...]]
#: In place of a path, this stands for the usual groups of the whole tree.
RECORD = b"/"


class WithheldList:
    """The list of one tree. Not thread-safe."""

    def __init__(self, root: str) -> None:
        self._root = root
        self._readers = Readers(root)
        self._paths: dict[bytes, tuple[str, ...]] = {}
        self._rendered: bytes | None = None
        self._put(RECORD, self._readers.name_usual_groups())
        #: What the app has opened to everybody, but is still closed to its own group. The web app is to mend that.
        self.closed_to_group: set[bytes] = set()
        # The mtime and path of the latest file that all usual readers read, and its group if that is added.
        self._latest: tuple[int, bytes, str] = (0, b"", "")

    @property
    def unnamed_group(self) -> str:
        """The group by which new files are read, if it is no usual reader. Copies that 0.12 has made lack it."""
        return self._latest[2]

    def read_readers(self) -> bool:
        """Return whether the readers have changed. Every entry must then be examined again."""
        former, self._readers = self._readers, Readers(self._root)
        has_changed = vars(former) != vars(self._readers)
        if has_changed:
            self._put(RECORD, self._readers.name_usual_groups())
            self._latest = (0, b"", "")
        return has_changed

    def get(self, path: bytes) -> tuple[str, ...]:
        return self._paths.get(path, ())

    def examine(self, path: bytes, status: os.stat_result) -> None:
        names: tuple[str, ...] = ()
        self.closed_to_group.discard(path)
        with suppress(OSError):  # it is gone
            if not status.st_mode & get_reading_right(status):
                entries = self._read_acl(path, status)
                names = self._readers.list_differences(entries, status)
                self._note_group(path, status, names)
            elif self._readers.excludes_group and status.st_uid not in (0, os.geteuid()):
                entries = self._read_acl(path, status)
                if acl.lift_group(entries) != entries:
                    self.closed_to_group.add(path)
        self._put(path, names)

    def _read_acl(self, path: bytes, status: os.stat_result) -> acl.Acl:
        return acl.read(os.path.join(self._root, os.fsdecode(path))) or acl.from_mode(status.st_mode)

    def _note_group(self, path: bytes, status: os.stat_result, names: tuple[str, ...]) -> None:
        is_original = stat.S_ISREG(status.st_mode) and status.st_uid != os.geteuid()
        is_withheld = not all(name.startswith(ADDED) for name in names)
        if is_original and not is_withheld and (status.st_mtime_ns >= self._latest[0] or path == self._latest[1]):
            group = get_group_name(status.st_gid)
            self._latest = status.st_mtime_ns, path, group if ADDED + group in names else ""

    def forget(self, path: bytes) -> None:
        self._put(path, ())
        self.closed_to_group.discard(path)
        if path == self._latest[1]:
            self._latest = (0, b"", "")

    def _put(self, path: bytes, names: tuple[str, ...]) -> None:
        if names != self.get(path):
            self._rendered = None
            if names:
                self._paths[path] = names
            else:
                del self._paths[path]

    def render(self) -> bytes:
        if self._rendered is None:
            lines = (b"%b\0%b\0" % (path, os.fsencode(",".join(names))) for path, names in sorted(self._paths.items()))
            self._rendered = b"".join(lines)
        return self._rendered


def parse_list(text: bytes) -> Withheld:
    """Read a list, which may come from the peer. A path that could leave its tree is ignored."""
    words = text.split(b"\0")
    return {
        path: tuple(os.fsdecode(names).split(","))
        for path, names in zip(words[::2], words[1::2], strict=False)
        if path == RECORD or {b"", b".", b".."}.isdisjoint(path.split(b"/"))
    }


def compute_digest(text: bytes) -> str:
    return hashlib.sha256(text).hexdigest()
