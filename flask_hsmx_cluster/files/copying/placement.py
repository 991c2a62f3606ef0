"""Installs or deletes one file for a fetch (:mod:`.fetcher`), while the app may be using its path.

The old file first moves into a holding directory, and is tested there. If the app has just used it, it moves back.
"""

import fcntl
import os
import signal
import stat
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

from ..config import FETCHED, list_parents
from ..disk import renames
from ..disk.modes import create_directory, pin
from ..transport.dry_run import RsyncItem
from .closing import Closing
from .holding import keep_as_conflict, reserve_parking
from .merge_base import MergeBase, read_version


class Placement:
    """Changes the paths of one tree, and updates its merge base.

    :param holding: the holding directory, relative to ``root``.
    :param peer_items: what a dry run has listed of the peer's tree, by path.
    """

    def __init__(
        self, root: str, holding: bytes, base: MergeBase, peer_items: Mapping[bytes, RsyncItem], closing: Closing
    ) -> None:
        self._closing = closing
        self._root = root
        self._holding = holding
        self._base = base
        self._peer_items = peer_items
        self.conflicts: list[bytes] = []  #: the paths of the conflict files that it has made

    def delete(self, path: bytes) -> None:
        """Move a file that the peer has deleted into the holding directory, unless it is open or has changed here."""
        old = self._base.versions[path]
        with pin(self._root, path) as place, self._hold(path) as held:
            if not _is_idle(place, old):
                return
            os.rename(place, held)
            if _was_touched(held, old):
                renames.rename_without_replacing(held, place)
                return
        del self._base.versions[path]
        for parent in list_parents(path):
            if parent in self._peer_items and not stat.S_ISDIR(self._peer_items[parent].mode):
                with suppress(OSError), pin(self._root, parent) as place:  # it stays unless it is empty
                    os.rmdir(place)

    def install(self, path: bytes) -> bool:
        """Move a fetched file to its path. Return False if the outdated file stays there, because it is open."""
        base = self._base
        for parent in reversed(list(list_parents(path))):
            if parent in self._peer_items and self._peer_items[parent].update == "c":
                create_directory(self._root, parent, self._peer_items[parent].mode)
                self._closing.apply(self._root, [parent])
        with (
            pin(self._root, path, create=True) as place,
            pin(self._root, os.path.join(FETCHED.encode(), path)) as fetched,
        ):
            new = read_version(fetched) or ""
            saved_ns = os.lstat(fetched).st_mtime_ns
            base.drop_superseded_change(path, saved_ns)
            if path not in base.versions:
                renames.rename_without_replacing(fetched, place)
            elif _is_idle(place, base.versions[path]):
                with suppress(FileExistsError):  # the app's file stays
                    self._replace(path, place, fetched, saved_ns)
        if base.is_unchanged(path):
            return False
        base.versions[path] = new
        return True

    def _replace(self, path: bytes, place: bytes, fetched: bytes, saved_ns: int) -> None:
        old = self._base.versions[path]
        with self._hold(path, saved_ns) as held, reserve_parking(self._root, path, self._holding) as parked:
            os.rename(fetched, held)
            renames.exchange(held, place, parked, lambda: _was_touched(place, old))
            # If the app has just used the old file, it gets that back, unless it has saved a newer one already.
            if _was_touched(held, old) and _is_fetched(place, saved_ns):
                renames.exchange(held, place, parked, lambda: not _is_fetched(place, saved_ns))

    @contextmanager
    def _hold(self, path: bytes, saved_ns: int | None = None) -> Iterator[bytes]:
        """Yield a path's name in the holding directory. A save that an error strands there becomes a conflict file.

        The error is raised again, so that the fetch is repeated. A refused link is not, because repeating cannot help.

        :param saved_ns: the ``mtime`` of the fetched file, which may be there instead.
        """
        with pin(self._root, os.path.join(self._holding, path), create=True) as held:
            try:
                yield held
            except FileExistsError, FileNotFoundError:
                raise  # the app has changed the path again, which wins
            except OSError as error:
                is_old_file = os.path.lexists(held) and not _is_fetched(held, saved_ns)
                if not is_old_file or not _was_touched(held, self._base.versions[path]):
                    raise
                self.conflicts.append(keep_as_conflict(self._root, path, held))
                if not isinstance(error, PermissionError):
                    raise


def _is_fetched(path: bytes, saved_ns: int | None) -> bool:
    """Tell the fetched file by its ``mtime``. Its version may change, because FUSE can renumber a linked inode."""
    return os.lstat(path).st_mtime_ns == saved_ns


def _is_idle(path: bytes, version: str) -> bool:
    """Return whether a file has this version, and no program has it open for writing.

    A program such as a DHCP server would lose its later writes if its open file were replaced. The test is to ask for a
    read lease (see fcntl(2)), which the kernel refuses while the file has a writer.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        # If a writer opens the file now, the kernel sends a signal. SIGIO, the default, would end this process.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_RDLCK)
    except BlockingIOError:
        return False
    except OSError:
        pass  # The file system has no leases, or the file is another user's and the agent's unit lacks CAP_LEASE.
    finally:
        os.close(descriptor)
    return read_version(path) == version


def _was_touched(path: bytes, version: str) -> bool:
    """Return whether a program has opened, changed or replaced a file that was idle."""
    # The version comes first, because the agent may be unable to open a replacement.
    return read_version(path) != version or not _is_idle(path, version)
