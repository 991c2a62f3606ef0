"""A table of IP aliases as a spreadsheet saves it: which line is its header, and what a row's cells say."""

from __future__ import annotations

import csv
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from ..translate import gettext as _
from . import spelling

SEPARATORS = "\t;,|"
#: Lines over which a row may go, where a cell in quotes has line breaks.
ROW_LINES = 8

#: What a column holds, by its name in lower-case letters alone.
_COLUMNS = {
    "address": "(public|external|virtual|alias|from|start|first)?(ipv?)?(ips?|ipv|addr|add?ress(es?)?|alias(es)?|range)"
               "(prefix|cidr|(net)?mask)?|(ip|range)?(from|first|start)",
    "last": "(ip|range)?(to|last|end|stop|until)(ip)?(address)?",
    "prefix": "(sub)?(netz?|network)?maske?(bits|length)?|prefix(len|length)?|cidr|bits|length",
    "port": "(network)?(port|interface)(name)?|iface|dev|nic",
    "note": "(note|comment|remark)s?|desc|description|(host)?name|label|purpose",
}
_COLUMN = re.compile("|".join(f"(?P<{kind}>{names})" for kind, names in _COLUMNS.items()))
#: A column with such a name may hold prefix lengths, wherever it stands.
_LIKE_A_PREFIX = re.compile("subnet|pr.fi[xj]|m.s[kqc]|cidr", re.I)


@dataclass(frozen=True)
class Header:
    """The names of a table's columns, and what each holds (a key of ``_COLUMNS``; '' if that is not known)."""

    separator: str
    names: list[str]
    kinds: list[str]

    @property
    def unknown(self) -> list[str]:
        """The names of the columns that are left out."""
        return [name for name, kind in zip(self.names, self.kinds, strict=True) if name and not kind]

    def read(self, row: Sequence[str], ports: Collection[str]) -> tuple[spelling.Written, str]:
        """Return the address in a row, and its note.

        :raises ValueError: says in words what is wrong.
        """
        if any(row[len(self.kinds):]):
            raise ValueError(_("It has more cells than the header. Put a note with a separator in quotes."))
        said: dict[str, list[str]] = {kind: [] for kind in (*_COLUMNS, "")}
        for name, kind, cell in zip(self.names, self.kinds, row, strict=False):
            if not name and spelling.address_in(cell) and not is_prefix(cell):
                raise ValueError(_("%(cell)s is in a column without a name. Name it in the header.", cell=cell[:40]))
            if cell and cell != "-":
                said[kind].append(cell)
        if len(said["address"]) != 1:
            raise ValueError(_("A row needs one address; this one has %(n)s.", n=len(said["address"])))
        written = spelling.read("-".join(said["address"] + said["last"])
                                + "".join(f" /{cell.removeprefix('/')}" for cell in said["prefix"]))
        for cell in said["port"]:
            written = replace(written, port=spelling.port_of(written, cell, ports))
        beside = self.kinds.index("address") + 1
        for at, (name, kind, cell) in enumerate(zip(self.names, self.kinds, row, strict=False)):
            number = cell.removesuffix(".0")
            doubtful = not kind and written.prefix is None and (at == beside or _LIKE_A_PREFIX.search(name))
            if doubtful and number.isdecimal() and int(number) <= written.first.max_prefixlen:
                raise ValueError(_("%(n)s may be a prefix length. Name its column prefix, or remove it.", n=number))
        for cell in said[""] + said["note"]:
            if written.prefix is None and is_prefix(cell.removeprefix(spelling.address_in(cell)) or cell):
                raise ValueError(_("%(cell)s looks like a netmask. Put it in a column named netmask.", cell=cell[:40]))
            if not written.port and spelling.port(cell, ports) in ports:
                raise ValueError(_("%(cell)s is a port. Put it in a column named port.", cell=cell))
        return written, "".join(said["note"])


def header(line: str) -> Header | None:
    """Return the header that a line without addresses is: it names a column of addresses."""
    separator = max(SEPARATORS, key=line.count)
    try:
        names, _lines = cells([line], separator)
    except ValueError:
        return None
    kinds = [_kind(name) for name in names]
    if len(names) == 1:  # blanks make no columns: the lines below are read by what is in them
        words = [_kind(word) for word in re.sub(r"(?i)subnet ", "subnet", names[0]).split()]
        return Header("", [], []) if kinds == ["address"] or (all(words) and "address" in words) else None
    # A note has little room: of several columns that could be it, the first one is.
    note = kinds.index("note") if "note" in kinds else None
    kinds = ["" if kind == "note" and at != note else kind for at, kind in enumerate(kinds)]
    return Header(separator, names, kinds) if "address" in kinds else None


def cells(lines: Sequence[str], separator: str) -> tuple[list[str], int]:
    """Return the tidy cells of the row with which some lines begin, and how many lines it takes.

    :raises ValueError: a quotation mark would swallow other rows.
    """
    # Only a cell that is never closed makes the reader ask for the empty line at the end.
    reader = csv.reader((f"{line}\n" for line in (*lines, "")), delimiter=separator, skipinitialspace=True)
    row = next(reader)
    if reader.line_num > len(lines) or any(spelling.address_in(cell.partition("\n")[2]) for cell in row):
        raise ValueError(_("A quotation mark is not closed on this line."))
    return [spelling.tidy(cell) for cell in row], reader.line_num


def is_prefix(cell: str) -> bool:
    """Tell whether a cell is a netmask or a prefix length, whatever its column is called."""
    return bool(re.fullmatch(rf"/ ?[0-9]+|{spelling.NETMASK}", cell, re.I))


def _kind(name: str) -> str:
    found = _COLUMN.fullmatch(re.sub(r"\([^()]*\)|[\W\d_]", "", name.lower()))
    return found.lastgroup or "" if found else ""
