"""Parses rsync's output for the files worker, and decides which deletions need an operator's approval.

A dry run precedes each copy of a whole directory. It reveals a mass deletion before this gateway repeats it.
"""

import re
import stat
from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass
from functools import lru_cache

from ...core.i18n.sentence import replace_unprintable

#: Deleting more files than this needs approval.
MAX_DELETIONS = 1000
#: Deleting more than this fraction of the local files also needs approval.
MAX_DELETED_FRACTION = 0.2
#: Deletions within this many seconds count together towards the limits, unless they are very few.
DELETION_WINDOW_S = 60.0
#: Up to this many deletions are "very few". As many new files may also be deleted again without approval.
ROUTINE_DELETIONS = 10
#: Disk space to keep free, in bytes.
RESERVED_BYTES = 64 * 1024 * 1024
EXAMPLES = 5
#: Matches a line in :data:`.rsync.OUT_FORMAT`, such as ``>f+++++++++rw-r--r-- recv 512 logo.png``.
_ITEM = re.compile(r"([>c.*])(.).{9}([-rwxsStT]{9}) (?:recv|del\.) +([0-9]{1,19}) (.+)", re.DOTALL)
#: rsync prints an unprintable byte of a name in octal, such as ``\#012``.
_ESCAPED = re.compile(rb"\\#([0-3][0-7]{2})")
#: Matches the bytes and files so far, as in ``512 100% 1.00MB/s 0:00:00 (xfr#1, to-chk=0/2)``.
_PROGRESS = re.compile(r"^ *([0-9]{1,19}) +[0-9]+% .*\(xfr#([0-9]{1,19}), ")


@dataclass(frozen=True, slots=True)
class RsyncItem:
    """One line of rsync's itemised output.

    :param update: the kind of change: ``>`` for received, ``c`` for created, ``*`` for deleted, ``.`` for attributes
        only.
    :param mode: the ``st_mode`` on the active gateway; only in a dry run.
    """

    update: str
    path: bytes
    is_directory: bool = False
    size: int = 0
    mode: int = 0

    @property
    def is_received(self) -> bool:
        return self.update == ">"

    @property
    def is_deleted(self) -> bool:
        return self.update == "*"


@dataclass(frozen=True)
class DryRun:
    """The changes that a synchronisation pass would make.

    :param files: the number of files to copy.
    :param size: the total size of the files to copy, in bytes.
    :param deletions: the number of files and directories to delete.
    :param deleted_files: the number of files to delete, without directories.
    :param examples: a few of the files to delete.
    :param coming: the first few files to copy. The new ones are remembered, as a log rotation may soon delete them.
    """

    files: int = 0
    size: int = 0
    deletions: int = 0
    deleted_files: int = 0
    examples: tuple[str, ...] = ()
    coming: tuple[bytes, ...] = ()


def items(lines: Iterable[str]) -> Iterator[RsyncItem]:
    """Parse rsync's output. Other lines are skipped, and so is the tree's root."""
    for match in filter(None, map(_ITEM.fullmatch, lines)):
        update, kind, permissions, size, name = match.groups()
        path = _ESCAPED.sub(lambda code: bytes([int(code[1], 8)]), name.removesuffix("/").encode(errors="replace"))
        if b"\0" in path or {b"", b".", b".."} & set(path.split(b"/")):
            continue
        mode = _parse_permissions(permissions)
        if update != "*":
            mode |= {"d": stat.S_IFDIR, "f": stat.S_IFREG}.get(kind, 0)
        yield RsyncItem(update, path, name.endswith("/"), int(size), mode)


@lru_cache
def _parse_permissions(text: str) -> int:
    return sum(0o400 >> place for place, letter in enumerate(text) if letter not in "-ST")


def summarise_dry_run(changes: Iterable[RsyncItem], new: Container[bytes] = ()) -> DryRun:
    """Summarise the output of a dry run.

    :param new: the files whose deletion needs no approval, such as those that a log rotation has just created. They
        do not count as ``deleted_files``.
    """
    changes = list(changes)
    received = [item for item in changes if item.is_received]
    deleted = [item for item in changes if item.is_deleted]
    counted = [item.path for item in deleted if not item.is_directory and item.path not in new]
    return DryRun(
        files=len(received),
        size=sum(item.size for item in received),
        deletions=len(deleted),
        deleted_files=len(counted),
        examples=tuple(map(printable_path, counted[:EXAMPLES])),
        coming=tuple(item.path for item in received[:ROUTINE_DELETIONS]),
    )


def printable_path(path: bytes) -> str:
    """Return a path as printable text."""
    return replace_unprintable(path[:200].decode(errors="backslashreplace"), "?")


def deletions_need_approval(
    deletions: int, local_files: int, allowed: int = 0, recent_deletions: int = 0, is_pending: bool = False
) -> bool:
    """Return whether deleting files needs an operator's approval.

    :param local_files: number of local files.
    :param allowed: the number of deletions that the operator has already approved.
    :param recent_deletions: the number of files deleted recently. They count too, because a directory is often emptied
        one file at a time.
    :param is_pending: whether approval was already requested. It stays required until it is given or the files
        reappear.
    """
    together = deletions + recent_deletions
    if together <= ROUTINE_DELETIONS:
        together = deletions
        recent_deletions = 0
    if deletions <= allowed or together <= 1:
        return False
    return is_pending or together > MAX_DELETIONS or together > MAX_DELETED_FRACTION * (local_files + recent_deletions)


def has_space(size: int, free: int) -> bool:
    """Return whether ``size`` bytes fit into ``free`` bytes. Old and new versions of a file briefly coexist."""
    return size + RESERVED_BYTES <= free


def progress(line: str) -> tuple[int, int] | None:
    """Parse an rsync progress line into files and bytes received; None for other lines."""
    match = _PROGRESS.match(line)
    return (int(match[2]), int(match[1])) if match else None
