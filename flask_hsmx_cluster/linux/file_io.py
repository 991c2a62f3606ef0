"""Files that are replaced atomically, and anonymous files in memory."""

from __future__ import annotations

import fcntl
import os
import secrets
from pathlib import Path

#: Of ``linux/memfd.h`` and ``linux/fcntl.h``; such a Python lacks them, too.
_CLOSE_ON_EXEC, _ALLOW_SEALING = 1, 2
_ADD_SEALS, _SEAL_SHRINK, _SEAL_GROW = 1033, 2, 4

#: A file system in memory that every Linux has (shm_overview(7)); it takes no time to write.
SHARED_MEMORY = Path("/dev/shm")
#: In the state directory: leads to this gateway's own directory there.
LINK = "memory"


def write(path: Path, content: str | bytes, *, mode: int = 0o600, owner: int = -1, group: int = -1) -> None:
    """Write a file in place of the one that may be there.

    :param owner: and ``group``: -1 for those of the present user.
    :raises OSError: it cannot be written; the former one is still there.
    """
    new = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    # Who owns the directory may be less trusted than who writes: nothing that lies there is followed or taken over.
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        with open(descriptor, "wb") as file:
            file.write(content.encode() if isinstance(content, str) else content)
            file.flush()
            os.fchown(descriptor, owner, group)
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        new.replace(path)
    except BaseException:
        new.unlink(missing_ok=True)
        raise
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(directory)  # else a power cut within seconds brings the former one back
    finally:
        os.close(directory)


# Files in memory: on no disk, without a name that others could open, gone with the last process that has them.
# Some builds of Python, such as conda-forge's, lack ``os.memfd_create``, because they are compiled against an old C
# library. The one of the machine has it.


def create(name: str, *, inherited: bool = False, size: int = 0) -> int:
    """Return the descriptor of a new file in memory.

    :param name: seen in ``/proc``, nowhere else.
    :param inherited: programs that are started get it, too.
    :param size: bytes that it has from the beginning and keeps; 0: it grows.
    """
    flags = (0 if inherited else _CLOSE_ON_EXEC) | (_ALLOW_SEALING if size else 0)
    descriptor = os.memfd_create(name, flags) if hasattr(os, "memfd_create") else _by_the_c_library(name, flags)
    if size:
        os.ftruncate(descriptor, size)
        fcntl.fcntl(descriptor, _ADD_SEALS, _SEAL_GROW | _SEAL_SHRINK)
    return descriptor


def _by_the_c_library(name: str, flags: int) -> int:
    import ctypes  # only here: it takes memory

    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), flags)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
