"""Lists the entries below a replicated directory. It uses no recursion, so that they may be nested to any depth."""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress

from ..config import compile_exclusions, is_local_file


def walk(
    root: str,
    is_excluded: Callable[[bytes], object] = lambda _name: False,
    is_leaf: Callable[[bytes], object] = lambda _name: False,
) -> Iterator[tuple[bytes, os.DirEntry[bytes]]]:
    """Yield each entry with its relative path. No link is followed, and an unreadable directory counts as empty.

    :param is_leaf: returns whether a directory of this name is yielded, but not entered.
    """
    waiting = [b""]
    while waiting:
        above = waiting.pop()
        with suppress(OSError), os.scandir(os.path.join(os.fsencode(root), above)) as entries:
            for entry in (entry for entry in entries if not is_excluded(entry.name)):
                path = os.path.join(above, entry.name)
                if entry.is_dir(follow_symlinks=False) and not is_leaf(entry.name):
                    waiting.append(path)
                yield path, entry


def walk_shared(
    root: str, exclude: Iterable[str], include: Sequence[str] = ()
) -> Iterator[tuple[bytes, os.DirEntry[bytes]]]:
    """Yield the entries that are shared, given a tree's own patterns."""
    for path, entry in walk(root, compile_exclusions(exclude, include).fullmatch):
        if entry.is_dir(follow_symlinks=False) or not is_local_file(path, include):
            yield path, entry
