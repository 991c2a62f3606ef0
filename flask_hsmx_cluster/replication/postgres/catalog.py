"""Reads the host's tables from PostgreSQL's catalog: columns, types, keys, partitions, constraints.

Publications, initial copy, resync, verification, quarantine and checks all use these descriptions. :mod:`.row_sql`
builds SQL from them.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import ClassVar, Final
from weakref import WeakKeyDictionary

from psycopg import sql

from ...core.i18n.sentence import Sentence
from ...errors import ClusterError
from ..scope.expressions import normalize_expressions
from ..scope.scope import Scope, TableScope, parse_condition_columns
from .catalog_version import read_catalog_version
from .connections import Connection

#: A session remembers the definitions if it is asked for more tables than this. Fewer are quickly read again.
REMEMBERED_ABOVE: Final = 100
#: The system catalogs that a description depends on.
_CATALOGS: Final = (
    *("pg_class", "pg_attribute", "pg_index", "pg_constraint", "pg_inherits", "pg_namespace"),
    *("pg_type", "pg_enum", "pg_proc", "pg_operator", "pg_opclass", "pg_cast", "pg_collation"),
)

_COLUMNS: Final = b"""
SELECT attrelid, atttypid, attname::text, format_type(atttypid, atttypmod), attnotnull,
       atthasdef OR attidentity <> '', attgenerated <> '', attidentity = 'a'
FROM pg_attribute WHERE attrelid = ANY(%s::oid[]) AND attnum > 0 AND NOT attisdropped ORDER BY attrelid, attnum
"""
#: Selects each type with the types inside it: a domain's base type, an array's elements and a composite's fields.
_TYPES: Final = b"""
WITH RECURSIVE part (whole, oid, itself) AS (
    SELECT oid, oid, true FROM unnest(%s::oid[]) AS oid
    UNION
    SELECT whole, within.oid, itself AND t.typtype = 'd' FROM part JOIN pg_type t USING (oid), LATERAL (
        SELECT t.typbasetype WHERE t.typtype = 'd'
        UNION ALL SELECT t.typelem WHERE t.typsubscript = 'array_subscript_handler'::regproc
        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0 AND NOT attisdropped
    ) AS within (oid))
SELECT whole,
    min(format_type(t.oid, -1)) FILTER (WHERE itself AND t.typtype <> 'd'),
    bool_or(itself AND t.typtype = 'd'),
    coalesce(min((SELECT n.nspname::text FROM pg_operator o JOIN pg_namespace n ON n.oid = o.oprnamespace
                  WHERE itself AND t.typtype = 'b' AND (o.oprname, o.oprleft, o.oprright) = ('=', t.oid, t.oid)
                      AND o.oprnamespace = t.typnamespace)), 'pg_catalog'),
    bool_and(t.typnamespace = 'pg_catalog'::regnamespace AND t.typsend <> 0 AND t.typname !~ '^reg'),
    bool_or(t.oid = 'oid'::regtype),
    array_remove(array_agg(DISTINCT e.enumlabel::text), NULL),
    coalesce(array_agg(DISTINCT format_type(t.oid, -1)) FILTER (
        WHERE t.typtype = 'b' AND t.typsubscript <> 'array_subscript_handler'::regproc AND NOT EXISTS (
            SELECT FROM pg_opclass c JOIN pg_am m ON m.oid = c.opcmethod
            WHERE c.opcdefault AND m.amname IN ('btree', 'hash') AND (c.opcintype = t.oid OR c.opcintype IN (
                SELECT casttarget FROM pg_cast WHERE castsource = t.oid AND castmethod = 'b' AND castcontext = 'i')))
    ), '{}')
