"""The processor time and the memory of all processes that this one has started, by kind."""

import contextlib
import ctypes
import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

_LIBC = ctypes.CDLL(None)
_PR_SET_CHILD_SUBREAPER = 36
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")
_PAGE_MB = os.sysconf("SC_PAGE_SIZE") / 1e6
#: A pattern for the command line of each kind of process. Any other is of its parent's kind, or a command.
_KINDS = {
    "postgres": re.compile(r"^\S*postgres\b"),
    "replicator": re.compile(r" -m flask_hsmx_cluster\.replication"),
    "files": re.compile(r"^\S*sshd| -m flask_hsmx_cluster\.files"),
    "agent": re.compile(r" cluster agent $| -m flask_hsmx_cluster\.(?!cli\b)"),
    "web": re.compile(r"gunicorn"),
}
COMMAND = "command"
_MAX_READINGS = 10


def adopt_orphans() -> None:
    """Become the parent of each descendant that loses its own. Otherwise its processor time would vanish."""
    _LIBC.prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def read_cpu_s() -> Counter[str]:
    """Return the processor time so far. That of an ended process counts for its parent's kind, or for the commands."""
    for _ in range(_MAX_READINGS):
        descendants = dict(_list_descendants(os.getpid(), COMMAND))
        spent_s = _sum_cpu_s(descendants)
        # One that was reaped meanwhile may be missing, both as itself and in its parent's time.
        if all(os.path.exists(f"/proc/{pid}") for pid in descendants):
            break
    return spent_s


def _sum_cpu_s(kinds: dict[int, str]) -> Counter[str]:
    times = os.times()
    spent_s = Counter({COMMAND: times.children_user + times.children_system})
    for pid, kind in kinds.items():
        with contextlib.suppress(OSError):
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
            of_children_s = (int(fields[13]) + int(fields[14])) / _TICKS_PER_S
            spent_s[kind] += _read_own_cpu_s(pid) + of_children_s
    return spent_s


def read_largest_mb() -> Counter[str]:
    """Return the private memory of the largest process of each kind."""
    largest_mb = Counter[str]()
    for pid, kind in _list_descendants(os.getpid(), COMMAND):
        with contextlib.suppress(OSError):
            _size, resident, shared = map(int, Path(f"/proc/{pid}/statm").read_text().split()[:3])
            largest_mb |= {kind: (resident - shared) * _PAGE_MB}
    return largest_mb


def _list_descendants(pid: int, kind: str) -> Iterator[tuple[int, str]]:
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):
                for child in map(int, Path(f"/proc/{pid}/task/{thread}/children").read_text().split()):
                    kind_of_child = _find_kind(child) or kind
                    yield child, kind_of_child
                    yield from _list_descendants(child, kind_of_child)


def _find_kind(pid: int) -> str | None:
    try:
        line = Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
    except OSError:  # it has ended, and its siblings must still be listed
        return None
    return next((kind for kind, pattern in _KINDS.items() if pattern.search(line)), None)


def _read_own_cpu_s(pid: int) -> float:
    """Read the process's clock. The ticks in /proc are too coarse for a request of a few milliseconds."""
    clock = ctypes.c_int()
    if error := _LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)
