"""Drops and re-adds foreign keys around a restore (:mod:`.restore`), and handles rows whose parent is missing.

*Bulk* tables, which may lag, reach the passive gateway through a subscription of their own. So a backup from there may
have a row without its parent. And a local (unreplicated) row may refer to a row that is newer than the backup. Orphans
in bulk tables are skipped. All others are kept and reported.
"""

import json
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from psycopg import errors, sql

from ..replication.postgres.catalog import SharedTable
from ..replication.postgres.connections import Connection
from ..replication.postgres.row_sql import join_identifiers
from .owners import Owners
from .report import DanglingRows
from .staging import get_staging_table

#: How many of a foreign key's missing values are named.
NAMED_KEYS: Final = 20
_FOREIGN_KEYS: Final = b"""
SELECT quote_ident(conname), pg_get_constraintdef(k.oid), quote_nullable(obj_description(k.oid, 'pg_constraint')),
    convalidated, pairs.matches,
    CASE WHEN NOT has_any_column_privilege(c.relowner, p.oid, 'REFERENCES') THEN c.relowner::regrole::text END,
    json_build_array(c.oid::int8, c.oid::regclass, c.relkind = 'p', pg_get_partition_constraintdef(c.oid), referring),
    json_build_array(p.oid::int8, p.oid::regclass, p.relkind = 'p', pg_get_partition_constraintdef(p.oid), referred)
FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid JOIN pg_class p ON p.oid = confrelid, LATERAL (
    SELECT array_agg(ca.attname ORDER BY place) AS referring, array_agg(pa.attname ORDER BY place) AS referred,
        string_agg(format('parent.%%I OPERATOR(%%s.%%s) child.%%I %%s', pa.attname, oprnamespace::regnamespace, oprname,
            ca.attname, 'COLLATE ' || nullif(pa.attcollation, ca.attcollation)::regcollation), ' AND ') AS matches
    FROM unnest(conkey, confkey, conpfeqop) WITH ORDINALITY AS pair (child, parent, equals, place)
    JOIN pg_attribute ca ON (ca.attrelid, ca.attnum) = (c.oid, child)
    JOIN pg_attribute pa ON (pa.attrelid, pa.attnum) = (p.oid, parent) JOIN pg_operator o ON o.oid = equals) AS pairs
WHERE contype = 'f' AND conparentid = 0 AND ARRAY[conrelid, confrelid] && %s::oid[] ORDER BY k.oid
"""
_LEAVES: Final = b"SELECT relid::oid, relid::text FROM pg_partition_tree(%s::oid) WHERE isleaf"
_DANGLING: Final = """
WITH missing AS (SELECT ROW({columns})::text AS key, count(*) FROM {child} AS child WHERE {is_orphan} GROUP BY 1)
SELECT pg_catalog.json_build_array(sum(count), ARRAY(SELECT key FROM missing ORDER BY 1 LIMIT {limit}))::text
FROM missing
"""


@dataclass(frozen=True)
class End:
    """The referring or the referred table of a foreign key.

    :param bounds: the SQL condition for a partition's rows.
    """

    oid: int
    name: str
    partitioned: bool
    bounds: str | None
    columns: list[str]

    @property
    def only(self) -> str:
        return self.name if self.partitioned else f"ONLY {self.name}"


