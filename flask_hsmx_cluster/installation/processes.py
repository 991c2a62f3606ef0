"""Lists a user's processes, with their groups and their systemd service."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

PROC = Path("/proc")
_MAX_PROCESSES = 8192


@dataclass(frozen=True)
class Process:
    """A running process. ``service`` is the system service that it belongs to, or empty."""

    pid: int
    name: str
    groups: frozenset[int]
    service: str


def list_processes(uid: int) -> Iterator[Process]:
    """Yield the processes that have this effective user id."""
    for directory in islice(PROC.glob("[0-9]*"), _MAX_PROCESSES):
        try:
            lines = (directory / "status").read_text(errors="replace").splitlines()
            fields = dict(line.split(":", 1) for line in lines if ":" in line)
            if int(fields["Uid"].split()[1]) != uid:
                continue
            groups = frozenset({*map(int, fields["Groups"].split()), int(fields["Gid"].split()[1])})
            control_groups = (directory / "cgroup").read_text(errors="replace")
        except (OSError, KeyError, ValueError, IndexError):
            continue  # the process has exited
        service = re.search(r":/system\.slice/(?:[^/\n]+\.slice/)*([^/\n]+\.service)", control_groups)
        yield Process(int(directory.name), fields["Name"].strip(), groups, service[1] if service else "")
