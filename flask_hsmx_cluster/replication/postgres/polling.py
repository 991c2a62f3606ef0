"""Reads one number from each of many tables or sequences, again and again, with their owners' rights.

PostgreSQL keeps each query planned for the session, but plans it again whenever one of its tables is analysed or
altered. So each query reads only a few tables. Their locks are released after it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from psycopg import sql

from . import owner_rights
from .connections import Connection

#: How many numbers one query reads.
NUMBERS_PER_QUERY: Final = 25
#: How many keys a :class:`Rota` selects without a change.
KEYS_PER_TURN: Final = 200
_READ: Final = b"SELECT unnest(hsmx_cluster.read_each_as(%s::oid, %b::text[]))::int8[]"

Key = TypeVar("Key")


@dataclass(frozen=True)
class NumberQuery(Generic[Key]):
    """A query for an array of integers.

    :param role: the oid of the role that runs it.
    :param keys: what each number belongs to.
    """

    role: int
    text: str
    keys: tuple[Key, ...]


def build_queries(connection: Connection, numbers: Sequence[tuple[Key, int, sql.Composable]]) -> list[NumberQuery[Key]]:
    """Return the queries for some numbers. Those that no role can read in full are left out.

    :param numbers: for each, a key, the oid of the table or sequence that it reads, and its SQL.
    """
    queries = []
    for role, oids in owner_rights.group_by_reading_role(connection, {oid for _, oid, _ in numbers}).items():
        of_role = [(key, number) for key, oid, number in numbers if oid in oids]
        for start in range(0, len(of_role), NUMBERS_PER_QUERY):
            keys, parts = zip(*of_role[start : start + NUMBERS_PER_QUERY], strict=True)
            text = sql.SQL("SELECT ARRAY[{}]::text").format(sql.SQL(", ").join(parts)).as_string(connection)
            queries.append(NumberQuery(role, text, keys))
    return queries


def read_numbers(connection: Connection, queries: Iterable[NumberQuery[Key]]) -> Iterator[tuple[Key, int | None]]:
    """Run queries, with one round trip for each role, and yield each key with its number."""
    by_role: dict[int, list[NumberQuery[Key]]] = defaultdict(list)
    for query in queries:
        by_role[query.role].append(query)
    for role, of_role in by_role.items():
        rows = connection.execute(_READ, (role, [query.text for query in of_role]), prepare=True).fetchall()
        for query, (numbers,) in zip(of_role, rows, strict=True):
            yield from zip(query.keys, numbers, strict=True)


def select_queries(queries: Iterable[NumberQuery[Key]], keys: Collection[Key]) -> list[NumberQuery[Key]]:
    """Return the queries that read a number for one of these keys."""
    return [query for query in queries if any(key in keys for key in query.keys)]


class Rota(Generic[Key]):
    """Selects what a poll must read: whatever shows a sign of change, and some of the rest in turn."""

    def __init__(self) -> None:
        self._signs: Mapping[Key, object] = {}
        self._next = 0

    def select(self, signs: Mapping[Key, object]) -> set[Key]:
        """Return the keys that are due, given a value for each that usually changes with what the poll reads."""
        former, self._signs = self._signs, signs
        start = self._next if self._next < len(signs) else 0
        self._next = start + KEYS_PER_TURN
        changed = (key for key, sign in signs.items() if key not in former or former[key] != sign)
        return {*changed, *list(signs)[start : self._next]}

    def reset(self) -> None:
        """Make all keys due."""
        self._signs = {}
