"""Finds this machine's agent without asking the app."""

import os
from contextlib import suppress
from pathlib import Path

from ..core.config_paths import CONTROL_SOCKET, DEFAULT_STATE_DIR, STATE_DIR, read_path, read_socket_path
from ..startup.config import AppConfig
from . import unit


def find_state_dir() -> Path:
    """Return the state directory: from the environment, from the unit, or the default."""
    if configured := os.environ.get(STATE_DIR):
        return Path(configured)
    with suppress(OSError):
        return Path(unit.read_state_dir(unit.read_file(unit.INSTALLED)) or DEFAULT_STATE_DIR)
    return Path(DEFAULT_STATE_DIR)


def find_control_socket(state_dir: Path, saved: AppConfig | None) -> Path:
    """Return the agent's socket: from its last good configuration, from the environment, or the default.

    :raises ConfigError: a path cannot be used.
    """
    given = saved.agent.control_socket if saved else os.environ.get(CONTROL_SOCKET)
    values = {STATE_DIR: state_dir, CONTROL_SOCKET: given}
    return read_socket_path(values, read_path(values, STATE_DIR, DEFAULT_STATE_DIR))
