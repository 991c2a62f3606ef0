"""The coverage report: which tables and columns are shared, and why."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import Any, Literal

from sqlalchemy import Column, MetaData, Table

from ..errors import Finding
from .declare import Declared, draws_from_sequence, name_of, type_text
from .rules import NOT_DECLARED
from .scope import Kind, TableScope

FieldKind = Literal["shared", "bulk", "local", "mirrored", "computed"]


@dataclass(frozen=True)
class FieldCoverage:
    """The coverage of one column.

    :param kind: the table's kind, ``mirrored``, or ``computed`` (by each gateway, from shared columns).
    :param key: it is part of the replication key.
    :param why: the reason, if it differs from the table's.
    """

    name: str
    type: str
    kind: FieldKind
    key: bool
    why: str


@dataclass(frozen=True)
class TableCoverage:
    """The coverage of one table.

    :param declared: a declaration or a rule applies.
    :param rows: the SQL row filter; empty for all rows.
    :param fields: empty for a table without a model, which shares all columns or none.
    """

    name: str
    kind: Kind
    declared: bool
    rows: str
    why: str
    fields: tuple[FieldCoverage, ...]


@dataclass(frozen=True)
class Coverage:
    """The coverage of a database. Only PostgreSQL is ``replicable``."""

    replicable: bool
    tables: tuple[TableCoverage, ...]
    warnings: tuple[Finding, ...]

    @property
    def counts(self) -> dict[str, int]:
        """Count the shared, bulk, local and undeclared tables."""
        counts = {kind: sum(table.kind == kind for table in self.tables) for kind in ("shared", "bulk", "local")}
        return {**counts, "not_declared": sum(not table.declared for table in self.tables)}

    def as_dict(self) -> dict[str, Any]:
        """Serialise for ``--json``."""
        return {**asdict(self), "counts": self.counts}


def cover(metadata: MetaData | None, declared: Declared, *, replicable: bool) -> Coverage:
    """Return the coverage, with tables sorted by name."""
    models = {name_of(table): table for table in metadata.tables.values()} if metadata is not None else {}
    return Coverage(
        replicable, tuple(_table(found, models.get(found.name)) for found in declared.scope.tables), declared.warnings)


def _table(found: TableScope, model: Table | None) -> TableCoverage:
    fields = () if model is None else tuple(_field(found, column) for column in model.columns)
    return TableCoverage(found.name, found.kind, found.why != NOT_DECLARED, found.rows, found.why, fields)


def _field(found: TableScope, column: Column[Any]) -> FieldCoverage:
    kind, why = _kind(found, column)
    return FieldCoverage(column.name, type_text(column), kind, column.name in found.key, why)


def _kind(found: TableScope, column: Column[Any]) -> tuple[FieldKind, str]:
    if found.kind == "local":
        return "local", ""
    if column.computed is not None:
        return "computed", "each gateway computes it"
    if found.columns and column.name not in found.columns:
        return "local", "declared: each gateway has its own"
    if (other := found.swapped(column.name)) != column.name:
        return "mirrored", f"it is {other} on the other gateway"
    if draws_from_sequence(column):
        return found.kind, "numbered; at a fail-over the numbers go on behind the other gateway's"
    return found.kind, ""
