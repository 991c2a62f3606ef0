"""Reads IP aliases from a spreadsheet's rows, by the names in its header."""

import csv
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_address

from ..core.i18n.translate import gettext as _
from ..settings import parsing

SEPARATORS = "\t;,|"
#: Maximum number of lines that a row may span if a quoted cell has line breaks.
MAX_ROW_LINES = 8
#: Column names by kind of content, reduced to lower-case letters; in English, German, French and Dutch.
_COLUMNS = {
    "address": "(public|external|virtual|alias|from|start(ing)?|first)?(ipv?)?"
    "(ips?|ipv|addr|add?res(s|ses?|sen?)?(ipv?)?|alias(es)?|range)(prefix|cidr|(net)?mask)?"
    "|(ip|range)?(from|first|start|von|van|début)|firstusable",
    "last": "(ip|range)?(to|last|end(ing|e)?|final|stop|until|bis|tot|fin)(usable)?(ip)?(address)?",
    "prefix": "(sub)?(netz?|network)?mask(er?)?(bits|length)?|masque(desousréseau|réseau)?|prefix(len|length)?|cidr"
    "|bits|len(gth)?",
    "subnet": "subnetz?|sousréseau",
    "port": "(network)?(port|interface)(name)?|iface|dev|nic|schnittstelle",
    "note": "(note|comment|remark)s?|desc|description|(host)?name|label|purpose|bemerkung|beschreibung|kommentar|notiz"
    "|remarque|commentaire|nom|opmerking|omschrijving|naam",
}
_COLUMN = re.compile("|".join(f"(?P<{kind}>{names})" for kind, names in _COLUMNS.items()))
#: Matches the names of columns that may hold prefix lengths.
_LIKE_A_PREFIX = re.compile("subnet|pr.fi[xj]|m.s[kqc]|cidr|^(net|size|sm)$", re.I)
#: Matches the names of columns that hold another machine's address, such as a router's.
_LIKE_A_NEIGHBOUR = re.compile(r"gate|^gw|rout|passerelle|dns|broadcast|nat\b|target|intern|local|private", re.I)


@dataclass(frozen=True)
class Header:
    """The header of an alias table: the column names, and what each column holds (empty if unknown)."""

    separator: str
    names: list[str]
    kinds: list[str]

    @property
    def unknown(self) -> list[str]:
        """The names of the unrecognised columns, which the import ignores."""
        return [name for name, kind in zip(self.names, self.kinds, strict=False) if name and not kind]

    def read(self, row: Sequence[str], ports: Collection[str]) -> tuple[parsing.ParsedAddress, str]:
        """Return the address in a row, and its note.

        :raises ValueError: the input is invalid. The message is written for the user.
        """
        if any(row[len(self.kinds) :]):
            raise ValueError(
                _("The row has more cells than the header. If a note contains the separator, put the note in quotes.")
            )
        # A column named "subnet" may hold netmasks, but also networks, names or numbers.
        kinds = [
            kind if kind != "subnet" else "prefix" if is_netmask_or_prefix_length(cell) else ""
            for kind, cell in zip(self.kinds, row, strict=False)
        ]
        by_kind: dict[str, list[str]] = {kind: [] for kind in (*_COLUMNS, "")}
        for name, kind, cell in zip(self.names, kinds, row, strict=False):
            if not name and parsing.find_address(cell) and not is_netmask_or_prefix_length(cell):
                raise ValueError(_("%(cell)s is in a column without a name. Name it in the header.", cell=cell[:40]))
            if cell and cell != "-":
                by_kind[kind].append(cell)
        if len(by_kind["address"]) != 1:
            raise ValueError(_("A row needs one address; this one has %(n)s.", n=len(by_kind["address"])))
        parsed = parsing.parse_address(
            "-".join(by_kind["address"] + by_kind["last"])
            + "".join(f" /{cell.removeprefix('/')}" for cell in by_kind["prefix"])
        )
        for cell in by_kind["port"]:
            parsed = replace(parsed, port=parsing.resolve_address_port(parsed, cell, ports))
        port_cell = self.kinds.index("address") + 1
        for at, (name, kind, cell) in enumerate(zip(self.names, kinds, row, strict=False)):
            number = cell.removesuffix(".0")
            doubtful = not kind and parsed.prefix is None and (at == port_cell or _LIKE_A_PREFIX.search(name))
            if doubtful and number.isdecimal() and int(number) <= parsed.first.max_prefixlen:
                raise ValueError(_("%(n)s may be a prefix length. Name its column prefix, or remove it.", n=number))
            if not kind and not _LIKE_A_NEIGHBOUR.search(name) and may_be_address_range_end(parsed, cell):
                raise ValueError(
                    _("%(cell)s may be the end of a range. Name its column last, or remove it.", cell=cell)
                )
        for cell in by_kind[""] + by_kind["note"]:
            if parsed.prefix is None and is_netmask_or_prefix_length(
                cell.removeprefix(parsing.find_address(cell)) or cell
            ):
                raise ValueError(_("%(cell)s looks like a netmask. Put it in a column named netmask.", cell=cell[:40]))
            if not parsed.port and parsing.resolve_port_name(cell, ports) in ports:
                raise ValueError(_("%(cell)s is an interface. Put it in a column named interface.", cell=cell))
        return parsed, "".join(by_kind["note"])


