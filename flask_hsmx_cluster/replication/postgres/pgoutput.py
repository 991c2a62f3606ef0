"""A decoder of PostgreSQL's logical replication messages (``pgoutput``, protocol version 1), without I/O.

In a message that is read, every length is checked and trailing bytes are rejected. Malformed input only ever raises
:class:`MalformedMessage`. Values are in text format. Messages are named as in PostgreSQL's manual.

Ordinary replication does not pass through here. The cluster reads slots itself only to learn which rows a gateway has
changed since the two diverged.
"""

import re
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum
from typing import ClassVar, Final

from ...core.i18n.sentence import Sentence
from ...errors import ClusterError

#: PostgreSQL allows 1600 columns in a table.
MAX_COLUMNS: Final = 1600
#: Maximum length of a name. PostgreSQL normally allows 63 bytes, but can be compiled to allow more.
MAX_NAME_LENGTH: Final = 1024
#: Maximum number of tables that one stream may describe.
MAX_RELATIONS: Final = 100_000
#: Maximum size of one value, which is PostgreSQL's own limit of 1 GiB.
MAX_VALUE: Final = 1 << 30

_EPOCH: Final = datetime(2000, 1, 1, tzinfo=UTC)
_BEGIN: Final = struct.Struct(">QqI")
_COMMIT: Final = struct.Struct(">BQQq")
_U16: Final = struct.Struct(">H")
_U32: Final = struct.Struct(">I")
_TRUNCATE: Final = struct.Struct(">IB")


class MalformedMessage(ClusterError):
    """A message violates the replication protocol."""

    code: ClassVar[str] = "replication_protocol"

    def __init__(self, what: str) -> None:
        super().__init__(
            Sentence("PostgreSQL's replication stream could not be read: %(what)s.", what=what),
            Sentence("Check that both gateways run PostgreSQL 15 or newer and the same firmware."),
        )


class UnchangedToastValue(Enum):
    """An unchanged TOASTed value, which PostgreSQL omits from an update."""

    UNCHANGED = "unchanged"


UNCHANGED: Final = UnchangedToastValue.UNCHANGED
#: One value of a row: text, NULL, or not sent because unchanged.
Value = str | None | UnchangedToastValue
#: One row, a value for each column of its relation.
Row = tuple[Value, ...]


@dataclass(frozen=True, slots=True)
class Begin:
    """Start of a transaction. ``final_lsn`` is where its commit record starts."""

    final_lsn: int
    committed_at: datetime
    xid: int


@dataclass(frozen=True, slots=True)
class Commit:
    """End of a transaction. A subscriber that has applied it is at or beyond ``end_lsn``."""

    end_lsn: int
    committed_at: datetime


@dataclass(frozen=True, slots=True)
class Origin:
    """An origin message: the transaction was replicated from another server. Its fields are not read."""


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    in_key: bool


@dataclass(frozen=True, slots=True)
class Relation:
    """A published table: the columns that are sent, and which of them are its replica identity.

    :param identity: the replica identity: ``d`` (primary key), ``i`` (unique index), ``f`` (whole row) or ``n`` (none).
    """

    id: int
    schema: str
    table: str
    identity: str
    columns: tuple[Column, ...]

    def name_values(self, row: Row) -> dict[str, str | None]:
        """Return a row's values by column, except those that were not sent."""
        return {column.name: value for column, value in zip(self.columns, row, strict=True) if value is not UNCHANGED}


@dataclass(frozen=True, slots=True)
class Insert:
    relation: Relation
    new: Row


@dataclass(frozen=True, slots=True)
class Update:
    """An UPDATE message.

    ``old`` is the previous key (other columns NULL), the previous row with ``REPLICA IDENTITY FULL``, or None.
    """

    relation: Relation
    old: Row | None
    new: Row


@dataclass(frozen=True, slots=True)
class Delete:
    """A DELETE message. ``old`` is the key (other columns NULL), or the row with ``REPLICA IDENTITY FULL``."""

    relation: Relation
    old: Row


@dataclass(frozen=True, slots=True)
class Truncate:
    relations: tuple[Relation, ...]


Change = Insert | Update | Delete | Truncate
AnyMessage = Begin | Commit | Origin | Relation | Change | None


