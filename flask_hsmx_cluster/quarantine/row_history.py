"""Finds the quarantined changes that wrote a row, by the values with which other rows refer to it.

:mod:`.references` uses this to learn whether the parent row of a foreign key is itself still in quarantine.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ..errors import Values
from ..replication.postgres.catalog import SharedTable
from ..replication.postgres.connections import Connection
from ..replication.postgres.names import SCHEMA

# Selects each change's id, commit position and key values, and whether it created that key. A change that was found by
# comparing tables (xid 0) has no position and a batch of its own, so it is matched by the term. Such an update may
# really have been an insert, unless was_common is set. The second table name
# finds tombstones, the keys that remain of discarded and deleted changes.
_VERSIONS: Final = f"""
SELECT id, CASE xid WHEN 0 THEN 0 ELSE end_lsn - '0/0' END::bigint,
    ARRAY(SELECT (key || new_row) ->> name FROM unnest(%(columns)s::text[]) AS name),
    operation = 'insert' OR xid = 0 AND old_row IS NULL AND was_common IS NULL
        OR EXISTS (SELECT FROM unnest(%(columns)s::text[]) AS name WHERE key -> name <> new_row -> name)
FROM hsmx_cluster.quarantine AS q
WHERE (schema_name, table_name) IN ((%(schema)s, %(table)s), ('{SCHEMA}', %(schema)s || '.' || %(table)s))
    AND new_row IS NOT NULL AND (batch = %(batch)s OR term = %(term)s AND (xid = 0 OR %(compared)s))"""
_WORD: Final = 1 << 64


class Resync(NamedTuple):
    """The resync that quarantined a change. A history covers only one, since keys may be reused afterwards."""

    batch: str
    term: int
    compared: bool


class Version(NamedTuple):
    """A change that wrote a row. ``position`` is the WAL position of its commit, or 0 if that is unknown."""

    position: int
    id: int


class RowHistory:
    """An index of one table's quarantined changes by some unique columns. It is read only once, for speed.

    To save memory, each entry packs three 64-bit fields into one integer: the values' hash, the position and the id.
    """

    def __init__(self, source: Connection, resync: Resync, table: SharedTable, columns: Sequence[str]) -> None:
        self._types = {name: table.every[name].type.base.rpartition(".")[2] for name in columns}
        self._writes: list[int] = []
        self._creations: list[int] = []
        given = {**resync._asdict(), "schema": table.schema, "table": table.name, "columns": list(columns)}
        with source.transaction(), source.cursor("hsmx_history") as cursor:
            cursor.itersize = 10_000
            for change_id, position, values, creates in cursor.execute(_VERSIONS.encode(), given):
                entry = (self._hash(values) * _WORD + position) * _WORD + change_id
                self._writes.append(entry)
                if creates:
                    self._creations.append(entry)
        self._writes.sort()
        self._creations.sort()

    def find_write(self, row: Values, position: int) -> Version | None:
        """Return the last change of a row, up to the commit at a position."""
        return self._find(self._writes, row, position)

    def find_creation(self, row: Values, position: int) -> Version | None:
        """Return the last insert or change of key that gave a row its key, up to the commit at a position."""
        return self._find(self._creations, row, position)

    def _find(self, entries: list[int], row: Values, position: int) -> Version | None:
        wanted = self._hash(map(row.get, self._types))
        if place := bisect_left(entries, (wanted * _WORD + position + 1) * _WORD):
            found, version = divmod(entries[place - 1], _WORD * _WORD)
            if found == wanted:
                return Version(*divmod(version, _WORD))
        return None

    def _hash(self, values: Iterable[str | None]) -> int:
        return hash(tuple(map(_normalise, self._types.values(), values, strict=False)))


def _normalise(kind: str, value: str | None) -> str | None:
    """Return one spelling for all that a type takes as equal."""
    if value and kind == "citext":
        return value.lower()
    if value and kind == "bpchar":
        return value.rstrip(" ")
    if value and kind == "numeric" and "." in value:
        return value.rstrip("0").removesuffix(".")
    return value
