"""The first step of :mod:`.restore`: loads a backup into temporary tables, and checks that it fits the database."""

import re
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import IO, Final

from psycopg import sql

from ..errors import RequestRefused
from ..replication.postgres.catalog import Name, SharedTable
from ..replication.postgres.connections import fetch_first_value
from ..replication.postgres.names import SCHEMA
from ..replication.postgres.row_sql import join_identifiers
from ..replication.scope.patterns import find_longest_matching_pattern
from ..replication.scope.scope import Scope
from .login import Member
from .owners import Owners
from .script import Script, TableData

#: A dump from plain ``pg_dump`` has the cluster's tables too.
_CLUSTER_SCHEMA: Final = re.compile(r"hsmx_cluster($|_aside)")
_OF_EXTENSION: Final = """
SELECT true FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
JOIN pg_depend ON (classid, objid, deptype) = ('pg_class'::regclass, c.oid, 'e') WHERE (nspname, relname) = (%s, %s)
"""
_REVISION: Final = "SELECT coalesce(string_agg(version_num::text, ', ' ORDER BY version_num::text), 'none') FROM {}"
#: Only this session can reach a temporary table, but it may act as several roles.
_CREATE: Final = "CREATE TABLE {0} AS SELECT {1} FROM {2} WITH NO DATA; GRANT SELECT, INSERT, DELETE ON {0} TO PUBLIC"


def get_staging_table(table: SharedTable) -> sql.Identifier:
    """Return the name of the temporary table with the backup's rows of a table."""
    return sql.Identifier("pg_temp", f"hsmx_backup_{table.oid}")


