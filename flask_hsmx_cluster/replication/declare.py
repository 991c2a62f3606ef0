"""Builds and validates a :class:`~.scope.Scope` from the host's models and declarations.

It only reads SQLAlchemy's metadata, never a database. A declaration that would break replication raises a
:class:`ConfigError` with table and field. Lesser risks become warnings on the coverage page.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from sqlalchemy import Column, ForeignKeyConstraint, Index, MetaData, Table, UniqueConstraint, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.exc import CompileError, NoReferenceError

from ..errors import ConfigError, Finding
from ..sentence import Sentence
from .quarantine.label import is_secret
from .rules import NOT_DECLARED, RULES, WORDS, Declaration, Local, Rule, Shared, declared_why, rule_for
from .scope import Scope, TableScope, condition_columns

#: Key of ``info`` under which tables and columns are declared.
INFO = "cluster"

#: Types whose values are never stored out of line.
_SHORT = (
    types.Boolean,
    types.Date,
    types.DateTime,
    types.Enum,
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


@dataclass(frozen=True)
class Declared:
    """The resolved scope and its warnings. A warning's ``field`` is the table, or table and column."""

    scope: Scope
    warnings: tuple[Finding, ...] = ()


def read(
    metadata: MetaData | None,
    declarations: Mapping[str, Declaration] | None = None,
    rules: tuple[Rule, ...] = RULES,
    elsewhere: Mapping[str, MetaData] | None = None,
) -> Declared:
    """Return the scope of all tables of the metadata, and of those that are only declared.

    :param declarations: by ``table`` or ``schema.table``, for tables whose ``info`` says nothing.
    :param elsewhere: the tables of the host's other databases, by the name of their bind.
    :raises ConfigError: a declaration is malformed or cannot work; names table and field.
    """
    public = {table.name for table in metadata.tables.values() if not table.schema} if metadata is not None else set()
    left = {_full_name(name, public): _declaration(name, found) for name, found in (declarations or {}).items()}
    if len(left) < len(declarations or {}):
        raise ConfigError("The scope names a table twice, with and without its schema.", "Declare it once.")
    pairs = []
    for table in metadata.tables.values() if metadata is not None else ():
        pairs.append((table, _table_scope(table, *_resolve(table, left.pop(name_of(table), None), rules))))
    apart = tuple(_second_database(elsewhere or {}, left, rules))
    named = tuple(_unknown_table(name, found) for name, found in left.items())
    scope = Scope(tuple(sorted((*(found for _table, found in pairs), *named), key=lambda found: found.name)), apart)
    warnings = list(apart)
    for table, found in pairs:
        if found.kind != "local":
            warnings.extend(_check_key(table, found))
            _check_local_columns(table, found)
            _check_mirrored(table, found)
            warnings.extend(_unique_warnings(table, found))
        warnings.extend(_reference_warnings(table, found, scope))
    return Declared(scope, tuple(warnings))


def schema_of(table: Table) -> str:
    """Return the schema that a table has in PostgreSQL."""
    return table.schema or "public"


def name_of(table: Table) -> str:
    """Return ``schema.table``."""
    return f"{schema_of(table)}.{table.name}"


def type_text(column: Column[Any]) -> str:
    """Return a column's type as PostgreSQL calls it."""
    try:
        return column.type.compile(dialect=postgresql.dialect())  # type: ignore[no-untyped-call, unused-ignore]
    except CompileError:
        return repr(column.type)


def draws_from_sequence(column: Column[Any]) -> bool:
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


def _declaration(table: str, found: object) -> Shared | Local:
    """Validate a declaration, and convert a keyword to its object.

    :raises ConfigError: it is malformed.
    """
    if isinstance(found, str) and found in WORDS:
        return WORDS[found]
    if not isinstance(found, Shared | Local):
        raise ConfigError(
            f"Table {table}: {found!r:.80} is not a valid declaration.",
            "Declare 'shared', 'bulk', 'local', Shared(...) or Local(...).",
        )
    if isinstance(found, Shared):
        for field, names in (("key", found.key), ("local", found.local), ("label", found.label)):
            if not isinstance(names, tuple | list) or not all(isinstance(name, str) for name in names):
                raise ConfigError(
                    f"Table {table}, {field}: must be a tuple of column names.",
                    "A tuple with one item needs a comma: ('name',).",
                )
        if not isinstance(found.mirrored, tuple | list) or any(
            not isinstance(pair, tuple | list) or [type(name) for name in pair] != [str, str] for pair in found.mirrored
        ):
            raise ConfigError(
                f"Table {table}, mirrored: must be a tuple of pairs of column names.",
                "A tuple with one pair needs a comma: (('own_ip', 'peer_ip'),).",
            )
        if secret := next(filter(is_secret, found.label), None):
            raise ConfigError(
                f"Table {table}, label: the column {secret!r:.80} looks like a password or secret.",
                "Choose another column: labels appear in events and logs.",
            )
    return found