@dataclass(frozen=True)
class ForeignKey:
    """A foreign key, in pieces of SQL. PostgreSQL lets only a superuser disable one, so a restore drops and adds it.

    :param matches: the condition that the row ``child`` refers to the row ``parent``.
    :param unentitled: the child's owner, if that role lacks the right to refer to the parent.
    """

    name: str
    definition: str
    comment: str
    valid: bool
    matches: str
    unentitled: str | None
    child: End
    parent: End

    def drop(self, owners: Owners) -> None:
        owners.alter(self.child.oid, f"ALTER TABLE {self.child.name} DROP CONSTRAINT {self.name}")

    def add(self, owners: Owners) -> DanglingRows | None:
        """Add the key again. If rows violate it, it is ``NOT VALID``, and they are returned."""
        child = self.child
        places = [(child.oid, child.name)]
        if not self.valid:
            self._add_to(owners, places, self.definition)
            return self._find_dangling_rows(owners, f"VALIDATE CONSTRAINT {self.name}")
        with suppress(errors.ForeignKeyViolation), owners.connection.transaction():
            self._add_to(owners, places, self.definition)
            return None
        repair = f"VALIDATE CONSTRAINT {self.name}"
        if child.partitioned:  # before PostgreSQL 18, only its partitions can have a NOT VALID key
            places = owners.connection.execute(_LEAVES, (child.oid,)).fetchall()
            repair = f"ADD CONSTRAINT {self.name} {self.definition}"
        self._add_to(owners, places, f"{self.definition} NOT VALID")
        return self._find_dangling_rows(owners, repair)

    def build_orphan_condition(self, parents: str) -> str:
        """Return the SQL condition that the row ``child`` refers to none of these rows."""
        columns = join_identifiers(self.child.columns).as_string()
        return f"ROW({columns}) IS NOT NULL AND NOT EXISTS (SELECT FROM {parents} AS parent WHERE {self.matches})"

    def _add_to(self, owners: Owners, places: Sequence[tuple[int, str]], definition: str) -> None:
        if self.unentitled:
            owners.alter(self.parent.oid, f"GRANT REFERENCES ON {self.parent.name} TO {self.unentitled}")
        for oid, table in places:
            owners.alter(oid, f"ALTER TABLE {table} ADD CONSTRAINT {self.name} {definition}")
            owners.alter(oid, f"COMMENT ON CONSTRAINT {self.name} ON {table} IS {self.comment}")
        if self.unentitled:
            owners.alter(self.parent.oid, f"REVOKE REFERENCES ON {self.parent.name} FROM {self.unentitled}")

    def _find_dangling_rows(self, owners: Owners, repair: str) -> DanglingRows | None:
        child, parent = self.child, self.parent
        query = _DANGLING.format(
            columns=join_identifiers(child.columns).as_string(),
            child=child.only,
            is_orphan=self.build_orphan_condition(parent.only),
            limit=NAMED_KEYS,
        )
        count, values = json.loads(owners.read([child.oid, parent.oid], query))
        keys = [f"({', '.join(child.columns)})={value}" for value in values]
        return (
            DanglingRows(child.name, parent.name, count, keys, f"ALTER TABLE {child.name} {repair}") if count else None
        )


def read_foreign_keys(connection: Connection, tables: Sequence[SharedTable]) -> list[ForeignKey]:
    """Return the foreign keys from and to these tables."""
    oids = [relation.oid for table in tables for relation in table.relations]
    rows = connection.execute(_FOREIGN_KEYS, (oids,))
    return [
        ForeignKey(name, definition, comment, valid, matches, unentitled, End(*child), End(*parent))
        for name, definition, comment, valid, matches, unentitled, child, parent in rows
    ]


def skip_orphaned_bulk_rows(owners: Owners, tables: Sequence[SharedTable]) -> dict[str, int]:
    """Delete the staged bulk rows whose shared parent is missing. Return their number for each table."""
    roots = {relation.oid: table for table in tables for relation in table.relations}

    def get_sharing(end: End) -> str:
        table = roots.get(end.oid)
        if table is None or (declared := table.wanted.declared) is None:
            return "local"
        return declared.kind if set(end.columns) <= set(table.columns) - set(declared.local) else "local"

    # A key that is NOT VALID admits old rows without a parent.
    due = keys = [
        key
        for key in read_foreign_keys(owners.connection, tables)
        if key.valid and get_sharing(key.child) == "bulk" and get_sharing(key.parent) != "local"
    ]
    skipped: Counter[str] = Counter()
    while due:
        deleted: Counter[str] = Counter()
        for key in due:
            child = roots[key.child.oid]
            deleted[str(child)] += _delete_staged_orphans(owners, key, child, roots[key.parent.oid])
        skipped += deleted
        due = [key for key in keys if deleted[str(roots[key.parent.oid])]]
    return dict(skipped)


def _delete_staged_orphans(owners: Owners, key: ForeignKey, child: SharedTable, parent: SharedTable) -> int:
    columns = join_identifiers(key.parent.columns).as_string()
    parents = f"SELECT {columns} FROM {get_staging_table(parent).as_string()} WHERE {key.parent.bounds or 'true'}"
    if parent.rows:  # this gateway's local rows stay
        local = f"SELECT {columns} FROM {key.parent.only} WHERE ({parent.rows}) IS NOT TRUE"
        parents += f" AND ({parent.rows}) UNION ALL {local}"
    deletion = sql.SQL("DELETE FROM {} AS child WHERE {} AND {}").format(
        get_staging_table(child),
        sql.SQL(key.child.bounds or "true"),
        sql.SQL(key.build_orphan_condition(f"({parents})")),
    )
    return owners.write(parent.oid, deletion)
