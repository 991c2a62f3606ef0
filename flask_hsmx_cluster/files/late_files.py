"""Protects late files: those that the app saves just after its gateway has handed the active role over.

A request may commit its row before the handover, and save its upload seconds after it. A pull would archive that file,
because the active gateway lacks it. So the files worker keeps its pulls away from late files, the agent offers them
(:mod:`.late_offers`), and the active gateway fetches them (:mod:`.fetcher`).

The active gateway answers each offered path with a receipt: the version that it has now, or one of :data:`REJECTIONS`.
"""

from __future__ import annotations

import os
import stat
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from urllib.parse import quote, unquote_to_bytes

from ..core.linux.clock import boot_time_s
from . import moves
from .archive import is_from_rsync
from .config import Tree, compile_exclusions
from .modes import pin
from .peer_api import MAX_LATE_FILES, REJECTIONS
from .walk import walk

#: A search for late files ends after this many seconds, because the agent is stopping.
SEARCH_TIMEOUT_S = 1.0


def read_portable_version(root: str, path: bytes) -> str:
    """Return a file's size and ``mtime``, which its copy on the peer has too; empty if there is no such file."""
    with suppress(OSError), pin(os.path.realpath(root), path) as place:
        status = os.lstat(place)
        return f"{status.st_size} {status.st_mtime_ns}"
    return ""


class LateFiles:
    """The late files of one tree on the passive gateway. Paths are relative to ``root``.

    :param is_being_written: returns whether a program has written to a file, and has not closed it yet.
    """

    def __init__(self, is_being_written: Callable[[bytes], bool]) -> None:
        #: A file with a later ``ctime`` is late. None means that no late files are expected.
        self.since_ns: int | None = None
        self._is_being_written = is_being_written
        self._receipts: dict[bytes, str | None] = {}  # each late file, with the peer's last receipt if there is one
        self._lock = threading.Lock()

    def hold(self, root: str, paths: Iterable[bytes]) -> set[bytes]:
        """Note the late files among paths that may differ from the peer's. Return all that a pull must leave alone."""
        if (since_ns := self.since_ns) is None:
            return set()
        late = [path for path in paths if path in self._receipts or self._is_late(root, path, since_ns)]
        with self._lock:
            self._receipts |= {path: None for path in late if self._receipts.get(path) not in REJECTIONS}
            return {path for path, receipt in self._receipts.items() if receipt not in REJECTIONS}

    def search(self, tree: Tree, since_ns: int, deadline: float) -> None:
        """Note the late files that no pull has come across yet. The ``deadline`` is on the boot clock."""
        self.since_ns = since_ns
        found = []
        for path, entry in walk(tree.path, compile_exclusions(tree.exclude).fullmatch):
            with suppress(OSError):  # The mtime leaves out files whose owner or mode an installer has merely set again.
                if path not in self._receipts and entry.stat(follow_symlinks=False).st_mtime_ns > since_ns:
                    found.append(path)
            if boot_time_s() > deadline:
                break
        self.hold(tree.path, found)

    def _is_late(self, root: str, path: bytes, since_ns: int) -> bool:
        with suppress(OSError):
            status = os.lstat(os.path.join(os.fsencode(root), path))
            is_saved_here = stat.S_ISREG(status.st_mode) and not is_from_rsync(status)
            return is_saved_here and (status.st_ctime_ns > since_ns or self._is_being_written(path))
        return False

    def restore(self, root: str, holding: str) -> None:
        """Take back from the holding directory the files that the app saved while rsync ran, and that rsync deleted."""
        if (since_ns := self.since_ns) is None:
            return
        above = os.fsencode(os.path.relpath(holding, root))
        for path, _entry in walk(holding):
            with suppress(OSError), pin(root, os.path.join(above, path)) as displaced:
                status = os.lstat(displaced)  # The move has changed the ctime, so the owner and the mtime must tell.
                is_late = status.st_uid != os.geteuid() and status.st_mtime_ns > since_ns
                if is_late and stat.S_ISREG(status.st_mode) and self._receipts.get(path) not in REJECTIONS:
                    with pin(root, path, create=True) as place:
                        moves.rename(displaced, place, moves.NO_REPLACE)

    def list_offers(self, root: str) -> dict[str, str]:
        """Return the version of each late file that the peer is not known to have, by its percent-encoded path."""
        with self._lock:
            receipts = {} if self.since_ns is None else dict(self._receipts)
        complete = (path for path in receipts if not self._is_being_written(path))
        versions = ((path, read_portable_version(root, path)) for path in complete)
        offers = ((quote(path), version) for path, version in versions if receipts[path] not in (version, *REJECTIONS))
        return dict(islice(offers, MAX_LATE_FILES))

    def record_receipts(self, receipts: Mapping[str, str]) -> None:
        with self._lock:
            for encoded, receipt in receipts.items():
                if (path := unquote_to_bytes(encoded)) in self._receipts:
                    self._receipts[path] = receipt
