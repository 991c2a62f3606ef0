"""Builds and validates a :class:`~.scope.Scope` from the host's models and declarations.

It only reads SQLAlchemy's metadata, never a database. A declaration that would break replication raises a
:class:`ConfigError` with table and field. Lesser risks become warnings on the coverage page.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Column, ForeignKeyConstraint, Index, MetaData, Table, UniqueConstraint, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.exc import CompileError, NoReferenceError

from ...core.i18n.sentence import Sentence
from ...errors import ConfigError, Finding
from .patterns import find_longest_matching_pattern, is_local, is_pattern
from .rules import (
    IN_KEY,
    INHERITED,
    NOT_DECLARED,
    RULES,
    WORDS,
    Declaration,
    Local,
    Rule,
    Shared,
    declared_why,
    rule_for,
    rule_why,
)
from .scope import MAX_TABLES, Scope, TableScope, parse_condition_columns
from .secret_columns import is_secret
from .site_tables import add_site_tables, name_table

#: Key of ``info`` under which tables and columns are declared.
INFO_KEY = "cluster"

#: Types whose values are never stored out of line.
_SHORT = (
    types.Boolean,
    types.Date,
    types.DateTime,
    types.Enum,
    types.Float,
    types.Integer,
    types.Numeric,
    types.Time,
    types.Uuid,
    postgresql.CIDR,
    postgresql.INET,
    postgresql.MACADDR,
    postgresql.MACADDR8,
)
#: Maximum length of a string type that counts as short.
_SHORT_TEXT = 255
#: Matches the start of a word inside a table name. Without a separator only long words match, as in ``accesslog``.
_LATER_WORD = re.compile("(?<=_).|(?<=[a-z])[A-Z]|(?<=.)(backup|certificate|firewall|language|licen[cs]|performance)")


@dataclass(frozen=True)
class DeclaredScope:
    """The host's resolved sharing declarations, and the warnings about them.

    A warning's ``field`` names the table, or the table and a column.
    """

    scope: Scope
    warnings: tuple[Finding, ...] = ()


def read_sharing_declarations(
    metadata: MetaData | None,
    declarations: Mapping[str, Declaration] | None = None,
    rules: tuple[Rule, ...] = RULES,
    elsewhere: Mapping[str, MetaData] | None = None,
    site_tables: Sequence[str] = (),
) -> DeclaredScope:
    """Return what is shared of each table in the metadata, and of each declared table that has no model.

    :param declarations: declarations for tables without one in their ``info``, keyed by ``table`` or ``schema.table``.
        The keys may be glob patterns.
    :param elsewhere: the tables of the host's other databases, by the name of their bind.
    :param site_tables: the value of ``HSMX_CLUSTER_SHARED_TABLES``.
    :raises ConfigError: a declaration is malformed or cannot work. The message names the table and the field.
    """
    models = list(metadata.tables.values()) if metadata is not None else []
    registry = _DeclarationRegistry(declarations or {}, models)
    choices = {table: _choose_declaration(table, registry.take_declaration_for_model(table), rules) for table in models}
    for table in _find_tables_that_must_be_shared(choices):
        choices[table] = _ChosenDeclaration(Shared(), NOT_DECLARED, _warn_table_must_stay_shared(table))
    scopes = {table: _build_table_scope(table, choice.declaration, choice.why) for table, choice in choices.items()}
    apart = tuple(_report_shared_tables_in_other_databases(elsewhere or {}, registry, rules))
    findings = (*apart, *(choice.finding for choice in choices.values() if choice.finding))
    scope = Scope(
        tuple(sorted((*scopes.values(), *registry.list_declared_tables_without_model()), key=lambda table: table.name)),
        findings,
        registry.patterns,
        tuple(_build_table_scope(table, Shared(), INHERITED) for table, choice in choices.items() if choice.tentative),
    )
    scope = add_site_tables(scope, site_tables, IN_KEY)
    if len(scope.tables) > MAX_TABLES:
        raise ConfigError(
            f"The app declares {len(scope.tables)} tables, and the limit is {MAX_TABLES}.",
            "Leave tables out of the models.",
        )
    warnings = [*findings, *_report_overruled_site_tables(scope, site_tables)]
    for table, table_scope in scopes.items():
        warnings += _check_table(table, table_scope)
        warnings += _check_foreign_keys(table, table_scope, scope)
    return DeclaredScope(scope, tuple(warnings))


def _report_overruled_site_tables(scope: Scope, names: Sequence[str]) -> Iterator[Finding]:
    for table in (name_table(name, "") for name in names):
        if is_local(scope, table.schema, table.table):
            text = Sentence(
                "HSMX_CLUSTER_SHARED_TABLES names the table %(table)s, but the firmware keeps it local.",
                table=table.name,
            )
            yield Finding("table_overruled", text, Sentence("Remove it from that key."), table.name, blocking=False)


def get_table_schema_name(table: Table) -> str:
    """Return the schema that a table has in PostgreSQL."""
    return table.schema or "public"


def get_name(table: Table) -> str:
    """Return a table's name in the form ``schema.table``."""
    return f"{get_table_schema_name(table)}.{table.name}"