def find_header(line: str) -> Header | None:
    """Parse a line without addresses as a header. Return None unless it names an address column."""
    separator = max(SEPARATORS, key=line.count)
    try:
        names, _lines = split_cells([line], separator)
    except ValueError:
        return None
    kinds = [_detect_column_kind_from_heading(name) for name in names]
    if len(names) == 1:  # blanks do not separate columns: the lines below are parsed by content
        column_kinds = [
            _detect_column_kind_from_heading(word) for word in re.sub(r"(?i)subnet ", "subnet", names[0]).split()
        ]
        return (
            Header("", [], column_kinds)
            if kinds == ["address"] or (all(column_kinds) and "address" in column_kinds)
            else None
        )
    # Notes are short, so only the first of several note columns is used.
    note = kinds.index("note") if "note" in kinds else None
    kinds = ["" if kind == "note" and at != note else kind for at, kind in enumerate(kinds)]
    return Header(separator, names, kinds) if "address" in kinds else None


def split_cells(lines: Sequence[str], separator: str) -> tuple[list[str], int]:
    """Return the normalised cells of the first row, and the number of lines that it spans.

    :raises ValueError: a quotation mark is not closed, so the cell would include the following rows.
    """
    # The CSV reader consumes the appended empty line only if a quoted cell is never closed.
    reader = csv.reader((f"{line}\n" for line in (*lines, "")), delimiter=separator, skipinitialspace=True)
    row = next(reader)
    if reader.line_num > len(lines) or any(parsing.find_address(cell.partition("\n")[2]) for cell in row):
        raise ValueError(_("A quotation mark is not closed on this line."))
    return [parsing.normalise_text(cell) for cell in row], reader.line_num


def is_netmask_or_prefix_length(cell: str) -> bool:
    """Return whether a cell is a netmask or a prefix length, whatever its column is called."""
    return bool(re.fullmatch(rf"/ ?[0-9]+|{parsing.NETMASK}", cell, re.I))


def may_be_address_range_end(parsed: parsing.ParsedAddress, text: str) -> bool:
    """Return whether a text is an address slightly above ``parsed``, and so may be meant as the end of a range."""
    try:
        other = ip_address(text)
    except ValueError:
        return False
    alike = parsed.first == parsed.last and other.version == parsed.first.version
    return alike and 0 < int(other) - int(parsed.first) < 256


def _detect_column_kind_from_heading(name: str) -> str:
    match = _COLUMN.fullmatch(re.sub(r"\([^()]*\)|[\W\d_]", "", name.lower()))
    return match.lastgroup or "" if match else ""
