"""Election locks: the file locks and socket addresses by which an app picks one process, such as its scheduler.

One is written ``lock:PATH``, ``unix:ADDRESS`` or ``tcp:HOST:PORT``. A shared lock, ``shared:PATH``, elects nobody.
``core/node/election.py`` says why the extension watches them.
"""

import os
import re
import socket
from contextlib import suppress
from pathlib import Path

#: A lock on a whole file and its inode, as in ``1: FLOCK  ADVISORY  WRITE 812 fe:00:2154 0 EOF``. See proc(5).
#: SQLite locks ranges, and must keep them.
_WHOLE_FILE_LOCK = re.compile(r"(?:FLOCK|WRITE) .*:(\d+) 0 EOF")
#: Linux gives ports from here on to sockets that ask for any port.
_FIRST_EPHEMERAL_PORT = 32768


def list_own() -> dict[int, str]:
    """Return this process's locks by their file descriptors."""
    locks = {}
    for link in list(Path("/proc/self/fd").glob("*")):
        descriptor = int(link.name)
        with suppress(OSError):
            if os.get_inheritable(descriptor):  # it is the caller's, as under flock(1)
                continue
            if link.is_socket() and (lock := _read_socket(descriptor)):
                locks[descriptor] = lock
            elif entry := _find_lock(descriptor):
                locks[descriptor] = f"{'lock' if 'WRITE' in entry[0] else 'shared'}:{link.readlink()}"
    return locks


def _find_lock(descriptor: int) -> re.Match[str] | None:
    return _WHOLE_FILE_LOCK.search(Path(f"/proc/self/fdinfo/{descriptor}").read_text())


def _read_socket(descriptor: int) -> str | None:
    """Return a bound, unconnected socket as an election lock. Connections and UDP don't count: hooks may need them."""
    was_blocking = os.get_blocking(descriptor)
    with socket.socket(fileno=os.dup(descriptor)) as held:
        os.set_blocking(descriptor, was_blocking)  # gevent or a default timeout has changed it
        with suppress(OSError):
            held.getpeername()
            return None
        address = held.getsockname()
        if held.family == socket.AF_UNIX:
            return "unix:" + os.fsdecode(address).replace("\0", "@") if address else None
        return f"tcp:{address[0]}:{address[1]}" if held.type == socket.SOCK_STREAM and address[1] else None


def release(descriptor: int, lock: str) -> None:
    """Release an election lock. Its descriptor stays open, because the app still has it."""
    import fcntl  # Windows lacks it, and loads this module

    if lock.startswith(("lock:", "shared:")):
        fcntl.flock(descriptor, fcntl.LOCK_UN)
        if _find_lock(descriptor):
            fcntl.lockf(descriptor, fcntl.LOCK_UN)
    else:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as idle:
            os.dup2(idle.fileno(), descriptor, inheritable=False)


def is_unheld(lock: str) -> bool:
    """Return True if no process holds a lock. Return False if one does, or if this process cannot tell."""
    kind, _, name = lock.partition(":")
    with suppress(OSError, ValueError, OverflowError):
        if kind == "lock":
            # Only the inode counts, because btrfs and overlayfs show stat() another device.
            locked = _WHOLE_FILE_LOCK.findall(Path("/proc/locks").read_text())
            try:
                return str(os.stat(name).st_ino) not in locked
            except FileNotFoundError:  # its last holder has removed it
                return os.path.isdir(os.path.dirname(name)) and not name.endswith(" (deleted)")
        if kind == "unix":
            return os.fsencode(f" {name}\n") not in Path("/proc/net/unix").read_bytes()
        host, _, port = name.rpartition(":")
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, int(port)))  # /proc lacks the sockets that do not listen
            return True
    return False


def generalise(lock: str) -> str:
    """Leave out what differs if each process takes a lock of its own: directory, process id, random name or port."""
    if lock.startswith("tcp:"):
        host, _, port = lock.rpartition(":")
        return host if port.isdecimal() and int(port) >= _FIRST_EPHEMERAL_PORT else lock
    return re.sub(r"/.*/|tmp\w{8}|[\da-f-]{8,}|\d+", "", lock)
