"""The coverage report: which tables and columns are shared, and why."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Literal

from sqlalchemy import Column, MetaData, Table

from ...core.i18n.sentence import Sentence
from ...core.values import write
from ...errors import ClusterError, Finding
from ..api import CoverageJson
from ..rules import KEPT, NOT_DECLARED
from .declare import DeclaredScope, column_uses_sequence, format_column_type, get_name
from .patterns import expand
from .scope import Kind, Scope, TableScope

FieldKind = Literal["shared", "bulk", "local", "mirrored", "computed"]


@dataclass(frozen=True)
class FieldCoverage:
    """Says whether one column is replicated, and why.

    :param kind: the same kind as the table's, or ``mirrored``, or ``computed`` if each gateway computes the value.
    :param key: whether the column is part of the replication key.
    :param why: the reason, if it differs from the table's.
    """

    name: str
    type: str
    kind: FieldKind
    key: bool
    why: str


@dataclass(frozen=True)
class TableCoverage:
    """Says whether one table is replicated, and why.

    :param declared: whether a declaration or a default rule applies to the table.
    :param rows: the SQL row filter; empty for all rows.
    :param fields: the table's columns. The list is empty for a table without a model, which shares all columns or none.
    """

    name: str
    kind: Kind
    declared: bool
    rows: str
    why: str
    fields: tuple[FieldCoverage, ...]


@dataclass(frozen=True)
class Coverage:
    """Says which tables and columns of a database are replicated. ``replicable`` is true only for PostgreSQL."""

    replicable: bool
    tables: tuple[TableCoverage, ...]
    warnings: tuple[Finding, ...]

    @property
    def counts(self) -> dict[str, int]:
        """Count the shared, bulk, local and undeclared tables."""
        counts = {kind: sum(table.kind == kind for table in self.tables) for kind in ("shared", "bulk", "local")}
        return {**counts, "not_declared": sum(not table.declared for table in self.tables)}

    def as_dict(self) -> CoverageJson:
        """Serialise for ``--json``."""
        return CoverageJson(
            replicable=self.replicable,
            tables=write(self.tables),
            warnings=[warning.as_dict() for warning in self.warnings],
            counts=self.counts,
        )


def build_coverage(
    metadata: MetaData | None,
    declared: DeclaredScope,
    *,
    replicable: bool,
    call: Callable[[str], Mapping[str, Any]] | None = None,
) -> Coverage:
    """Return a report of which tables and columns are replicated, with the tables sorted by name.

    :param call: sends a request to the agent, which knows the tables without models.
    """
    models = {get_name(table): table for table in metadata.tables.values()} if metadata is not None else {}
    scope = declared.scope
    tables = {table.name: table for table in (*scope.tables, *scope.patterns)}
    if call is not None and replicable and (scope.patterns or scope.formerly_shared):
        with suppress(ClusterError):  # without the agent or its database, the declarations are shown
            tables = _merge_declared_and_running_scope(scope, Scope.from_json(call("scope")["scope"]))
    return Coverage(
        replicable,
        tuple(_build_table_coverage(tables[name], models.get(name)) for name in sorted(tables)),
        declared.warnings,
    )


def _merge_declared_and_running_scope(declared: Scope, running: Scope) -> dict[str, TableScope]:
    """Return the declared tables as the running agent shares them, plus those that it has found by pattern."""
    kept = declared.with_formerly_shared_tables({table.name for table in running.shared()})
    matched = expand(declared.patterns, ((table.schema, table.table) for table in running.tables))
    return {table.name: table for table in (*matched, *kept.tables)}


def _build_table_coverage(table_scope: TableScope, model: Table | None) -> TableCoverage:
    fields = () if model is None else tuple(_build_column_coverage(table_scope, column) for column in model.columns)
    return TableCoverage(
        table_scope.name,
        table_scope.kind,
        table_scope.why not in (NOT_DECLARED, KEPT),
        table_scope.rows,
        table_scope.why,
        fields,
    )


def _build_column_coverage(table_scope: TableScope, column: Column[Any]) -> FieldCoverage:
    kind, why = _get_column_sharing_mode(table_scope, column)
    return FieldCoverage(column.name, format_column_type(column), kind, column.name in table_scope.key, why)


def _get_column_sharing_mode(table_scope: TableScope, column: Column[Any]) -> tuple[FieldKind, str]:
    if table_scope.kind == "local":
        return "local", ""
    if column.computed is not None:
        return "computed", Sentence("computed by each gateway")
    if table_scope.columns and column.name not in table_scope.columns:
        return "local", Sentence("declared local: each gateway has its own value")
    if (other := table_scope.swapped(column.name)) != column.name:
        return "mirrored", Sentence("stored as %(other)s on the other gateway", other=other)
    if column_uses_sequence(column):
        return table_scope.kind, Sentence(
            "generated by a sequence that continues above the other gateway's numbers after a failover"
        )
    return table_scope.kind, ""