def format_column_type(column: Column[Any]) -> str:
    """Return a column's type as PostgreSQL calls it."""
    try:
        return column.type.compile(dialect=postgresql.dialect())  # type: ignore[no-untyped-call, unused-ignore]
    except CompileError:
        return repr(column.type)


def column_uses_sequence(column: Column[Any]) -> bool:
    """Return whether the column's values come from a sequence."""
    if column.identity is not None or getattr(column.default, "is_sequence", False):
        return True
    return isinstance(column.table, Table) and column is column.table.autoincrement_column and not column.foreign_keys


# ---- reading declarations ----


def _full_name(name: object, tables: set[str]) -> str:
    if not isinstance(name, str):
        raise ConfigError(
            f"The scope has an invalid table name: {name!r:.80}.", "Write its name as text: table or schema.table."
        )
    return name if "." in name and name not in tables else f"public.{name}"


def _parse_declaration(table: str, declaration: object) -> Shared | Local:
    """Validate a declaration, and convert a keyword to its object.

    :raises ConfigError: it is malformed.
    """
    if isinstance(declaration, str) and declaration in WORDS:
        return WORDS[declaration]
    if not isinstance(declaration, Shared | Local):
        raise ConfigError(
            f"Table {table}: {declaration!r:.80} is not a valid declaration.",
            "Declare 'shared', 'bulk', 'local', Shared(...) or Local(...).",
        )
    if isinstance(declaration, Shared):
        for field, names in (("key", declaration.key), ("local", declaration.local), ("label", declaration.label)):
            if not isinstance(names, tuple | list) or not all(isinstance(name, str) for name in names):
                raise ConfigError(
                    f"Table {table}, {field}: must be a tuple of column names.",
                    "A tuple with one item needs a comma: ('name',).",
                )
        if not isinstance(declaration.mirrored, tuple | list) or any(
            not isinstance(pair, tuple | list) or [type(name) for name in pair] != [str, str]
            for pair in declaration.mirrored
        ):
            raise ConfigError(
                f"Table {table}, mirrored: must be a tuple of pairs of column names.",
                "A tuple with one pair needs a comma: (('own_ip', 'peer_ip'),).",
            )
        if secret := next(filter(is_secret, declaration.label), None):
            raise ConfigError(
                f"Table {table}, label: the column {secret!r:.80} looks like a password or secret.",
                "Choose another column: labels appear in events and logs.",
            )
    return declaration


