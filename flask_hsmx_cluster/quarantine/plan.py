"""Decides whether quarantined changes fit the active gateway's rows, and which statements :mod:`.reapply` runs.

A change fits if the row still has the values from which the change started, its *base*. A row that already equals the
change's result is a conflict too: if each gateway has added 10 to a balance, the two must not count as one.
"""

from collections import ChainMap, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from ..core.i18n.sentence import Sentence
from ..errors import Values
from ..replication.postgres.catalog import Name
from ..replication.postgres.owner_rights import TableOwnerTransaction
from . import label
from .conflicts import Conflict, Kind, OverwriteConsent, row_matches_values
from .references import ReferenceCheck
from .source import Change
from .target import Key, Row, TargetTable, Write

Targets = Mapping[Name, TargetTable]


def make_conflict(
    kind: Kind, target: TargetTable, change: Change, present: Values | None = None, detail: str = ""
) -> Conflict:
    known_as = label.choose_label(
        target.declared.label, target.table, change.key, [present, change.base, change.new_row]
    )
    return Conflict(kind, change, f"{change.table_name} {known_as}".rstrip(), present, detail)


def get_target_table(targets: Targets, change: Change) -> TargetTable:
    return targets[change.schema_name, change.table_name]


class ReapplyPlan:
    """Plans the SQL that reapplies quarantined transactions, and tracks how each one would change the locked rows.

    :param applied: the ids of changes that are already applied, although the quarantine still lists them as waiting.
    """

    def __init__(
        self,
        targets: Targets,
        owners: TableOwnerTransaction,
        changes: Iterable[tuple[TargetTable, Change]],
        applied: set[int],
        references: ReferenceCheck,
    ) -> None:
        self._targets = targets
        self._applied = applied
        self._references = references
        self._adding: set[int] = set()
        keys: dict[TargetTable, set[Key]] = defaultdict(set)
        for target, change in changes:
            key = change.key or {}
            needs_row = change.operation != "insert" or target.is_unique(key)
            if key and needs_row and key.keys() <= set(target.table.columns):
                keys[target].add(tuple(key.items()))
        planned = {
            (target, key): rows
            for target, wanted in keys.items()
            for key, rows in target.lock(owners.of(target.table.oid, target.search_path), wanted).items()
        }
        # The first map holds the effects of the transaction that is being added.
        self._rows: ChainMap[tuple[TargetTable, Key], list[Row]] = ChainMap({}, planned)

    def add(
        self, changes: Sequence[Change], consent: OverwriteConsent, *, whole: bool
    ) -> list[tuple[TargetTable, Write]]:
        """Add a transaction's changes to the plan, and return the SQL statements that apply them.

        :param whole: whether the given changes are the complete transaction.
        :raises DataConflict: a change conflicts. The plan is then unchanged.
        """
        pending, planned = self._rows.maps
        only_deletes = whole and all(change.operation == "delete" for change in changes)
        pending.clear()
        self._adding.clear()
        statements = []
        for change in changes:
            target = get_target_table(self._targets, change)
            if statement := self._plan_change(target, change, consent, only_deletes):
                statements.append((target, statement))
            self._adding.add(change.id)
        planned.update(pending)
        self._applied |= self._adding
        return statements

    def _plan_change(
        self, target: TargetTable, change: Change, consent: OverwriteConsent, only_deletes: bool
    ) -> Write | None:
        key = change.key or {}
        new = change.new_row or {}
        if missing := sorted((key.keys() | new.keys()).difference(target.table.columns)):
            detail = Sentence("missing columns: %(columns)s", columns=", ".join(missing))
            raise make_conflict("schema", target, change, detail=detail).error()
        row = self._remove_row(target, change)
        present = row.values if row else None
        if kind := self._find_conflict_kind(target, change, present, only_deletes):
            if row is None and change.operation == "update":
                waits = kind == "order" and not consent.overwrites
                raise make_conflict("order" if waits else "gone", target, change).error()
            consent.require(make_conflict(kind, target, change, present))
        if (row or new) and (broken := self._references.find_broken(target, change, present)):
            parent = label.format_row_name(broken.parent.table.name, "", dict(broken.key))
            raise replace(make_conflict("reference", target, change), parent=parent).error()
        if change.operation == "delete":
            return target.delete(row) if row else None
        if row is None:
            self._put_row(target, key, Row(new))
            return target.insert(new)
        differing = {name: value for name, value in new.items() if row.values.get(name, ...) != value}
        if fixed := [name for name in differing if target.table.every[name].fixed]:
            if not kind and not change.compared:
                detail = Sentence("an identity column cannot be changed")
                raise make_conflict("schema", target, change, present, detail).error()
            differing = {name: value for name, value in differing.items() if name not in fixed}
        self._put_row(target, key, Row(row.values | differing) if differing else row)
        return target.update(row, differing) if differing else None

    def _find_conflict_kind(
        self, target: TargetTable, change: Change, present: Values | None, only_deletes: bool
    ) -> Kind | None:
        """Return the kind of conflict between a change and a row."""
        if change.compared and row_matches_values(present, change.new_row):
            return None
        if change.operation == "insert":
            return "exists" if present else None
        if change.waits_for and change.waits_for not in self._applied and change.waits_for not in self._adding:
            return "order"
        if present is None:
            # A missing row is harmless only in a delete-only transaction, or a refund might be applied twice.
            harmless = change.operation == "delete" and only_deletes and target.table.key
            return None if harmless else "changed"
        return None if row_matches_values(present, change.base) else "changed"

    def _remove_row(self, target: TargetTable, change: Change) -> Row | None:
        """Remove the row that a change affects from the plan, and return it."""
        key = change.key or {}
        if change.operation == "insert" and not target.is_unique(key):
            return None
        place = (target, tuple(key.items()))
        rows = list(self._rows.get(place, ()))
        if not rows:
            return None
        row = rows.pop(
            next((index for index, row in enumerate(rows) if row_matches_values(row.values, change.base)), 0)
        )
        self._rows[place] = rows
        return row

    def _put_row(self, target: TargetTable, key: Iterable[str], row: Row) -> None:
        """Add a row to the plan.

        Rows with a known physical location (ctid) are used first. Otherwise a statement that finds its row by value
        could hit one of them.
        """
        place = (target, tuple((name, row.values.get(name)) for name in key))
        rows = self._rows.get(place, [])
        self._rows[place] = [row, *rows] if row.place else [*rows, row]
