"""What a release shares that was local."""

from __future__ import annotations

import json
import shlex
from dataclasses import replace

import pytest
from sqlalchemy import Column, Integer, MetaData, Text
from sqlalchemy import Table as Model

from flask_hsmx_cluster.replication.scope.declare import read_sharing_declarations
from flask_hsmx_cluster.upgrade.advice import build_look_command
from flask_hsmx_cluster.upgrade.release import (
    Directory,
    NewlyShared,
    Release,
    Table,
    list_newly_shared,
    list_no_longer_named,
)

from .examples import PHOTOS, PLATE, ROOM

SHARED_PLATE = replace(PLATE, kind="shared")
FILTERED = replace(SHARED_PLATE, rows="kind <> 'wan'")
Declared = Table | Directory


def declare(*declared: Declared) -> Release:
    tables = [each for each in declared if isinstance(each, Table)]
    return Release(
        "1.0",
        "0.11.0",
        tuple(table for table in tables if "*" not in table.name),
        tuple(table for table in tables if "*" in table.name),
        tuple(each for each in declared if isinstance(each, Directory)),
    )


@pytest.mark.parametrize(
    ("before", "after", "found"),
    [
        (PLATE, SHARED_PLATE, ("table", "public.plate", "")),
        (PLATE, replace(PLATE, kind="bulk"), ("table", "public.plate", "")),
        (PLATE, replace(SHARED_PLATE, table="pl*"), ("table", "public.plate", "")),
        (replace(PLATE, table="pl*"), SHARED_PLATE, ("table", "public.plate", "")),
        (replace(PLATE, table="pl*"), replace(SHARED_PLATE, table="pl*"), ("table", "public.pl*", "")),
        (ROOM, replace(ROOM, columns=(), local=()), ("column", "public.room", "note")),
        (ROOM, replace(ROOM, columns=("id", "note"), local=("floor",)), ("column", "public.room", "note")),
        (PLATE, replace(SHARED_PLATE, table="renamed"), ("table", "public.plate", "")),
        (ROOM, replace(ROOM, columns=(*ROOM.columns, "renamed"), local=("seen",)), ("column", "public.room", "note")),
        (ROOM, replace(ROOM, table="renamed", columns=(), local=()), ("column", "public.room", "note")),
        (FILTERED, replace(SHARED_PLATE, table="renamed"), ("rows", "public.plate", FILTERED.rows)),
        (FILTERED, SHARED_PLATE, ("rows", "public.plate", FILTERED.rows)),
        (FILTERED, replace(FILTERED, rows="kind <> 'lan'"), ("rows", "public.plate", FILTERED.rows)),
        (ROOM, PHOTOS, ("directory", "/srv/photos", "")),
        (PHOTOS, replace(PHOTOS, path="/srv/photos2"), ("directory", "/srv/photos2", "")),
        (replace(PHOTOS, path="/srv/photos/rooms"), PHOTOS, ("directory", "/srv/photos", "")),
        (replace(PHOTOS, exclude=("raw",)), PHOTOS, ("files", "/srv/photos", "raw")),
    ],
)
def test_data_that_was_local_is_found(before: Declared, after: Declared, found: tuple[str, str, str]) -> None:
    assert list_newly_shared(declare(before), declare(after)) == [found]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (ROOM, ROOM),
        (PHOTOS, SHARED_PLATE),  # a new table
        (ROOM, replace(ROOM, table="renamed")),
        (FILTERED, replace(FILTERED, table="renamed")),
        (SHARED_PLATE, PLATE),
        (PLATE, replace(PLATE, table="renamed")),
        (SHARED_PLATE, FILTERED),
        (SHARED_PLATE, replace(PLATE, kind="bulk")),
        (ROOM, replace(ROOM, local=("remark",))),  # a renamed local column
        (PHOTOS, replace(PHOTOS, name="pictures")),
        (PHOTOS, replace(PHOTOS, path="/srv/photos/rooms", exclude=("raw",))),
    ],
)
def test_other_changes_share_nothing_more(before: Declared, after: Declared) -> None:
    assert list_newly_shared(declare(before), declare(after)) == []


def test_a_release_is_read_from_real_declarations_despite_a_newer_versions_keys() -> None:
    def read(note: str) -> Release:
        metadata = MetaData()
        Model("room", metadata, Column("id", Integer, primary_key=True), Column("note", Text, info={"cluster": note}))
        scope = json.loads(read_sharing_declarations(metadata).scope.to_json())
        scope["tables"][0]["future"] = 1
        return Release.from_config({"firmware_version": "1.0", "scope": json.dumps(scope), "future": 1}, "9.0")

    assert list_newly_shared(read("local"), read("shared")) == [("column", "public.room", "note")]


@pytest.mark.parametrize(
    ("after", "columns"),
    [
        (replace(ROOM, local=("remark",)), {"note"}),
        (replace(ROOM, key=("number",)), {"id"}),
        (replace(ROOM, local=("note", "floor")), set()),
        (PLATE, set()),
    ],
)
def test_a_column_that_is_no_longer_named_is_found(after: Table, columns: set[str]) -> None:
    assert list_no_longer_named(declare(ROOM), declare(after)) == {("public.room", name) for name in columns}


def test_names_stay_names_in_the_commands_for_looking() -> None:
    column = build_look_command(NewlyShared("column", "it's.a\"; b", "$(c)"), "hotel")
    assert shlex.split(column)[-1] == 'SELECT "$(c)", count(*) FROM "it\'s"."a""; b" GROUP BY 1'
    assert shlex.split(build_look_command(NewlyShared("directory", "/srv/a b"), ""))[-1] == "/srv/a b"
