"""Tells moved files from deleted ones, so that renaming a large folder needs no approval as a mass deletion.

rsync shows a move as a deletion and a new file. The files worker takes a file as moved if its content has arrived under
another name. Each arrival accounts for one file, so one new empty file does not excuse the deletion of a hundred.
"""

import os
import stat
from collections import defaultdict
from collections.abc import Container, Iterable, Iterator
from contextlib import suppress

from ..config import FETCHED, Tree
from ..disk.modes import open_subdirectory, pin
from ..disk.renames import try_exchange
from ..disk.walk import walk, walk_shared
from ..tracking.manifest import hash_file


def read_ctime_ns(root: str, path: bytes) -> int:
    with suppress(OSError):
        return os.lstat(os.path.join(os.fsencode(root), path)).st_ctime_ns
    return 0


def read_sizes(root: str, paths: Iterable[bytes]) -> dict[bytes, int]:
    """Return the size of each path that is a regular file."""
    sizes = {}
    for path in paths:
        with suppress(OSError):
            status = os.lstat(os.path.join(os.fsencode(root), path))
            if stat.S_ISREG(status.st_mode):
                sizes[path] = status.st_size
    return sizes


def list_files_changed_since(tree: Tree, since_ns: int) -> Iterator[bytes]:
    """Yield the files whose ``ctime`` is later than a time."""
    for path, entry in walk_shared(tree.path, tree.exclude, tree.include):
        if not entry.is_dir(follow_symlinks=False) and read_ctime_ns(tree.path, path) > since_ns:
            yield path


def find_moves(root: str, leaving: dict[bytes, int], arrived: dict[bytes, int], inbox: str = "") -> dict[bytes, bytes]:
    """Return the new path of each file that has moved. Both kinds of files are given with their sizes.

    :param inbox: the directory of the files that have arrived, if it is not ``root``.
    """
    sizes = set(leaving.values()) & set(arrived.values())
    unmatched = defaultdict(list)
    for path, content in _hash_files(inbox or root, arrived, sizes):
        unmatched[content].append(path)
    return {path: unmatched[content].pop() for path, content in _hash_files(root, leaving, sizes) if unmatched[content]}


def _hash_files(root: str, files: dict[bytes, int], sizes: Container[int]) -> Iterator[tuple[bytes, bytes]]:
    for path, size in files.items():
        if size in sizes:
            with suppress(OSError):  # an unreadable file is not known to have moved
                yield path, hash_file(os.path.join(os.fsencode(root), path))


def displace(root: str, path: bytes, holding: str) -> None:
    """Move a file into the holding directory, as rsync does with one that it deletes. No link is followed."""
    *parents, name = path.split(b"/")
    above = os.fsencode(os.path.relpath(holding, root)).split(b"/")
    with open_subdirectory(root, parents) as source, open_subdirectory(root, above + parents, create=True) as target:
        os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)


def is_other_type(root: str, path: bytes, is_directory: bool) -> bool:
    """Return whether a file is at a path that a folder is to get, or the reverse."""
    with suppress(OSError), pin(root, path) as place:
        mode = os.lstat(place).st_mode
        return stat.S_ISREG(mode) if is_directory else stat.S_ISDIR(mode)
    return False


def holds_only(root: str, path: bytes, allowed: Container[bytes]) -> bool:
    """Return whether all that is inside a path is among the allowed paths."""
    return all(os.path.join(path, inner) in allowed for inner, _entry in walk(os.path.join(root, os.fsdecode(path))))


def swap(root: str, path: bytes, other: bytes) -> bool:
    """Let two paths trade places in one step. Return False if that has failed. No link is followed."""
    with suppress(OSError), pin(root, path) as first, pin(root, other) as second:
        return try_exchange(first, second)
    return False


def install(root: str, path: bytes, held: bytes) -> None:
    """Move a file or folder from the inbox to its path, in one step if the file system can. No link is followed.

    :param held: the path that the entry which is there gets.
    """
    with (
        pin(root, path) as place,
        pin(root, os.path.join(FETCHED.encode(), path)) as fetched,
        pin(root, held, create=True) as target,
    ):
        os.rename(fetched, target)  # first, so that the former entry is never in the inbox, which is not archived
        if not try_exchange(target, place):
            os.rename(target, fetched)
            os.rename(place, target)
            os.rename(fetched, place)
