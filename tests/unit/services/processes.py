"""Finds the processes that a test has started."""

from __future__ import annotations

from pathlib import Path

SLEEP = ["/bin/sleep", "3600"]


def find_marked_processes(mark: str) -> list[int]:
    """Return the processes that carry a mark."""
    pids = []
    for directory in Path("/proc").iterdir():
        try:
            if directory.name.isdigit() and f"={mark}\0".encode() in (directory / "environ").read_bytes():
                pids.append(int(directory.name))
        except OSError:
            continue
    return pids
