"""Reapplies quarantined changes on the active gateway, one row at a time.

The *base* of a change is the row before it. If the current row differs from the base, that is a conflict, and an
operator decides. A change whose result is already present counts as applied, so a retry after a crash is harmless.
"""

from __future__ import annotations

import hashlib
import json
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Literal

import psycopg
from psycopg import sql
from psycopg.types.json import Jsonb

from ...errors import DataConflict, RequestRefused
from ...sentence import Sentence
from .. import search_path
from ..catalog import Wanted, describe
from ..connections import Connection, failures
from ..row_sql import identifiers, listed, text
from ..scope import Scope
from . import label
from .filter import CHANGED_ON_BOTH
from .store import QuarantinedRow, Values, row

#: Characters of base rows that are held in memory for one change.
BASES_SIZE = 16 << 20
#: Changes of a row that are read at once; each may be 1 MB.
_FETCH = 10

Kind = Literal["changed", "exists", "gone", "unique", "reference", "rule", "schema"]

_EARLIER = b"""
SELECT operation, new_row, old_row, note FROM (
    SELECT * FROM hsmx_cluster.quarantine WHERE key = %(key)s AND id <= %(id)s
    UNION ALL
    SELECT * FROM hsmx_cluster.quarantine
    WHERE operation = 'update' AND NOT new_row @> key AND new_row @> %(key)s AND key <> %(key)s AND id < %(id)s
        AND batch = %(batch)s
) AS earlier
WHERE batch = %(batch)s AND schema_name = %(schema)s AND table_name = %(table)s
ORDER BY id
"""


class ReapplyConflict(DataConflict):
    """A quarantined change conflicts with the active gateway's data; nothing was changed."""

    def __init__(
        self,
        kind: Kind,
        kept: QuarantinedRow,
        *,
        present: Values | None = None,
        base: Values | None = None,
        detail: str = "",
    ) -> None:
        message, remedy = _explain(kind, label.name_of(vars(kept)), detail)
        super().__init__(
            message,
            remedy,
            kind=kind,
            wanted=kept.new_row,
            present=present,
            base=base,
            seen="" if present is None else _digest(present),
        )


def _explain(kind: Kind, name: str, detail: str) -> tuple[str, str]:
    """Return a conflict's message and remedy."""
    compare, export = Sentence("Compare both versions and choose one."), Sentence("Export the row and enter it again.")
    return {
        "changed": (Sentence("%(name)s was also changed on the active gateway.", name=name), compare),
        "exists": (Sentence("%(name)s exists on the active gateway with other values.", name=name), compare),
        "gone": (
            Sentence("%(name)s no longer exists on the active gateway.", name=name),
            Sentence("Discard this change, or enter the row again."),
        ),
        "unique": (
            Sentence("%(name)s has a unique value that another row uses on the active gateway.", name=name),
            Sentence("Change or delete that row first."),
        ),
        "reference": (
            Sentence("%(name)s violates a reference between rows: %(detail)s", name=name, detail=detail),
            Sentence("Apply or delete the other row first."),
        ),
        "rule": (
            Sentence("%(name)s violates a constraint of the table: %(detail)s", name=name, detail=detail),
            Sentence("Enter the row again with valid values."),
        ),
        "schema": (Sentence("%(name)s no longer fits the table: %(detail)s", name=name, detail=detail), export),
    }[kind]


@dataclass(frozen=True)
class Request:
    """A quarantined change with its acceptable bases: the row at the fork, or after an earlier local change."""

    kept: QuarantinedRow
    bases: tuple[Values, ...]


def request(source: Connection, row_id: int) -> Request:
    """Load a quarantined change and its bases.

    :param source: the database that holds it. Many MB may be read.
    :raises RequestRefused: there is no such row, it is not waiting any more, or it is a TRUNCATE.
    """
    with failures(Sentence("The quarantine cannot be read")):
        kept = row(source, row_id)
        if kept is None:
            raise RequestRefused(Sentence("There is no change %(row_id)s in quarantine.", row_id=row_id))
        if kept.state == "reapplied":
            raise RequestRefused(Sentence("This change has already been applied again."))
        if kept.state == "discarded":
            raise RequestRefused(Sentence("This change has been discarded."), Sentence("Restore it first."))
        if kept.operation == "truncate" or not kept.key:
            raise RequestRefused(
                Sentence("Emptying a whole table cannot be applied again."),
                Sentence("Delete the rows on the active gateway."),
            )
        return Request(kept, () if kept.operation == "insert" else tuple(_bases(source, kept, BASES_SIZE)))