def _resolve(table: Table, registered: Shared | Local | None, rules: tuple[Rule, ...]) -> tuple[Shared | Local, str]:
    """Return a table's declaration and the reason. The host's overrides the rules; the default is shared."""
    if INFO in table.info and registered is not None:
        raise ConfigError(
            f"Table {name_of(table)} is declared by its info and by the scope of the extension.",
            "Declare it in one place.",
        )
    if INFO in table.info:
        registered = _declaration(name_of(table), table.info[INFO])
    if registered is not None:
        return registered, declared_why(registered)
    found = rule_for(table.name, rules)
    return (found, Sentence("rule: %(why)s", why=found.why)) if found is not None else (Shared(), NOT_DECLARED)


def _columns(table: Table) -> dict[str, Column[Any]]:
    """Return columns by their names in the database. A model may know them by other keys."""
    return {column.name: column for column in table.columns}


def _local_columns(table: Table, declared: Shared) -> set[str]:
    local = set(declared.local)
    for column in table.columns:
        if INFO in column.info and column.info[INFO] not in ("local", "shared"):
            raise ConfigError(
                f"Column {name_of(table)}.{column.name}: {column.info[INFO]!r:.80} is not a valid declaration.",
                "Declare 'local' or 'shared'.",
            )
        if column.info.get(INFO) == "local":
            local.add(column.name)
    return local


def _table_scope(table: Table, found: Shared | Local, why: str) -> TableScope:
    schema, key = schema_of(table), tuple(column.name for column in table.primary_key)
    if isinstance(found, Local):
        for column in table.columns:
            if column.info.get(INFO, "local") != "local":
                raise ConfigError(
                    f"Column {name_of(table)}.{column.name} is not declared local, but its table is.",
                    "Declare the table as Shared(local=(...)).",
                )
        return TableScope(schema, table.name, "local", key=key, why=why)
    local = _local_columns(table, found)
    pairs = tuple((first, other) for first, other in found.mirrored)
    named = {"key": found.key, "local": sorted(local), "mirrored": sum(pairs, ()), "label": found.label}
    for field, names in named.items():
        for name in names:
            if name not in _columns(table):
                raise ConfigError(
                    f"Table {name_of(table)}, {field}: there is no column {name!r:.80}.",
                    "Use the column's name in the database.",
                )
    for name in found.key or key:
        if name in local:
            raise _refuse(table, "local", f"the column {name!r} is in the table's key.", "Key columns must be shared.")
    return TableScope(
        schema,
        table.name,
        "bulk" if found.bulk else "shared",
        rows=found.rows,
        columns=tuple(c.name for c in table.columns if c.name not in local and c.computed is None) if local else (),
        mirrored=pairs,
        key=tuple(found.key) or key,
        sequences=tuple(dict.fromkeys(_sequences(table))),
        why=why,
        local=tuple(sorted(local)),
        label=tuple(found.label),
    )


def _sequences(table: Table) -> Iterator[str]:
    for column in table.columns:
        if getattr(column.default, "is_sequence", False):
            sequence: Any = column.default
            yield f"{sequence.schema}.{sequence.name}" if sequence.schema else sequence.name


def _second_database(
    elsewhere: Mapping[str, MetaData], left: dict[str, Shared | Local], rules: tuple[Rule, ...]
) -> Iterator[Finding]:
    """Yield a finding for each shared table in another database. Removes those databases' tables from ``left``."""
    for bind, metadata in elsewhere.items():
        for table in metadata.tables.values():
            found, why = _resolve(table, left.pop(name_of(table), None), rules)
            if isinstance(found, Shared):
                yield Finding(
                    "second_database",
                    Sentence(
                        "Table %(table)s is in the database of the bind %(bind)s. Only one database is "
                        "replicated, so its rows would be missing after a failover.",
                        table=name_of(table),
                        bind=f"{bind!r:.80}",
                    ),
                    Sentence("Move it into the shared database, or declare it local."),
                    name_of(table),
                    why != NOT_DECLARED,
                )


