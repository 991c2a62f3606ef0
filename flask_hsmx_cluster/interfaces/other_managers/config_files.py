"""Reads other programs' files. They may be hostile or outdated, so unreadable and malformed content is skipped."""

import os
import re
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from pathlib import Path

#: Limits of the search: bytes per file, and files per directory.
MAX_BYTES = 64 * 1024
MAX_FILES = 256
#: Maximum number of characters of one program's files that are searched for addresses.
MAX_SEARCHED = 1024 * 1024
_ADDRESS = re.compile(r"[0-9A-Fa-f:.]{3,45}")
TRUE = {"1", "yes", "y", "true", "t", "on"}
FALSE = {"0", "no", "n", "false", "f", "off"}


def read_text(path: Path | str) -> str:
    """Return the beginning of a regular file. Pipes and devices give an empty string, because reading could block."""
    with suppress(OSError, ValueError):
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
        try:
            if stat.S_ISREG(os.fstat(descriptor).st_mode):
                return os.read(descriptor, MAX_BYTES).decode(errors="replace")
        finally:
            os.close(descriptor)
    return ""


def list_directory(folder: Path) -> Iterator[os.DirEntry[str]]:
    with suppress(OSError, ValueError), os.scandir(folder) as entries:  # ValueError: the path contains a NUL
        yield from entries


def find_files(root: Path, patterns: Sequence[str]) -> Iterator[Path]:
    for pattern in patterns:
        folder, _, name = pattern.rpartition("/")
        entries = sorted(map(Path, islice(list_directory(root / folder), MAX_FILES)))
        yield from (path for path in entries if path.match(name))


def read_option(texts: Sequence[str], section: str, key: str) -> str:
    """Return an option's value in lower case. If the option is set several times, the last value is used."""
    value = ""
    within = ""
    for line in map(str.strip, "\n".join(texts).splitlines()):
        if line.startswith("["):
            within = line.strip("[]")
        elif within == section and line.partition("=")[0].strip() == key:
            value = line.partition("=")[2].strip().lower()
    return value


def parse_assignments(text: str) -> Iterator[tuple[str, str]]:
    for line in text.splitlines():
        key, _, value = line.partition("=")
        yield key.strip(), value.strip()


def find_addresses_in_files(root: Path, patterns: Sequence[str], addresses: Collection[str]) -> tuple[str, ...]:
    """Return the addresses that occur in the files, in any notation."""
    wanted = {ip_address(address): address for address in addresses}
    listed: dict[str, None] = {}
    budget = MAX_SEARCHED
    for path in find_files(root, patterns):
        text = read_text(path)[:budget]
        budget -= len(text)
        listed |= dict.fromkeys(find_addresses_in_text(text, wanted))
    return tuple(listed)


def find_addresses_in_text(text: str, wanted: Mapping[IPv4Address | IPv6Address, str]) -> Iterator[str]:
    """Yield the addresses that occur in a text, in the notation of ``wanted``."""
    for line in text.splitlines():
        for word in _ADDRESS.findall(line.partition("#")[0]):
            with suppress(ValueError, KeyError):
                yield wanted[ip_address(word.rstrip(".:") if word.count(":") < 2 else word)]
