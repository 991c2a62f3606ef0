"""The JSON types that describe an archive: the copy of a gateway's tables from before they were overwritten.

They are apart from :mod:`.archived_copies`, so that the agent and the web app need not load the database driver.
"""

from typing import Literal, NotRequired, TypedDict

from ...core.values import keeps_unknown_keys, named


@keeps_unknown_keys
class ArchivedTable(TypedDict):
    """One archived table.

    ``table`` is the original's qualified name, ``copy`` its name in the archive, and ``rows`` an estimate.
    """

    table: str
    copy: str
    rows: int
    bytes: int


#: Why a table was archived: it is copied from scratch, it had local data, or it differs too much for the quarantine.
ArchiveReason = Literal["copied", "local", "too_many"]


class OnlyArchivedTable(TypedDict):
    """A table whose former rows are only in the archive. ``copy`` is its archived copy, as in SQL.

    ``peer_rows`` is counted only for the reason ``too_many``, which is the only one that version 0.11 has stored.
    """

    table: str
    copy: str
    rows: int
    peer_rows: int
    reason: NotRequired[ArchiveReason]


@named("AsideSet")
@keeps_unknown_keys
class Archive(TypedDict):
    """A set of tables that were archived together in the schema ``name``.

    ``listed`` holds only the largest tables. ``kept_at`` is when the latest was archived, or empty if unknown.
    ``current`` is true for the archive of the current or most recent cluster.
    """

    name: str
    kept_at: str
    tables: int
    rows: int
    bytes: int
    current: bool
    listed: list[ArchivedTable]
