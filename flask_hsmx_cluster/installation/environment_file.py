"""Reads a file of environment variables as systemd does. systemd.exec(5) has the syntax, under ``EnvironmentFile``."""

from __future__ import annotations

import glob
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from ..errors import ConfigError, cause_of

_QUOTED = r"""'([^']*)'[ \t]*|"((?:\\.|[^"\\])*)"[ \t]*"""
_ASSIGNMENT = re.compile(
    rf"^[ \t]*(?P<name>[A-Za-z_]\w*)[ \t]*=[ \t]*(?P<quoted>(?:{_QUOTED})*)(?P<plain>(?:\\.|[^\\\n])*)",
    re.ASCII | re.DOTALL | re.MULTILINE,
)


def list_paths(files: Iterable[str]) -> list[Path]:
    """Return the files that values of ``EnvironmentFile`` name. A leading ``-`` marks one that may be missing."""
    return [
        Path(path)
        for file in files
        for path in sorted(glob.glob(file.removeprefix("-"))) or ([] if file.startswith("-") else [file])
    ]


def read(files: Iterable[str]) -> dict[str, str]:
    """Return the variables of some files. A later file overrides an earlier one.

    :raises ConfigError: a file cannot be read.
    """
    try:
        return dict(pair for path in list_paths(files) for pair in _parse(path.read_text("utf-8", "replace")))
    except OSError as error:
        raise ConfigError(f"The app's environment file {error.filename} cannot be read: {cause_of(error)}.") from None


def render(variables: Mapping[str, str]) -> str:
    """Return the text of a file with these variables."""
    escaped = {name: re.sub(r'["\\`$]', r"\\\g<0>", value) for name, value in sorted(variables.items())}
    return "".join(f'{name}="{value}"\n' for name, value in escaped.items())


def _parse(text: str) -> Iterator[tuple[str, str]]:
    for match in _ASSIGNMENT.finditer(text.replace("\0", "")):
        parts = re.findall(_QUOTED, match["quoted"], re.DOTALL)
        quoted = "".join(single + re.sub(r'\\(?:\n|(["\\`$]))', r"\1", double) for single, double in parts)
        yield match["name"], quoted + re.sub(r"\\(?:\n|(.))|[ \t]+\Z", r"\1", match["plain"])
