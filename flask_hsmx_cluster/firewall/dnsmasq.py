"""Reads the options of the running dnsmasq processes. Their sockets do not show which ports they serve."""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

#: The values of each option, by its long name.
Options = dict[str, list[str]]
_DEFAULT_FILE = "/etc/dnsmasq.conf"
_LONG_NAMES = {
    "-i": "interface",
    "-I": "except-interface",
    "-a": "listen-address",
    "-z": "bind-interfaces",
    "-C": "conf-file",
    "-7": "conf-dir",
}
#: Maximum number of files that are read, and of characters per file. DNS block lists can be huge.
MAX_FILES = 64
MAX_CHARACTERS = 1 << 16


def read_running_configurations(proc: Path) -> Iterator[Options]:
    """Yield the options of each dnsmasq in this network namespace."""
    # Unlike ``ns/net``, this file is readable for the processes of other users.
    namespace = os.stat(proc / "thread-self/net/dev").st_ino
    for process in filter(str.isdigit, os.listdir(proc)):
        with suppress(OSError):  # the process has ended
            with open(f"{proc}/{process}/comm", "rb") as name:
                if name.read() != b"dnsmasq\n":
                    continue
            if os.stat(proc / process / "net/dev").st_ino == namespace:
                yield read_options((proc / process / "cmdline").read_text(errors="replace").split("\0")[1:])


def read_options(arguments: Sequence[str]) -> Options:
    """Return the options of a command line, and of the readable files that it includes."""
    entries = list(_parse_command_line(arguments))
    if all(name != "conf-file" for name, _value in entries):
        entries.append(("conf-file", _DEFAULT_FILE))
    options: Options = {}
    files: set[Path] = set()
    for name, value in entries:  # the loop also visits the options that included files append to ``entries``
        options.setdefault(name, []).extend(part.strip() for part in value.split(","))
        for path in _list_included_files(name, value):
            if path not in files and len(files) < MAX_FILES:
                files.add(path)
                entries.extend(_read_config_file(path))
    return options


def _parse_command_line(arguments: Sequence[str]) -> Iterator[tuple[str, str]]:
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=False):
        separate_value = "" if following.startswith("-") else following
        if argument.startswith("--"):
            name, _equals, value = argument[2:].partition("=")
            yield name, value or separate_value
        elif argument[:2] in _LONG_NAMES:
            yield _LONG_NAMES[argument[:2]], argument[2:] or separate_value


def _list_included_files(name: str, value: str) -> list[Path]:
    if name == "conf-file":
        return [Path(value)]
    if name != "conf-dir":
        return []
    directory, *suffixes = value.split(",")
    wanted = tuple(suffix[1:] for suffix in suffixes if suffix.startswith("*")) or ("",)
    unwanted = ("~", *(suffix for suffix in suffixes if suffix and not suffix.startswith("*")))
    try:
        names = sorted(os.listdir(directory))
    except OSError:
        return []
    return [
        Path(directory, file)
        for file in names
        if file.endswith(wanted) and not file.endswith(unwanted) and not file.startswith((".", "#"))
    ]


def _read_config_file(path: Path) -> list[tuple[str, str]]:
    try:
        if not path.is_file():  # reading a named pipe would block
            return []
        with path.open(errors="replace") as file:
            lines = file.read(MAX_CHARACTERS).splitlines()
    except OSError, ValueError:
        return []
    entries = (line.partition("#")[0].partition("=") for line in lines)
    return [(name.strip(), value.strip().strip('"')) for name, _equals, value in entries if name.strip()]