def make(
    active: Connection, wanted: Request, scope: Scope, *, active_id: str, overwrite: bool = False, seen: str = ""
) -> None:
    """Reapply a quarantined change and commit. Idempotent.

    :param active: the active gateway's database, in autocommit mode, with the right to write shared tables.
    :param active_id: its node id.
    :param overwrite: even if the active gateway's row is not the one that the change was based on.
    :param seen: overwrite no other row than that of the conflict with this :attr:`.errors.DataConflict.seen`.
    :raises RequestRefused: the table is not shared.
    :raises ReapplyConflict: it conflicts with the current data.
    :raises DatabaseFailure: the database refuses, for example because that gateway is not the active one.
    """
    kept = wanted.kept
    declared = scope.find(kept.schema_name, kept.table_name)
    if declared is None or declared.kind == "local":
        raise RequestRefused(
            Sentence("The table %(table_name)s is not shared.", table_name=kept.table_name),
            Sentence("Export the row and enter it again."),
        )
    if kept.source_node == active_id:
        swap: Callable[[Values], Values] = dict
    else:
        swap = declared.as_peer_sees
    kept = replace(kept, new_row=kept.new_row and swap(kept.new_row), old_row=kept.old_row and swap(kept.old_row))
    with failures(Sentence("The change cannot be applied again")):
        change = _Change(active, kept, list(map(swap, wanted.bases)), overwrite, seen, declared.label)
        with change.constraints(), active.transaction():
            change.make()


def _bases(source: Connection, kept: QuarantinedRow, most: int) -> list[Values]:
    """Return the acceptable bases: the first version of the row, which the peer had, and the latest ones.

    :param most: limit in characters; intermediate versions are dropped to meet it.
    """
    wanted = {
        "key": Jsonb(kept.key),
        "id": kept.id,
        "batch": kept.batch,
        "schema": kept.schema_name,
        "table": kept.table_name,
    }
    first: list[Values] = []
    last: deque[tuple[int, Values]] = deque()
    current: Values | None = None
    with source.transaction(), source.cursor("hsmx_earlier") as found:
        found.itersize = _FETCH
        found.execute(_EARLIER, wanted)
        for operation, new_row, old_row, note in found:
            if note == CHANGED_ON_BOTH:
                return []
            if current is None and old_row is not None:
                current = old_row
            if current is not None:
                size = _size(current)
                most -= size
                if not first:
                    first.append(current)
                else:
                    last.append((size, current))
                while most < 0 and last:
                    most += last.popleft()[0]
                if most < 0:
                    return []
            current = None if operation == "delete" else {**(current or {}), **(new_row or {})}
    return [*first, *(values for _size_of, values in last)]


def _size(values: Values) -> int:
    return sum(len(value) for value in values.values() if value)


@dataclass(frozen=True)
class _Present:
    """A row of the active gateway, and where it is."""

    where: tuple[int, str]
    values: Values


