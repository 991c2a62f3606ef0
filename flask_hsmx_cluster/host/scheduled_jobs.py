"""Keeps the host's scheduled jobs out of this extension's commands.

A command loads the app, and so starts its scheduler a second time. The jobs belong to the web server's copy.
"""

import logging
import os
import threading
from contextlib import suppress

from flask import Flask

from ..core.linux.clock import boot_time_s
from ..core.node.api import MAX_ELECTION_LOCKS, ReportSeats, WatchSeats
from ..core.rpc.client import ControlClient
from ..core.web.state import EXTENSION_KEY
from ..errors import AgentUnavailable, ClusterError
from . import election_locks

log = logging.getLogger(__name__)

#: ``fcntl.LOCK_EX`` without ``LOCK_NB``. Windows lacks that module, and loads this one.
_WAIT_FOR_LOCK = 2
#: The names of the jobs under ``on_active_gateway``.
guarded: set[str] = set()
_logged: set[str] = set()
_released: set[str] = set()
_awaited: set[str] = set()
_loaded_at = boot_time_s()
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
    for descriptor, lock in election_locks.list_own().items():
        _released.add(lock)
        with suppress(OSError):
            election_locks.release(descriptor, lock)


def note_awaited_lock(event: str, arguments: tuple[object, ...]) -> None:
    """Audit hook: note each lock that the app waits for. The web server waits too, so it cannot lose that one."""
    if event in ("fcntl.flock", "fcntl.lockf") and arguments[1] == _WAIT_FOR_LOCK:
        with suppress(OSError):
            _awaited.add("lock:" + os.readlink(f"/proc/self/fd/{arguments[0]}"))


def list_won_locks() -> tuple[str, ...]:
    """Return the election locks that this command has or had. A web server that asked meanwhile has lost them."""
    held = {*_released, *election_locks.list_own().values()} if _is_command else set()
    return tuple(sorted(lock for lock in held - _awaited if not lock.startswith("shared:"))[:MAX_ELECTION_LOCKS])


def report_won_locks(app: Flask) -> bool:
    """Let the agent watch what this command has won. Return False if the agent could not be told yet."""
    try:
        if EXTENSION_KEY in app.extensions and (won := list_won_locks()):
            app.extensions[EXTENSION_KEY].client.send(WatchSeats(won=list(won)))
    except ClusterError as error:
        return not isinstance(error, AgentUnavailable)
    return True


def report_watched_locks(client: ControlClient) -> None:
    """In a web worker, tell the agent what has become of the election locks that it watches."""
    with suppress(ClusterError):  # the agent asks again
        if watched := client.send(WatchSeats(won=[]))["seats"]:
            held = set(map(election_locks.generalise, election_locks.list_own().values()))
            own = [lock for lock in watched if election_locks.generalise(lock) in held]
            is_any_unheld = any(election_locks.is_unheld(lock) for lock in watched if lock not in own)
            client.send(ReportSeats(own=own, has_vacancy=is_any_unheld, loaded_at=_loaded_at))
