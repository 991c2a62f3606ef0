"""Creates, detaches and drops the passive gateway's partitions.

Each change is a transaction in the replica role, so that no trigger fires. Whatever may run the host's code, or has
text from the peer's catalog, runs as the table's owner.
"""

import logging
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any, Final

import psycopg
from psycopg import sql

from ..postgres import owner_rights
from ..postgres.catalog import Name
from ..postgres.connections import Connection, fetch_first_value
from ..scope.expressions import normalize_expressions, unquote_keywords
from ..storage import partition_register
from ..storage.partition_register import Partition
from .plan import Missing

log = logging.getLogger(__name__)
#: Archives one of this gateway's partitions.
Keeper = Callable[[Connection, Name], None]
_Runner = Callable[[str], object]
_OWNER: Final = "SELECT relowner FROM pg_class WHERE oid = %s::regclass"
_CHILDREN: Final = "SELECT ARRAY(SELECT inhrelid::regclass::text FROM pg_inherits WHERE inhparent = %s::regclass)"
_LINEAGE: Final = "SELECT ARRAY(SELECT relid::oid FROM pg_partition_ancestors(%s::regclass))"
_CONDITION: Final = "SELECT coalesce(pg_get_partition_constraintdef(%s::regclass), 'true')"
_HASHED_OID: Final = re.compile(r"(?<=satisfies_hash_partition\(')[0-9]+")
_HAS_PAGES: Final = "SELECT sum(pg_relation_size(relid)) > 0 FROM pg_partition_tree(%s::regclass)"
_TABLESPACE: Final = """SELECT ' TABLESPACE ' || quote_ident(spcname)
FROM pg_class c JOIN pg_tablespace t ON t.oid = reltablespace WHERE c.oid = %s::regclass"""
_DEFAULT: Final = """SELECT partdefid::regclass::text FROM pg_partitioned_table
WHERE partrelid = %s::regclass AND partdefid <> 0"""
_COLUMNS: Final = """SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped AND attgenerated = ''"""
#: Skips the rows that a table has already. Beside a deferrable constraint, that clause must name another one.
_ON_CONFLICT: Final = """SELECT CASE
    WHEN NOT EXISTS (SELECT FROM pg_index WHERE indrelid IN (SELECT hsmx_cluster.tree(target)) AND NOT indimmediate)
    THEN ' ON CONFLICT DO NOTHING'
    ELSE (SELECT ' ON CONFLICT ON CONSTRAINT ' || quote_ident(conname) || ' DO NOTHING' FROM pg_constraint
        WHERE conrelid = target AND contype IN ('p', 'u') AND NOT condeferrable ORDER BY contype LIMIT 1)
END FROM CAST(%s AS regclass) AS target"""
#: Selects whether there is a plain table of this name with a parent's columns, which was never a partition.
_IS_LOOSE: Final = f"""
SELECT count(DISTINCT names) = 1 FROM pg_class c, LATERAL (
    SELECT array_agg(attname ORDER BY attname) AS names FROM pg_attribute
    WHERE attrelid IN (c.oid, %s::regclass) AND attnum > 0 AND NOT attisdropped GROUP BY attrelid) AS each_table
WHERE c.oid = to_regclass(%s) AND relkind = 'r' AND NOT relispartition
    AND NOT EXISTS (SELECT FROM {partition_register.TABLE} WHERE relation = c.oid)"""