def _unknown_table(name: str, found: Shared | Local) -> TableScope:
    """Return the scope of a table without a model."""
    schema, table = name.split(".", 1)
    why = declared_why(found)
    if isinstance(found, Local):
        return TableScope(schema, table, "local", why=why)
    if found.local or found.mirrored:
        raise ConfigError(
            f"Table {name}, {'local' if found.local else 'mirrored'}: its columns are not known.",
            "Describe the table in the metadata: Table(name, metadata, Column(...), ...).",
        )
    return TableScope(
        schema,
        table,
        "bulk" if found.bulk else "shared",
        rows=found.rows,
        key=tuple(found.key),
        why=why,
        label=tuple(found.label),
    )


# ---- validation ----


def _refuse(table: Table, field: str, problem: str, remedy: str) -> ConfigError:
    return ConfigError(f"Table {name_of(table)}, {field}: {problem}", remedy)


def _unique_sets(table: Table, *, plain: bool = False) -> Iterator[frozenset[str]]:
    """Yield the columns of each unique constraint and index, the primary key included.

    :param plain: only those that may identify rows: neither partial nor over expressions nor deferrable.
    """
    if len(table.primary_key):
        yield frozenset(column.name for column in table.primary_key)
    for constraint in table.constraints:
        if isinstance(constraint, UniqueConstraint) and not (plain and constraint.deferrable):
            yield frozenset(column.name for column in constraint.columns)
    for index in table.indexes:
        if index.unique and not (plain and not _identifies(index)):
            yield frozenset(column.name for column in index.columns)


def _identifies(index: Index) -> bool:
    expressions = len(index.expressions) != len(index.columns)
    return not expressions and index.dialect_options["postgresql"]["where"] is None


def _check_key(table: Table, found: TableScope) -> Iterator[Finding]:
    if not found.key:
        yield Finding(
            "no_primary_key",
            Sentence(
                "Table %(table)s has no primary key. The passive gateway may read the whole table for "
                "each row that is updated or deleted.",
                table=name_of(table),
            ),
            Sentence("Add a primary key if the table can grow large."),
            found.name,
            blocking=False,
        )
    if found.key == tuple(column.name for column in table.primary_key):
        return
    if frozenset(found.key) not in _unique_sets(table, plain=True):
        raise _refuse(
            table,
            "key",
            f"no unique constraint has exactly the columns ({', '.join(found.key)}).",
            "Add UniqueConstraint(...) with exactly these columns, not deferrable.",
        )
    for name in found.key:
        if _columns(table)[name].nullable:
            raise _refuse(table, "key", f"the column {name!r} is nullable.", "Make it NOT NULL.")


def _check_local_columns(table: Table, found: TableScope) -> None:
    for column in table.columns:
        if not found.columns or column.name in found.columns or column.computed is not None:
            continue
        if draws_from_sequence(column) and column.default is None:
            continue  # each database numbers the rows itself
        fills_itself = column.server_default is not None
        if not column.nullable and not fills_itself:
            raise _refuse(
                table,
                column.name,
                "this local column is NOT NULL and has no default in the database, so rows from the other "
                "gateway could not be stored.",
                "Make it nullable, or give it a server_default.",
            )
        if fills_itself and any(column.name in names for names in _unique_sets(table)):
            raise _refuse(
                table,
                column.name,
                "this local column has a default and is part of a unique constraint, so a second row from "
                "the other gateway could not be stored.",
                "Make it nullable without default.",
            )


def _check_mirrored(table: Table, found: TableScope) -> None:
    uniques = set(_unique_sets(table))
    for pair in found.mirrored:
        first, other = (_columns(table)[name] for name in pair)
        both = f"{first.name}, {other.name}"
        if type_text(first) != type_text(other):
            raise _refuse(
                table,
                "mirrored",
                f"{both} have the types {type_text(first)} and {type_text(other)}.",
                "Give both the same type.",
            )
        if first.nullable != other.nullable:
            raise _refuse(table, "mirrored", f"only one of {both} is nullable.", "Make both nullable, or neither.")
        if first.computed is not None or other.computed is not None:
            raise _refuse(table, "mirrored", f"at least one of {both} is computed.", "Use stored columns.")
        if not _is_short(first.type):
            raise _refuse(
                table,
                "mirrored",
                f"{both} may hold long values, which are not replicated with every update.",
                f"Use a type of bounded length, for example String({_SHORT_TEXT}).",
            )
    for names in uniques:
        if frozenset(map(found.swapped, names)) not in uniques:
            raise _refuse(
                table,
                "mirrored",
                f"({', '.join(sorted(names))}) is unique, but not with the columns swapped.",
                "Make both unique, or neither.",
            )