class _DeclarationRegistry:
    """The declarations that the host made by name or by pattern."""

    def __init__(self, declarations: Mapping[str, Declaration], models: list[Table]) -> None:
        public = {table.name for table in models if not table.schema}
        self._by_name = {
            _full_name(name, public): _parse_declaration(name, value) for name, value in declarations.items()
        }
        if len(self._by_name) < len(declarations):
            raise ConfigError("The scope names a table twice, with and without its schema.", "Declare it once.")
        modelled = set(map(get_name, models))
        self._by_pattern = {
            _build_scope_without_model(name, declaration): self._by_name.pop(name)
            for name, declaration in list(self._by_name.items())
            if is_pattern(name) and name not in modelled
        }
        self.patterns = tuple(self._by_pattern)

    def take_declaration_for_model(self, table: Table, *, replicated: bool = True) -> Shared | Local | None:
        """Return the host's declaration of a model, if any. A declaration by name overrides a pattern.

        :param replicated: whether the model is in the shared database. A pattern never shares a table of another
            database.
        """
        by_name = self._by_name.pop(get_name(table), None)
        if INFO_KEY in table.info and by_name is not None:
            raise ConfigError(
                f"Table {get_name(table)} is declared by its info and by the scope of the extension.",
                "Declare it in one place.",
            )
        if INFO_KEY in table.info:
            return _parse_declaration(get_name(table), table.info[INFO_KEY])
        if by_name is not None:
            return by_name
        pattern = find_longest_matching_pattern(self.patterns, get_table_schema_name(table), table.name)
        return self._by_pattern[pattern] if pattern and (replicated or pattern.kind == "local") else None

    def list_declared_tables_without_model(self) -> list[TableScope]:
        """Return the tables that are declared by name but have no model."""
        return [_build_scope_without_model(name, declaration) for name, declaration in self._by_name.items()]


@dataclass(frozen=True)
class _ChosenDeclaration:
    """The declaration that applies to a table, and the reason.

    :param finding: a finding that asks the host to declare the table explicitly.
    :param tentative: whether the table is local only as long as neither the models nor an existing pair need it shared.
    """

    declaration: Shared | Local
    why: str
    finding: Finding | None = None
    tentative: bool = False


def _choose_declaration(table: Table, declared: Shared | Local | None, rules: tuple[Rule, ...]) -> _ChosenDeclaration:
    """Return the declaration that applies to a table.

    The host's declaration overrides the rules; the default is shared.
    """
    if declared is not None:
        return _ChosenDeclaration(declared, declared_why(declared))
    rule = next((rule for rule in rules if rule.fits(table.name)), None)
    if rule is None:
        return _ChosenDeclaration(Shared(), NOT_DECLARED, _warn_if_table_name_suggests_local(table, rules))
    if (
        isinstance(rule.declaration, Shared)
        and rule.declaration.rows
        and not _can_apply_row_filter(table, rule.declaration)
    ):
        why = rule_why(Sentence("an interface's own address belongs to one gateway"))
        return _ChosenDeclaration(
            Local(), why, _warn_row_filter_not_applicable(table, rule.declaration), tentative=True
        )
    why = rule_why(rule.declaration.why)
    return _ChosenDeclaration(rule.declaration, why, tentative=rule.fits_variant(table.name))


def _can_apply_row_filter(table: Table, declaration: Shared) -> bool:
    """Return whether a rule's row filter, which compares text, works on a table."""
    try:
        _check_table(table, _build_table_scope(table, declaration, ""))
    except ConfigError:
        return False
    columns = _columns_by_name(table)
    return not any(isinstance(columns[name].type, types.Integer) for name in parse_condition_columns(declaration.rows))


def _find_tables_that_must_be_shared(choices: Mapping[Table, _ChosenDeclaration]) -> list[Table]:
    """Return the tables that a default rule would make local, but that must be shared.

    Either shared rows refer to such a table, or the host has declared some of its columns.
    """
    tentative = [table for table, choice in choices.items() if choice.tentative]
    needed = [table for table in tentative if any(INFO_KEY in column.info for column in table.columns)]
    shared = [
        (table, choice.declaration) for table, choice in choices.items() if isinstance(choice.declaration, Shared)
    ]
    shared += [(table, Shared()) for table in needed]
    for table, declaration in shared:
        for target in _list_referenced_tables(table, _local_columns(table, declaration)):
            if target in tentative and target not in needed:
                needed.append(target)
                shared.append((target, Shared()))
    return needed


