"""A list of IP aliases, pasted or from a file: all of it is understood, or it is refused by line and cause."""

from __future__ import annotations

import codecs
import re
import unicodedata
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace

from ..errors import ChecksFailed, Finding, RequestRefused
from ..settings.networks import MAX_ALIASES
from ..translate import gettext as _
from ..translate import ngettext
from . import alias_table, networks, spelling
from .networks import Json

#: Longest list and longest line, characters; most lines.
MAX_LIST, MAX_LINE, MAX_LINES = 256 * 1024, 2000, 10_000
#: Longest file, bytes: no character takes more than four.
MAX_FILE = 4 * MAX_LIST
#: Mistakes of a list that are told.
TOLD = 10

#: Lines that say nothing: comments, rules, empty rows, the fence of a code block, Excel's hint at the separator.
_NOTHING = re.compile(r'"?#.*|[ ,;|:"=+-]*|```\w*|"?sep=.?"?')
#: After words like these an address is what the note speaks of: "NAT for 10.1.0.5", "was 10.0.0.3".
_REFERS = re.compile(r"(\b(for|of|was|nat)|\b(?!up )[a-z]\w* (to|->))\W*$", re.IGNORECASE)
#: A note that begins like this may be a port that this gateway lacks.
_LIKE_A_PORT = re.compile(r"(eth|en[ops]|[vw]?lan|wan|br|bond)[0-9][\w.]*", re.I)
#: A note that begins like this may be the end of a range, a piece of an address, or a netmask in hexadecimal.
_LIKE_A_PIECE = re.compile(
    r"(([-–—~+&.:]+|to|and|bis|thru|through|until) ?\.?([0-9]{1,3}|[0-9a-f]{1,2})"
    r"|[0-9]{1,3}(\.[0-9]{1,3}){2}|[0-9a-f:]+/[0-9]{2,3}|ff[0-9a-f]{6}|255([, ][0-9]{1,3}){3})(?![^ ,;/])", re.I)
#: A number at the beginning of a note, or set apart at its end, may be a prefix length.
_LIKE_A_LENGTH = re.compile(
    r"^(?:subnet |[(\[])?([0-9]{1,3})(?:\.0|-?bits?)?(?:$|[ ,;)\]])|\D(?:,| /) ([0-9]{1,3}) ?$", re.I)


@dataclass
class AliasList:
    """What a list says.

    :param rows: the aliases as they stand in settings; ``lines``: the number of each one's line.
    :param left_out: titles and columns that were not read, in words.
    """

    rows: list[Json] = field(default_factory=list)
    lines: list[int] = field(default_factory=list)
    left_out: list[str] = field(default_factory=list)

    def as_dict(self) -> Json:
        """Return the preview."""
        return {"aliases": [{**row, "line": line} for row, line in zip(self.rows, self.lines, strict=True)],
                "left_out": self.left_out}

    def by_line(self, findings: Iterable[Finding], before: Json) -> list[Finding]:
        """Return findings of the rules or the agent, each with the line that it is about.

        :param before: the settings to which the list is added.
        """
        lines = {f"aliases.{at}": line for at, line in enumerate(self.lines, len(before.get("aliases", [])))}
        return [replace(one, text=_("Line %(n)s: %(why)s", n=line, why=one.text))
                if (line := lines.get(one.field.rpartition(".")[0])) else one for one in findings]


def decoded(data: bytes) -> str:
    """Return the text of a file in UTF-8, or in UTF-16 as Windows writes it.

    :raises ClusterError: it is too long, or in a code page, which could only be guessed.
    """
    if len(data) > MAX_FILE:
        raise _too_long()
    try:
        if b"\0" in data[:2]:  # UTF-16 without its mark
            return data.decode("utf-16-le" if data[0] else "utf-16-be")
        return data.decode("utf-16" if data[:2] in (codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE) else "utf-8")
    except UnicodeDecodeError as error:
        raise RequestRefused(
            _("Line %(n)s of the file cannot be read as text in UTF-8.", n=data.count(b"\n", 0, error.start) + 1),
            _("Save it as UTF-8; in a spreadsheet, as “CSV UTF-8”.")) from None


