"""Installs or deletes one file for a fetch (:mod:`.fetcher`), while the app may be using its path.

The old file first moves into a holding directory, and is tested there. If the app has just used it, it moves back.
"""

from __future__ import annotations

import fcntl
import os
import secrets
import signal
import stat
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

from ..config import FETCHED
from ..disk import renames
from ..disk.modes import create_directory, pin
from ..transport import dry_run
from .holding import reserve_parking
from .merge_base import MergeBase, read_version

#: The name of a conflict file begins with at most this many bytes of the original's, which leaves room for its suffix.
_MAX_CONFLICT_STEM = 200


class Conflict(Exception):
    """A file that the app has just used cannot move back to its path, and has this name now."""

    def __init__(self, name: bytes) -> None:
        self.name = name


def delete_file(
    root: str, path: bytes, holding: bytes, base: MergeBase, peer_items: Mapping[bytes, dry_run.RsyncItem]
) -> None:
    """Move a file that the peer has deleted into the holding directory, unless it is open or has changed here."""
    with pin(root, path) as place, pin(root, os.path.join(holding, path), create=True) as held:
        if not _is_idle(place, base.versions[path]):
            return
        os.rename(place, held)
        if _was_touched(held, base.versions[path]):
            with _keep_as_conflict_if_refused(held, place):
                renames.rename_without_replacing(held, place)
            return
    del base.versions[path]
    for parent in _list_parents(path):
        if parent in peer_items and not stat.S_ISDIR(peer_items[parent].mode):
            with suppress(OSError), pin(root, parent) as place:  # it stays unless it is empty
                os.rmdir(place)


def install_file(
    root: str, path: bytes, holding: bytes, base: MergeBase, peer_items: Mapping[bytes, dry_run.RsyncItem]
) -> bool:
    """Move a fetched file to its path. Return False if the outdated file stays there, because it is open."""
    for parent in reversed(list(_list_parents(path))):
        if parent in peer_items and peer_items[parent].update == "c":
            create_directory(root, parent, peer_items[parent].mode)
    with pin(root, path, create=True) as place, pin(root, os.path.join(FETCHED.encode(), path)) as fetched:
        version = read_version(fetched) or ""
        saved_ns = os.lstat(fetched).st_mtime_ns
        base.drop_superseded_change(path, saved_ns)
        if path not in base.versions:
            renames.rename_without_replacing(fetched, place)
        elif _is_idle(place, base.versions[path]):
            with (
                suppress(FileExistsError),  # the app's file stays
                pin(root, os.path.join(holding, path), create=True) as held,
                reserve_parking(root, path, holding) as parked,
            ):
                os.rename(fetched, held)
                renames.exchange(held, place, parked, lambda: _was_touched(place, base.versions[path]))
                # If the app has just used the old file, it gets that back, unless it has saved a newer one already.
                if _was_touched(held, base.versions[path]) and os.lstat(place).st_mtime_ns == saved_ns:
                    with _keep_as_conflict_if_refused(held, place):
                        renames.exchange(held, place, parked, lambda: _was_touched(place, version))
        if base.is_unchanged(path):
            return False
        base.versions[path] = version
        return True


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


@contextmanager
def _keep_as_conflict_if_refused(held: bytes, place: bytes) -> Iterator[None]:
    """Guard the way back of a file that the app has just used. If that is refused, rename it to lie beside its path.

    It is not archived, because that may take a copy, which would lack what the app has yet to write.
    """
    try:
        yield
    except PermissionError:
        directory, name = os.path.split(place)
        name = b"%b.conflict-%b" % (name[:_MAX_CONFLICT_STEM], secrets.token_hex(8).encode())
        os.rename(held, os.path.join(directory, name))
        raise Conflict(name) from None


def _list_parents(path: bytes) -> Iterator[bytes]:
    while path := os.path.dirname(path):
        yield path