def _list_referenced_tables(table: Table, local_columns: set[str]) -> Iterator[Table]:
    """Yield the tables that a table's shared columns refer to."""
    for constraint in table.foreign_key_constraints:
        if local_columns.isdisjoint(column.name for column in constraint.columns):
            with suppress(NoReferenceError):  # the referenced table has no model
                yield constraint.referred_table


def _warn_if_table_name_suggests_local(table: Table, rules: tuple[Rule, ...]) -> Finding | None:
    """Return a finding if a local rule's keyword occurs inside a table's name, as in ``config_backup``."""
    endings = (table.name[word.start() :] for word in _LATER_WORD.finditer(table.name))
    if not any(isinstance(rule_for(ending, rules), Local) for ending in endings):
        return None
    text = Sentence(
        "Table %(table)s is shared, but its name suggests that it belongs to one gateway. Joining replaces the "
        "second gateway's rows.",
        table=get_name(table),
    )
    return _warn_table_not_declared(table, text, Sentence("Declare it local or shared."))


def _warn_table_must_stay_shared(table: Table) -> Finding:
    text = Sentence(
        "By its name, table %(table)s belongs to one gateway. It is shared because shared rows refer to it, or "
        "because some of its columns are declared. Joining replaces the second gateway's rows.",
        table=get_name(table),
    )
    return _warn_table_not_declared(
        table, text, Sentence("Declare it shared, or declare it and the references to it local.")
    )


def _warn_row_filter_not_applicable(table: Table, declaration: Shared) -> Finding:
    text = Sentence(
        "Table %(table)s is local, because its key does not allow sharing only the rows with %(rows)s.",
        table=get_name(table),
        rows=declaration.rows,
    )
    return _warn_table_not_declared(
        table, text, Sentence("Declare it local or shared, or declare which of its rows are shared.")
    )


def _warn_table_not_declared(table: Table, text: str, remedy: str) -> Finding:
    return Finding("table_undeclared", text, remedy, get_name(table), blocking=False)


def _columns_by_name(table: Table) -> dict[str, Column[Any]]:
    """Return columns by their names in the database. A model may know them by other keys."""
    return {column.name: column for column in table.columns}


def _local_columns(table: Table, declared: Shared) -> set[str]:
    local = set(declared.local)
    for column in table.columns:
        if INFO_KEY in column.info and column.info[INFO_KEY] not in ("local", "shared"):
            raise ConfigError(
                f"Column {get_name(table)}.{column.name}: {column.info[INFO_KEY]!r:.80} is not a valid declaration.",
                "Declare 'local' or 'shared'.",
            )
        if column.info.get(INFO_KEY) == "local":
            local.add(column.name)
    return local


def _build_table_scope(table: Table, declaration: Shared | Local, why: str) -> TableScope:
    schema = get_table_schema_name(table)
    key = tuple(column.name for column in table.primary_key)
    sequences = tuple(dict.fromkeys(_sequence_names(table)))
    if isinstance(declaration, Local):
        for column in table.columns:
            if column.info.get(INFO_KEY, "local") != "local":
                raise ConfigError(
                    f"Column {get_name(table)}.{column.name} is not declared local, but its table is.",
                    "Declare the table as Shared(local=(...)).",
                )
        return TableScope(schema, table.name, "local", key=key, sequences=sequences, why=why)
    local = _local_columns(table, declaration)
    pairs = tuple((first, other) for first, other in declaration.mirrored)
    named = {"key": declaration.key, "local": sorted(local), "mirrored": sum(pairs, ()), "label": declaration.label}
    for field, names in named.items():
        for name in names:
            if name not in _columns_by_name(table):
                raise ConfigError(
                    f"Table {get_name(table)}, {field}: there is no column {name!r:.80}.",
                    "Use the column's name in the database.",
                )
    for name in declaration.key or key:
        if name in local:
            raise _build_field_config_error(
                table, "local", f"the column {name!r} is in the table's key.", "Key columns must be shared."
            )
    return TableScope(
        schema,
        table.name,
        "bulk" if declaration.bulk else "shared",
        rows=declaration.rows,
        columns=tuple(c.name for c in table.columns if c.name not in local and c.computed is None) if local else (),
        mirrored=pairs,
        key=tuple(declaration.key) or key,
        sequences=sequences,
        why=why,
        local=tuple(sorted(local)),
        label=tuple(declaration.label),
    )