def read(text: str, port: str = "", ports: Collection[str] = ()) -> AliasList:
    """Read a list: on each line an address or a range and a note, or a table with a header.

    :param port: of lines that name none.
    :param ports: the names of this gateway's ports.
    :raises ChecksFailed: names the lines that are wrong.
    """
    lines, port = _lines(text), spelling.port(port, ports)
    headers = _headers(lines)
    found, header, titles_end = AliasList(), None, min(headers, default=0)
    wrong: list[Finding] = []
    next_row = count = 0
    for at, line in enumerate(lines):
        if at < next_row or (at not in headers and _says_nothing(line, header)):
            continue
        if at in headers:
            header = headers[at]
            found.left_out += [_("The column “%(name)s” is left out.", name=name[:40]) for name in header.unknown]
            continue
        if at < titles_end and _is_title(line):
            title = spelling.tidy(line).strip(',;" ')[:40]
            found.left_out.append(_("Line %(n)s, “%(what)s”, is left out as a title.", n=at + 1, what=title))
            continue
        try:
            if header and header.separator:
                row, taken = alias_table.cells(lines[at : at + alias_table.ROW_LINES], header.separator)
                next_row = at + taken
                written, note = header.read(row, ports)
            else:
                written, note = _line(_in_order(line, ports), port, ports)
            count += int(written.last) - int(written.first) + 1
            if count > MAX_ALIASES:
                raise ChecksFailed([Finding(
                    "count", _("Line %(n)s: There can be %(most)s at most.", n=at + 1, most=MAX_ALIASES),
                    _("Remove some."), "lines")])
            rows = networks.aliases(written, written.port or port, note, ports)
        except ValueError as error:
            wrong.append(_wrong(at, line, str(error)))
            continue
        found.rows += rows
        found.lines += [at + 1] * len(rows)
    if wrong or not found.rows:
        raise _refusal(wrong)
    if len(found.left_out) > TOLD:
        found.left_out[TOLD:] = [_("Left out besides: %(n)s.", n=len(found.left_out) - TOLD)]
    return found


def _lines(text: str) -> list[str]:
    if len(text) > MAX_LIST or len(lines := spelling.seen(text).splitlines()) > MAX_LINES:
        raise _too_long()
    for at, line in enumerate(lines):
        if len(line) > MAX_LINE:
            raise _refusal([_wrong(at, line, _("It is longer than %(n)s characters.", n=MAX_LINE))])
    return lines


def _headers(lines: Sequence[str]) -> dict[int, alias_table.Header]:
    """Return the headers by their places. Above the first address the last one counts: the others are titles."""
    found: dict[int, alias_table.Header] = {}
    begun = False
    for at, line in enumerate(lines):
        if re.match(r'\s*"?#(?!"?[\t;,])', line):  # "# address, note" is a comment, "#;IP;Note" numbers its rows
            continue
        if spelling.address_in(line):
            begun = begun or not _is_title(line)
        elif header := alias_table.header(line):
            if not begun:
                found = {at: header}
            elif len(set(header.kinds) - {""}) > 1:  # else a row that lacks its address, with the note "Alias 3"
                found[at] = header
    return found


def _is_title(line: str) -> bool:
    """Tell whether a line above the header is no alias. A title may name a network: "Aliases in 10.0.0.0/24"."""
    return not spelling.address_in(re.sub(r"(?<=[^\d\s] )\(?([0-9.]+\.0|[0-9a-fA-F:]+::)/[0-9]+", "", line))


def _says_nothing(line: str, header: alias_table.Header | None) -> bool:
    line = spelling.tidy(line)
    if header and header.kinds[:1] in (["note"], [""]) and re.match(r'"?#[0-9]', line):
        return False  # room "#12" in a table's first column is no comment
    return bool(_NOTHING.fullmatch(line))