class _Change:
    """One change that is being reapplied."""

    def __init__(
        self,
        active: Connection,
        kept: QuarantinedRow,
        bases: list[Values],
        overwrite: bool,
        seen: str,
        declared: tuple[str, ...],
    ) -> None:
        self._active = active
        self._bases = bases
        self._overwrite = overwrite
        self._seen = seen
        table = describe(active, [Wanted(kept.schema_name, kept.table_name)]).get((kept.schema_name, kept.table_name))
        name = label.choose(declared, table, kept.key, [*bases, kept.old_row, kept.new_row])
        self._kept = replace(kept, label=name)
        if table is None:
            raise self._conflict("schema", detail=Sentence("the table no longer exists"))
        if missing := sorted({*(kept.key or {}), *(kept.new_row or {})} - set(table.columns)):
            raise self._conflict("schema", detail=Sentence("missing columns: %(columns)s", columns=", ".join(missing)))
        self._table = table

    def make(self) -> None:
        # The host's triggers are fired, as if it had written: they may name their tables without a schema.
        path = identifiers(search_path.of_table(self._active, self._table.oid))
        self._active.execute(sql.SQL("SET LOCAL search_path = {}").format(path))
        kept, key = self._kept, self._kept.key or {}
        present = self._find(key)
        if kept.operation == "delete":
            if present is not None:
                self._check_base(present)
                self._execute("DELETE FROM {table} WHERE {where}", present)
            return
        new = kept.new_row or {}
        if present is None and kept.operation == "insert":
            self._insert(new)
        elif present is None:
            moved = self._find({name: new.get(name, value) for name, value in key.items()})
            if moved is None or not _agree(moved.values, new):
                raise self._conflict("gone", moved)
        elif not _agree(present.values, new):
            if kept.operation == "insert" and not self._may_overwrite(present):
                raise self._conflict("exists", present)
            if kept.operation == "update":
                self._check_base(present)
            self._update(present, new)

    @contextmanager
    def constraints(self) -> Iterator[None]:
        """Turn constraint violations into conflicts.

        This wraps the transaction: deferred constraints fail at commit, and the conflicting row can only be looked up
        after the rollback.
        """
        try:
            yield
        except psycopg.errors.UniqueViolation as error:
            raise self._conflict("unique", self._holder(error)) from None
        except psycopg.errors.ForeignKeyViolation as error:
            raise self._conflict("reference", detail=_detail(error)) from None
        except (psycopg.errors.IntegrityError, psycopg.errors.DataError) as error:
            raise self._conflict("rule", detail=_detail(error)) from None

    def _check_base(self, present: _Present) -> None:
        if not self._may_overwrite(present) and not any(_agree(present.values, base) for base in self._bases):
            raise self._conflict("changed", present, base=self._bases[-1] if self._bases else None)

    def _may_overwrite(self, present: _Present) -> bool:
        return self._overwrite and self._seen in ("", _digest(present.values))

    def _find(self, values: Values) -> _Present | None:
        """Return the row that has these values, locked."""
        query = sql.SQL("SELECT tableoid, ctid::text, {} FROM {} WHERE {} LIMIT 1 FOR UPDATE").format(
            identifiers(self._table.columns), self._table.only, sql.SQL(" AND ").join(map(self._has, values.items()))
        )
        with self._active.cursor() as cursor:
            cursor.execute(query)
            result = cursor.pgresult
            if result is None or not result.ntuples:
                return None
            # Read as PostgreSQL writes it: that is the form in which the quarantine has it.
            raw = [result.get_value(0, column) for column in range(result.nfields)]
        texts = [None if value is None else value.decode() for value in raw]
        return _Present((int(texts[0] or 0), texts[1] or ""), dict(zip(self._table.columns, texts[2:], strict=True)))

    def _insert(self, new: Values) -> None:
        self._execute("INSERT INTO {into} ({columns}) OVERRIDING SYSTEM VALUE VALUES ({values})", values=new)

    def _update(self, present: _Present, new: Values) -> None:
        changed = {
            name: value
            for name, value in new.items()
            if present.values.get(name) != value and not self._table.every[name].fixed
        }
        if changed:
            self._execute("UPDATE {table} SET ({columns}) = ROW ({values}) WHERE {where}", present, changed)

    def _execute(self, statement: str, present: _Present | None = None, values: Values | None = None) -> None:
        values = values or {}
        where: sql.Composable = sql.SQL("false")
        if present is not None:
            where = sql.SQL("tableoid = {} AND ctid = {}::tid").format(*map(sql.Literal, present.where))
        self._active.execute(
            sql.SQL(statement).format(
                table=self._table.only,
                into=self._table.identifier,
                columns=identifiers(values),
                where=where,
                values=listed(map(sql.Literal, values.values())),
            )
        )

    def _has(self, pair: tuple[str, str | None]) -> sql.Composed:
        """Return the condition that a column has a value. Only that of a unique index is sure to have an operator."""
        name, value = pair
        column, kind = sql.Identifier(name), self._table.every[name].type
        if value is None or not any(index.unique and name in index.columns for index in self._table.indexes):
            return sql.SQL("{} IS NOT DISTINCT FROM {}").format(text(column), value)
        return sql.SQL("{} {} {}").format(kind.operand(column), kind.operator("="), kind.cast(sql.Literal(value)))

    def _holder(self, error: psycopg.Error) -> _Present | None:
        """Return the row that has the unique value already."""
        new = self._kept.new_row or {}
        for index in (index for relation in self._table.relations for index in relation.indexes):
            if index.name == error.diag.constraint_name and index.plain and set(index.columns) <= set(new):
                return self._find({name: new[name] for name in index.columns})
        return None

    def _conflict(
        self,
        kind: Kind,
        present: _Present | None = None,
        *,
        base: Values | None = None,
        detail: str = "",
    ) -> ReapplyConflict:
        values = None if present is None else present.values
        return ReapplyConflict(kind, self._kept, present=values, base=base, detail=detail)


def _digest(values: Values) -> str:
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()


def _agree(present: Values, values: Values) -> bool:
    return all(present.get(name) == value for name, value in values.items())


def _detail(error: psycopg.Error) -> str:
    return (error.diag.message_detail or error.diag.message_primary or "")[:300]