_IS_SHARED: Final = "SELECT %s::regclass::oid IN (SELECT member FROM hsmx_cluster.publication_row)"
_MAY_CREATE: Final = "SELECT has_schema_privilege(%s::oid, %s, 'CREATE')"
_MAY: Final = "SELECT has_table_privilege(%s::oid, %s::regclass, %s)"
_INHERITED: Final = "INCLUDING ALL EXCLUDING INDEXES EXCLUDING IDENTITY EXCLUDING STATISTICS EXCLUDING COMMENTS"
_GUARDS: Final = b"""
SELECT format('DROP TRIGGER %%I ON %%s', tgname, tgrelid::regclass) FROM pg_trigger
WHERE tgrelid IN (SELECT hsmx_cluster.tree(%s::regclass)) AND tgname ~ '^hsmx_cluster_guard' AND tgtype & 1 = 0
"""
_MARK_FOR_RESYNC: Final = b"""
INSERT INTO hsmx_cluster.dirty_key (batch, schema_name, table_name)
SELECT gen_random_uuid(), nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE c.oid = %s::regclass
"""
#: Selects a table's oid, which stands for its name in a schema that the session may not use.
_FIND: Final = """SELECT c.oid::text FROM parse_ident(%s) AS name
JOIN pg_namespace n ON nspname = name[1]::name JOIN pg_class c ON (relnamespace, relname) = (n.oid, name[2]::name)"""
_HAS_SCHEMA: Final = "SELECT EXISTS (SELECT FROM pg_namespace WHERE nspname = %s)"
_SCHEMA_OWNER: Final = "SELECT pg_get_userbyid(nspowner)::text FROM pg_namespace WHERE nspname = %s"
_SCHEMA_RIGHTS: Final = b"""SELECT privilege_type = 'CREATE', coalesce(rolname::text, 'public')
FROM pg_namespace, aclexplode(nspacl) LEFT JOIN pg_roles r ON r.oid = grantee WHERE nspname = %s"""
_OWNER_NAME: Final = "SELECT pg_get_userbyid(relowner)::text FROM pg_class WHERE oid = %s::regclass"
#: Selects what a partition doesn't inherit from its parent, as the statements that add it and remove it, and whether
#: it has an index.
_OWN_PARTS: Final = b"""
SELECT format('ALTER TABLE %%s ADD CONSTRAINT %%I %%s', conrelid::regclass, conname, pg_get_constraintdef(oid)),
    format('ALTER TABLE %%s DROP CONSTRAINT %%I', conrelid::regclass, conname), contype IN ('p', 'u', 'x')
FROM pg_constraint WHERE conrelid = %(name)s::regclass AND contype IN ('c', 'f', 'p', 'u', 'x')
    AND coninhcount = 0 AND conparentid = 0
UNION ALL
SELECT replace(pg_get_indexdef(indexrelid), ' ON ONLY ', ' ON '), 'DROP INDEX ' || indexrelid::regclass, true
FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE indrelid = %(name)s::regclass AND indisvalid
    AND NOT relispartition AND NOT EXISTS (SELECT FROM pg_constraint WHERE (conrelid, conindid) = (indrelid, c.oid))
UNION ALL
SELECT concat('GRANT ', what, ' TO ', whom, CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END),
    concat('REVOKE ', what, ' FROM ', whom), false
FROM pg_class c, LATERAL (
        SELECT coalesce(relacl, acldefault('r', relowner)), ''
        UNION ALL SELECT attacl, format(' (%%I)', attname) FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped
    ) AS lists (acl, columns), aclexplode(acl),
    concat(privilege_type, columns, ' ON ', c.oid::regclass) AS what,
    coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC') AS whom
WHERE c.oid = %(name)s::regclass AND whom !~ '^hsmx_cluster_' AND privilege_type <> 'MAINTAIN'
"""


