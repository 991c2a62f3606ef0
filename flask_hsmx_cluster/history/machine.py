"""The parts of the support file that any process on a gateway can read: versions and the agent's journal."""

import json
import platform
import subprocess
from contextlib import suppress

from ..core.linux.clock import wall_time
from ..core.values import Json
from ..version import PROTOCOL, __version__

UNIT = "hsmx-cluster-agent"
JOURNAL_LINES = 3000
#: The maximum size of a log in the support file, in bytes of JSON.
MAX_LOG_BYTES = 200_000
LIBRARIES = ("flask", "sqlalchemy", "psycopg", "cryptography", "apscheduler", "pyroute2", "scapy")


def versions(firmware: str) -> Json:
    import sqlite3  # imported late: `setup` tells by this library whether a web worker uses SQLite
    from importlib import metadata  # imported late to save memory

    libraries = {}
    for name in LIBRARIES:
        with suppress(metadata.PackageNotFoundError):
            libraries[name] = metadata.version(name)
    return {
        "extension": __version__,
        "protocol": PROTOCOL,
        "firmware": firmware,
        "python": platform.python_version(),
        "kernel": platform.release(),
        "machine": platform.machine(),
        "sqlite": sqlite3.sqlite_version,
        "libraries": libraries,
        "clock": wall_time(),
    }


def journal() -> list[str]:
    """Return the last lines of the agent's systemd journal, or an empty list if this user may not read it."""
    command = [
        "journalctl",
        "--quiet",
        "--no-pager",
        "--utc",
        "--output=short-iso-precise",
        f"--unit={UNIT}",
        f"--lines={JOURNAL_LINES}",
    ]
    try:
        process = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, timeout=5, check=True)
    except OSError, subprocess.SubprocessError:
        return []
    return tail(process.stdout.decode(errors="replace").splitlines())


def tail(lines: list[str]) -> list[str]:
    """Return as many of the last log lines as fit into ``MAX_LOG_BYTES``."""
    size = 0
    for count, line in enumerate(reversed(lines)):
        if (size := size + len(json.dumps(line))) > MAX_LOG_BYTES:
            return lines[len(lines) - count :]
    return lines