def _sequence_names(table: Table) -> Iterator[str]:
    for column in table.columns:
        if getattr(column.default, "is_sequence", False):
            sequence: Any = column.default
            yield f"{sequence.schema}.{sequence.name}" if sequence.schema else sequence.name


def _report_shared_tables_in_other_databases(
    elsewhere: Mapping[str, MetaData], registry: _DeclarationRegistry, rules: tuple[Rule, ...]
) -> Iterator[Finding]:
    """Yield a finding for each shared table in another database."""
    for bind, metadata in elsewhere.items():
        for table in metadata.tables.values():
            choice = _choose_declaration(table, registry.take_declaration_for_model(table, replicated=False), rules)
            if isinstance(choice.declaration, Shared):
                yield Finding(
                    "second_database",
                    Sentence(
                        "Table %(table)s is in the database of the bind %(bind)s. Only one database is "
                        "replicated, so its rows would be missing after a failover.",
                        table=get_name(table),
                        bind=f"{bind!r:.80}",
                    ),
                    Sentence("Move it into the shared database, or declare it local."),
                    get_name(table),
                    choice.why != NOT_DECLARED,
                )


def _build_scope_without_model(name: str, declaration: Shared | Local) -> TableScope:
    """Return the sharing declaration for a table that has no model, or for a name pattern."""
    schema, table = name.split(".", 1)
    why = declared_why(declaration)
    if isinstance(declaration, Local):
        return TableScope(schema, table, "local", why=why)
    if declaration.local or declaration.mirrored:
        raise ConfigError(
            f"Table {name}, {'local' if declaration.local else 'mirrored'}: its columns are not known.",
            "Describe the table in the metadata: Table(name, metadata, Column(...), ...).",
        )
    return TableScope(
        schema,
        table,
        "bulk" if declaration.bulk else "shared",
        rows=declaration.rows,
        key=tuple(declaration.key),
        why=why,
        label=tuple(declaration.label),
    )


# ---- validation ----


def _build_field_config_error(table: Table, field: str, problem: str, remedy: str) -> ConfigError:
    return ConfigError(f"Table {get_name(table)}, {field}: {problem}", remedy)


def _list_unique_column_sets(table: Table, *, plain: bool = False) -> Iterator[frozenset[str]]:
    """Yield the columns of each unique constraint and index, the primary key included.

    :param plain: whether to yield only those that can identify rows: not partial, not on expressions and not
        deferrable.
    """
    if len(table.primary_key):
        yield frozenset(column.name for column in table.primary_key)
    for constraint in table.constraints:
        if isinstance(constraint, UniqueConstraint) and not (plain and constraint.deferrable):
            yield frozenset(column.name for column in constraint.columns)
    for index in table.indexes:
        if index.unique and not (plain and not _columns_identify_rows(index)):
            yield frozenset(column.name for column in index.columns)


def _columns_identify_rows(index: Index) -> bool:
    expressions = len(index.expressions) != len(index.columns)
    return not expressions and index.dialect_options["postgresql"]["where"] is None


def _check_table(table: Table, scope: TableScope) -> list[Finding]:
    """Return the warnings about a table's sharing declaration.

    :raises ConfigError: the declaration cannot work.
    """
    if scope.kind == "local":
        return []
    warnings = list(_check_key(table, scope))
    _check_local_columns(table, scope)
    _check_mirrored_columns(table, scope)
    return [*warnings, *_check_unique_keys(table, scope)]


