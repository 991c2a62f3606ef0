"""Renames files in a directory that the app is using, without overwriting what the app saves meanwhile.

The flags of renameat2(2) do that in one step. Some file systems lack them, such as ZFS before 2.2. There, a file gets
its new name as a hard link, which fails if the name is taken. A plain rename would erase the file that has taken it, so
its target is always a name that the app does not know.
"""

import ctypes
import errno
import os
import tempfile
from collections.abc import Callable

_AT_FDCWD = -100
_NO_REPLACE = 1
_EXCHANGE = 2
#: The errors with which file systems say that they have no hard links.
_NO_LINKS = (errno.EPERM, errno.EACCES, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL, errno.EMLINK)


def rename_without_replacing(source: bytes, target: bytes) -> None:
    """Rename a file.

    :raises FileExistsError: the target exists.
    :raises PermissionError: it needs a hard link, which Linux refuses for another user's read-only file.
    """
    if not _try_rename(source, target, _NO_REPLACE):
        os.link(source, target, follow_symlinks=False)
        os.unlink(source)


def exchange(private: bytes, public: bytes, parked: bytes, is_in_use: Callable[[], bool]) -> None:
    """Swap a file that nobody else uses with a public one.

    :param parked: an unused name. Without the flags, the private file waits there while the public one moves out of its
        way. A crash or an error may leave it parked.
    :param is_in_use: without the flags, this is asked just before the public file leaves its path, because that file
        may be unable to return.
    :raises FileExistsError: the public file is in use, or the app has created it anew in between. No file is erased.
    """
    if try_exchange(private, public):
        return
    rename_without_replacing(private, parked)  # If this file cannot be linked, that shows before the path is emptied.
    try:
        if is_in_use():
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST))
        os.rename(public, private)
    except OSError:
        os.rename(parked, private)
        raise
    rename_without_replacing(parked, public)


def try_exchange(first: bytes, second: bytes) -> bool:
    """Swap two files or folders in one step. Return False if the file system cannot do that."""
    return _try_rename(first, second, _EXCHANGE)


def can_rename_without_replacing(directory: bytes) -> bool:
    """Return whether the file system of a private directory has the flags or hard links.

    :raises OSError: the directory cannot be written.
    """
    with tempfile.TemporaryDirectory(dir=directory) as trial:
        descriptor, source = tempfile.mkstemp(dir=trial)
        os.close(descriptor)
        try:
            rename_without_replacing(source, os.path.join(trial, b"renamed"))
        except OSError as error:
            if error.errno in _NO_LINKS:
                return False
            raise
    return True


def _try_rename(source: bytes, target: bytes, flag: int) -> bool:
    """Rename with a flag. Return False if the file system does not know it."""
    if not ctypes.CDLL(None, use_errno=True).renameat2(_AT_FDCWD, source, _AT_FDCWD, target, flag):
        return True
    if (code := ctypes.get_errno()) in (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP):
        return False
    raise OSError(code, os.strerror(code))