class Staging:
    """A backup's content, for the rest of the transaction.

    :param lines: the backup as an SQL script.
    :param tables: all of the host's tables.
    :param local: whether the rows of local tables are needed too.
    :param skip_missing: whether to go on without the shared tables that only one of backup and database has.
    """

    def __init__(
        self,
        owners: Owners,
        lines: IO[bytes],
        tables: Sequence[SharedTable],
        scope: Scope,
        local: bool,
        skip_missing: bool,
    ) -> None:
        self.script = Script(lines, partial(fetch_first_value, owners.connection, "SELECT convert_from(%s, %s)"))
        #: Where the dump was taken, if it has the cluster's tables.
        self.origin: Member | None = None
        #: Sentences about the tables that only one of backup and database has.
        self.notes: list[str] = []
        self._owners = owners
        self._tables = tables
        self._scope = scope
        self._local = local
        self._skip_missing = skip_missing
        self._roots = {(part.schema, part.name): table for table in tables for part in table.relations}
        self._created: set[int] = set()
        self._found: Counter[Name] = Counter()

    def load(self) -> None:
        """Load the rows that are needed.

        :raises RequestRefused: the database has no place for some of them, or lacks a table that was shared.
        """
        unknown: dict[Name, TableData] = {}
        for data in self.script.read_tables():
            self._found[data.name] += 1
            if data.name == (SCHEMA, "node"):
                self._read_origin(data)
            elif (table := self._roots.get(data.name)) is None:
                if self._has_rows_of_host(data):
                    unknown[data.name] = data
            elif self._is_wanted(table) or _is_version_table(table):
                self._load_table(table, data)
        # Only now, because a dump's publications come after its rows.
        partitions = {name for names in self.script.partitions.values() for name in names}
        lacking = {name for name in self.script.shared or () if name[0] != SCHEMA}.difference(self._roots, partitions)
        filled = {name for name, data in unknown.items() if self._would_be_wanted(data)}
        missing = [".".join(name) for name in sorted(lacking | filled)]
        if missing and not self._skip_missing:
            raise RequestRefused(
                f"The backup has the table{'s' * (len(missing) > 1)} {', '.join(missing)}, which this database lacks.",
                "Nothing was changed. Create each such table or partition on both gateways, and restore again. "
                "Or add --skip-missing to restore without those rows.",
            )
        self.notes += [
            f"{'.'.join(name)}: not restored, because this database lacks it" for name in sorted({*unknown, *lacking})
        ]

    def list_restorable_tables(
        self, is_whole: bool, is_from_peer: bool, has_model: Callable[[str], bool]
    ) -> list[SharedTable]:
        """Return the tables whose rows are to be replaced.

        :param is_whole: whether ``backup`` has written the dump, so that no option has left a table or a
            partition out.
        :param is_from_peer: whether the other gateway has written it.
        :param has_model: takes a table's name. Such a table belongs to the firmware, so each of its backups has it.
        :raises RequestRefused: the backup lacks a shared table's rows, or has another revision.
        """
        for table in filter(_is_version_table, self._tables):
            self._require_same_revision(table)
        restorable = []
        shared = self.script.shared
        for table in self._tables:
            was_shared = None if shared is None else (table.schema, table.name) in shared
            if not self._is_wanted(table):
                if was_shared:
                    self.notes.append(f"{table}: left as it is, because it is local now")
            elif lacking := self._find_lacking_part(table, is_whole):
                is_newer = is_whole and not has_model(table.name)
                if table.wanted.declared and not (_is_version_table(table) or is_newer or self._skip_missing):
                    raise _build_refusal(
                        f"The backup lacks the table {lacking}, or its rows.",
                        " Or add --skip-missing to leave that table as it is.",
                    )
                self.notes.append(f"{table}: left as it is, because the backup lacks it")
            elif is_from_peer and was_shared is False and not self._local:
                self.notes.append(f"{table}: left as it is, because the backup has the other gateway's local rows")
            else:
                self._create(table)
                self._owners.write(table.oid, sql.SQL("ANALYZE {}").format(get_staging_table(table)))
                restorable.append(table)
                self.notes += [
                    f"{part}: the backup lacks this partition, so it counts as newer than the backup"
                    for part in table.partitions
                    if not (part.partitioned or any(self._found[each.schema, each.name] for each in (part, table)))
                ]
        return restorable

    def _is_wanted(self, table: SharedTable) -> bool:
        return self._local or table.wanted.declared is not None

    def _read_origin(self, data: TableData) -> None:
        for row in data.rows:
            values = dict(zip(data.columns, row[:-1].decode(errors="replace").split("\t"), strict=False))
            self.origin = Member(values.get("node_id", ""), values.get("peer_id", ""))

    def _create(self, table: SharedTable) -> None:
        if table.oid not in self._created:
            self._created.add(table.oid)
            columns = join_identifiers((*table.columns, *table.local))
            self._owners.write(table.oid, sql.SQL(_CREATE).format(get_staging_table(table), columns, table.only))

    def _load_table(self, table: SharedTable, data: TableData) -> None:
        if difference := _compare_columns(table, data):
            raise _build_refusal(difference)
        self._create(table)
        statement = sql.SQL("COPY {} ({}) FROM STDIN (ENCODING {})").format(
            get_staging_table(table), join_identifiers(data.columns), self.script.encoding
        )
        with self._owners.connection.cursor().copy(statement) as copy:
            for row in data.rows:
                copy.write(row)

    def _has_rows_of_host(self, data: TableData) -> bool:
        if _CLUSTER_SCHEMA.match(data.name[0]) or next(data.rows, None) is None:
            return False
        return not fetch_first_value(self._owners.connection, _OF_EXTENSION, *data.name)

    def _would_be_wanted(self, data: TableData) -> bool:
        """Return whether a table that the database lacks was shared, is declared, or was a part of a restored one."""
        parents = dict(self.script.parents)
        name: Name | None = data.name
        while name:
            if table := self._roots.get(name):
                return self._is_wanted(table)
            if name in (self.script.shared or ()):
                return True
            if declared := self._scope.find(*name) or find_longest_matching_pattern(self._scope.patterns, *name):
                return self._local or declared.kind != "local"
            name = parents.pop(name, None)
        # In a dump without definitions, only its columns show that it may have been a partition.
        return not self.script.parents and any(
            table.partitioned and self._is_wanted(table) and not _compare_columns(table, data) for table in self._tables
        )

    def _find_lacking_part(self, table: SharedTable, is_whole: bool) -> str | None:
        """Return the table or partition whose rows the dump omits. Partitions created since don't count."""
        names = [(part.schema, part.name) for part in table.relations]
        partitions = dict(self.script.partitions)
        for name in names:  # adds those that were dropped since
            names += partitions.pop(name, ())
        if not any(name in self._found for name in names):
            had_no_partitions = is_whole and names[0] in self.script.partitions
            return None if had_no_partitions or all(part.partitioned for part in table.relations) else str(table)
        defined = {name for name in names if name in self.script.parents and name not in self.script.partitions}
        lacking = [name for name in defined if name not in self._found]
        # With --load-via-partition-root, each partition's rows come under the table's own name.
        if via_root := self._found[names[0]]:
            return str(table) if len(lacking) > via_root else None
        return ".".join(min(lacking)) if lacking else None

    def _require_same_revision(self, table: SharedTable) -> None:
        if table.oid not in self._created:
            self.notes.append(f"{table}: the revision was not compared, because the backup has none")
            return
        former, present = (
            self._owners.read([table.oid], _REVISION.format(name.as_string()))
            for name in (get_staging_table(table), table.only)
        )
        if former != present:
            raise _build_refusal(f"The backup has the revision {former}, but this database has {present}.")


def _is_version_table(table: SharedTable) -> bool:
    """Return whether a table holds Alembic's revision. The host may have given it any name."""
    return list(table.every) == ["version_num"]


def _compare_columns(table: SharedTable, data: TableData) -> str:
    """Say which columns each side lacks; "" if they have the same."""
    saved, present = set(data.columns), {*table.columns, *table.local}
    return " ".join(
        f"{side} lacks these columns of the table {table}: {', '.join(sorted(lacking))}."
        for side, lacking in (("The backup", present - saved), ("This database", saved - present))
        if lacking
    )


def _build_refusal(difference: str, other_way: str = "") -> RequestRefused:
    return RequestRefused(
        difference,
        "Nothing was changed. The backup needs this database's shared tables and revision. For an older backup, load "
        f"it into an empty database, migrate that, and restore a pg_dump of it.{other_way}",
    )
