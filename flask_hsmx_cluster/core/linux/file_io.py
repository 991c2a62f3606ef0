"""Files that survive a power cut whole, and anonymous files in memory."""

import os
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

#: From ``linux/memfd.h`` and ``linux/fcntl.h``. A Python without ``os.memfd_create`` lacks these too.
_CLOSE_ON_EXEC = 1
_ALLOW_SEALING = 2
_ADD_SEALS = 1033
_SEAL_SHRINK = 2
_SEAL_GROW = 4

#: A tmpfs that every Linux has (shm_overview(7)). Writes never wait for a disk.
SHARED_MEMORY = Path("/dev/shm")
#: The symlink in the state directory that points to this gateway's directory in shared memory.
MEMORY_LINK = "memory"


def exists(path: Path) -> bool:
    """Return whether a file exists. ``Path.exists`` would take a failing disk or a closed directory for a missing file.

    :raises OSError: that is unknown.
    """
    with suppress(FileNotFoundError, NotADirectoryError):
        return bool(path.stat())
    return False


def write(path: Path, content: str | bytes, *, mode: int = 0o600, owner: int = -1, group: int = -1) -> None:
    """Create or replace a file; see :func:`open_replacement`."""
    with open_replacement(path, mode=mode, owner=owner, group=group) as file:
        file.write(content.encode() if isinstance(content, str) else content)


@contextmanager
def open_replacement(path: Path, *, mode: int = 0o600, owner: int = -1, group: int = -1) -> Iterator[BinaryIO]:
    """Yield a new file. At the end of the block it is flushed to the disk, and takes the path atomically.

    :param owner: the file's user id, or -1 for the current user.
    :param group: the file's group id, or -1 for the current group.
    :raises OSError: the write failed; the old file remains.
    """
    new = path.with_name(f".{path.name[:50]}.{secrets.token_hex(8)}")  # a name has at most 255 bytes
    # The directory's owner may be less trusted than the writer: never follow a link or reuse a file.
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        with open(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fchown(descriptor, owner, group)
            os.fchmod(descriptor, mode)
            os.fsync(descriptor)
        new.replace(path)
    except BaseException:
        new.unlink(missing_ok=True)
        raise
    flush(path.parent)  # otherwise a power cut could restore the old file


def remove(path: Path) -> None:
    """Remove a file, so that no power cut brings it back.

    :raises OSError: it is missing, or cannot be removed.
    """
    path.unlink()
    flush(path.parent)


def make_directory(path: Path, mode: int = 0o755) -> None:
    """Create a directory and its missing parents, so that no power cut takes them away with their files."""
    if not path.is_dir():
        make_directory(path.parent)
        path.mkdir(mode, exist_ok=True)
        flush(path.parent)


def flush(path: Path | bytes) -> None:
    """Wait until a file's content, or a directory's list of names, is on the disk."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def create_memory_file(name: str, *, inherited: bool = False, size: int = 0) -> int:
    """Return the descriptor of a new anonymous file in memory. It never reaches a disk and ends with its last user.

    :param name: only visible in ``/proc``.
    :param inherited: keep it open across ``exec``.
    :param size: fixed size in bytes; 0 lets it grow.
    """
    flags = (0 if inherited else _CLOSE_ON_EXEC) | (_ALLOW_SEALING if size else 0)
    descriptor = os.memfd_create(name, flags) if hasattr(os, "memfd_create") else _libc_memfd_create(name, flags)
    if size:
        import fcntl  # Windows lacks it, and loads this module

        os.ftruncate(descriptor, size)
        fcntl.fcntl(descriptor, _ADD_SEALS, _SEAL_GROW | _SEAL_SHRINK)
    return descriptor


def _libc_memfd_create(name: str, flags: int) -> int:
    """Fallback for Python builds against an old C library, such as conda-forge's."""
    import ctypes  # imported late to save memory

    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(name.encode(), flags)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