FROM part JOIN pg_type t USING (oid) LEFT JOIN pg_enum e ON e.enumtypid = t.oid GROUP BY whole
"""
#: Schema and name of a table.
Name = tuple[str, str]
#: Selects each requested table, followed by its partitions. ``OFFSET 0`` makes each a lookup in an index.
#: ``pg_partition_tree()`` would lock the partitions before their table, and so deadlock with the app's DROP of one.
_RELATIONS: Final = b"""
WITH RECURSIVE part (place, oid, level) AS (
    SELECT w.place, root.oid, 0
    FROM unnest(%s::text[], %s::text[]) WITH ORDINALITY AS w (schema_name, table_name, place)
    CROSS JOIN LATERAL (SELECT r.oid FROM pg_class r JOIN pg_namespace s ON s.oid = r.relnamespace
                        WHERE s.nspname = w.schema_name AND r.relname = w.table_name) AS root
    UNION ALL
    SELECT place, inhrelid, level + 1 FROM part JOIN pg_partitioned_table ON partrelid = part.oid
    JOIN pg_inherits ON inhparent = part.oid AND NOT inhdetachpending)
SELECT place, n.nspname::text, c.relname::text, c.oid, c.relkind = 'p',
       c.relkind IN ('r', 'p') AND c.relpersistence = 'p', c.relreplident::text
FROM part CROSS JOIN LATERAL (SELECT * FROM pg_class WHERE oid = part.oid OFFSET 0) AS c
JOIN pg_namespace n ON n.oid = c.relnamespace ORDER BY place, level, c.oid
"""
# Selects the unique and exclusion indexes. Key indexes count even while they are invalid.
_INDEXES: Final = b"""
SELECT i.indrelid,
       ARRAY(SELECT a.attname::text FROM unnest(i.indkey::int2[]) WITH ORDINALITY AS k (attnum, n)
             JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.attnum
             WHERE k.n <= i.indnkeyatts ORDER BY k.n),
       c.relname::text, i.indexprs IS NULL AND i.indpred IS NULL, i.indisunique, i.indimmediate, i.indisprimary,
       i.indisreplident,
       CASE WHEN i.indisprimary THEN '' ELSE split_part(pg_get_indexdef(i.indexrelid), ' USING ', -1) END
FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
WHERE i.indrelid = ANY(%s::oid[]) AND (i.indisunique OR i.indisexclusion)
    AND (i.indisvalid OR i.indisprimary OR i.indisreplident)
