"""Opens a shared directory to the agent, whoever owns its entries. ``flask cluster files open`` runs this as root.

The app's user and the agent can change the directory meanwhile, and must not get root to open anything else. So no
link is followed, and each entry is checked and changed through one descriptor.

Only closed entries are touched, because the agent takes a file's new ``ctime`` for a local change.
"""

from __future__ import annotations

import os
import pwd
import stat
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path

from ..errors import cause_of_errno
from .config import Tree, is_restricted, list_parents
from .disk import acl
from .disk.entries import Entry, open_directory, open_entry
from .disk.walk import walk_shared

#: A file's ``ctime`` comes from a coarse clock, which lags by less than this.
_CTIME_LAG_NS = 100_000_000
_HARD_LINK = "it has a hard link that is excluded, or outside this directory. Replace it with a copy, or exclude it"


class Opening:
    """One run over a shared directory.

    :param state_dir: the agent's state directory, from which its user and group are read.
    :param restores_readers: also let the users and groups of the default ACLs read what is closed to them.
    """

    def __init__(self, tree: Tree, state_dir: Path, restores_readers: bool = False) -> None:
        self._tree = tree
        agent = state_dir.stat()
        self._uid = agent.st_uid
        self._gids = [agent.st_gid, *_list_groups(agent.st_uid)]
        self._restores_readers = restores_readers
        self._began_ns = time.time_ns()
        # The names that were found of each file with hard links, by the file's device, inode and ctime.
        self._names: dict[tuple[int, int, int], dict[tuple[int, bytes], Path]] = defaultdict(dict)
        #: The paths that were opened, and why others stay closed.
        self.opened: list[Path] = []
        self.left: dict[Path, str] = {}

    def run(self, directory: Path) -> None:
        """Open the directory, what it holds, and the way to it.

        :param directory: its absolute path as the operator has given it, without ``..``.
        """
        with ExitStack() as held:
            root = held.enter_context(open_directory("/"))
            for path in (*reversed(directory.parents), directory)[1:]:
                with self._record_failure(path.parent):
                    self._open_to_agent(path.parent, root, acl.EXECUTE, {})
                try:
                    root = held.enter_context(open_entry(root, [os.fsencode(path.name)]))
                except OSError as error:
                    self.left[path] = cause_of_errno(error.errno or 0)
                    return
                if not root.is_directory:
                    self.left[path] = _explain_other_type(root, directory)
                    return
            self._open(directory, root, [])
            # The listing may be misled by a link. It only supplies names, which are then opened without following any.
            opened: set[bytes] = set()
            for relative, listed in walk_shared(root.path, self._tree.exclude):
                if is_restricted(relative) and listed.is_dir(follow_symlinks=False):
                    continue  # without an upload, it is this gateway's own
                folders = sorted(set(filter(is_restricted, list_parents(relative))) - opened)
                opened.update(folders)
                for each in (*folders, relative):
                    self._open(directory / os.fsdecode(each), root, each.split(b"/"))

    def _open(self, path: Path, root: Entry, names: list[bytes]) -> None:
        with self._record_failure(path), open_entry(root, names) as entry:
            is_copied = stat.S_ISREG(entry.status.st_mode) and entry.status.st_size <= self._tree.file_mb * 1024 * 1024
            if (entry.is_directory or is_copied) and not entry.stays_local(names, self._uid, self._gids):
                self._open_to_agent(path, entry, entry.needed_rights, entry.list_readers(root), self._restores_readers)

    def _open_to_agent(self, path: Path, entry: Entry, rights: int, readers: acl.Acl, restore: bool = False) -> None:
        status = entry.status
        before = acl.read(entry.path) or acl.from_mode(status.st_mode, readers)
        after = before
        # rsync needs a directory's owner to have all rights, even if that is another user.
        is_locked = rights == acl.ALL and status.st_mode & stat.S_IRWXU != stat.S_IRWXU
        if is_locked or not acl.allows(before, status, self._uid, self._gids, rights):
            after = acl.grant(before, status, (acl.USER, self._uid), rights, readers)
        for (tag, named), allowed in readers.items() if restore else ():
            uid, gids = (named, _list_groups(named)) if tag == acl.USER else (None, [named])
            if not acl.allows(after, status, uid, gids, wanted := allowed & rights & ~acl.WRITE):
                after = acl.grant(after, status, (tag, named), wanted, readers)
        if after != before and (entry.is_directory or self._has_only_shared_names(path, entry)):
            acl.write(entry.path, after)
            self.opened.append(path)

    def _has_only_shared_names(self, path: Path, entry: Entry) -> bool:
        """Record one name of a file, and return whether all its names have been found.

        Permissions hold for all names, and another one may be excluded, or lie anywhere on the disk.
        """
        assert entry.parent is not None
        name = os.fsencode(path.name)
        # The descriptor's count would not do: it is 1 again if a hard link was removed after it had been opened.
        status = os.stat(name, dir_fd=entry.parent.descriptor, follow_symlinks=False)
        if not os.path.samestat(status, entry.status):
            self.left[path] = "it was replaced meanwhile. Repeat the command"
            return False
        if status.st_nlink == 1:
            return True
        if self._began_ns - _CTIME_LAG_NS < status.st_ctime_ns <= time.time_ns():  # a moved name would count twice
            self.left[path] = "it has hard links, and was changed meanwhile. Repeat the command"
            return False
        found = self._names[status.st_dev, status.st_ino, status.st_ctime_ns]
        found[entry.parent.status.st_ino, name] = path
        if len(found) < status.st_nlink:
            self.left[path] = _HARD_LINK
            return False
        for other in found.values():
            self.left.pop(other, None)
        return True

    @contextmanager
    def _record_failure(self, path: Path) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError:
            pass  # the app is running
        except OSError as error:
            self.left[path] = cause_of_errno(error.errno or 0)


@cache
def _list_groups(uid: int) -> list[int]:
    try:
        account = pwd.getpwuid(uid)
    except KeyError:
        return []
    return os.getgrouplist(account.pw_name, account.pw_gid)


def _explain_other_type(entry: Entry, directory: Path) -> str:
    if stat.S_ISLNK(entry.status.st_mode):
        return f"it is a link, which is not followed. If {os.path.realpath(directory)} is right, pass that path"
    return "it is not a directory"
