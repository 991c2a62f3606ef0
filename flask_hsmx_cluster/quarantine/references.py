"""Checks that a quarantined change's foreign keys still mean the same rows, before :mod:`.plan` reapplies it.

Both gateways may have given one key to different rows. PostgreSQL only checks that some row has the key. So if the
change that gave a parent its key was not applied, the active gateway's row must equal that parent. Its own references
must hold too: two bills for guest 5 look the same, even if each gateway has another guest 5.
"""

from collections.abc import Collection, Container, Iterator
from typing import Final, NamedTuple

from ..errors import Values
from ..replication.postgres.catalog import TableSpec, describe_tables
from ..replication.postgres.connections import Connection
from ..replication.postgres.names import SCHEMA
from ..replication.postgres.owner_rights import TableOwnerTransaction
from ..replication.scope.scope import Scope
from .conflicts import row_matches_values
from .row_history import Version
from .source import Change, QuarantineReader
from .target import Key, TargetTable

#: Selects each foreign key's parent table and its pairs of columns, without a temporal key's PERIOD column.
_FOREIGN_KEYS: Final = b"""
SELECT (pg_identify_object_as_address('pg_class'::regclass, coalesce(pg_partition_root(confrelid), confrelid), 0))
    .object_names, ARRAY(
    SELECT ARRAY[p.attname::text, f.attname::text] FROM unnest(conkey, confkey) AS key (own, other)
    JOIN pg_attribute f ON (f.attrelid, f.attnum) = (conrelid, own)
    JOIN pg_attribute p ON (p.attrelid, p.attnum) = (confrelid, other)
    WHERE NOT (to_jsonb(c) @> '{"conperiod": true}' AND own = conkey[cardinality(conkey)]) ORDER BY 1)
FROM pg_constraint c WHERE contype = 'f' AND conparentid = 0 AND conrelid = ANY(%s::oid[]) ORDER BY oid"""


class Reference(NamedTuple):
    """The values by which a row names its parent."""

    parent: TargetTable
    key: Key


class ForeignKeys:
    """The foreign keys between the active gateway's shared tables. They are looked up when they are needed."""

    def __init__(self, active: Connection, scope: Scope) -> None:
        self._active = active
        self._scope = scope
        self._keys: dict[int, list[tuple[TargetTable, list[list[str]]]]] = {}

    def list_references(self, child: TargetTable, row: Values | None) -> Iterator[Reference]:
        if child.table.oid not in self._keys:
            self._keys[child.table.oid] = list(self._look_up(child))
        for parent, columns in self._keys[child.table.oid]:
            if row and all(row.get(own) is not None for _, own in columns):
                yield Reference(parent, tuple((other, row[own]) for other, own in columns))

    def _look_up(self, child: TargetTable) -> Iterator[tuple[TargetTable, list[list[str]]]]:
        relations = [relation.oid for relation in child.table.relations]
        for name, columns in self._active.execute(_FOREIGN_KEYS, (relations,)).fetchall():
            if declared := self._scope.find(*name):
                for table in describe_tables(self._active, [TableSpec(*name)]).values():
                    yield TargetTable(self._active, table, declared), columns


#: A reference, and the last quarantined change of the row that it meant.
_Link = tuple[Reference, Version]