def _check_key(table: Table, table_scope: TableScope) -> Iterator[Finding]:
    if not table_scope.key and not getattr(table, "is_view", False):  # SQLAlchemy 2.0 has no views
        yield Finding(
            "no_primary_key",
            Sentence(
                "Table %(table)s has no primary key. The passive gateway may read the whole table for "
                "each row that is updated or deleted.",
                table=get_name(table),
            ),
            Sentence("Add a primary key if the table can grow large."),
            table_scope.name,
            blocking=False,
        )
    if table_scope.key == tuple(column.name for column in table.primary_key):
        return
    if frozenset(table_scope.key) not in _list_unique_column_sets(table, plain=True):
        raise _build_field_config_error(
            table,
            "key",
            f"no unique constraint has exactly the columns ({', '.join(table_scope.key)}).",
            "Add UniqueConstraint(...) with exactly these columns, not deferrable.",
        )
    for name in table_scope.key:
        if _columns_by_name(table)[name].nullable:
            raise _build_field_config_error(table, "key", f"the column {name!r} is nullable.", "Make it NOT NULL.")


def _check_local_columns(table: Table, table_scope: TableScope) -> None:
    for column in table.columns:
        if not table_scope.columns or column.name in table_scope.columns or column.computed is not None:
            continue
        if column_uses_sequence(column) and column.default is None:
            continue  # each gateway's database generates this column's numbers itself
        fills_itself = column.server_default is not None
        if not column.nullable and not fills_itself:
            raise _build_field_config_error(
                table,
                column.name,
                "this local column is NOT NULL and has no default in the database, so rows from the other "
                "gateway could not be stored.",
                "Make it nullable, or give it a server_default.",
            )
        if fills_itself and any(column.name in names for names in _list_unique_column_sets(table)):
            raise _build_field_config_error(
                table,
                column.name,
                "this local column has a default and is part of a unique constraint, so a second row from "
                "the other gateway could not be stored.",
                "Make it nullable without default.",
            )


def _check_mirrored_columns(table: Table, table_scope: TableScope) -> None:
    uniques = set(_list_unique_column_sets(table))
    for pair in table_scope.mirrored:
        first, other = (_columns_by_name(table)[name] for name in pair)
        both = f"{first.name}, {other.name}"
        if format_column_type(first) != format_column_type(other):
            raise _build_field_config_error(
                table,
                "mirrored",
                f"{both} have the types {format_column_type(first)} and {format_column_type(other)}.",
                "Give both the same type.",
            )
        if first.nullable != other.nullable:
            raise _build_field_config_error(
                table, "mirrored", f"only one of {both} is nullable.", "Make both nullable, or neither."
            )
        if first.computed is not None or other.computed is not None:
            raise _build_field_config_error(
                table, "mirrored", f"at least one of {both} is computed.", "Use stored columns."
            )
        if not _is_column_type_short(first.type):
            raise _build_field_config_error(
                table,
                "mirrored",
                f"{both} may hold long values, which are not replicated with every update.",
                f"Use a type of bounded length, for example String({_SHORT_TEXT}).",
            )
    for names in uniques:
        if frozenset(map(table_scope.swapped, names)) not in uniques:
            raise _build_field_config_error(
                table,
                "mirrored",
                f"({', '.join(sorted(names))}) is unique, but not with the columns swapped.",
                "Make both unique, or neither.",
            )


def _is_column_type_short(kind: types.TypeEngine[Any]) -> bool:
    if isinstance(kind, types.TypeDecorator):
        kind = kind.impl_instance
    if isinstance(kind, types.String) and not isinstance(kind, types.Enum):
        return kind.length is not None and kind.length <= _SHORT_TEXT
    return isinstance(kind, _SHORT)


