"""What stays shared of a table whose declaration changes."""

from __future__ import annotations

from dataclasses import replace

import pytest

from flask_hsmx_cluster.replication.inventory_api import HostTable
from flask_hsmx_cluster.replication.scope.scope import TableScope
from flask_hsmx_cluster.sharing import tables
from flask_hsmx_cluster.sharing.record import Decision, TableRecord, merge_decisions

PORT = TableScope("public", "port", "shared", key=("kind", "name"))


def find_shared(wanted: TableScope, record: TableRecord) -> TableScope | None:
    """Return what is shared, which another start of the agent must not change."""
    found = [HostTable("public", "port", 7, ("id", "kind", "name", "own", "other"), wanted=wanted)]
    kept = tables.find_kept_parts({wanted.name: record}, found)
    assert tables.find_kept_parts(tables.record_declarations({wanted.name: record}, found, kept), found) == kept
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


def test_both_gateways_arrive_at_the_later_decision() -> None:
    ours = {"a": Decision(0, "open"), "b": Decision(2, "local"), "c": Decision(1, "shared")}
    theirs = {"a": Decision(1, "local"), "b": Decision(1, "shared"), "c": Decision(1, "local")}
    assert merge_decisions(ours, theirs) == merge_decisions(theirs, ours) == ours | {"a": theirs["a"]}