def _is_short(kind: types.TypeEngine[Any]) -> bool:
    if isinstance(kind, types.TypeDecorator):
        kind = kind.impl_instance
    if isinstance(kind, types.String) and not isinstance(kind, types.Enum):
        return kind.length is not None and kind.length <= _SHORT_TEXT
    return isinstance(kind, _SHORT)


def _unique_warnings(table: Table, found: TableScope) -> Iterator[Finding]:
    """Find unique keys on which a shared row could collide with the peer's local row and stop replication."""
    filtered = set(condition_columns(found.rows)) if found.rows else set()
    for names in sorted(_unique_sets(table), key=sorted):
        if filtered <= names or not names.isdisjoint(found.local):
            continue
        if any(draws_from_sequence(_columns(table)[name]) for name in names):
            raise _refuse(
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
                table=name_of(table),
                names=", ".join(sorted(names)),
            ),
            Sentence("Add %(filtered)s to that constraint.", filtered=", ".join(sorted(filtered - names))),
            found.name,
            blocking=False,
        )


def _reference_warnings(table: Table, found: TableScope, scope: Scope) -> Iterator[Finding]:
    for constraint in sorted(table.foreign_key_constraints, key=lambda item: sorted(item.column_keys)):
        try:
            other = scope.find(schema_of(constraint.referred_table), constraint.referred_table.name)
        except NoReferenceError:
            continue  # the target has no model; SQLAlchemy reports that
        columns = [column.name for column in constraint.columns]
        if other is None or (found.columns and not set(columns) <= set(found.columns)):
            continue
        field, names = f"{found.name}.{columns[0]}", ", ".join(columns)
        if found.kind == "local":
            if other.kind != "local":
                yield Finding(
                    "reference_from_local",
                    Sentence(
                        "Table %(table)s, %(names)s: local rows refer to the shared table %(name)s. If "
                        "the other gateway deletes such a row, the reference is left dangling.",
                        table=name_of(table),
                        names=names,
                        name=other.name,
                    ),
                    Sentence("Handle dangling references when you read the table."),
                    field,
                    blocking=False,
                )
        elif other.kind == "local":
            raise _refuse(
                table,
                names,
                f"shared rows refer to the local table {other.name}. On the other gateway the references "
                "would be dangling or wrong.",
                f"Declare {other.name} shared, or this table or column local.",
            )
        elif any(
            element.column.name in other.local and draws_from_sequence(element.column)
            for element in constraint.elements
        ):
            raise _refuse(
                table,
                names,
                f"shared rows refer to a locally generated number of {other.name}.",
                "Refer to its shared key.",
            )
        elif other.rows and not _same_rows(constraint, found, other):
            yield Finding(
                "reference_to_rows",
                Sentence(
                    "Table %(table)s, %(names)s: only some rows of the referenced table %(name)s are "
                    "shared (%(rows)s). A reference to a local row is left dangling on the other "
                    "gateway.",
                    table=name_of(table),
                    names=names,
                    name=other.name,
                    rows=other.rows,
                ),
                Sentence("Refer to shared rows only, or share the same rows of this table."),
                field,
                blocking=False,
            )
        elif other.kind == "bulk" and found.kind == "shared":
            yield Finding(
                "reference_to_bulk",
                Sentence(
                    "Table %(table)s, %(names)s: the referenced table %(name)s is a bulk table and may "
                    "lag behind. The referenced row may be missing after a failover.",
                    table=name_of(table),
                    names=names,
                    name=other.name,
                ),
                Sentence("Declare both tables shared, or both bulk."),
                field,
                blocking=False,
            )


def _same_rows(constraint: ForeignKeyConstraint, found: TableScope, other: TableScope) -> bool:
    """Return whether the referencing and the referenced table have the same row filter."""
    renamed = {element.column.name: element.parent.name for element in constraint.elements}
    filtered = condition_columns(other.rows)
    return found.rows == other.rows and all(renamed.get(name) == name for name in filtered)
