"""Sorts out the restricted paths of a tree, under which only uploads are copied (see :data:`.UPLOADS_ONLY`).

A folder such as ``certificates`` may be the gateway's own. So it is left alone unless it holds an upload.
"""

import os
from collections.abc import Iterable
from dataclasses import dataclass, field

from ..config import is_restricted, list_parents


@dataclass(frozen=True)
class RestrictedFolders:
    """The restricted folders without uploads. Of those that lie in one another, only the outermost is listed.

    :param unused: all of them. No pass deletes them.
    :param local: those that hold something else. They are not sent.
    :param closed: those that the agent may not enter. They are neither sent, nor copied into.
    """

    unused: set[bytes] = field(default_factory=set)
    local: set[bytes] = field(default_factory=set)
    closed: set[bytes] = field(default_factory=set)

    @classmethod
    def sort_out(
        cls, folders: set[bytes], uploads: Iterable[bytes], local: Iterable[bytes], closed: set[bytes]
    ) -> RestrictedFolders:
        """Classify the restricted ``folders``, given the paths that are copied from them, and those that are not."""
        unused = folders - _collect_parents(uploads)
        outermost = {path for path in unused if os.path.dirname(path) not in unused}
        return cls(outermost, outermost & _collect_parents(local), closed)

    def is_in_unused(self, path: bytes) -> bool:
        return not self.unused.isdisjoint((path, *list_parents(path)))


def may_enter(directory: bytes) -> bool:
    return os.access(directory, os.R_OK | os.X_OK)


def find_obstacle(root: str, path: bytes) -> bytes | None:
    """Return what is in the way of a restricted path: a file or link in place of a folder, or a closed folder.

    rsync would replace that file or link, which may be this gateway's licence, or lead to its certificates.
    """
    for parent in filter(is_restricted, reversed(list(list_parents(path)))):
        place = os.path.join(os.fsencode(root), parent)
        if os.path.lexists(place) and (os.path.islink(place) or not os.path.isdir(place) or not may_enter(place)):
            return parent
    return None


def _collect_parents(paths: Iterable[bytes]) -> set[bytes]:
    return {parent for path in paths for parent in list_parents(path)}
