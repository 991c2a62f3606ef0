"""Renames files in a directory that the app is using, so that the replaced file is kept and no path is ever empty.

The flags of renameat2(2) do that in one step. NFS and ZFS before 2.2 lack them, so a hard link takes their place there.
"""

from __future__ import annotations

import ctypes
import errno
import os
import shutil
from collections.abc import Callable
from pathlib import Path

from ...core.linux import file_io

_AT_FDCWD = -100
_NO_REPLACE = 1
_EXCHANGE = 2
#: A name of this many bytes leaves room for a suffix.
_MAX_STEM = 200


def rename_without_replacing(source: bytes, target: bytes) -> None:
    """Rename a file.

    :raises FileExistsError: the target exists.
    """
    if _try_rename(source, target, _NO_REPLACE):
        return
    if _try_link(source, target):
        os.unlink(source)
    else:  # The attempt to link has shown that there is no such target.
        os.rename(source, target)


def exchange(private: bytes, public: bytes, is_untouched: Callable[[bytes], bool]) -> None:
    """Swap a file that nobody else uses with a public one, unless the app touches that. A crash leaves both on disk.

    :param is_untouched: tests the public file, under whichever name it has by then.
    """
    if _try_rename(private, public, _EXCHANGE):
        if not is_untouched(private):
            _try_rename(private, public, _EXCHANGE)
        return
    directory, name = os.path.split(private)
    parked = os.path.join(directory, name[:_MAX_STEM] + b".~old~")
    if not (is_linked := _try_link(public, parked)):
        _copy(public, parked)
    if not is_untouched(public):
        os.unlink(parked)
        return
    os.rename(private, public)
    os.rename(parked, public if is_linked and not is_untouched(parked) else private)


def _copy(source: bytes, target: bytes) -> None:
    descriptor = os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    with open(descriptor, "rb") as original, file_io.open_replacement(Path(os.fsdecode(target))) as copy:
        status = os.fstat(descriptor)
        shutil.copyfileobj(original, copy)
    os.utime(target, ns=(status.st_atime_ns, status.st_mtime_ns))


def _try_rename(source: bytes, target: bytes, flag: int) -> bool:
    """Rename with a flag. Return False if the file system does not know it."""
    if not ctypes.CDLL(None, use_errno=True).renameat2(_AT_FDCWD, source, _AT_FDCWD, target, flag):
        return True
    if (code := ctypes.get_errno()) in (errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP):
        return False
    raise OSError(code, os.strerror(code))


def _try_link(source: bytes, target: bytes) -> bool:
    """Make a hard link. Return False if the file system has none, or the file is another user's and read-only."""
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError as error:
        if error.errno in (errno.EPERM, errno.ENOSYS, errno.EOPNOTSUPP):
            return False
        raise
    return True
