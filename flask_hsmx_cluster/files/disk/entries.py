"""Holds an entry of a shared directory by its descriptor, for code that changes its permissions.

Another user can rename the entry meanwhile, or put a link in its place. A descriptor stays with what was checked.
"""

import errno
import os
import stat
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from ..config import is_local_file, is_restricted
from . import acl

#: Linux follows at most this many links in a path.
_MAX_LINKS = 40


@dataclass(frozen=True)
class Entry:
    """A file, a directory, or a link itself.

    :param parent: the entry through which it was found, if any.
    """

    descriptor: int
    status: os.stat_result
    parent: Entry | None = None

    @property
    def path(self) -> str:
        """A path that always leads to this entry."""
        return f"/proc/self/fd/{self.descriptor}"

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.status.st_mode)

    @property
    def needed_rights(self) -> int:
        """What the agent needs. It replaces a file by renaming, so it writes only to directories."""
        return acl.ALL if self.is_directory else acl.READ

    def leave_group(self, gid: int) -> os.stat_result:
        """Before a private entry is opened, give it the agent's group, and return its new status.

        Its group is about to get an ACL entry without rights. That would lock a web server in this group out, even
        after the app has made the entry public.
        """
        if not self.status.st_mode & stat.S_IRWXG:
            with suppress(PermissionError):  # the app is not in the agent's group
                os.chown(self.path, -1, gid)
        return os.stat(self.path)

    def stays_local(self, names: Sequence[bytes], uid: int, gids: Collection[int], include: Sequence[str]) -> bool:
        """Return whether a restricted path must not be opened: it is no upload, or a folder on it shuts the agent out.

        :param names: the components of this entry's path in its tree.
        """
        path = b"/".join(names)
        if not is_restricted(path) or self.parent is None:
            return False
        if self.is_directory:
            entries = acl.read(self.path) or acl.from_mode(self.status.st_mode)
            is_local = not acl.allows(entries, self.status, uid, gids, acl.READ | acl.EXECUTE)
        else:
            is_local = is_local_file(path, include)
        return is_local or self.parent.stays_local(names[:-1], uid, gids, include)


@contextmanager
def open_directory(path: str) -> Iterator[Entry]:
    """Open a directory by a path that is trusted, because its links are followed."""
    descriptor = os.open(path, os.O_PATH | os.O_DIRECTORY)
    try:
        yield Entry(descriptor, os.fstat(descriptor))
    finally:
        os.close(descriptor)


@contextmanager
def open_entry(start: Entry, names: Sequence[bytes]) -> Iterator[Entry]:
    """Open a path below a directory one name at a time, without following a link."""
    entry = start
    with ExitStack() as opened:
        for name in names:
            descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=entry.descriptor)
            opened.callback(os.close, descriptor)
            entry = Entry(descriptor, os.fstat(descriptor), entry)
        yield entry


def follow_links(path: str) -> tuple[Path, dict[Path, int]]:
    """Return where an absolute path leads, and the owner of each link on the way.

    A link's target and owner come from one descriptor, so they belong together even if it is replaced meanwhile.
    """
    reached, names, owners, followed = Path("/"), list(Path(path).parts), {}, 0
    with open_directory("/") as top:
        while names:
            reached = Path("/", os.path.normpath(reached / names.pop(0)).lstrip("/"))
            with open_entry(top, [os.fsencode(name) for name in reached.parts[1:]]) as entry:
                if not stat.S_ISLNK(entry.status.st_mode):
                    continue
                if (followed := followed + 1) > _MAX_LINKS:
                    raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
                owners[reached] = entry.status.st_uid
                names[:0] = Path(os.readlink("", dir_fd=entry.descriptor)).parts
                reached = reached.parent
    return reached, owners
