"""Renames files in a directory that the app is using, without overwriting what the app saves meanwhile.

The flags of renameat2(2) do that in one step. Some file systems lack them, such as ZFS before 2.2. There, a file gets
its new name as a hard link, which fails if the name is taken. A plain rename is the last resort.
"""

from __future__ import annotations

import ctypes
import errno
import os

_AT_FDCWD = -100
_NO_REPLACE = 1
_EXCHANGE = 2


def rename_without_replacing(source: bytes, target: bytes) -> None:
    """Rename a file.

    :raises FileExistsError: the target exists.
    """
    if not _try_rename(source, target, _NO_REPLACE):
        _rename_by_link(source, target)


def exchange(private: bytes, public: bytes, parked: bytes) -> None:
    """Swap a file that nobody else uses with a public one.

    :param parked: an unused name. Without the flags, the public file moves there first, because a rename onto its path
        would erase whatever the app has just put there. A crash or an error may leave the file parked.
    :raises FileExistsError: the app has created the public file anew while it was parked. All three files stay.
    """
    if _try_rename(private, public, _EXCHANGE):
        return
    os.rename(public, parked)
    _rename_by_link(private, public)
    os.rename(parked, private)


def _try_rename(source: bytes, target: bytes, flag: int) -> bool:
    """Rename with a flag. Return False if the file system does not know it."""
    if not ctypes.CDLL(None, use_errno=True).renameat2(_AT_FDCWD, source, _AT_FDCWD, target, flag):
        return True
    if (code := ctypes.get_errno()) in (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP):
        return False
    raise OSError(code, os.strerror(code))


def _rename_by_link(source: bytes, target: bytes) -> None:
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError:
        if os.path.lexists(target):
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST)) from None
        # Some file systems have no hard links, and Linux refuses them for another user's read-only file. No system call
        # then protects a file that appears at the target in this instant.
        os.rename(source, target)
    else:
        os.unlink(source)