"""
# PostgreSQL records no dependency on built-in functions such as now(), so the query searches the CHECK expression.
IS_STEADY_CHECK: Final = r"""convalidated AND conbin::text !~ 'SQLVALUEFUNCTION' AND NOT EXISTS (
    SELECT FROM regexp_matches(conbin::text, 'funcid (\d+)', 'g') AS called JOIN pg_proc p ON p.oid = called[1]::oid
    WHERE p.provolatile <> 'i' OR p.pronamespace <> 'pg_catalog'::regnamespace)"""
_CHECKS: Final = f"""SELECT conrelid, pg_get_constraintdef(oid), {IS_STEADY_CHECK}
FROM pg_constraint WHERE conrelid = ANY(%s::oid[]) AND contype = 'c'""".encode()
_PUBLISHED: Final = b"""
SELECT schemaname::text, tablename::text, attnames::text[], coalesce(rowfilter, '') FROM pg_publication_tables
WHERE pubname = ANY(%s) ORDER BY 1, 2
"""


@dataclass(frozen=True)
class Type:
    """A column's type.

    :param base: the type's SQL name without a length. For a domain, this is the name of the base type.
    :param operators: the schema that holds the type's comparison operators.
    :param portable: whether the type is built in, and its binary form means the same on every server.
    :param holds_oids: whether the values may refer to large objects.
    :param labels: the labels of the enums that the type contains.
    :param without_equality: the contained types that PostgreSQL cannot compare, such as ``json``.
    """

    base: str
    domain: bool
    operators: str
    portable: bool
    holds_oids: bool
    labels: tuple[str, ...]
    without_equality: tuple[str, ...]

    def operator(self, sign: str) -> sql.Composed:
        """Return a schema-qualified operator, since the cluster's search path excludes the host's schemas."""
        return sql.SQL("OPERATOR({}.{})").format(sql.Identifier(self.operators), sql.SQL(sign))

    def cast(self, value: sql.Composable) -> sql.Composed:
        """Return SQL that casts a value to the base type."""
        return sql.SQL("({})::{}").format(value, sql.SQL(self.base))

    def operand(self, value: sql.Composable) -> sql.Composable:
        """Return SQL for a value in a form that comparison operators accept.

        A domain over an enum needs a cast for that.
        """
        return self.cast(value) if self.domain else value


@dataclass(frozen=True)
class Column:
    """One column of a table, as the catalog describes it.

    :param declared: the column's type as PostgreSQL writes it, with its length.
    :param required: whether the column is ``NOT NULL``.
    :param filled: whether the column has a default.
    :param generated: whether each gateway computes the value itself.
    :param fixed: whether the column is ``GENERATED ALWAYS AS IDENTITY``, so that no UPDATE can set it.
    """

    type: Type
    name: str
    declared: str
    required: bool
    filled: bool
    generated: bool
    fixed: bool


class SchemaMismatch(ClusterError):
    """The two databases do not have the same shared tables and columns."""

    code: ClassVar[str] = "schema_mismatch"


@dataclass(frozen=True)
class TableSpec:
    """Names a table to look up in the catalog, and says which of its rows and columns are shared.

    :param columns: the replicated columns; None for all.
    :param rows: the SQL row filter; "" for all rows.
    :param declared: the host's declaration, if known.
    """

    schema: str
    table: str
    columns: tuple[str, ...] | None = None
    rows: str = ""
    declared: TableScope | None = None


@dataclass(frozen=True)
class Index:
    """A unique index, or the index of an exclusion constraint.

    :param plain: whether the index has neither an expression nor a condition.
    :param immediate: whether the index is not deferrable.
    :param chosen: whether the index is the table's ``REPLICA IDENTITY USING INDEX``.
    :param definition: the SQL after ``USING``. A primary key has none, because printing it means opening its table.
    """

    columns: tuple[str, ...]
    name: str
    plain: bool
    unique: bool
    immediate: bool
    primary: bool
    chosen: bool
    definition: str


@dataclass(frozen=True)
class Relation:
    """A table, or one of its partitions.

    :param logged: whether changes to the table are written to the write-ahead log.
    :param identity: the replica identity: ``d`` (primary key), ``i`` (an index), ``f`` (whole row) or ``n`` (none).
    :param checks: maps each CHECK, in its normal form, to whether a stored row is certain to pass it again.
    """

    schema: str
    name: str
    oid: int
    partitioned: bool
    logged: bool
    identity: str
    indexes: tuple[Index, ...]
    checks: Mapping[str, bool]

    def __str__(self) -> str:
        return self.name if self.schema == "public" else f"{self.schema}.{self.name}"

    @property
    def identifier(self) -> sql.Identifier:
        return sql.Identifier(self.schema, self.name)

    @property
    def only(self) -> sql.Composed:
        """SQL for the table's own rows: including its partitions, excluding tables that inherit from it."""
        return sql.SQL("{}" if self.partitioned else "ONLY {}").format(self.identifier)


