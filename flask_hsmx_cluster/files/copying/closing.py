"""Gives each copy the readers of its original, by the peer's list: see :mod:`.readers`."""

import os
import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress

from ..config import TEMPORARY, Tree, compile_exclusions, list_parents
from ..disk.entries import open_directory, open_entry
from ..disk.readers import Readers, adopt_record
from ..tracking.withheld import RECORD, Withheld


class Closing:
    """Does that for one pass.

    :param withheld: the peer's list. Without one, new copies get the usual readers, and the others stay as they are.
    """

    def __init__(self, tree: Tree, withheld: Withheld | None) -> None:
        recorded = None if withheld is None else adopt_record(tree.path, withheld.get(RECORD, ()))
        self._readers = Readers(tree.path, recorded)
        self._is_excluded = compile_exclusions(tree.exclude, tree.include).fullmatch
        self._withheld = withheld

    @contextmanager
    def receive(self, root: str, coming: Iterable[bytes]) -> Iterator[None]:
        """Let a transfer's files arrive closed if one of them must be, so that nobody can read it even for a moment.

        Its folders get their readers even if it fails, because the app may soon save files there.
        """
        places = {path: os.path.join(os.fsencode(root), path) for path in _add_parents(coming)}
        if self._withheld is None:
            places = {path: place for path, place in places.items() if not os.path.lexists(place)}
        self._prepare(root, not (self._withheld or {}).keys().isdisjoint(places))
        try:
            yield
        finally:
            self._prepare(root, None)
            self._give_readers(root, [path for path, place in places.items() if os.path.isdir(place)])

    def _prepare(self, root: str, is_closed: bool | None) -> None:
        with suppress(OSError), open_directory(root) as top, open_entry(top, [TEMPORARY.encode()]) as temporary:
            self._readers.prepare(temporary.path, is_closed)

    def list_differences(self, own: Withheld) -> set[bytes]:
        """Return the paths that have other readers on this gateway, given its own list."""
        if self._withheld is None:
            return set()
        return {path for path, _names in own.items() ^ self._withheld.items()} - {RECORD}

    def apply(self, root: str, paths: Iterable[bytes]) -> None:
        """Give the copies at these paths, and their folders, the readers of the peer's list."""
        if self._withheld is not None:
            self._give_readers(root, _add_parents(paths))

    def _give_readers(self, root: str, paths: Iterable[bytes]) -> None:
        """Each folder comes before its content. No link is followed."""
        for path in sorted(paths):
            names = path.split(b"/")
            # A full pass repeats what fails, because the lists still differ.
            with suppress(OSError), open_directory(root) as top, open_entry(top, names) as entry:
                is_copy = entry.status.st_uid == os.geteuid() and not any(map(self._is_excluded, names))
                if is_copy and (entry.is_directory or stat.S_ISREG(entry.status.st_mode)):
                    self._readers.apply(entry.path, entry.status, (self._withheld or {}).get(path, ()))


def _add_parents(paths: Iterable[bytes]) -> set[bytes]:
    return {each for path in paths for each in (path, *list_parents(path))}