def _in_order(line: str, ports: Collection[str]) -> str:
    """Return a row of a table that has no header as a plain line: address, netmask, ``@port``, note."""
    plain = spelling.tidy(line)
    if re.match(r"[0-9.]+(/[0-9]+, ?[0-9]{1,3})?(, ?[0-9]{1,3})+$", plain) and spelling.address_in(plain):
        raise ValueError(_("The number after the comma is not clear. Write a prefix length after a slash, "
                           "and each address on a line of its own."))
    separator = next((sign for sign in line.strip() if sign in alias_table.SEPARATORS), ",")
    try:
        (address, *rest), _taken = alias_table.cells([line.strip()], separator)
        written = spelling.read(address)
    except ValueError:  # the separator is a part of the note
        return plain
    note: list[str] = []
    port = ""
    for cell in filter(None, rest):
        if note and note[0].startswith("#"):
            note.append(cell)
        elif alias_table.is_prefix(cell):
            address += f" {cell}"
        elif not (port or written.port) and spelling.port(cell, ports) in ports:
            port = f"@{spelling.port(cell, ports)}"
        else:
            note.append(cell)
    return f"{address}{port} {', '.join(note)}".strip()


def _line(line: str, port: str, ports: Collection[str]) -> tuple[spelling.Written, str]:
    """Return the address of a plain line, and its note."""
    listed = line.removeprefix(f"{networks.kind('aliases')} ")
    if listed != line:  # as `network list` prints it
        written, rest = spelling.take(listed)
        name, _blank, note = rest.partition(" ")
        return replace(written, port=spelling.port_of(written, name, ports)), note
    if not re.match(r"\[?([0-9]|[0-9a-fA-F]*:)", line) and spelling.address_in(line):
        raise ValueError(_("Begin the line with its address, or name the columns in a header: note;address;port."))
    written, rest = spelling.take(line)
    name, _blank, after = re.sub(r"^(dev|on|port) ", "", rest).partition(" ")
    name = spelling.port(name.rstrip(",;"), ports)
    if not written.port and name in ports and (port in ("", name) or not after):
        written, rest = replace(written, port=name), after
    if doubt := _doubt(written, unicodedata.normalize("NFKC", rest.partition("#")[0]), port, ports):
        raise ValueError(f"{doubt} {_('If it is a note, put # before it.')}")
    return written, rest.removeprefix("# ")


def _doubt(written: spelling.Written, note: str, port: str, ports: Collection[str]) -> str:
    """Return why a note may have been meant as something else; '' if nothing speaks for that."""
    if found := re.search(rf"(?<![\w.])({spelling.NETMASK}|[/\\][0-9]+\b|@\w+)", note):
        return _("Write %(what)s right after the address, and only once.", what=found[0][:40])
    if (second := spelling.address_in(note)) and not _REFERS.search(note.partition(second)[0]):
        return _("%(address)s is a second address. Give each a line, or write a range with a dash.", address=second)
    if found := _LIKE_A_PIECE.match(note):
        return _("“%(what)s” may belong to the address. Write it like 10.0.0.7-10.0.0.9/24.", what=found[0][:40])
    found = _LIKE_A_LENGTH.search(note)
    if found and written.prefix is None and (length := int(found[1] or found[2])) <= written.first.max_prefixlen:
        return _("If %(n)s is the prefix length, write /%(n)s.", n=length)
    words = [] if written.port else re.findall(r"\w[\w.-]*", note)
    for name in (spelling.port(word, ports) for word in words[:2] + words[-1:] + re.findall(r"@ ([\w.-]+)", note)):
        if name != (written.port or port) and (name in ports or _LIKE_A_PORT.fullmatch(name)):
            return _("If %(port)s is the port, write @%(port)s after the address.", port=name[:40])
    return ""


def _wrong(at: int, line: str, why: str) -> Finding:
    return Finding("malformed", _("Line %(n)s, %(line)s: %(why)s", n=at + 1, line=spelling.tidy(line)[:40], why=why),
                   _("Correct the line, or begin it with #."), "lines")


def _refusal(wrong: Sequence[Finding]) -> ChecksFailed:
    told = list(wrong[:TOLD])
    if len(wrong) > TOLD:
        more = ngettext("1 more line is wrong.", "%(n)s more lines are wrong.", len(wrong) - TOLD)
        told.append(Finding("malformed", more, _("Correct the first ones, and look again."), "lines"))
    return ChecksFailed(told or [Finding(
        "malformed", _("There is no address in the list."), _("Write one address on each line."), "lines")])


def _too_long() -> ChecksFailed:
    text = _("The list is too long: more than %(n)s characters or %(lines)s lines.", n=MAX_LIST, lines=MAX_LINES)
    return ChecksFailed([Finding("malformed", text, _("Paste it in parts."), "lines")])
