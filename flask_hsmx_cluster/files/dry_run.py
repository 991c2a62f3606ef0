"""Parses rsync's dry runs and progress, and decides which deletions need an operator's approval."""

from __future__ import annotations

import re
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass

#: Deleting more files than this needs approval.
MAX_DELETIONS = 1000
#: So does deleting more than this fraction of the local files.
DELETIONS_PART = 0.2
#: Deletions within this window are added up, unless the total is at most ``EVERYDAY``.
DELETIONS_WITHIN_S, EVERYDAY = 60.0, 10
#: Disk space to keep free, bytes.
RESERVED_BYTES = 64 * 1024 * 1024
_EXAMPLES = 5
_DONE = re.compile(r"(recv|del\.) +([0-9]{1,19}) (.*)", re.DOTALL)
_PROGRESS = re.compile(r"^ *([0-9]{1,19}) +[0-9]+% .*\(xfr#([0-9]{1,19}), ")


@dataclass(frozen=True)
class DryRun:
    """The changes that a pass would make. Sizes are in bytes.

    :param files: files to copy; ``size``: their total size.
    :param deletions: files and directories to delete; ``deleted_files``: files only; ``examples``: a few of those.
    :param replaced: size of the local files that would be replaced or deleted.
    :param coming: the first few files to copy.
    """

    files: int = 0
    size: int = 0
    deletions: int = 0
    deleted_files: int = 0
    examples: tuple[str, ...] = ()
    replaced: int = 0
    coming: tuple[str, ...] = ()


def planned(lines: Iterable[str], length: Callable[[str], int] = lambda _name: 0, new: Container[str] = ()) -> DryRun:
    """Parse a dry run. Directory names end with a slash, and their size is ignored.

    :param length: returns the size of a local file.
    :param new: recently created files, as from a log rotation; they do not count as ``deleted_files``.
    """
    files = size = deletions = deleted_files = replaced = 0
    examples: list[str] = []
    coming: list[str] = []
    for line in lines:
        found = _DONE.fullmatch(line)
        if found is None:
            continue
        what, its_size, name = found.groups()
        replaced += length(name)
        if what == "del.":
            deletions += 1
            if not name.endswith("/") and name not in new:
                deleted_files += 1
                if len(examples) < _EXAMPLES:
                    examples.append(name[:200])
        elif not name.endswith("/"):
            files += 1
            size += int(its_size)
            if len(coming) < EVERYDAY:
                coming.append(name)
    return DryRun(files, size, deletions, deleted_files, tuple(examples), replaced, tuple(coming))


def without(copied: Container[str], lines: Iterable[str]) -> list[str]:
    """Remove the lines of a dry run that would transfer a ``copied`` file again."""
    return [item[0] for item in map(_DONE.fullmatch, lines) if item and (item[1] == "del." or item[3] not in copied)]


def needs_approval(deletions: int, here: int, allowed: int = 0, lately: int = 0, asked: bool = False) -> bool:
    """Return whether deleting files needs an operator's approval.

    :param here: number of local files.
    :param allowed: deletions already approved.
    :param lately: recent deletions. They count because a directory is emptied file by file.
    :param asked: approval is already pending. It stays pending until it is given or the files reappear.
    """
    together = deletions + lately
    if together <= EVERYDAY:
        together, lately = deletions, 0
    if deletions <= allowed or together <= 1:
        return False
    return asked or together > MAX_DELETIONS or together > DELETIONS_PART * (here + lately)


def has_space(size: int, free: int) -> bool:
    """Return whether ``size`` bytes fit into ``free`` bytes. Old and new versions of a file briefly coexist."""
    return size + RESERVED_BYTES <= free


def progress(line: str) -> tuple[int, int] | None:
    """Parse an rsync progress line into files and bytes received; None for other lines."""
    found = _PROGRESS.match(line)
    return (int(found[2]), int(found[1])) if found else None
