"""What an upgrade needs to know about a release, and how two releases differ. Pure logic.

A release may come with another version of the extension. So these types read only the few keys that they need.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from typing import Literal, NamedTuple

from ..core.values import Json, read
from ..files.config import is_inside_directory


@dataclass(frozen=True)
class Table:
    """The declaration of a table, or of a pattern of names; see :class:`.TableScope`."""

    schema: str
    table: str
    kind: str
    rows: str = ""
    columns: tuple[str, ...] = ()
    local: tuple[str, ...] = ()
    key: tuple[str, ...] = ()
    mirrored: tuple[tuple[str, str], ...] = ()

    @property
    def name(self) -> str:
        return f"{self.schema}.{self.table}"

    @property
    def named_columns(self) -> set[str]:
        return {*self.local, *self.key, *(name for pair in self.mirrored for name in pair)}


@dataclass(frozen=True)
class Directory:
    """A shared directory; see :class:`.Tree`."""

    name: str
    path: str
    exclude: tuple[str, ...] = ()


@dataclass(frozen=True)
class Release:
    """The versions of the firmware and of the extension, and what the firmware declares."""

    firmware: str
    extension: str
    tables: tuple[Table, ...] = ()
    patterns: tuple[Table, ...] = ()
    directories: tuple[Directory, ...] = ()

    @classmethod
    def from_config(cls, config: Json, extension: str) -> Release:
        """Return the release that an :class:`.AgentConfig` in its JSON form describes.

        :raises ValueError: it is malformed.
        """
        scope, files = (json.loads(config.get(key) or "{}") for key in ("scope", "files"))
        versions = {"firmware": config.get("firmware_version"), "extension": extension}
        return read(cls, {**scope, **versions, "directories": files.get("trees", ())})

    def __str__(self) -> str:
        return f"{self.firmware} (extension {self.extension})"

    @property
    def versions(self) -> tuple[str, str]:
        return self.firmware, self.extension

    def find_declaration(self, name: str) -> Table | None:
        """Return a table's own declaration, or else that of the longest pattern which covers it."""
        own = next((table for table in self.tables if table.name == name), None)
        covering = (pattern for pattern in self.patterns if name == pattern.name or fnmatchcase(name, pattern.name))
        return own or max(covering, key=lambda pattern: len(pattern.name.replace("*", "")), default=None)

    def with_paths_of(self, own: Release, former: Release) -> Release:
        """Return the peer's release as it would be here. A directory may have another path on each gateway.

        A path that this gateway had before stays, because then the release has moved the directory.
        """
        before = {(directory.name, directory.path) for directory in former.directories}
        unmoved = {directory.name for directory in self.directories if (directory.name, directory.path) in before}
        paths = {directory.name: directory.path for directory in own.directories if directory.name not in unmoved}
        moved = (replace(directory, path=paths.get(directory.name, directory.path)) for directory in self.directories)
        return replace(self, directories=tuple(moved))


class NewlyShared(NamedTuple):
    """Data that each gateway has kept for itself so far.

    :param place: the name of a table, or the path of a directory.
    :param part: the name of the column, the former filter of the rows, or the pattern of the files.
    """

    kind: Literal["table", "column", "rows", "directory", "files"]
    place: str
    part: str = ""


def list_newly_shared(before: Release, after: Release) -> list[NewlyShared]:
    """Return what is local in one release and shared in the next.

    A table that the first doesn't know is new. But if a local table or column goes as a shared one comes, a migration
    may have renamed it.
    """
    return [*_compare_tables(before, after), *_compare_directories(before, after)]


def _compare_tables(before: Release, after: Release) -> Iterator[NewlyShared]:
    new = [now for now in after.tables if now.kind != "local" and not before.find_declaration(now.name)]
    for name in sorted({each.name for release in (before, after) for each in (*release.tables, *release.patterns)}):
        was, now = before.find_declaration(name), after.find_declaration(name)
        if was and now:
            yield from _compare_declarations(name, was, now)
        elif was and was in before.tables:  # it may be renamed to the new table that is most like it
            yield from min((list(_compare_declarations(name, was, each)) for each in new), key=len, default=[])


def _compare_declarations(name: str, was: Table, now: Table) -> Iterator[NewlyShared]:
    if now.kind == "local":
        return
    if was.kind == "local":
        yield NewlyShared("table", name)
    if was.rows not in ("", now.rows):
        yield NewlyShared("rows", name, was.rows)
    gains_column = not now.columns or not set(now.columns) <= set(was.columns)
    for column in was.local:
        if column not in now.local and gains_column:
            yield NewlyShared("column", name, column)


def _compare_directories(before: Release, after: Release) -> Iterator[NewlyShared]:
    for now in after.directories:
        was = next((each for each in before.directories if is_inside_directory(now.path, each.path)), None)
        if was is None:
            yield NewlyShared("directory", now.path)
        else:
            yield from (NewlyShared("files", now.path, name) for name in was.exclude if name not in now.exclude)


def list_no_longer_named(before: Release, after: Release) -> set[tuple[str, str]]:
    """Return table and name of each column that a shared table's declaration has stopped naming."""
    found = ((was, after.find_declaration(was.name)) for was in before.tables if was.kind != "local")
    return {(was.name, column) for was, now in found if now for column in was.named_columns - now.named_columns}
