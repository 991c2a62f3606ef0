"""Reads the rows out of the SQL script that ``pg_dump`` or ``pg_restore`` has printed. None of it is run.

A restore needs only the COPY data, the sequences' values, how tables are partitioned, and which were shared.
:mod:`.staging` loads them.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import IO, Final, NamedTuple
from urllib.parse import quote_plus, unquote_plus

from ..errors import RequestRefused
from ..replication.postgres.catalog import Name

#: A statement is held in memory. A long row is passed on in pieces, up to PostgreSQL's own limit.
MAX_STATEMENT_BYTES: Final = 16 * 2**20
MAX_ROW_BYTES: Final = 2**30
_HEADING: Final = b"-- PostgreSQL database dump\n"
_ENDING: Final = b"-- PostgreSQL database dump complete\n"
_END_OF_ROWS: Final = b"\\.\n"
#: Matches the start of a comment or of a quoted text. Such a text ends as it begins.
_OPENING: Final = re.compile(rb"""--|['"]|\$\w*\$""")
_IDENTIFIER: Final = r'(?:(?:"[^"]*")+|\w+)'
_NAME: Final = rf"({_IDENTIFIER}\.{_IDENTIFIER})".encode()
_COPY: Final = re.compile(rb"COPY %s (.*) FROM stdin;" % _NAME, re.DOTALL)
_CREATE: Final = re.compile(rb"CREATE (?:UNLOGGED )?TABLE %s" % _NAME)
_INHERITS: Final = re.compile(rb"\nINHERITS \(%s" % _NAME)
_ATTACH: Final = re.compile(rb"ALTER TABLE ONLY %s ATTACH PARTITION %s" % (_NAME, _NAME))
_SETVAL: Final = re.compile(rb"SELECT pg_catalog\.setval\('%s', (-?\d+), true\);" % _NAME)
_PUBLISH: Final = re.compile(rb"ALTER PUBLICATION hsmx_cluster(?:_rows|_bulk)? ADD TABLE ONLY %s" % _NAME)
_SHARED: Final = re.compile(rb"-- Dumped by pg_dump .*; shared([ -~]*);$")
_ENCODING: Final = re.compile(rb"SET client_encoding = '(\w+)';")


class TableData(NamedTuple):
    """The rows of a table, in COPY's text format. A long one comes in pieces."""

    name: Name
    columns: list[str]
    rows: Iterator[bytes]


def format_shared_tables(names: Iterable[Name]) -> bytes:
    """Return the end of a backup's note, from which a :class:`Script` learns which tables were shared."""
    return (
        b" shared%s;" % "".join(f" {quote_plus(schema)}/{quote_plus(name)}" for schema, name in sorted(names)).encode()
    )


class Script:
    """A script that is read once. Its attributes hold what has been read so far.

    :param decode: turns bytes into text, given PostgreSQL's name of their encoding.
    """

    def __init__(self, file: IO[bytes], decode: Callable[[bytes, str], str]) -> None:
        self.encoding = "UTF8"
        #: The last number of each sequence that had issued one.
        self.last_numbers: dict[Name, int] = {}
        #: The tables that the script creates, each with its parent if it is a partition or inherits.
        self.parents: dict[Name, Name | None] = {}
        #: The partitions of each partitioned table that the script creates.
        self.partitions: dict[Name, list[Name]] = {}
        #: The tables that were shared, if the script has a backup's note or the cluster's publications.
        self.shared: set[Name] | None = None
        pieces = iter(partial(file.readline, 2 * MAX_STATEMENT_BYTES), b"")
        # COPY escapes a value's carriage returns, so any other is from Windows' line ends.
        self._lines = (piece.replace(b"\r", b"") for piece in pieces)
        self._decode = decode

    def read_tables(self) -> Iterator[TableData]:
        """Yield each table's data. The caller need not read the rows.

        :raises EOFError: the script is cut off.
        :raises RequestRefused: the script has INSERT statements, an overlong line, or several dumps.
        """
        for statement in self._read_statements():
            if match := _COPY.match(statement):
                rows = self._read_rows()
                yield TableData(self._parse_name(match[1]), self._parse_identifiers(match[2]), rows)
                for _skipped in rows:
                    pass
            elif statement.startswith(b"INSERT INTO "):
                raise RequestRefused(
                    "The dump was taken with --inserts, and a restore runs no SQL of a dump.",
                    "Nothing was changed. Load it into an empty database, and dump that without --inserts.",
                )
            else:
                self._note(statement)

    def _note(self, statement: bytes) -> None:
        if match := _CREATE.match(statement):
            name = self._parse_name(match[1])
            inherits = _INHERITS.search(statement)
            self.parents[name] = self._parse_name(inherits[1]) if inherits else None
            if b"\nPARTITION BY " in statement:
                self.partitions[name] = []
        elif match := _ATTACH.match(statement):
            parent, partition = map(self._parse_name, match.groups())
            self.parents[partition] = parent
            self.partitions.get(parent, []).append(partition)
        elif match := _SETVAL.match(statement):
            self.last_numbers[self._parse_name(match[1].replace(b"''", b"'"))] = int(match[2])
        elif match := _PUBLISH.match(statement):
            self.shared = self.shared or set()
            self.shared.add(self._parse_name(match[1]))
        elif match := _ENCODING.match(statement):
            self.encoding = match[1].decode()

    def _read_statements(self) -> Iterator[bytes]:
        """Yield whole statements, so that no line of a function's body or of a comment is taken for one."""
        if _HEADING not in self._lines:
            raise EOFError
        awaited = {_ENDING}
        statement = bytearray()
        quote = b""
        for line in self._lines:
            _require_at_most(MAX_STATEMENT_BYTES, len(statement) + len(line))
            if statement or not line.startswith((b"--", b"\\", b"\n")):
                statement += line
                quote = _find_open_quote(line, quote)
                if not quote and line.endswith(b";\n"):
                    yield bytes(statement)
                    statement.clear()
            elif line == _HEADING:
                raise RequestRefused(
                    "The file holds several dumps.", "Nothing was changed. Use one dump of the app's database."
                )
            elif match := _SHARED.match(line):
                words = (word.partition("/") for word in match[1].decode().split())
                self.shared = {(unquote_plus(schema), unquote_plus(name)) for schema, _, name in words}
            elif line.startswith(b"\\restrict "):
                awaited.add(b"\\un" + line[1:])
            else:
                awaited.discard(line)
        if awaited:
            raise EOFError

    def _read_rows(self) -> Iterator[bytes]:
        begun = 0  # the bytes of an unfinished row
        for piece in self._lines:
            if piece == _END_OF_ROWS and not begun:
                return
            begun = 0 if piece.endswith(b"\n") else begun + len(piece)
            _require_at_most(MAX_ROW_BYTES, begun)
            yield piece
        raise EOFError

    def _parse_name(self, text: bytes) -> Name:
        schema, name = self._parse_identifiers(text)
        return schema, name

    def _parse_identifiers(self, text: bytes) -> list[str]:
        names = re.findall(_IDENTIFIER, self._decode(text, self.encoding))
        return [name[1:-1].replace('""', '"') if name[0] == '"' else name for name in names]


def _require_at_most(limit: int, size: int) -> None:
    if size > limit:
        raise RequestRefused(
            f"A line or statement of the dump is too long: it has more than {limit:,} bytes.",
            "Nothing was changed. The dump is damaged, or was taken with --inserts. Use another backup.",
        )


def _find_open_quote(line: bytes, quote: bytes) -> bytes:
    """Return the quote that is open at the end of a line, given the one at its start. Empty means none."""
    position = 0
    while (end := line.find(quote, position)) >= 0:
        opening = _OPENING.search(line, end + len(quote))
        if opening is None or opening[0] == b"--":
            return b""
        quote, position = opening[0], opening.end()
    return quote