def lsn_to_int(text: str) -> int:
    """Convert a WAL position such as ``16/B374D848`` to an integer.

    :raises MalformedMessage: the text does not have that form.
    """
    if not (match := re.fullmatch("([0-9A-Fa-f]{1,8})/([0-9A-Fa-f]{1,8})", text)):
        raise MalformedMessage(Sentence("%(text)s is not a position in the write-ahead log", text=repr(text[:40])))
    return int(match[1], 16) << 32 | int(match[2], 16)


def int_to_lsn(position: int) -> str:
    """Convert an integer WAL position to PostgreSQL's text form, such as ``16/B374D848``."""
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def _parse_timestamp(microseconds: int) -> datetime:
    try:
        return _EPOCH + timedelta(microseconds=microseconds)
    except OverflowError:
        raise MalformedMessage(Sentence("a commit time is out of range")) from None


class Decoder:
    """Decodes the messages of one stream in order, and remembers its relations."""

    def __init__(self) -> None:
        self._relations: dict[int, Relation] = {}
        self._decoders: dict[int, Callable[[bytes], AnyMessage]] = {
            ord("B"): self._decode_begin,
            ord("C"): self._decode_commit,
            ord("O"): lambda _data: Origin(),
            ord("R"): self._decode_relation,
            ord("Y"): lambda _data: None,  # A custom type needs no description, because values stay text.
            ord("I"): self._decode_insert,
            ord("U"): self._decode_update,
            ord("D"): self._decode_delete,
            ord("T"): self._decode_truncate,
        }

    def decode(self, data: bytes | memoryview) -> AnyMessage:
        """Decode one message.

        :param data: the raw message, as ``bytes`` or as a memoryview.
        :raises MalformedMessage: the message is invalid or refers to an unknown relation.
        """
        if not data:
            raise MalformedMessage(Sentence("an empty message"))
        data = bytes(data)
        decoder = self._decoders.get(data[0])
        if decoder is None:
            raise MalformedMessage(Sentence("an unknown kind of message, %(data)s", data=f"{data[0]:#04x}"))
        try:
            return decoder(data)
        except struct.error, IndexError:
            raise MalformedMessage(
                Sentence("a message of kind %(data)s that ends too early", data=chr(data[0]))
            ) from None
        except UnicodeDecodeError:
            raise MalformedMessage(
                Sentence("a message of kind %(data)s whose text is not UTF-8", data=chr(data[0]))
            ) from None

    def decode_all(self, stream: Iterable[bytes | memoryview]) -> Iterator[AnyMessage]:
        return map(self.decode, stream)

    def _get_relation(self, relation_id: int) -> Relation:
        try:
            return self._relations[relation_id]
        except KeyError:
            raise MalformedMessage(
                Sentence("a change to the unknown table %(relation_id)s", relation_id=relation_id)
            ) from None

    @staticmethod
    def _decode_begin(data: bytes) -> Begin:
        _require_end_of_message(data, 1 + _BEGIN.size)
        final_lsn, committed_at, xid = _BEGIN.unpack_from(data, 1)
        return Begin(final_lsn, _parse_timestamp(committed_at), xid)

    @staticmethod
    def _decode_commit(data: bytes) -> Commit:
        _require_end_of_message(data, 1 + _COMMIT.size)
        _flags, _commit_lsn, end_lsn, committed_at = _COMMIT.unpack_from(data, 1)
        return Commit(end_lsn, _parse_timestamp(committed_at))

    def _decode_relation(self, data: bytes) -> Relation:
        (relation_id,) = _U32.unpack_from(data, 1)
        schema, position = _decode_name(data, 5)
        table, position = _decode_name(data, position)
        identity = chr(data[position])
        if identity not in "dnfi":
            raise MalformedMessage(Sentence("an unknown replica identity %(identity)s", identity=repr(identity)))
        count = _decode_column_count(data, position + 1)
        position += 3
        columns = []
        for _ in range(count):
            flags = data[position]
            name, position = _decode_name(data, position + 1)
            position += 8  # the type and its modifier
            columns.append(Column(name, bool(flags & 1)))
        _require_end_of_message(data, position)
        # PostgreSQL leaves the schema out where it is pg_catalog.
        relation = Relation(relation_id, schema or "pg_catalog", table, identity, tuple(columns))
        if relation_id not in self._relations and len(self._relations) >= MAX_RELATIONS:
            raise MalformedMessage(Sentence("more than %(limit)s tables", limit=MAX_RELATIONS))
        self._relations[relation_id] = relation
        return relation

    def _decode_insert(self, data: bytes) -> Insert:
        relation = self._get_relation(_U32.unpack_from(data, 1)[0])
        _require_marker_byte(data, 5, b"N")
        return Insert(relation, self._decode_last_row(data, 6, relation))

    def _decode_update(self, data: bytes) -> Update:
        relation = self._get_relation(_U32.unpack_from(data, 1)[0])
        position = 5
        old = None
        if data[5] in b"KO":  # "K" precedes the old key, "O" the whole old row, and "N" the new row
            old, position = _decode_row(data, 6, relation)
        _require_marker_byte(data, position, b"N")
        return Update(relation, old, self._decode_last_row(data, position + 1, relation))

    def _decode_last_row(self, data: bytes, position: int, relation: Relation) -> Row:
        """Decode the row at the end of a message."""
        row, position = _decode_row(data, position, relation)
        _require_end_of_message(data, position)
        return row

    def _decode_delete(self, data: bytes) -> Delete:
        relation = self._get_relation(_U32.unpack_from(data, 1)[0])
        _require_marker_byte(data, 5, b"KO")
        return Delete(relation, self._decode_last_row(data, 6, relation))

    def _decode_truncate(self, data: bytes) -> Truncate:
        count, _options = _TRUNCATE.unpack_from(data, 1)
        _require_end_of_message(data, 6 + 4 * count)
        relations = tuple(self._get_relation(_U32.unpack_from(data, 6 + 4 * index)[0]) for index in range(count))
        return Truncate(relations)


