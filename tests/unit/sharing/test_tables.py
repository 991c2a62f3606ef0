"""What a table has been, and how much of it is shared when its declaration or its name changes."""

from dataclasses import replace
from typing import Any

import pytest

from flask_hsmx_cluster.replication.inventory_api import HostTable
from flask_hsmx_cluster.replication.scope.scope import TableScope
from flask_hsmx_cluster.sharing import tables
from flask_hsmx_cluster.sharing.record import Record, TableRecord

PORT = TableScope("public", "port", "shared", key=("kind", "name"))


def review(records: dict[str, TableRecord], found: list[HostTable], **context: Any) -> tables.Review:
    record = Record("b", is_joining=False, is_formed=True, tables=records)
    return tables.review(record, found, tables.ReviewContext(**{"is_start": True, **context}))


def find_shared(wanted: TableScope, record: TableRecord) -> TableScope | None:
    """Return what is shared, which another start of the agent must not change."""
    found = [HostTable("public", "port", 7, ("id", "kind", "name", "own", "other"), wanted=wanted)]
    first = review({wanted.name: record}, found, has_publications=False)
    kept = first.kept
    assert review(first.records, found, has_publications=False).kept == kept
    return kept[wanted.name].shared if kept else wanted


@pytest.mark.parametrize(
    ("before", "declared", "shared"),
    [
        ("", "kind <> 'wan'", "kind <> 'wan'"),
        ("kind <> 'wan'", "", "kind <> 'wan'"),
        ("kind <> 'wan'", "kind <> 'lan'", "(kind <> 'wan') AND (kind <> 'lan')"),
    ],
)
def test_only_rows_that_both_filters_share_are_shared(before: str, declared: str, shared: str) -> None:
    found = find_shared(replace(PORT, rows=declared), TableRecord("shared", 7, before, PORT.key))
    assert found and found.rows == shared


def test_former_key_stays_while_the_new_one_is_local() -> None:
    found = find_shared(
        replace(PORT, kind="bulk", key=("id",)), TableRecord("shared", 7, "kind <> 'wan'", PORT.key, ("id",))
    )
    assert found and (found.kind, found.key, found.local) == ("shared", PORT.key, ("id",))


def test_local_column_is_not_mirrored_yet() -> None:
    found = find_shared(replace(PORT, mirrored=(("own", "other"),)), TableRecord("shared", 7, "", PORT.key, ("own",)))
    assert found and (found.columns, found.mirrored) == (("id", "kind", "name", "other"), ())


SHARED, LOCAL, NEW = (TableRecord(state, 7) for state in ("shared", "local", "new"))
EXPECTED, REBUILT = TableRecord("shared"), TableRecord("shared", 6)
PLATE = TableScope("public", "plate", "shared")
RUNNING, FOLLOWING = {"is_start": False}, {"shared_by_active": ["public.plate"]}
UNDECLARED = {"wanted": None}
#: The records of ``plate`` and of a name that is gone, what the database says of ``plate``, the context, the outcome.
CASES = {
    "published": (LOCAL, None, {"sent": PLATE}, {}, "shared"),
    "taken back by another version": (SHARED, None, {}, {}, "kept"),
    "rebuilt": (REBUILT, None, {}, {}, "shared"),
    "in a new database": (SHARED, None, {}, {"has_publications": False}, "shared"),
    "just shared": (SHARED, None, {}, RUNNING, "shared"),
    "just kept": (LOCAL, None, {"sent": PLATE}, {**RUNNING, "kept": ["public.plate"]}, "kept"),
    "filled by a migration": (LOCAL, None, {"sent": PLATE}, RUNNING, "shared"),
    "found with its declaration": (None, None, {}, {}, "kept"),
    "created after its declaration": (EXPECTED, None, {}, {}, "shared"),
    "inherits from a shared table": (None, None, {}, RUNNING, "shared"),
    "matched by a pattern": (None, None, {"is_matched": True}, RUNNING, "kept"),
    "matched, and published by a migration": (None, None, {"is_matched": True, "sent": PLATE}, RUNNING, "shared"),
    "answered": (LOCAL, None, {}, {**RUNNING, "shared": ["public.plate"]}, "shared"),
    "renamed from a local table": (EXPECTED, LOCAL, {}, RUNNING, "kept"),
    "renamed from a new table": (EXPECTED, NEW, {}, RUNNING, "kept"),
    "rebuilt by a rename": (REBUILT, NEW, {}, RUNNING, "shared"),
    "replaced by a local table": (REBUILT, LOCAL, {}, RUNNING, "kept"),
    "renamed by a migration": (NEW, SHARED, {"is_followed": True}, {}, "shared"),
    "renamed, and not replicated since": (NEW, SHARED, {}, {}, "kept"),
    "renamed as on the active gateway": (EXPECTED, SHARED, {}, {}, "shared"),
    "model lost": (SHARED, None, {**UNDECLARED, "sent": PLATE}, {}, "ended"),
    "model lost under another version": (SHARED, None, UNDECLARED, {}, "ended"),
    "renamed to no declared name": (None, SHARED, {**UNDECLARED, "sent": PLATE}, {}, "ended"),
    "model lost on the spare only": (SHARED, None, {**UNDECLARED, "sent": PLATE}, FOLLOWING, "shared"),
    "model back on the spare": (replace(SHARED, is_copy=True), None, {}, {}, "shared"),
    "the spare has served without it": (replace(SHARED, is_copy=True), None, UNDECLARED, RUNNING, "ended"),
    "created for a release that was given up": (EXPECTED, None, UNDECLARED, RUNNING, "new"),
    "created without a model": (None, None, UNDECLARED, RUNNING, "new"),
    "local table created again": (TableRecord("local"), None, UNDECLARED, RUNNING, "local"),
}


@pytest.mark.parametrize("case", CASES)
def test_past_and_declaration_say_what_is_shared(case: str) -> None:
    named, renamed, facts, context, outcome = CASES[case]
    records = {name: each for name, each in (("public.plate", named), ("public.former", renamed)) if each}
    found = [HostTable("public", "plate", 7, ("id",), **{"wanted": PLATE, "is_independent": True, **facts})]
    first = review(records, found, **context)
    assert ("kept" if first.kept else "ended" if first.ended else first.records["public.plate"].state) == outcome
    again = review(first.records, found, **{**context, **RUNNING, "kept": first.kept})
    assert again == replace(first, ended=[]), "a second look changes nothing"
