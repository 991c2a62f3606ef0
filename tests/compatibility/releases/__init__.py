"""What each release has added to the earlier ones, in a folder for each. :mod:`..recorder` writes them.

Each fact stands once, under the first release that had it. A line of ``interfaces.txt`` or ``messages.jsonl`` is a
fact. So is a whole stored file, which a release's folder lacks if an earlier release wrote the same.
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


def select_new_facts(version: str, name: str, text: str) -> str:
    """Return the part of a file's text that no earlier release has."""
    earlier = [path.read_text() for path in list_files(name) if Version(get_version(path)) < Version(version)]
    if name not in (INTERFACES, MESSAGES):
        return "" if text in earlier else text
    known = set("".join(earlier).splitlines())
    return "".join(f"{line}\n" for line in text.splitlines() if line not in known)


def save(version: str, name: str, text: str) -> None:
    """Store what is new in a release's file. A file of lines may be empty: it shows that the release was recorded."""
    (DIRECTORY / version).mkdir(exist_ok=True)
    if (new := select_new_facts(version, name, text)) or name in (INTERFACES, MESSAGES):
        (DIRECTORY / version / name).write_text(new)