class ReferenceCheck:
    """Checks the references of some changes that are applied in one commit.

    :param applied: the ids of changes that are applied, although the quarantine still lists them as waiting.
    """

    def __init__(
        self,
        source: QuarantineReader,
        foreign_keys: ForeignKeys,
        owners: TableOwnerTransaction,
        changes: Collection[tuple[TargetTable, Change]],
        applied: Container[int],
    ) -> None:
        self._source = source
        self._foreign_keys = foreign_keys
        self._owners = owners
        self._applied = applied
        self._links = {change.id: self._list_links(target, change) for target, change in changes}
        self._states = source.read_states({write.id for links in self._links.values() for _, write in links})
        self._compared = {change.id for _, change in changes if change.compared}
        self._parents: dict[_Link, list[_Link] | None] = {}

    def find_broken(self, target: TargetTable, change: Change, present: Values | None) -> Reference | None:
        """Return a reference whose row was not applied, and whose key is missing or names another row.

        :param present: the active gateway's version of the changed row.
        """
        links = self._links[change.id]
        # A change that was found by comparison only replaces one version of a row with another. References that both
        # versions have need no check.
        if change.compared:
            shared = set(self._foreign_keys.list_references(target, present))
            links = [link for link in links if link[0] not in shared]
        waiting = list(links)
        seen = set()
        while waiting:
            reference, write = link = waiting.pop()
            if link in seen or self._is_applied(write, change):
                continue
            seen.add(link)
            if link not in self._parents:
                self._parents[link] = self._identify(reference, write, change)
            if (parents := self._parents[link]) is None:
                return reference
            waiting += parents
        return None

    def _list_links(self, target: TargetTable, change: Change) -> list[_Link]:
        """Return a row's references to quarantined rows, before and after a change."""
        links = []
        for row in (change.base, (change.base or {}) | (change.new_row or {})):
            for reference in self._foreign_keys.list_references(target, row):
                key = dict(reference.key)
                history = self._source.read_history(change, reference.parent.table, key)
                if write := history.find_write(key, change.position):
                    links.append((reference, write))
        return links

    def _is_applied(self, version: Version, change: Change) -> bool:
        """Return whether a parent's change is applied already, or will be in the same transaction as ``change``."""
        if version.id not in self._states:
            self._states |= self._source.read_states([version.id])
        # A change that no longer exists was applied: deleting a discarded one leaves a tombstone.
        state = self._states.get(version.id, "reapplied")
        is_together = state == "kept" and version.position == change.position and not change.compared
        return state == "reapplied" or version.id in self._applied or is_together

    def _identify(self, reference: Reference, write: Version, change: Change) -> list[_Link] | None:
        """Check that the active gateway's row with this key is the parent that the quarantined change meant.

        Return None if it is not. Otherwise return the parent's own references, which must be checked in turn.
        """
        parent = reference.parent
        key = dict(reference.key)
        identity = parent.table.key or tuple(key)
        has_identity = key.keys() >= set(identity)
        meant = key if has_identity else self._source.read_change(write.id).row_after
        creation = self._source.read_history(change, parent.table, identity).find_creation(meant, write.position)
        if creation is None or self._is_applied(creation, change):
            # The parent exists on both gateways. But if the reference is to a unique column, another row may have that
            # value by now.
            own_key = {name: meant.get(name) for name in identity}
            is_same = has_identity or any(row_matches_values(row, own_key) for row in self._lock(parent, key))
            return [] if is_same else None
        rows = self._lock(parent, key)
        if not rows:  # Compared rows come in any order. The foreign key notices if the parent doesn't follow.
            return [] if creation.id in self._compared else None
        for version in map(self._source.read_change, sorted({creation.id, write.id})):
            former = {name: (version.key or {}).get(name) for name in identity}
            if not row_matches_values(version.row_after, former) and self._lock(parent, former):
                return None  # The row still has its former key.
            if any(_is_same_row(parent, row, version) for row in rows):
                return self._list_links(parent, version)
        return None

    def _lock(self, table: TargetTable, values: Values) -> list[Values]:
        key = tuple(values.items())
        rows = table.lock(self._owners.of(table.table.oid, table.search_path), [key])
        return [row.values for row in rows.get(key, ())]


def _is_same_row(table: TargetTable, row: Values, version: Change) -> bool:
    """Return whether a row is what a change wrote, on either gateway. A tombstone lacks the values to tell."""
    spellings = (version.row_after, table.declared.swap_mirrored_columns(version.row_after))
    return version.schema_name != SCHEMA and any(row_matches_values(row, values) for values in spellings)
