"""Renames files in a directory that the app is using, without overwriting what the app saves meanwhile.

The flags of renameat2(2) do that in one step. NFS and ZFS before 2.2 lack them, so there a file gets its new name as a
hard link, which fails if the name is taken.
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
        would erase whatever the app has just put there. After a crash, the caller must move it back.
    :raises FileExistsError: the app has created the public file anew while it was parked. All three files stay.
    """
    if _try_rename(private, public, _EXCHANGE):
        return
    os.rename(public, parked)
    try:
        _rename_by_link(private, public)
    except OSError:
        _rename_by_link(parked, public)
        raise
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
    except OSError as error:
        if error.errno not in (errno.EPERM, errno.ENOSYS, errno.EOPNOTSUPP):
            raise
        # The file is another user's and read-only, or the file system has no hard links. The target is free, because
        # the kernel tests that first.
        os.rename(source, target)
    else:
        os.unlink(source)
