"""The records of the releases, in a folder for each. :mod:`..recorder` writes them.

The last release has all its interfaces and messages, so it needs no older folder for them. A stored file stands once,
under the first release that wrote it.
"""

from __future__ import annotations

from pathlib import Path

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


def read_interfaces(path: Path) -> dict[str, str]:
    """Return the entries of one release's file by their names."""
    return dict(line.split("\t", 1) for line in path.read_text().splitlines())


def read_released_names() -> set[str]:
    """Return the name of each entry that any release has."""
    return {name for path in list_files(INTERFACES) for name in read_interfaces(path)}


def save(version: str, name: str, text: str) -> None:
    """Store a release's file, unless it is stored data that an earlier release wrote alike."""
    (DIRECTORY / version).mkdir(exist_ok=True)
    earlier = [path.read_text() for path in list_files(name) if Version(get_version(path)) < Version(version)]
    if name in (INTERFACES, MESSAGES) or text not in earlier:
        (DIRECTORY / version / name).write_text(text)
