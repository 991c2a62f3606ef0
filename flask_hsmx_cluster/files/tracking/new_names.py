"""Finds the paths that only the built-in list of names leaves out, and that have appeared since the pair was formed.

``setup`` and the join have shown the earlier ones to the operator. A new one may be a guest's upload.
"""

import os
import re
from contextlib import suppress
from pathlib import Path

from ...core.linux import file_io
from ..config import find_exclusion_pattern_problem
from ..transport.dry_run import printable_path
from ..worker_api import NewName

#: A theme's or a library's licence, and the file system's own folder.
_EXPECTED = re.compile(rb"licen[cs]e(\.(txt|md|rst|html))?|lost\+found", re.IGNORECASE)


class NewNames:
    """Those of one tree. Not thread-safe.

    :param file: keeps the paths of the first scan, until the gateways part.
    """

    def __init__(self, file: Path) -> None:
        self._file = file
        self._former: set[bytes] | None = None
        with suppress(OSError):
            self._former = set(file.read_bytes().split(b"\0"))

    def find_first(self, paths: set[bytes], closed: set[bytes]) -> NewName | None:
        """Return the one to warn of, given all paths that are left out now, and the closed folders among them."""
        if self._former is None:
            self._former = paths.copy()
            with suppress(OSError):  # the next start tries again
                file_io.write(self._file, b"\0".join(sorted(paths)))
        new = sorted(path for path in paths - self._former if not _EXPECTED.fullmatch(os.path.basename(path)))
        return NewName(printable_path(new[0]), _suggest_name(new[0]), len(new), new[0] in closed) if new else None


def _suggest_name(path: bytes) -> str:
    """Return a name that can be declared as it is, or "". A guest may have chosen it, so it must match no other."""
    name = os.fsdecode(os.path.basename(path))
    return "" if find_exclusion_pattern_problem(name) or re.search('[*?"`]', name) else name
