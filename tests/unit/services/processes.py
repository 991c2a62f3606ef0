"""Finds the processes that a test has started."""

from contextlib import suppress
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


def is_running(program: str, mark: str) -> bool:
    """Return whether a process with a mark has become a program. Its launcher carries the mark already."""
    for pid in find_marked_processes(mark):
        with suppress(OSError):  # it has ended meanwhile
            if Path("/proc", str(pid), "comm").read_text() == f"{program}\n":
                return True
    return False
