"""Closes each copy to the readers that the peer withholds from its original: see :mod:`.readers`."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import suppress

from ..config import TEMPORARY, Tree, compile_exclusions, list_parents
from ..disk.entries import open_directory, open_entry
from ..disk.readers import Readers
from ..tracking.withheld import Withheld


class Closing:
    """Does that for one pass.

    :param withheld: the peer's list. If it has not offered one, every copy stays as it is.
    """

    def __init__(self, tree: Tree, withheld: Withheld | None) -> None:
        self._readers = Readers(tree.path)
        self._is_excluded = compile_exclusions(tree.exclude).fullmatch
        self._withheld = withheld

    def prepare(self, root: str, coming: Iterable[bytes]) -> None:
        """Let a transfer's files arrive closed if one of them must be, so that nobody can read it even for a moment."""
        withheld = self._withheld
        is_closed = bool(withheld) and any(path in (withheld or ()) for path in _add_parents(coming))
        with suppress(OSError), open_directory(root) as top, open_entry(top, [TEMPORARY.encode()]) as temporary:
            self._readers.prepare(temporary.path, is_closed)

    def list_differences(self, own: Withheld) -> set[bytes]:
        """Return the paths that have other readers on this gateway, given its own list."""
        return set() if self._withheld is None else {path for path, _names in own.items() ^ self._withheld.items()}

    def apply(self, root: str, paths: Iterable[bytes]) -> None:
        """Give the copies at these paths their readers, each folder before its content. No link is followed."""
        if self._withheld is None or not (self._readers.rights or self._readers.excludes_group):
            return
        for path in sorted(_add_parents(paths)):
            names = path.split(b"/")
            # A full pass repeats what fails, because the lists still differ.
            with suppress(OSError), open_directory(root) as top, open_entry(top, names) as entry:
                is_copy = entry.status.st_uid == os.geteuid() and not any(map(self._is_excluded, names))
                if is_copy and (entry.is_directory or stat.S_ISREG(entry.status.st_mode)):
                    self._readers.apply(entry.path, entry.status, self._withheld.get(path, ()))


def _add_parents(paths: Iterable[bytes]) -> set[bytes]:
    return {each for path in paths for each in (path, *list_parents(path))}
