"""The result of restoring a backup (:mod:`.restore`), as data for ``--json`` and as lines for the terminal."""

from collections.abc import Iterator
from dataclasses import dataclass


@dataclass(frozen=True)
class DanglingRows:
    """The rows of a table that were kept, although they refer to nothing.

    :param keys: the first of the values that the parent lacks.
    :param repair: the statement that makes the foreign key valid, once the rows are corrected.
    """

    table: str
    parent: str
    rows: int
    keys: list[str]
    repair: str


@dataclass(frozen=True)
class RestoreReport:
    """The result of a restore.

    :param written: the number of inserted, updated or deleted rows, for each table that differed.
    :param skipped: the number of orphaned rows, for each bulk table that had some.
    :param notes: what else was not restored or not checked.
    """

    written: dict[str, int]
    skipped: dict[str, int]
    dangling: list[DanglingRows]
    notes: list[str]

    def describe(self) -> Iterator[str]:
        for table, rows in self.written.items():
            yield f"{table}: {rows:,} inserted, updated or deleted"
        for table, rows in self.skipped.items():
            yield f"{table}: {rows:,} skipped, because the backup lacks the rows that they refer to"
        for kept in self.dangling:
            yield f"{kept.table}: {kept.rows:,} kept that refer to no row of {kept.parent}, by {', '.join(kept.keys)}"
            yield f"  Correct or delete them, and then run: {kept.repair}"
        yield from self.notes
        yield "The backup is restored." if self.written or self.notes else "The rows are those of the backup already."
