"""Lists all differences of a pair, each with what it endangers and the SQL that ends it. Nothing here reads a database.

Columns and enums come from the comparison of layouts (:mod:`..scope.table_schema`), which also raises ``schema_*``.
In each pair of values, this gateway's comes first.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from ..scope import table_schema
from ..scope.table_schema import Layout
from . import changes
from .comparison import DefinitionComparison, Mismatch
from .listing import make_digest
from .worker_api import MAX_NAMES, Definition, Details, DetailsPage, Summary

type Both[T] = tuple[T, T]
#: Returns the details of the first of some objects.
Describer = Callable[[list[str]], DetailsPage]
TIME_ZONE: Final = "time zone of the app's sessions"


@dataclass(frozen=True)
class DefinitionDifference:
    """An object that the gateways define differently.

    :param printed_name: its name in the fingerprint, which an acceptance stores.
    :param digests: those of both definitions, or "" where a gateway lacks the object. So it is with ``sql``.
    :param changes: the SQL that makes each gateway like the other.
    :param can_stop: whether it can stop replication, with either gateway active.
    :param has_schema_alarm: whether each gateway has an alarm ``schema_*`` about its table while it is passive.
    """

    name: str
    table: str
    printed_name: str
    digests: Both[str]
    sql: Both[str]
    changes: Both[str]
    can_stop: bool = False
    is_index: bool = False
    has_schema_alarm: Both[bool] = (False, False)


def list_differences(
    summaries: Both[Summary], comparison: DefinitionComparison, describers: Both[Describer]
) -> list[DefinitionDifference]:
    """Return the differences, each after those whose objects it needs.

    :raises ValueError: a layout cannot be read.
    """
    return [*_compare_time_zones(*summaries), *_Explanation(comparison, describers).list_differences()]


def _compare_time_zones(own: Summary, peer: Summary) -> Iterator[DefinitionDifference]:
    here, there = own.get("time_zone"), peer.get("time_zone")
    # Under one name, the offsets differ only until both machines have the same update of their zones.
    if here and there and here["offsets"] != there["offsets"] and here["name"].lower() != there["name"].lower():
        sql = changes.write_time_zone_change(here, there), changes.write_time_zone_change(there, here)
        yield DefinitionDifference(TIME_ZONE, "", TIME_ZONE, (here["offsets"], there["offsets"]), (sql[1], sql[0]), sql)


class _Explanation:
    def __init__(self, comparison: DefinitionComparison, describers: Both[Describer]) -> None:
        self._comparison = comparison
        self._describers = describers
        self._details: Both[dict[str, Details]] = {}, {}
        self._asked: set[str] = set()
        self._alarms: dict[str, Both[bool]] = {}  # by table
        self._columns: dict[str, str] = {}  # the table of each column that differs
        self._relabelled: dict[str, str] = {}  # and of each whose enums do

    def list_differences(self) -> list[DefinitionDifference]:
        comparison = self._comparison
        single = [*comparison.lacking, *comparison.extra]
        self._fetch([*(each.name for each in comparison.differences), *(each["name"] for each in single)])
        labelled = [each.table for each in comparison.differences if self._get_label(each.name)]
        self._fetch(f"table {each}" for each in (*comparison.reshaped, *labelled))
        for table in comparison.reshaped:
            self._compare_layouts(table)
        self._fetch([*self._columns, *self._relabelled])
        found = [
            *(each for each in self._explain_columns() if any(each.changes)),  # else only a default differs, or a scope
            *self._explain_listed(),
            *(self._explain_missing_table(each) for each in single if None in self._get(each["name"])),
        ]
        found += self._explain_enums([each.name for each in found])
        return sorted(found, key=lambda each: self._get_place(each.name))

    def _fetch(self, wanted: Iterable[str]) -> None:
        new = sorted(set(wanted) - self._asked)
        self._asked.update(new)
        for describe, details in zip(self._describers, self._details, strict=True):
            names = new
            while names:
                page = describe(names[:MAX_NAMES])
                details.update(page["details"])
                names = names[page["names"] :]

    def _get(self, name: str) -> Both[Details | None]:
        return self._details[0].get(name), self._details[1].get(name)

    def _get_label(self, name: str) -> str:
        return next((each.get("label", "") for each in self._get(name) if each), "")

    def _get_place(self, name: str) -> tuple[bool, int, bool, str]:
        """Sort by what PostgreSQL knows to depend on what. A function's body and rights may name new columns too."""
        level = max((each["level"] for each in self._get(name) if each), default=0)
        return name.startswith("rights on "), level, name not in self._columns, name

    def _compare_layouts(self, table: str) -> None:
        here, there = self._get(f"table {table}")
        if not (here and there and "layout" in here and "layout" in there):  # it has just changed again
            return
        own, peer = Layout.from_dict(here["layout"]), Layout.from_dict(there["layout"])
        self._alarms[table] = _has_finding(peer, own), _has_finding(own, peer)
        names = here["columns"] | there["columns"]
        differing = table_schema.list_differing_columns(own, peer)
        self._columns |= {names[each]: table for each in differing if each in names}
        relabelled = table_schema.list_columns_with_other_labels(own, peer)
        self._relabelled |= {names[each]: table for each in relabelled if each in names}

    def _explain_columns(self) -> Iterator[DefinitionDifference]:
        """Of two columns of one type, each gateway may lack one. That is taken for a rename, which keeps the values."""
        lone: dict[tuple[str, str], Both[list[str]]] = defaultdict(lambda: ([], []))
        for name, table in self._columns.items():
            own, peer = self._get(name)
            if (only := own or peer) and not (own and peer) and not only["is_generated"]:
                lone[table, only["type"]][own is None].append(name)
        renamed = {here[0]: there[0] for here, there in lone.values() if len(here) == len(there) == 1}
        for name, table in self._columns.items():
            difference = self._explain_unlisted(name, table, changes.write_column_change)
            if name in renamed:
                old, new = self._details[0][name], self._details[1][renamed[name]]
                renames = changes.write_rename(old, new), changes.write_rename(new, old)
                yield replace(difference, sql=(old["create"], new["create"]), changes=renames)
            elif name not in renamed.values():
                yield difference

    def _explain_unlisted(
        self, name: str, table: str, write: Callable[[Details | None, Details | None], str]
    ) -> DefinitionDifference:
        own, peer = self._get(name)
        sql = own["create"] if own else "", peer["create"] if peer else ""
        digests = make_digest(sql[0]), make_digest(sql[1])
        alarms = self._alarms.get(table, (False, False))
        both = write(own, peer), write(peer, own)
        return DefinitionDifference(
            name, table, name, digests, sql, both, can_stop=bool(table), has_schema_alarm=alarms
        )

    def _explain_missing_table(self, table: Definition) -> DefinitionDifference:
        own, peer = self._get(table["name"])
        difference = self._explain_unlisted(table["name"], table["table"], changes.write_table_change)
        return replace(difference, has_schema_alarm=(own is None, peer is None))

    def _explain_enums(self, differing: list[str]) -> Iterator[DefinitionDifference]:
        """Yield the enums that a shared column has with other values, or that another difference needs."""
        tables: dict[str, str] = {}
        for name in (*differing, *self._relabelled):
            table = self._relabelled.get(name) or self._columns.get(name, "")
            for enum in (enum for each in self._get(name) if each for enum in each["enums"]):
                tables[enum] = table or tables.get(enum, "")
        self._fetch(tables)
        for name, table in tables.items():
            own, peer = self._get(name)
            if (own and sorted(own["values"])) != (peer and sorted(peer["values"])):
                yield replace(self._explain_unlisted(name, table, changes.write_enum_change), table="")

    def _explain_listed(self) -> Iterator[DefinitionDifference]:
        mismatches = [each for each in self._comparison.differences if not self._changes_with_column(each.name)]
        # A constraint or an index that has changed under its name is listed twice. Either's SQL replaces it.
        namesakes = tuple(
            {self._get_slot(each): side[each.name] for each in mismatches if each.name in side}
            for side in self._details
        )
        for each in mismatches:
            own, peer = self._get(each.name)
            can_stop = self._can_stop(each.name)
            own, peer = own or namesakes[0].get(self._get_slot(each)), peer or namesakes[1].get(self._get_slot(each))
            listed = [side for side in (each.own, each.peer) if side]
            yield DefinitionDifference(
                each.name,
                each.table,
                each.printed_name,
                each.digests,
                (each.own["sql"] if each.own else "", each.peer["sql"] if each.peer else ""),
                (self._write(each, own, peer, self._details[0]), self._write(each, peer, own, self._details[1])),
                can_stop,
                all(side["kind"] == "index" for side in listed),
                self._alarms.get(each.table, (False, False)) if can_stop else (False, False),
            )

    def _can_stop(self, name: str) -> bool:
        own, peer = (each or Details() for each in self._get(name))
        is_checked = own.get("is_checked") or peer.get("is_checked")
        return bool(own.get("limits") != peer.get("limits") or is_checked or self._find_differing_column(name))

    def _find_differing_column(self, name: str) -> str | None:
        """Return the column of a default or of an expression, if the comparison of layouts objects to it."""
        column = re.sub(r"^(default of|generated column) ", "column ", name)
        return column if column in self._columns else None

    def _changes_with_column(self, name: str) -> bool:
        """Return whether this is a default or an expression that the SQL of its column adds or removes."""
        if not (column := self._find_differing_column(name)):
            return False
        own, peer = self._get(column)
        return not (own and peer) or own["is_generated"] != peer["is_generated"]

    def _get_slot(self, mismatch: Mismatch) -> tuple[str, str]:
        """Return what two objects can't both have in one database."""
        if mismatch.name.startswith("PRIMARY KEY "):
            return mismatch.table, "PRIMARY KEY"
        return mismatch.table, self._get_label(mismatch.name) or mismatch.name

    @staticmethod
    def _write(mismatch: Mismatch, old: Details | None, new: Details | None, there: dict[str, Details]) -> str:
        table = f"table {mismatch.table}"
        if mismatch.name == table:
            return changes.write_table_change(old, new)
        return changes.write_change(old, new, there.get(table, Details()).get("labels", ()))


def _has_finding(active: Layout, passive: Layout) -> bool:
    return bool(table_schema.compare_layouts({"": active}, {"": passive}, "", ""))
