"""The rules that say which declared directories and files were local, and how many of those a gateway has."""

import hashlib
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import islice
from typing import Final

from ..errors import ConfigError
from ..files.config import MAX_PATTERNS, Tree, compile_exclusions, is_inside_directory, is_local_file, is_restricted
from ..files.disk.walk import walk_shared
from ..replication.inventory_api import Amount
from ..replication.scope.scope import digest
from .api import MAX_COUNTED_FILES
from .record import DirectoryRecord

#: Contents are compared in up to this many bytes of files. Beyond that, sizes and times must do.
MAX_DIGESTED_BYTES: Final = 256 * 1024 * 1024
_MB: Final = 1024 * 1024


@dataclass(frozen=True)
class DirectoryPart:
    """What a declaration shares of a directory, beyond what is shared already.

    :param shared: None if the whole directory is local.
    """

    wanted: Tree
    shared: Tree | None = None


def digest_declaration(tree: Tree) -> str:
    """The path is left out, because each gateway may have its own."""
    include = [sorted(tree.include)] if tree.include else []  # without one, it is the digest of version 0.13
    return digest([sorted(tree.exclude), tree.file_mb, *include])


def record_tree(tree: Tree) -> DirectoryRecord:
    return DirectoryRecord(tree, _read_inode(tree.path))


def keep_included(tree: Tree, records: Iterable[DirectoryRecord], peers_digests: Mapping[str, str] | None) -> Tree:
    """Return a declaration with the names that it no longer includes, until the peer's is the same.

    Otherwise a passive gateway that still includes a name would take those files for deleted.

    :param peers_digests: None until the peer has reported.
    """
    former = next((each.tree.include for each in records if each.tree.name == tree.name), ())
    is_agreed = peers_digests is not None and peers_digests.get(tree.name) in (None, digest_declaration(tree))
    if is_agreed or set(former) <= set(tree.include):
        return tree
    return replace(tree, include=tuple(dict.fromkeys((*former, *tree.include)))[:MAX_PATTERNS])


def find_kept_parts(records: Iterable[DirectoryRecord], trees: Iterable[Tree]) -> dict[str, DirectoryPart]:
    """Return what is declared as shared, and was local."""
    parts = (DirectoryPart(tree, _restrict(tree, records)) for tree in trees)
    return {part.wanted.name: part for part in parts if part.shared != part.wanted}


def _restrict(tree: Tree, records: Iterable[DirectoryRecord]) -> Tree | None:
    for record in records:
        former = record.tree
        has_moved = former.name == tree.name and 0 != record.inode == _read_inode(tree.path)
        if has_moved or is_inside_directory(tree.path, former.path):
            below = tree.path.removeprefix(former.path).split("/") if not has_moved else []
            is_excluded = any(
                map(compile_exclusions(former.exclude, former.include).fullmatch, map(os.fsencode, below))
            )
            return None if is_excluded else _intersect(tree, former)
    return None


def _intersect(tree: Tree, other: Tree) -> Tree:
    exclude = tuple(dict.fromkeys((*tree.exclude, *other.exclude))) if set(other.exclude) - set(tree.exclude) else None
    if exclude and len(exclude) > MAX_PATTERNS:
        exclude = other.exclude
    # A name stays shared if a pattern of the other declaration covers it.
    include = (*_select_covered(tree.include, other), *_select_covered(other.include, tree))
    if _select_covered(tree.include, other) == tree.include or len(include) > MAX_PATTERNS:
        include = _select_covered(tree.include, other)
    file_mb = min(tree.file_mb, other.file_mb)
    return replace(tree, exclude=exclude or tree.exclude, file_mb=file_mb, include=tuple(dict.fromkeys(include)))


def _select_covered(patterns: Iterable[str], tree: Tree) -> tuple[str, ...]:
    return tuple(
        each
        for each in patterns
        if each in tree.include or (not {"*", "?"} & set(each) and tree.is_included(os.fsencode(each)))
    )


def merge_parts(ours: DirectoryPart, theirs: DirectoryPart) -> DirectoryPart:
    """Return what either gateway keeps local of a directory."""
    return replace(ours, shared=_intersect(ours.shared, theirs.shared) if ours.shared and theirs.shared else None)


def translate_path(tree: Tree, peer_paths: Mapping[str, str], own_paths: Mapping[str, str]) -> Tree:
    """Return a directory of the peer at this gateway's path.

    If this one doesn't declare it yet, the paths are assumed to differ as those of another directory do.
    """
    if tree.name in own_paths:
        return replace(tree, path=own_paths[tree.name])
    for name in sorted(peer_paths.keys() & own_paths.keys()):
        theirs, ours = peer_paths[name], own_paths[name]
        while theirs != ours and theirs.rpartition("/")[2] == ours.rpartition("/")[2]:
            theirs, ours = theirs.rpartition("/")[0], ours.rpartition("/")[0]
        if is_inside_directory(tree.path, theirs):
            with suppress(ConfigError):
                return replace(tree, path=ours + tree.path.removeprefix(theirs))
    return tree


def _read_inode(path: str) -> int:
    with suppress(OSError):
        return os.stat(path).st_ino
    return 0


def measure(part: DirectoryPart, takes_digest: bool) -> Amount:
    path = part.wanted.path
    try:
        os.listdir(path)
        files = sorted(islice(_list_files(path, part), MAX_COUNTED_FILES), key=lambda file: file[0])
    except FileNotFoundError:
        return Amount(exists=False)
    except OSError:
        return Amount(count=None)
    amount = Amount(len(files))
    if takes_digest and 0 < len(files) < MAX_COUNTED_FILES:
        with suppress(OSError):
            return replace(amount, digest=_digest_files(path, files))
    return amount


def _list_files(root: str, part: DirectoryPart) -> Iterator[tuple[bytes, os.stat_result]]:
    """Yield each file's relative path and status.

    :raises OSError: a directory cannot be read, so it may hide files.
    """
    shared = part.shared
    was_excluded = compile_exclusions(shared.exclude if shared else (), shared.include if shared else ()).fullmatch
    for path, entry in walk_shared(root, part.wanted.exclude, part.wanted.include):
        was_local = shared is None or any(map(was_excluded, path.split(b"/")))
        with suppress(FileNotFoundError):
            if was_local and entry.is_dir(follow_symlinks=False) and not is_restricted(path):
                os.scandir(entry.path).close()
            elif entry.is_file(follow_symlinks=False):
                status = entry.stat(follow_symlinks=False)
                was_too_large = shared is not None and status.st_size > shared.file_mb * _MB
                was_local = was_local or (shared is not None and is_local_file(path, shared.include))
                if (was_local or was_too_large) and status.st_size <= part.wanted.file_mb * _MB:
                    yield path, status


def _digest_files(root: str, files: list[tuple[bytes, os.stat_result]]) -> str:
    reads_contents = sum(status.st_size for _, status in files) <= MAX_DIGESTED_BYTES
    total = hashlib.sha256()
    for path, status in files:
        total.update(b"%b\0%d\0" % (path, status.st_size))
        if reads_contents:
            flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK  # the app may have replaced the file since
            with open(os.open(os.path.join(os.fsencode(root), path), flags), "rb") as file:
                total.update(hashlib.file_digest(file, "sha256").digest())
        else:
            total.update(b"%d\0" % status.st_mtime)
    return total.hexdigest()
