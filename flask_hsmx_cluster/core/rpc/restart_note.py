"""The note that a restarting agent leaves beside its socket, so that no caller is told to start it."""

from contextlib import suppress
from pathlib import Path

from ..linux import file_io
from ..linux.clock import boot_time_s, machine_boot_id


def leave(socket: Path, within_s: float) -> None:
    """Say that a new agent will listen within this time. No restart fails for the disk."""
    with suppress(OSError):
        file_io.write(_locate(socket), f"{machine_boot_id()} {boot_time_s() + within_s}", mode=0o644)


def remove(socket: Path) -> None:
    with suppress(OSError):
        _locate(socket).unlink()


def is_valid(socket: Path) -> bool:
    """Return whether the agent has announced a restart, and has time left."""
    try:
        boot_id, _, until = _locate(socket).read_text().partition(" ")
        return boot_id == machine_boot_id() and boot_time_s() < float(until)
    except OSError, ValueError:
        return False


def _locate(socket: Path) -> Path:
    return socket.with_name(f"{socket.name}.restarting")
