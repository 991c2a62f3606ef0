"""Keeps the host's scheduled jobs out of this extension's commands.

A command loads the app, and so starts its scheduler a second time. The jobs belong to the web server's copy.
"""

from __future__ import annotations

import logging
import os
import re
import socket
import threading
from contextlib import suppress
from pathlib import Path

log = logging.getLogger(__name__)
#: A ``lockf`` on a whole file, as proc(5) shows it. SQLite locks ranges, and must keep them.
_WHOLE_FILE_LOCK = re.compile(r"POSIX .* WRITE .* 0 EOF")

#: The names of the jobs under ``on_active_gateway``.
guarded: set[str] = set()
_logged: set[str] = set()
_is_command = False
_logs_skips = False


def skip_in_background(skip: bool = True, *, logs: bool = False) -> None:
    """Set whether ``on_active_gateway`` skips the calls of background threads, and logs each job's first skip."""
    global _is_command, _logs_skips
    _is_command, _logs_skips = skip, logs


def is_skipped(name: str) -> bool:
    if not _is_command or threading.current_thread() is threading.main_thread():
        return False
    if _logs_skips and name not in _logged:
        _logged.add(name)
        log.warning("%s is skipped in this process's background threads. The web server must run it", name)
    return True


def resign_if_skipping() -> None:
    """An app without guarded jobs keeps its election, because its jobs do run here."""
    if _is_command and guarded:
        resign()


def resign() -> None:
    """Release the file locks and addresses with which an app may have elected this process as its one scheduler."""
    for info in list(Path("/proc/self/fdinfo").glob("*")):
        descriptor = int(info.name)
        with suppress(OSError):
            if os.get_inheritable(descriptor):  # it is the caller's, as under flock(1)
                continue
            if Path("/proc/self/fd", info.name).is_socket():
                _unbind(descriptor)
            else:
                _unlock(descriptor, info.read_text())


def _unlock(descriptor: int, info: str) -> None:
    import fcntl  # Windows lacks it, and loads this module

    fcntl.flock(descriptor, fcntl.LOCK_UN)
    if _WHOLE_FILE_LOCK.search(info):
        fcntl.lockf(descriptor, fcntl.LOCK_UN)


def _unbind(descriptor: int) -> None:
    """Replace a socket that only holds an address by an idle one. Hooks may need connections and UDP sockets."""
    was_blocking = os.get_blocking(descriptor)
    with socket.socket(fileno=os.dup(descriptor)) as held:
        os.set_blocking(descriptor, was_blocking)  # gevent or a default timeout has changed it
        with suppress(OSError):
            held.getpeername()
            return
        address = held.getsockname()
        is_bound = address if held.family == socket.AF_UNIX else held.type == socket.SOCK_STREAM and address[1]
    if is_bound:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as idle:
            os.dup2(idle.fileno(), descriptor, inheritable=False)
