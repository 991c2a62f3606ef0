"""Looks up accounts, and lists processes with their user, their groups and their systemd service."""

from __future__ import annotations

import re
import sys
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import TypeVar

from ..core.linux.nftables import run

PROC = Path("/proc")
_MAX_PROCESSES = 8192
_Key = TypeVar("_Key")
_Entry = TypeVar("_Entry")


@dataclass(frozen=True)
class Process:
    """A running process. ``service`` is the system service that it belongs to, or empty."""

    pid: int
    name: str
    groups: frozenset[int]
    service: str
    uid: int


def find_entry(look_up: Callable[[_Key], _Entry], key: _Key) -> _Entry | None:
    """Return what a function of ``pwd`` or ``grp`` finds, or None."""
    with suppress(KeyError):
        return look_up(key)
    return None


def list_processes(uid: int) -> Iterator[Process]:
    """Yield the processes that have this effective user id."""
    processes = map(_read_process, islice(PROC.glob("[0-9]*"), _MAX_PROCESSES))
    return (process for process in processes if process and process.uid == uid)


def list_servers() -> Iterator[tuple[Process, str]]:
    """Yield the services' processes that listen on a socket and use this Python environment, each with its address."""
    for line in run("ss", "--no-header", "--listening", "--numeric", "--processes", "--tcp", "--unix").splitlines():
        _kind, state, _queued, _backlog, address, *_ = line.split()
        is_served = state == "LISTEN" and not address.endswith(".ctl")  # that is gunicorn's control socket
        for pid in re.findall(r",pid=(\d+),", line) if is_served else ():
            if (process := _read_process(PROC / pid)) and process.service and _uses_this_environment(PROC / pid):
                yield process, address


def _read_process(directory: Path) -> Process | None:
    try:
        lines = (directory / "status").read_text(errors="replace").splitlines()
        fields = dict(line.split(":", 1) for line in lines if ":" in line)
        uid = int(fields["Uid"].split()[1])
        groups = frozenset({*map(int, fields["Groups"].split()), int(fields["Gid"].split()[1])})
        control_groups = (directory / "cgroup").read_text(errors="replace")
    except (OSError, KeyError, ValueError, IndexError):
        return None  # the process has exited
    service = re.search(r":/system\.slice/(?:[^/\n]+\.slice/)*([^/\n]+\.service)", control_groups)
    return Process(int(directory.name), fields["Name"].strip(), groups, service[1] if service else "", uid)


def _uses_this_environment(directory: Path) -> bool:
    """A server that is not started from the environment, such as Debian's uWSGI, has mapped one of its libraries."""
    with suppress(OSError):
        if sys.prefix != sys.base_prefix and f"{sys.prefix}/bin/" in (directory / "cmdline").read_text(
            errors="replace"
        ):
            return True
        return f"{Path(sysconfig.get_path('platlib')).resolve()}/" in (directory / "maps").read_text(errors="replace")
    return False
