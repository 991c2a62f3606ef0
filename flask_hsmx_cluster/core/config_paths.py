"""Reads the configuration keys that lead to the agent. A command needs them without the rest of ``config.py``."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ..errors import ConfigError

STATE_DIR = "HSMX_CLUSTER_STATE_DIR"
CONTROL_SOCKET = "HSMX_CLUSTER_CONTROL_SOCKET"
DEFAULT_STATE_DIR = "/var/lib/hsmx-cluster"
#: Longest path that the kernel takes for a Unix socket, in bytes.
_SOCKET_PATH_MAX = 107


def build_config_error(key: str, problem: str, remedy: str) -> ConfigError:
    return ConfigError(f"{key} {problem}", remedy)


def read_text(values: Mapping[str, Any], key: str, default: str) -> str:
    value = values.get(key)
    if value is None or value == "":
        return default
    if not isinstance(value, str | Path):
        raise build_config_error(key, f"must be a text, not {value!r:.60}.", "Quote it.")
    return str(value)


def read_path(values: Mapping[str, Any], key: str, default: str) -> Path:
    path = Path(read_text(values, key, default))
    if not path.root or not str(path).isprintable():
        raise build_config_error(
            key,
            f"must be an absolute path of printable characters, not {str(path)!r:.60}.",
            "The web app and the agent may be started in different directories.",
        )
    return path


def read_socket_path(values: Mapping[str, Any], state_dir: Path) -> Path:
    key = CONTROL_SOCKET
    path = read_path(values, key, str(state_dir / "agent.sock"))
    if len(bytes(path)) > _SOCKET_PATH_MAX:
        raise build_config_error(
            key,
            f"is longer than the {_SOCKET_PATH_MAX} bytes that a Unix socket's path may have.",
            f"Set it, or {STATE_DIR} which it comes from, to a shorter path.",
        )
    return path