def _require_end_of_message(data: bytes, position: int) -> None:
    if len(data) != position:
        raise MalformedMessage(
            Sentence(
                "a message of kind %(data)s with %(count)s bytes instead of %(position)s",
                data=chr(data[0]),
                count=len(data),
                position=position,
            )
        )


def _require_marker_byte(data: bytes, position: int, allowed: bytes) -> None:
    if data[position] not in allowed:
        raise MalformedMessage(
            Sentence(
                "a message of kind %(data)s with the row marker %(marker)s",
                data=chr(data[0]),
                marker=f"{data[position]:#04x}",
            )
        )


def _decode_name(data: bytes, position: int) -> tuple[str, int]:
    end = data.find(b"\0", position, position + MAX_NAME_LENGTH + 1)
    if end < 0:
        raise MalformedMessage(Sentence("a message of kind %(data)s with an unterminated name", data=chr(data[0])))
    return data[position:end].decode(), end + 1


def _decode_column_count(data: bytes, position: int) -> int:
    count: int = _U16.unpack_from(data, position)[0]
    if count > MAX_COLUMNS:
        raise MalformedMessage(Sentence("a row of %(count)s columns", count=count))
    return count


def _decode_row(data: bytes, position: int, relation: Relation) -> tuple[Row, int]:
    """Decode the values of a row, and return them with the next offset. This takes the most time."""
    count = _decode_column_count(data, position)
    if count != len(relation.columns):
        raise MalformedMessage(
            Sentence(
                "a row of %(count)s columns for %(table)s, which has %(columns)s",
                count=count,
                table=relation.table,
                columns=len(relation.columns),
            )
        )
    position += 2
    total = len(data)
    values: list[Value] = []
    for _ in range(count):
        kind = data[position]
        if kind == 0x74:  # the marker "t" means a text value
            start = position + 5
            position = start + int.from_bytes(data[position + 1 : start])
            if position > total or position - start > MAX_VALUE:
                raise MalformedMessage(
                    Sentence("a value of %(table)s that extends beyond its message", table=relation.table)
                )
            values.append(data[start:position].decode())
        elif kind == 0x6E:  # the marker "n" means NULL
            values.append(None)
            position += 1
        elif kind == 0x75:  # the marker "u" means an unchanged value
            values.append(UNCHANGED)
            position += 1
        else:
            raise MalformedMessage(Sentence("a value of the unknown kind %(kind)s", kind=f"{kind:#04x}"))
    return tuple(values), position