@dataclass(frozen=True)
class SharedTable(Relation):
    """A fully or partly shared table. The field ``every`` maps names to all columns, including the local ones."""

    partitions: tuple[Relation, ...]
    every: Mapping[str, Column]
    wanted: TableSpec

    @property
    def relations(self) -> tuple[Relation, ...]:
        return (self, *self.partitions)

    @property
    def rows(self) -> str:
        """The SQL condition that selects the shared rows. It is empty if all rows are shared."""
        return self.wanted.rows

    @cached_property
    def columns(self) -> tuple[str, ...]:
        """The columns that are replicated."""
        chosen = self.every if self.wanted.columns is None else self.wanted.columns
        return tuple(name for name in chosen if name in self.every and not self.every[name].generated)

    @cached_property
    def local(self) -> tuple[str, ...]:
        """The columns that each gateway stores for itself."""
        return tuple(name for name, column in self.every.items() if not column.generated and name not in self.columns)

    @cached_property
    def filter_columns(self) -> tuple[str, ...]:
        """The columns that decide whether a row is shared."""
        return parse_condition_columns(self.wanted.declared.rows) if self.wanted.declared else ()

    @cached_property
    def key_index(self) -> Index | None:
        """The index that identifies a row on both gateways, or None if rows are identified by all their values."""
        declared = set(self.wanted.declared.key if self.wanted.declared else ())
        return min(
            filter(self._can_index_identify_rows, self.indexes),
            default=None,
            key=lambda index: (
                not index.immediate,
                not index.chosen,
                not index.primary,
                set(index.columns) != declared,
                len(index.columns),
                index.columns,
            ),
        )

    @property
    def key(self) -> tuple[str, ...]:
        """The columns of :attr:`key_index`."""
        return self.key_index.columns if self.key_index else ()

    @property
    def needs_full_identity(self) -> bool:
        """Whether the table needs ``REPLICA IDENTITY FULL``. PostgreSQL rejects a deferrable key as the identity."""
        return self.key_index is None or not self.key_index.immediate

    @cached_property
    def pinned(self) -> tuple[str, ...]:
        """The replicated columns that a resync cannot update in place, since unique values may move between rows."""
        indexes = [index for relation in self.relations for index in relation.indexes]
        unique = {name for index in indexes for name in index.columns}
        if not all(index.plain for index in indexes) or any(self.every[name].generated for name in unique):
            return self.columns
        return tuple(name for name in self.columns if name in unique or self.every[name].fixed)

    def swapped(self, column: str) -> str:
        """Return the peer's column that corresponds to a column of this gateway.

        The two differ only for mirrored columns.
        """
        return self.wanted.declared.swapped(column) if self.wanted.declared else column

    def _can_index_identify_rows(self, index: Index) -> bool:
        fits = set(self.filter_columns) <= set(index.columns) <= set(self.columns)
        return (
            fits
            and index.plain
            and index.unique
            and all(self.every[name].required and self.swapped(name) == name for name in index.columns)
        )


@dataclass(frozen=True)
class _Definitions:
    """What a session has read under one version of the catalog: each table, then its partitions, and its columns."""

    version: object = None
    tables: dict[Name, tuple[list[Relation], dict[str, Column]]] = field(default_factory=dict)


_remembered: WeakKeyDictionary[Connection, _Definitions] = WeakKeyDictionary()


def describe_tables(connection: Connection, wanted: Sequence[TableSpec]) -> dict[Name, SharedTable]:
    """Read table descriptions from the catalog, by name. Missing tables are omitted."""
    specs = {(table.schema, table.table): table for table in wanted}
    known = _recall_definitions(connection) if len(specs) > REMEMBERED_ABOVE else _Definitions()
    if unknown := [name for name in specs if name not in known.tables]:
        known.tables.update(_read_definitions(connection, unknown))
    described = {}
    for name, spec in specs.items():
        if name in known.tables:
            (root, *partitions), columns = known.tables[name]
            described[name] = SharedTable(**vars(root), partitions=tuple(partitions), every=columns, wanted=spec)
    return described


def _recall_definitions(connection: Connection) -> _Definitions:
    version = read_catalog_version(connection, *_CATALOGS)
    if connection not in _remembered or _remembered[connection].version != version:
        _remembered[connection] = _Definitions(version)
    return _remembered[connection]


