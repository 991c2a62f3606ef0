"""Sets the permissions of the files that the files worker has copied, and opens paths without following links.

A copy belongs to the agent's user, and the web app reaches it through its group or an ACL. So owner and group may
always read and write a copy. Two things follow the original: whether it is executable, and what other users may do.
"""

import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ..config import TEMPORARY, is_restricted
from . import acl

#: rsync's ``--chmod`` rule: owner and group may read and write each copy, and others may not write. A copy
#: lacks the marks of :mod:`.undo`.
RSYNC_CHMOD = "ug+rwX,o-w,u-s,o-t"
#: The sender's rule. The group's right to execute makes no copy executable, because each opened private file shows it.
OUTGOING_CHMOD = "Fg-x"
_NEW = b".hsmx-new"
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


def compute_permissions_of_copy(mode: int) -> int:
    """Return the permission bits of a copy, given the original's ``st_mode``."""
    executable = stat.S_ISDIR(mode) or mode & (stat.S_IXUSR | stat.S_IXOTH)
    return (0o770 if executable else 0o660) | mode & 0o005


def apply_file_permissions(root: str, path: bytes, original: int) -> bool:
    """Set the mode of a file or directory; return whether it had to change. No link is followed.

    :param original: the ``st_mode`` on the active gateway.
    :raises OSError: the mode cannot be set.
    """
    wanted = compute_permissions_of_copy(original)
    *parents, name = path.split(b"/")
    with (
        open_subdirectory(root, parents) as parent,
        _open_in_directory(name, os.O_PATH | os.O_NOFOLLOW, parent) as entry,
    ):
        status = os.fstat(entry)
        if stat.S_IFMT(status.st_mode) != stat.S_IFMT(original):
            return False  # the file type differs, so the transfer replaces the entry
        is_own = status.st_uid == os.geteuid()
        if is_own and stat.S_ISDIR(status.st_mode) and is_restricted(path):
            # `setup` gives a restricted folder no ACL, so the app could not write into the copies of its subfolders.
            acl.inherit(f"/proc/self/fd/{entry}", root)
            status = os.fstat(entry)
        if (status.st_mode & 0o777 if is_own else compute_permissions_of_copy(status.st_mode)) == wanted:
            return False
        try:
            os.chmod(f"/proc/self/fd/{entry}", wanted | _get_preserved_mode_bits(status.st_mode))
        except PermissionError:  # The entry belongs to the web app's user, or setting the setgid bit is forbidden.
            if stat.S_ISDIR(status.st_mode):
                _recreate_directory(parent, name, wanted)
            else:
                _recreate_file(root, parent, name, wanted)
    return True


def create_directory(root: str, path: bytes, original: int) -> None:
    """Create a directory with the mode of a copy, unless the path is taken. No link is followed.

    :param original: the ``st_mode`` on the other gateway.
    """
    mode = compute_permissions_of_copy(original)
    *parents, name = path.split(b"/")
    with open_subdirectory(root, parents, create=True) as parent, suppress(FileExistsError):
        os.mkdir(name, mode, dir_fd=parent)
        with _open_in_directory(name, _DIRECTORY, parent) as new:
            _complete_mode(new, mode)


def _complete_mode(directory: int, mode: int) -> None:
    """Give a new directory the permission bits that a default ACL has removed from its mode."""
    created = os.fstat(directory).st_mode
    if created & 0o777 != mode:
        try:
            os.chmod(directory, mode | _get_preserved_mode_bits(created))
        except PermissionError:  # setting the setgid bit is forbidden
            os.chmod(directory, mode)


def _get_preserved_mode_bits(mode: int) -> int:
    """Return the mode bits to preserve: a directory's setgid bit, which lets the agent read the web app's new files."""
    return mode & stat.S_ISGID if stat.S_ISDIR(mode) else 0


def _recreate_file(root: str, parent: int, name: bytes, mode: int) -> None:
    """Replace a file with a copy that has this mode. Only its owner could change the mode of the file itself."""
    with (
        open_subdirectory(root, [TEMPORARY.encode()]) as temporary,
        open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent), "rb") as former,
        open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=temporary), "wb") as copy,
    ):
        status = os.fstat(former.fileno())
        shutil.copyfileobj(former, copy)
        copy.flush()
        os.chmod(copy.fileno(), mode)
        os.utime(copy.fileno(), ns=(status.st_atime_ns, status.st_mtime_ns))
        os.fsync(copy.fileno())
        os.rename(name, name, src_dir_fd=temporary, dst_dir_fd=parent)


def _recreate_directory(parent: int, name: bytes, mode: int) -> None:
    """Move a directory's entries into a new one, which inherits setgid and ACLs from the parent."""
    with _open_in_directory(name, _DIRECTORY, parent) as former:
        os.mkdir(name + _NEW, mode, dir_fd=parent)
        with _open_in_directory(name + _NEW, _DIRECTORY, parent) as new:
            try:
                _complete_mode(new, mode)
                _move_directory_entries(former, new)
                os.rename(name + _NEW, name, src_dir_fd=parent, dst_dir_fd=parent)
            except OSError:
                with suppress(OSError):
                    _move_directory_entries(new, former)
                    os.rmdir(name + _NEW, dir_fd=parent)
                raise


def _move_directory_entries(source: int, target: int) -> None:
    for name in os.listdir(source):
        os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)


@contextmanager
def _open_in_directory(name: bytes, flags: int, parent: int) -> Iterator[int]:
    descriptor = os.open(name, flags, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def open_subdirectory(root: str, names: list[bytes], *, create: bool = False) -> Iterator[int]:
    """Open a subdirectory one path component at a time, because the web app could replace a component with a link."""
    descriptor = os.open(root, _DIRECTORY)
    try:
        for name in names:
            parent = descriptor
            if create:
                with suppress(FileExistsError):
                    os.mkdir(name, dir_fd=parent)
            descriptor = os.open(name, _DIRECTORY, dir_fd=parent)
            os.close(parent)
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def pin(root: str, path: bytes, create: bool = False) -> Iterator[bytes]:
    """Yield a name for a path that stays inside the tree, even if the web app replaces a parent with a link."""
    *parents, name = path.split(b"/")
    with open_subdirectory(root, parents, create=create) as parent:
        yield b"/proc/self/fd/%d/%b" % (parent, name)
