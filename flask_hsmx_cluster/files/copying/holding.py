"""Finds a place for each file in a tree's *holding directories*, where a pass puts what it replaces or deletes.

Most of these files go on to the :mod:`.archive`. A *parked* file is on the way to its path in a swap
(:func:`.renames.exchange`), so it moves there if that swap is interrupted. A file that the app has just saved, and that
cannot move back to its path, stays beside it as a *conflict file*.
"""

import logging
import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ..config import HOLDING
from ..disk.modes import pin
from ..disk.renames import rename_without_replacing

log = logging.getLogger(__name__)
#: Ends the name of a holding directory for parked files.
PARKED_SUFFIX = b".parked"
#: The name of a conflict file begins with at most this many bytes of the original's, which leaves room for its suffix.
_MAX_CONFLICT_STEM = 200


@contextmanager
def reserve_parking(root: str, path: bytes, holding: bytes) -> Iterator[bytes]:
    """Yield a name under which a file can be parked. After an error, move the file to its path at once."""
    try:
        with pin(root, os.path.join(holding + PARKED_SUFFIX, path), create=True) as parked:
            yield parked
    except OSError:
        restore_parked_files(root)
        raise


def restore_parked_files(root: str) -> None:
    """Move each file that a crash or an error has left parked to its path.

    If the app has taken its path or removed its directory, the file awaits archiving instead.

    :raises OSError: a file cannot be moved.
    """
    for parked, path in drain_holding_directories(root, parked=True):
        try:
            with pin(root, path) as place:
                rename_without_replacing(parked, place)
        except FileExistsError, FileNotFoundError, NotADirectoryError:
            with pin(root, os.path.join(HOLDING.encode(), secrets.token_hex(4).encode(), path), create=True) as held:
                os.rename(parked, held)
        except PermissionError:  # its owner has made it read-only, so it cannot be linked any more
            conflict = keep_as_conflict(root, path, parked)
            log.warning("%r cannot move back to its path, and is kept as %r", path, conflict)


def keep_as_conflict(root: str, path: bytes, displaced: bytes) -> bytes:
    """Rename a file so that it lies beside its former path, and return its new path.

    It is not archived, because an archive on another file system gets a copy, which would lack the app's later writes.
    """
    directory, name = os.path.split(path)
    stem = name[:_MAX_CONFLICT_STEM].decode(errors="ignore")
    conflict = os.path.join(directory, f"{stem}.conflict-{secrets.token_hex(8)}".encode())
    with pin(root, conflict) as target:
        os.rename(displaced, target)
    return conflict


def drain_holding_directories(root: str, *, parked: bool) -> Iterator[tuple[bytes, bytes]]:
    """Yield either the parked files or the others, each with its former path. Remove emptied directories."""
    try:
        descriptor = os.open(Path(root, HOLDING), os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except OSError:
        return
    try:
        if os.fstat(descriptor).st_uid != os.geteuid():
            return
        # Use the open descriptor instead of the name, because the web app could replace the name with a link.
        pinned = b"/proc/self/fd/%d" % descriptor
        for name in os.listdir(pinned):
            if name.endswith(PARKED_SUFFIX) == parked:
                yield from _drain_directory(os.path.join(pinned, name))
    finally:
        os.close(descriptor)
    with suppress(OSError):
        Path(root, HOLDING).rmdir()


def _drain_directory(top: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield each file's full and relative path. Then remove the directories that the caller has emptied."""
    directories = [(top, b"")]
    for directory, above in directories:  # The loop appends subdirectories to its own list, which avoids recursion.
        entries = []
        with suppress(OSError):
            entries = list(os.scandir(directory))
        for entry in entries:
            path = os.path.join(above, entry.name)
            if entry.is_dir(follow_symlinks=False):
                directories.append((entry.path, path))
            else:
                yield entry.path, path
    for directory, _above in reversed(directories):
        with suppress(OSError):
            os.rmdir(directory)
