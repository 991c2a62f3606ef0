"""Decides whether changes fit the active gateway's rows, and which statements apply them.

A change fits if the row is what the change started from. An equal result proves nothing: two top-ups of 10 must not
become one.
"""

from __future__ import annotations

from collections import ChainMap, defaultdict
from collections.abc import Iterable, Mapping, Sequence

from ...core.i18n.sentence import Sentence
from ...errors import Values
from ..postgres.catalog import Name
from ..postgres.owner_rights import Owners
from . import label
from .conflicts import Conflict, Consent, Kind, has_values
from .source import Change
from .target import Key, Row, Target

Targets = Mapping[Name, Target]


def make_conflict(
    kind: Kind, target: Target, change: Change, present: Values | None = None, detail: str = ""
) -> Conflict:
    known_as = label.choose_label(
        target.declared.label, target.table, change.key, [present, change.base, change.new_row]
    )
    return Conflict(kind, change, f"{change.table_name} {known_as}".rstrip(), present, detail)


def target_of(targets: Targets, change: Change) -> Target:
    return targets[change.schema_name, change.table_name]


class Plan:
    """The rows that some changes touch, locked, and as they will be after the transactions added so far.

    :param applied: the ids of changes that are in effect, but not marked so.
    """

    def __init__(self, targets: Targets, owners: Owners, changes: Iterable[Change], applied: set[int]) -> None:
        self._targets = targets
        self._applied = applied
        self._adding: set[int] = set()
        keys: dict[Target, set[Key]] = defaultdict(set)
        for change in changes:
            target = target_of(targets, change)
            key = change.key or {}
            needs_row = change.operation != "insert" or target.is_unique(key)
            if key and needs_row and key.keys() <= set(target.table.columns):
                keys[target].add(tuple(key.items()))
        planned = {
            (target, key): rows
            for target, wanted in keys.items()
            for key, rows in target.lock(owners.of(target.table.oid, target.search_path), wanted).items()
        }
        # The first map has what the transaction that is being added does.
        self._rows: ChainMap[tuple[Target, Key], list[Row]] = ChainMap({}, planned)

    def add(self, changes: Sequence[Change], consent: Consent, *, whole: bool) -> list[tuple[Target, str]]:
        """Return the statements of a transaction's changes.

        :param whole: it has no other changes.
        :raises DataConflict: one does not fit. The plan is then as before.
        """
        pending, planned = self._rows.maps
        only_deletes = whole and all(change.operation == "delete" for change in changes)
        pending.clear()
        self._adding.clear()
        statements = []
        for change in changes:
            target = target_of(self._targets, change)
            if statement := self._add(target, change, consent, only_deletes):
                statements.append((target, statement))
            self._adding.add(change.id)
        planned.update(pending)
        self._applied |= self._adding
        return statements

    def _add(self, target: Target, change: Change, consent: Consent, only_deletes: bool) -> str:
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
        if change.operation == "delete":
            return target.delete(row) if row else ""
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
        return target.update(row, differing) if differing else ""

    def _find_conflict_kind(
        self, target: Target, change: Change, present: Values | None, only_deletes: bool
    ) -> Kind | None:
        """Return why a change does not fit a row."""
        if change.compared and has_values(present, change.new_row):
            return None
        if change.operation == "insert":
            return "exists" if present else None
        if change.waits_for and change.waits_for not in self._applied and change.waits_for not in self._adding:
            return "order"
        if present is None:
            # Whatever else the transaction did, such as a refund, the other deletion may have done too.
            harmless = change.operation == "delete" and only_deletes and target.table.key
            return None if harmless else "changed"
        return None if has_values(present, change.base) else "changed"

    def _remove_row(self, target: Target, change: Change) -> Row | None:
        """Remove the row that a change is about from the plan, and return it."""
        key = change.key or {}
        if change.operation == "insert" and not target.is_unique(key):
            return None
        place = (target, tuple(key.items()))
        rows = list(self._rows.get(place, ()))
        if not rows:
            return None
        row = rows.pop(next((index for index, row in enumerate(rows) if has_values(row.values, change.base)), 0))
        self._rows[place] = rows
        return row

    def _put_row(self, target: Target, key: Iterable[str], row: Row) -> None:
        """Add a row. Rows with a place come first, so that no statement for another row can take one of them."""
        place = (target, tuple((name, row.values.get(name)) for name in key))
        rows = self._rows.get(place, [])
        self._rows[place] = [row, *rows] if row.place else [*rows, row]
