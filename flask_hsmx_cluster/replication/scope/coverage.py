"""The coverage report: which tables and columns are shared, and why.

The page *What is shared* and ``flask cluster coverage`` show it. It is built from the host app's SQLAlchemy models.

A *scope* lists each table as shared, local or *bulk* (shared, but allowed to lag). The app declares one, and the agent
knows what has become of it: see :func:`apply_running_scope`.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from sqlalchemy import Column, MetaData

from ...core.i18n.sentence import Sentence
from ...errors import ClusterError
from ..api import Coverage, FieldCoverage, StoredColumn, TableCoverage
from .declare import DeclaredScope, column_uses_sequence, format_column_type, get_name
from .patterns import expand
from .rules import ANSWERED, INHERITED, NO_MODEL, NOT_DECLARED, STILL_LOCAL
from .scope import Scope, TableScope


def build_coverage(
    metadata: MetaData | None,
    declared: DeclaredScope,
    *,
    replicable: bool,
    call: Callable[..., Mapping[str, Any]] | None = None,
) -> Coverage:
    """Return a report of which tables and columns are replicated, with the tables sorted by name.

    :param replicable: whether the app's database is PostgreSQL.
    :param call: sends a request to the agent, which knows the tables of the database.
    """
    models = {get_name(table): table for table in metadata.tables.values()} if metadata is not None else {}
    tables = {table.name: table for table in (*declared.scope.tables, *declared.scope.patterns)}
    columns = {name: list(map(_describe_column, model.columns)) for name, model in models.items()}
    reasons: dict[str, str] = {}
    if call is not None and replicable:
        with suppress(ClusterError):  # without the agent or its database, the declarations are shown
            reply = call("scope")
            reasons = reply.get("unpublishable", {})
            tables = {table.name: table for table in apply_running_scope(declared.scope, reply).tables}
            others = (TableScope(schema, table, "local", why=NO_MODEL) for schema, table in reply.get("others", ()))
            tables = {table.name: table for table in others} | tables
            if unmodelled := [[each.schema, each.table] for name, each in sorted(tables.items()) if name not in models]:
                columns |= call("columns", tables=unmodelled)["columns"]
    covered = [_build_table_coverage(tables[name], columns.get(name, [])) for name in sorted(tables)]
    counts = {kind: sum(table["kind"] == kind for table in covered) for kind in ("shared", "bulk", "local")}
    return Coverage(
        replicable=replicable,
        tables=covered,
        warnings=[warning.as_dict() for warning in declared.warnings if warning.field not in reasons],
        counts={**counts, "not_declared": sum(not table["declared"] for table in covered)},
    )


def apply_running_scope(declared: Scope, reply: Mapping[str, Any]) -> Scope:
    """Return what is shared now, by the agent's reply to :class:`.GetScope`.

    In a pair that is the agent's scope, even if a newer firmware is installed. Without one, it is what the declarations
    will share. Only the database knows which tables a pattern matches, and that a model stands for a view.
    """
    scope = Scope.from_json(reply["scope"])
    if not reply.get("is_paired"):
        matched = expand(declared.patterns, ((table.schema, table.table) for table in scope.tables))
        exceptions = (table for table in scope.tables if table.why in (STILL_LOCAL, ANSWERED, INHERITED))
        scope = declared.with_entries((*matched, *declared.tables, *exceptions))
    reasons = reply.get("unpublishable", {})
    return scope.with_local_tables({(each.schema, each.table): reasons.get(each.name, "") for each in scope.tables})


def _describe_column(column: Column[Any]) -> StoredColumn:
    return StoredColumn(
        name=column.name,
        type=format_column_type(column),
        is_key=False,  # the scope has a model's key
        is_computed=column.computed is not None,
        uses_sequence=column_uses_sequence(column),
    )


def _build_table_coverage(table_scope: TableScope, columns: list[StoredColumn]) -> TableCoverage:
    return TableCoverage(
        name=table_scope.name,
        kind=table_scope.kind,
        declared=table_scope.why not in (NOT_DECLARED, INHERITED),
        rows=table_scope.rows,
        why=table_scope.why,
        fields=[_build_column_coverage(table_scope, column) for column in columns],
    )


def _build_column_coverage(table_scope: TableScope, column: StoredColumn) -> FieldCoverage:
    kind, why = _get_column_sharing_mode(table_scope, column)
    is_key = column["name"] in table_scope.key if table_scope.key else column["is_key"]
    return FieldCoverage(name=column["name"], type=column["type"], kind=kind, key=is_key, why=why)


def _get_column_sharing_mode(table_scope: TableScope, column: StoredColumn) -> tuple[str, str]:
    name = column["name"]
    if table_scope.kind == "local":
        return "local", ""
    if column["is_computed"]:
        return "computed", Sentence("computed by each gateway")
    if name in table_scope.local or (table_scope.columns and name not in table_scope.columns):
        if table_scope.why == STILL_LOCAL:
            return "local", Sentence("each gateway has its own value")
        return "local", Sentence("declared local: each gateway has its own value")
    if (other := table_scope.swapped(name)) != name:
        return "mirrored", Sentence("stored as %(other)s on the other gateway", other=other)
    if column["uses_sequence"]:
        return table_scope.kind, Sentence(
            "generated by a sequence that continues above the other gateway's numbers after a failover"
        )
    return table_scope.kind, ""