def _read_definitions(
    connection: Connection, names: Sequence[Name]
) -> dict[Name, tuple[list[Relation], dict[str, Column]]]:
    indexes: dict[int, list[Index]] = defaultdict(list)
    checks: dict[int, dict[str, bool]] = defaultdict(dict)
    trees: dict[Name, list[Relation]] = defaultdict(list)
    with connection.transaction():
        _force_schema_qualified_names(connection)
        relations = connection.execute(_RELATIONS, [list(part) for part in zip(*names, strict=True)]).fetchall()
        oids = [row[3] for row in relations]
        for oid, key, *properties in connection.execute(_INDEXES, (oids,)):
            indexes[oid].append(Index(tuple(key), *properties))
        for oid, definition, steady in connection.execute(_CHECKS, (oids,)):
            if definition:  # otherwise its partition has just been dropped
                checks[oid][normalize_expressions(definition).removesuffix(" NOT VALID")] = steady
        for place, schema, name, oid, partitioned, logged, identity in relations:
            relation = Relation(schema, name, oid, partitioned, logged, identity, tuple(indexes[oid]), checks[oid])
            trees[names[place - 1]].append(relation)
        columns = _read_columns(connection, [tree[0].oid for tree in trees.values()])
    return {name: (tree, columns[tree[0].oid]) for name, tree in trees.items()}


def read_published_tables(
    connection: Connection, publications: Iterable[str], scope: Scope | None = None
) -> list[TableSpec]:
    """Return what a database publishes, the cluster's own tables included."""
    with connection.transaction():
        _force_schema_qualified_names(connection)
        rows = connection.execute(_PUBLISHED, (list(publications),)).fetchall()
    return [
        TableSpec(schema, name, tuple(columns or ()), where, scope.find(schema, name) if scope else None)
        for schema, name, columns, where in rows
    ]


def read_shared_tables(
    publisher: Connection, publications: Iterable[str], scope: Scope | None = None
) -> dict[Name, SharedTable]:
    """Return the tables of these publications.

    :param scope: the declaration of shared tables, which says which columns are mirrored.
    """
    return describe_tables(publisher, read_published_tables(publisher, publications, scope))


def describe_local_copies_of_peer_tables(own: Connection, tables: Sequence[SharedTable]) -> dict[Name, SharedTable]:
    """Describe the local counterparts of the peer's tables.

    :raises SchemaMismatch: a table, or one of its shared columns, is missing here.
    """
    local_tables = describe_tables(own, [replace(table.wanted, columns=table.columns) for table in tables])
    remedy = Sentence("Install the same firmware on both gateways. Migrate the passive gateway first.")
    for remote in tables:
        local_table = local_tables.get((remote.schema, remote.name))
        if local_table is None:
            raise SchemaMismatch(Sentence("The table %(remote)s is missing on this gateway.", remote=remote), remedy)
        if missing := [column for column in remote.columns if column not in local_table.columns]:
            raise SchemaMismatch(
                Sentence(
                    "The table %(remote)s has no column %(missing)s on this gateway.",
                    remote=remote,
                    missing=", ".join(missing),
                ),
                remedy,
            )
    return local_tables


def _read_columns(connection: Connection, tables: Sequence[int]) -> dict[int, dict[str, Column]]:
    """Return the columns of the given tables, keyed by table oid and column name.

    The search path must be ``pg_catalog``.
    """
    rows = connection.execute(_COLUMNS, (list(tables),)).fetchall()
    types = {
        oid: Type(base, domain, operators, portable, oids, tuple(labels), tuple(incomparable))
        for oid, base, domain, operators, portable, oids, labels, incomparable in connection.execute(
            _TYPES, (list({row[1] for row in rows}),)
        )
    }
    columns_by_table: dict[int, dict[str, Column]] = defaultdict(dict)
    for table, type_oid, name, *properties in rows:
        columns_by_table[table][name] = Column(types[type_oid], name, *properties)
    return columns_by_table


def _force_schema_qualified_names(connection: Connection) -> None:
    """Make PostgreSQL schema-qualify types and functions in this transaction."""
    connection.execute("SET LOCAL search_path = pg_catalog, pg_temp")
