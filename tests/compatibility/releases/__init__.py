"""The records of the releases, in a folder for each. :mod:`..recorder` writes them.

Only the last release has its interfaces and messages. A stored file stands once, under the first release that wrote it.
"""

import json
from pathlib import Path
from typing import Any

from packaging.version import Version

DIRECTORY = Path(__file__).parent
INTERFACES = "interfaces.txt"
MESSAGES = "messages.jsonl"


def get_version(path: Path) -> str:
    """Return the release to which a recorded file belongs."""
    return path.parent.name


def list_files(name: str) -> list[Path]:
    """Return the recorded files of this name, the oldest first."""
    return sorted(DIRECTORY.glob(f"*/{name}"), key=lambda path: Version(get_version(path)))


def read_interfaces() -> dict[str, str]:
    """Return the entries of the last release's interfaces by their names."""
    return dict(line.split("\t", 1) for line in list_files(INTERFACES)[-1].read_text().splitlines())


def read_messages() -> list[dict[str, Any]]:
    """Return the last release's requests, each with its channel, verb and arguments, and a peer's reply."""
    return [json.loads(line) for line in list_files(MESSAGES)[-1].read_text().splitlines()]


def save(version: str, name: str, text: str) -> None:
    """Store a release's file. Interfaces and messages replace the former ones, and stored data is kept if it is new."""
    earlier = [path for path in list_files(name) if Version(get_version(path)) < Version(version)]
    if name in (INTERFACES, MESSAGES):
        for path in earlier:
            path.unlink()
    elif text in map(Path.read_text, earlier):
        return
    (DIRECTORY / version).mkdir(exist_ok=True)
    (DIRECTORY / version / name).write_text(text)
