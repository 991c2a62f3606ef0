"""Finds the agent's tables in the rules that this machine loads at boot, where ``nft list ruleset`` has put them.

A ``netdev`` chain must name its interface. If that is missing at boot, the kernel refuses the whole file.
"""

import glob
import os
import re
import shlex
from collections.abc import Iterable, Iterator
from contextlib import suppress

from ..core.i18n.sentence import Sentence, join_sentences
from ..errors import Finding
from .rules import OWN_TABLES

#: Debian's rules, and the places that may load others.
BOOT_FILES = (
    "/etc/nftables.conf",
    "/etc/systemd/system/*.service",
    "/etc/systemd/system/*.service.d/*.conf",
    "/etc/network/interfaces",
    "/etc/network/*.d/*",
    "/etc/rc.local",
)
_NAMES = "|".join(name.removeprefix("hsmx_") for name in OWN_TABLES)
#: A script for ``sed -E`` that removes the agent's tables from a listing.
WITHOUT_OWN_TABLES = rf"/^table \w+ hsmx_({_NAMES}) \{{/,/^\}}/d"
_OWN_TABLE = re.compile(rf"table (\w+ hsmx_(?:{_NAMES})) \{{(?:$| #)")
_LOADED_FILE = re.compile(r"""\s*include\s+"([^"]+)"|[^#]*\bnft (?:-\w+ )*(?:-f|--file) +["']?(/[^\s"';]+)""")
#: nft looks here for an included file with a relative path.
_INCLUDE_DIRECTORY = "/etc"


def check_saved_rules(patterns: Iterable[str] = BOOT_FILES) -> Iterator[Finding]:
    """Yield a finding for each of these files that has a table of the agent, and for each such file that they load."""
    pending = list(patterns)
    seen = set()
    while pending:
        for path in sorted(map(os.path.realpath, glob.glob(pending.pop()))):
            if path not in seen and os.path.isfile(path):
                seen.add(path)
                tables, loaded = _read_tables_and_loaded_files(path)
                pending += loaded
                if tables:
                    yield _describe(path, tables)


def _read_tables_and_loaded_files(path: str) -> tuple[list[str], list[str]]:
    tables, loaded = [], []
    with suppress(OSError), open(path, errors="replace") as lines:
        for line in lines:
            if match := _OWN_TABLE.match(line):
                tables.append(match[1])
            elif match := _LOADED_FILE.match(line):
                loaded.append(os.path.join(_INCLUDE_DIRECTORY, match[1] or match[2]))
    return tables, loaded


def _describe(path: str, tables: list[str]) -> Finding:
    names_interface = any(table.startswith("netdev ") for table in tables)
    result = (
        Sentence("If one of their interfaces is missing at boot, NO firewall rule is loaded.")
        if names_interface
        else Sentence("Loading it brings outdated rules back.")
    )
    found = Sentence(
        "%(path)s has tables that only the agent may set: %(tables)s.", path=path, tables=", ".join(tables)
    )
    command = f"sed -i -E '{WITHOUT_OWN_TABLES}' {shlex.quote(path)}"
    return Finding(
        "saved_rules",
        join_sentences([found, result]),
        Sentence("Remove them, also after each save: %(command)s", command=command),
        blocking=names_interface,
    )