def _check_unique_keys(table: Table, table_scope: TableScope) -> Iterator[Finding]:
    """Find unique keys on which a shared row could collide with the peer's local row and stop replication."""
    filtered = set(parse_condition_columns(table_scope.rows)) if table_scope.rows else set()
    for names in sorted(_list_unique_column_sets(table), key=sorted):
        if filtered <= names or not names.isdisjoint(table_scope.local):
            continue
        if any(column_uses_sequence(_columns_by_name(table)[name]) for name in names):
            raise _build_field_config_error(
                table,
                "rows",
                f"({', '.join(sorted(names))}) is unique, and each gateway generates its numbers. A shared "
                "row would collide with a local row and stop replication.",
                f"Add {', '.join(sorted(filtered - names))} to that key, or declare the numbered column local.",
            )
        yield Finding(
            "unique_rows",
            Sentence(
                "Table %(table)s: (%(names)s) is unique across shared and local rows. Replication stops "
                "if a shared row collides with a local row on the other gateway.",
                table=get_name(table),
                names=", ".join(sorted(names)),
            ),
            Sentence("Add %(filtered)s to that constraint.", filtered=", ".join(sorted(filtered - names))),
            table_scope.name,
            blocking=False,
        )


def _check_foreign_keys(table: Table, table_scope: TableScope, scope: Scope) -> Iterator[Finding]:
    for constraint in sorted(table.foreign_key_constraints, key=lambda item: sorted(item.column_keys)):
        try:
            other = scope.find(get_table_schema_name(constraint.referred_table), constraint.referred_table.name)
        except NoReferenceError:
            continue  # the referenced table has no model; SQLAlchemy reports that
        columns = [column.name for column in constraint.columns]
        if other is None or (table_scope.columns and not set(columns) <= set(table_scope.columns)):
            continue
        field = f"{table_scope.name}.{columns[0]}"
        names = ", ".join(columns)
        if table_scope.kind == "local":
            if other.kind != "local":
                yield Finding(
                    "reference_from_local",
                    Sentence(
                        "Table %(table)s, %(names)s: local rows refer to the shared table %(name)s. If "
                        "the other gateway deletes such a row, the reference is left dangling.",
                        table=get_name(table),
                        names=names,
                        name=other.name,
                    ),
                    Sentence("Handle dangling references when you read the table."),
                    field,
                    blocking=False,
                )
        elif other.kind == "local":
            raise _build_field_config_error(
                table,
                names,
                f"shared rows refer to the local table {other.name}. On the other gateway the references "
                "would be dangling or wrong.",
                f"Declare {other.name} shared, or this table or column local.",
            )
        elif any(
            element.column.name in other.local and column_uses_sequence(element.column)
            for element in constraint.elements
        ):
            raise _build_field_config_error(
                table,
                names,
                f"shared rows refer to a locally generated number of {other.name}.",
                "Refer to its shared key.",
            )
        elif other.rows and not _have_same_row_filter(constraint, table_scope, other):
            yield Finding(
                "reference_to_rows",
                Sentence(
                    "Table %(table)s, %(names)s: only some rows of the referenced table %(name)s are "
                    "shared (%(rows)s). A reference to a local row is left dangling on the other "
                    "gateway.",
                    table=get_name(table),
                    names=names,
                    name=other.name,
                    rows=other.rows,
                ),
                Sentence("Refer to shared rows only, or share the same rows of this table."),
                field,
                blocking=False,
            )
        elif other.kind == "bulk" and table_scope.kind == "shared":
            yield Finding(
                "reference_to_bulk",
                Sentence(
                    "Table %(table)s, %(names)s: the referenced table %(name)s is a bulk table and may "
                    "lag behind. The referenced row may be missing after a failover.",
                    table=get_name(table),
                    names=names,
                    name=other.name,
                ),
                Sentence("Declare both tables shared, or both bulk."),
                field,
                blocking=False,
            )


def _have_same_row_filter(constraint: ForeignKeyConstraint, table_scope: TableScope, other: TableScope) -> bool:
    """Return whether the referencing and the referenced table have the same row filter."""
    renamed = {element.column.name: element.parent.name for element in constraint.elements}
    filtered = parse_condition_columns(other.rows)
    return table_scope.rows == other.rows and all(renamed.get(name) == name for name in filtered)