class PartitionChanges:
    """Changes this gateway's partitions after the peer's.

    :param refills: whether a table is marked for a resync if it lacks rows that no stream will bring.
    """

    def __init__(self, own: Connection, peer: Connection, keep: Keeper, refills: bool) -> None:
        self._own = own
        self._peer = peer
        self._keep = keep
        self._refills = refills
        self._just_detached: set[str] = set()

    def create(self, missing: Missing) -> None:
        """Create a partition with its own partitions. Attaching, unlike ``PARTITION OF``, doesn't wait for readers."""
        entry = missing.peer
        tree = list(walk(missing))
        ancestors = fetch_first_value(self._own, _LINEAGE, missing.parent)
        with owner_rights.transaction(self._own, as_replica=True):
            for schema in {self._split(each.peer.name)[0] for each in tree}:
                self._provide_schema(schema)
            for each in tree:  # attaching needs one owner; `complete` gives it back
                if _is_reused(each) or self._has_loose_table(each, missing.parent):
                    self._set_owner(each.peer.name, fetch_first_value(self._own, _OWNER_NAME, missing.parent))
            with self._as_owner_of(missing.parent, [each.peer.name for each in tree]) as run:
                self._build(run, missing, missing.parent, ancestors)
                self._take_rows_from_default(run, missing, ancestors)
                run(f"ALTER TABLE {missing.parent} ATTACH PARTITION {entry.name} {entry.bound}")
            for each in tree:
                self._own.execute("SELECT hsmx_cluster.adopt(%s, %s)", (entry.root, each.peer.name))
                partition_register.store(self._own, each.peer, each.peer.name, "attached")
            is_streamed = all(each.peer.is_streamed and each.former is None for each in tree)
            is_returning = missing.former or entry.last_move
            if not is_streamed and (is_returning or self._ask_peer(_HAS_PAGES, entry.name)):
                self.refill(entry.root)
            for each in tree:
                self.complete(each.peer.name)

    def _provide_schema(self, name: str) -> None:
        """Create the schema of a partition like the peer's, unless it exists. A job may make one for each year."""
        if fetch_first_value(self._own, _HAS_SCHEMA, name):
            return
        if owner := fetch_first_value(self._peer, _SCHEMA_OWNER, name):
            schema = sql.Identifier(name)
            self._own.execute(sql.SQL("CREATE SCHEMA {} AUTHORIZATION {}").format(schema, sql.Identifier(owner)))
            for is_create, role in self._peer.execute(_SCHEMA_RIGHTS, (name,)).fetchall():
                grant = sql.SQL("GRANT CREATE ON SCHEMA {} TO {}" if is_create else "GRANT USAGE ON SCHEMA {} TO {}")
                with self._attempt(name):
                    self._own.execute(grant.format(schema, sql.Identifier(role)))

    def _build(self, run: _Runner, missing: Missing, model: str, ancestors: list[int]) -> None:
        name = missing.peer.name
        if _is_reused(missing):
            self._reuse(run, missing.peer, ancestors)
        elif self._has_loose_table(missing, model):
            is_refilled = missing.peer.last_move and fetch_first_value(self._own, _IS_SHARED, name)
            if not is_refilled and run(f"SELECT FROM {name} LIMIT 1"):
                self.keep(name)
                run(f"DELETE FROM {name}")
        else:
            key = self._ask_peer("SELECT ' PARTITION BY ' || pg_get_partkeydef(%s::regclass)", name)
            place = fetch_first_value(self._own, _TABLESPACE, model)
            run(f"CREATE TABLE {name} (LIKE {model} {_INHERITED}){key or ''}{place or ''}")
        for child in missing.children:
            oid = fetch_first_value(self._own, "SELECT %s::regclass::oid", name)
            self._build(run, child, model, [oid, *ancestors])
            run(f"ALTER TABLE {name} ATTACH PARTITION {child.peer.name} {child.peer.bound}")

    def _has_loose_table(self, missing: Missing, model: str) -> bool:
        """Return whether both gateways have made the table, and only the peer has attached its own."""
        return not missing.children and bool(fetch_first_value(self._own, _IS_LOOSE, model, missing.peer.name))

    def _reuse(self, run: _Runner, entry: Partition, ancestors: list[int]) -> None:
        """Prepare a detached table for its return. Its bounds and its own partitions may have changed meanwhile."""
        if entry.name not in self._just_detached:  # it may have been written here
            self._own.execute("INSERT INTO hsmx_cluster.unreplicated VALUES (%s) ON CONFLICT DO NOTHING", (entry.root,))
        self._detach_children(run, entry.name)
        outside = f"FROM {entry.name} WHERE NOT ({self._read_condition(entry, ancestors)})"
        if run(f"SELECT {outside} LIMIT 1"):
            self.keep(entry.name)
            run(f"DELETE {outside}")

    def _detach_children(self, run: _Runner, name: str) -> None:
        for child in fetch_first_value(self._own, _CHILDREN, name):
            run(f"ALTER TABLE {name} DETACH PARTITION {child}")

    def _read_condition(self, entry: Partition, ancestors: list[int]) -> str:
        """Return what the rows of the peer's partition satisfy, in this gateway's terms."""
        condition = self._ask_peer(_CONDITION, entry.name)
        return _translate_oids(condition, self._ask_peer(_LINEAGE, entry.parent), ancestors)

    def _take_rows_from_default(self, run: _Runner, missing: Missing, ancestors: list[int]) -> None:
        """Move the rows that have arrived before their partition. One that returns may have them already."""
        if default := fetch_first_value(self._own, _DEFAULT, missing.parent):
            condition = self._read_condition(missing.peer, ancestors)
            columns = fetch_first_value(self._own, _COLUMNS, missing.parent)
            on_conflict = fetch_first_value(self._own, _ON_CONFLICT, missing.peer.name) or ""
            self._own.execute(f"LOCK {default}".encode())
            role = fetch_first_value(self._own, _OWNER, missing.parent)
            lacking = [
                each for each in ("SELECT", "DELETE") if not fetch_first_value(self._own, _MAY, role, default, each)
            ]
            with self._lend(role, [f"{right} ON {default}" for right in lacking]):
                run(
                    f"WITH moved AS (DELETE FROM {default} WHERE {condition} RETURNING *) "
                    f"INSERT INTO {missing.peer.name} ({columns}) SELECT {columns} FROM moved{on_conflict}",
                )

    def complete(self, name: str) -> None:
        """Give a partition that was created here the owner, rights, indexes and constraints of the peer's.

        What fails is left out, because the rows matter more. The comparison of definitions then names it.
        """
        with owner_rights.transaction(self._own, as_replica=True):
            with self._attempt(name):
                self._set_owner(name, self._ask_peer(_OWNER_NAME, name))
            ours, theirs = _read_own_parts(self._own, name), _read_own_parts(self._peer, self._find_on_peer(name))
            statements = [(removal, False) for key, (_, removal, _) in ours.items() if key not in theirs]
            statements += [(addition, is_index) for key, (addition, _, is_index) in theirs.items() if key not in ours]
            for statement, creates_index in statements:
                with self._attempt(name), self._as_owner_of(name, [name] if creates_index else []) as run:
                    run(statement)

    def _set_owner(self, name: str, owner: str) -> None:
        if owner != fetch_first_value(self._own, _OWNER_NAME, name):
            self._own.execute(f"ALTER TABLE {name} OWNER TO {sql.Identifier(owner).as_string()}".encode())

    @contextmanager
    def _attempt(self, name: str) -> Iterator[None]:
        try:
            with self._own.transaction():
                yield
        except (psycopg.ProgrammingError, psycopg.IntegrityError, psycopg.DataError) as error:
            log.warning("The partition %s is not quite like the active gateway's: %s", name, error.diag.message_primary)

    def detach(self, mine: Partition, entry: Partition) -> None:
        """Detach a partition, unless it has left the table with its parent, as on the peer."""
        with self._own.transaction():
            is_shared = fetch_first_value(
                self._own, "SELECT pg_partition_root(%s) = %s::regclass", mine.name, mine.root
            )
            if is_shared or not entry.parent:
                condition = fetch_first_value(self._own, _CONDITION, mine.name)
                try:
                    self._detach_from_parent(mine)
                except psycopg.errors.ForeignKeyViolation:  # a resync may yet have to delete the rows that refer to it
                    if entry.state != "dropped":
                        raise
                    with self._as_owner_of(mine.name) as run:
                        run(f"DELETE FROM ONLY {mine.name}")
                    self._detach_from_parent(mine)
                if is_shared and self._has_peer_rows(mine, condition):
                    self.refill(mine.root)
            partition_register.store(self._own, entry, mine.name, "detached")
        self._just_detached.add(mine.name)

    def _detach_from_parent(self, mine: Partition) -> None:
        with self._as_owner_of(mine.parent) as run:
            run(f"ALTER TABLE {mine.parent} DETACH PARTITION {mine.name}")
            for (statement,) in self._own.execute(_GUARDS, (mine.name,)).fetchall():
                self._own.execute(statement)

    def _has_peer_rows(self, mine: Partition, condition: str) -> bool:
        """Return whether the peer may have such rows in another partition by now. Here they went to the former one."""
        with suppress(psycopg.ProgrammingError), self._peer.transaction():  # it may be in a resync's snapshot
            if _HASHED_OID.search(condition):
                ours, theirs = (
                    fetch_first_value(self._own, _LINEAGE, mine.parent),
                    self._ask_peer(_LINEAGE, mine.parent),
                )
                condition = _translate_oids(condition, ours, theirs)
            return bool(fetch_first_value(self._peer, f"SELECT EXISTS (SELECT FROM {mine.root} WHERE {condition})"))
        return True

    def drop(self, mine: Partition, entry: Partition) -> None:
        """Drop a detached partition. Its own partitions stay, as tables, until there is evidence for them too."""
        with self._as_owner_of(mine.name) as run:
            self._detach_children(run, mine.name)
            run(f"DROP TABLE {mine.name}")
            partition_register.store(self._own, entry, "", "dropped")

    def discard(self, mine: Partition) -> None:
        """Archive and drop a partition that the peer knows nothing of. Its own partitions stay, as tables."""
        with self._own.transaction():
            self.keep(mine.name)
            if len(fetch_first_value(self._own, _LINEAGE, mine.name)) > 1:  # its parent may have gone before it
                self._detach_from_parent(mine)
            self.drop(mine, mine)
            partition_register.store(self._own, mine, "", "lost")

    def rename(self, mine: Partition, entry: Partition) -> None:
        (schema, table), (new_schema, new_table) = (self._split(each.name) for each in (mine, entry))
        with owner_rights.transaction(self._own, as_replica=True):
            if table != new_table:
                names = sql.Identifier(schema, table), sql.Identifier(new_table)
                self._own.execute(sql.SQL("ALTER TABLE {} RENAME TO {}").format(*names))
            if schema != new_schema:
                self._provide_schema(new_schema)
                names = sql.Identifier(schema, new_table), sql.Identifier(new_schema)
                self._own.execute(sql.SQL("ALTER TABLE {} SET SCHEMA {}").format(*names))

    def rename_aside(self, mine: Partition) -> Partition:
        """Give a partition a name that nothing else has."""
        name = sql.Identifier(self._split(mine.name)[0], f"partition_{mine.id.hex}").as_string()
        self.rename(mine, aside := replace(mine, name=name))
        return aside

    def refill(self, root: str) -> None:
        """Have a resync replace the rows of a table."""
        if self._refills:
            self._own.execute(_MARK_FOR_RESYNC, (root,))

    def keep(self, name: str) -> None:
        """Archive the rows of a partition, unless they are in partitions of its own."""
        if not fetch_first_value(self._own, _CHILDREN, name):
            schema, table = self._split(name)
            self._keep(self._own, (schema, table))

    def _find_on_peer(self, name: str) -> str:
        return fetch_first_value(self._peer, _FIND, name) or name

    def _ask_peer(self, query: str, name: str) -> Any:
        """Return what the peer's catalog says about one of its tables."""
        return fetch_first_value(self._peer, query, self._find_on_peer(name))

    def _split(self, name: str) -> list[str]:
        return list(fetch_first_value(self._own, "SELECT parse_ident(%s)", name))

    @contextmanager
    def _as_owner_of(self, table: str, creating: Sequence[str] = ()) -> Iterator[_Runner]:
        """Begin a transaction, and yield a function that runs a statement as the role that owns a table.

        :param creating: it may create objects beside these tables until the commit. On the peer, an administrator may
            have done that for it.
        """
        with owner_rights.transaction(self._own, as_replica=True) as owners:
            role = fetch_first_value(self._own, _OWNER, table)
            schemas = {self._split(name)[0] for name in creating}
            closed = (each for each in schemas if not fetch_first_value(self._own, _MAY_CREATE, role, each))
            with self._lend(role, [f"CREATE ON SCHEMA {sql.Identifier(each).as_string()}" for each in closed]):
                yield lambda statement: owners.as_role(role).execute(sql.SQL(statement))

    @contextmanager
    def _lend(self, role: int, rights: Sequence[str]) -> Iterator[None]:
        """Grant rights for a part of the transaction. After an error, its rollback takes them back."""
        grantee = fetch_first_value(self._own, "SELECT %s::oid::regrole::text", role)
        for right in rights:
            self._own.execute(f"GRANT {right} TO {grantee}".encode())
        yield
        for right in rights:
            self._own.execute(f"REVOKE {right} FROM {grantee}".encode())


def _is_reused(missing: Missing) -> bool:
    return missing.former is not None and missing.former.name == missing.peer.name


def _translate_oids(condition: str, lineage: Sequence[int], other_lineage: Sequence[int]) -> str:
    """Return a partition's condition for the other gateway. A hash names its table by oid."""
    oids = dict(zip(reversed(lineage), reversed(other_lineage), strict=False))
    return _HASHED_OID.sub(lambda oid: str(oids.get(int(oid[0]), oid[0])), condition)


def _read_own_parts(connection: Connection, name: str) -> dict[str, tuple[str, str, bool]]:
    parts = connection.execute(_OWN_PARTS, {"name": name})
    return {
        unquote_keywords(normalize_expressions(addition)): (addition, removal, is_index)
        for addition, removal, is_index in parts
    }


def walk(missing: Missing) -> Iterator[Missing]:
    """Yield a missing partition, and then those below it."""
    yield missing
    for child in missing.children:
        yield from walk(child)
