"""The replicator's view of quarantine and archived copies, in pages of bounded size."""

from __future__ import annotations

import json
from collections.abc import Callable, Generator, Mapping
from contextlib import closing
from dataclasses import replace
from typing import Any, Final

from ...errors import RequestRefused
from ...sentence import Sentence
from ..config import ReplicatorConfig
from ..connections import Connection, failures, fetch_one
from ..names import SCHEMA
from ..scope import Scope
from . import archived_copies, store, transactions
from .filter import VALUE_FIELDS, Filter, State
from .store import QuarantinedRow

#: Bytes of JSON of one page: it must fit into one message between the agents, sealed.
PAGE_BYTES: Final = 120_000
#: JSON bytes for the values of one row, in a list and in the detail view.
BRIEF_BYTES: Final = 2_000
WHOLE_BYTES: Final = 100_000
#: Tables that a list can be narrowed down to.
MAX_TABLES: Final = 200
#: Bytes of a JSON escape for one character.
_WIDEST: Final = 6
#: Number of recent resyncs that a list offers as filters.
MAX_BATCHES: Final = 50
_BATCHES = f"""
SELECT batch::text, min(kept_at), count(*) FROM hsmx_cluster.quarantine
WHERE schema_name <> '{SCHEMA}' AND (%s = '' OR state = %s) GROUP BY 1 ORDER BY 2 DESC LIMIT {MAX_BATCHES}
"""
_TABLES = f"""
SELECT schema_name || '.' || table_name, count(*) FROM hsmx_cluster.quarantine
WHERE schema_name <> '{SCHEMA}' AND (%s = '' OR state = %s) GROUP BY 1 ORDER BY 1 LIMIT {MAX_TABLES}
"""
#: Characters of a value per reply. Even fully escaped, they must fit into one message between the agents.
PIECE: Final = 80_000


def page(own: Connection, only: Filter, names: Mapping[str, str], scope: Scope) -> dict[str, Any]:
    """Return a page of rows, with counts by table and by resync.

    :param names: gateway names by node id.
    """
    rows: list[dict[str, Any]] = []
    size = 0
    following = None
    labels = store.Labels(own, scope)
    most = WHOLE_BYTES if only.whole else BRIEF_BYTES
    # The extra character reveals that the database has truncated a value.
    with closing(_entries(own, replace(only, limit=only.limit + 1), most + 1)) as entries:
        for row, counts in entries:
            shown = row_json(labels.add(row), names, most) | counts
            size += len(json.dumps(shown))
            if rows and (size > PAGE_BYTES or len(rows) == only.limit):
                following = only.after + len(rows) if only.grouped else int(rows[-1]["id"])
                break
            rows.append(shown)
    page = {"after": following, "rows": rows}
    if only.whole:
        return page
    _add_transaction_sizes(own, rows)
    tables = [{"table": name, "rows": count} for name, count in own.execute(_TABLES, (only.state, only.state))]
    batches = [
        {"batch": batch, "kept_at": at.isoformat(), "rows": count}
        for batch, at, count in own.execute(_BATCHES, (only.state, only.state))
    ]
    return {
        **page,
        "total": store.count(own, only),
        "affected": transactions.count(own, only),
        "waiting": store.waiting(own),
        "tables": tables,
        "batches": batches,
        "newest": store.newest(own),
    }


def _entries(
    own: Connection, only: Filter, longest: int
) -> Generator[tuple[QuarantinedRow, dict[str, int]], None, None]:
    """Yield the changes of a list, each with the counts of its group."""
    if not only.grouped:
        with closing(store.stream(own, only, longest)) as rows:
            yield from ((row, {}) for row in rows)
        return
    for group in store.groups(own, only):
        if row := store.row(own, group.first, longest):
            yield row, {"row_changes": group.changes, "table_rows": group.rows}


def _add_transaction_sizes(own: Connection, rows: list[dict[str, Any]]) -> None:
    sizes = transactions.sizes(own, [row["id"] for row in rows])
    for row in rows:
        row["transaction_changes"] = sizes.get(row["id"], 1)


def single(own: Connection, row_id: int, names: Mapping[str, str], scope: Scope) -> dict[str, Any]:
    """Return one row with its values.

    :raises RequestRefused: the row doesn't exist.
    """
    found = store.row(own, row_id, WHOLE_BYTES + 1)
    if found is None or found.schema_name == SCHEMA:
        raise RequestRefused(
            Sentence("There is no change %(row_id)s in quarantine.", row_id=row_id), Sentence("Reload the list.")
        )
    row = row_json(store.Labels(own, scope).add(found), names, WHOLE_BYTES)
    _add_transaction_sizes(own, [row])
    return row


def row_json(row: QuarantinedRow, names: Mapping[str, str], most: int) -> dict[str, Any]:
    """Return a row with its description. ``shortened`` is set if values were truncated.

    :param most: bytes of JSON that its values may take.
    """
    fields = row.as_dict()
    values = {name: fields[name] for name in VALUE_FIELDS}
    count = sum(len(columns) for columns in (row.key, row.new_row, row.old_row) if columns)
    shortened = len(json.dumps(values)) > most
    if shortened:
        longest = max(16, most // (_WIDEST * count))
        values = {
            name: columns and {column: clip(value, longest) for column, value in columns.items()}
            for name, columns in ((name, getattr(row, name)) for name in values)
        }
    return {**fields, **values, "shortened": shortened, "text": store.describe(row, names)}


def clip(value: str | None, longest: int) -> str | None:
    """Return a text of at most that many characters, with ``…`` where it was cut."""
    return value if value is None or len(value) <= longest else f"{value[: longest - 1]}…"


class QuarantineView:
    """The worker's verbs for quarantine and archived copies.

    :param connection: returns a connection to this gateway's database.
    """

    def __init__(self, connection: Callable[[], Connection], setup: Callable[[], ReplicatorConfig]) -> None:
        self._connection = connection
        self._setup = setup

    def verbs(self) -> dict[str, Callable[..., dict[str, Any]]]:
        return {
            "quarantine": self.page,
            "quarantine_row": self.row,
            "quarantine_value": self.value,
            "quarantine_count": self.count,
            "quarantine_transactions": self.transactions,
            "mark_transactions": self.mark_transactions,
            "delete_transactions": self.delete_transactions,
            "expire_quarantine": self.expire,
            "quarantine_ids": self.ids,
            "mark": self.mark,
            "aside": self.aside,
            "drop_aside": self.drop_aside,
        }

    # -- quarantine -------------------------------------------------------------------------------------------

    def page(self, names: dict[str, str], **only: Any) -> dict[str, Any]:
        return page(self._connection(), Filter(**only), names, self._setup().scope)

    def row(self, row_id: int, names: dict[str, str]) -> dict[str, Any]:
        return single(self._connection(), row_id, names, self._setup().scope)

    def value(self, row_id: int, which: str, column: str, offset: int) -> dict[str, Any]:
        """Return a part of one value of a row, and how many characters that has in all.

        :raises RequestRefused: there is no such value.
        """
        found = store.piece(self._connection(), row_id, which, column, offset, PIECE)
        if found is None:
            raise RequestRefused(Sentence("There is no such value in quarantine."), Sentence("Reload the list."))
        return {"text": found[0], "length": found[1]}

    def count(self, **only: Any) -> dict[str, Any]:
        return {"rows": transactions.count(self._connection(), Filter(**only))}

    def transactions(self, position: list[str] | None, **only: Any) -> dict[str, Any]:
        """Return the next transactions, each as an id and a size, and the position after them."""
        listed = transactions.page(self._connection(), Filter(**only), position or transactions.START)
        return {"transactions": list(listed.sizes.items()), "position": listed.last}

    def mark_transactions(self, ids: list[int], before: State, after: State) -> dict[str, Any]:
        return {"marked": transactions.mark(self._connection(), ids, before, after)}

    def delete_transactions(self, ids: list[int], state: str) -> dict[str, Any]:
        return {"deleted": transactions.delete(self._connection(), ids, state)}

    def expire(self) -> dict[str, Any]:
        deleted, more = transactions.expire(self._connection())
        return {"deleted": deleted, "more": more}

    # -- single rows, for an agent or an active gateway on a version before 0.3 -------------------------------

    def ids(self, **only: Any) -> dict[str, Any]:
        return {"ids": store.ids(self._connection(), Filter(**only))}

    def mark(self, ids: list[int], before: State, after: State) -> dict[str, Any]:
        return {"marked": store.mark(self._connection(), ids, before, after)}

    # -- archives ---------------------------------------------------------------------------------------------

    def aside(self) -> dict[str, Any]:
        """List the archives."""
        with failures(Sentence("The archived data cannot be listed")):
            connection = self._connection()
            database = str(fetch_one(connection, "SELECT current_database()::text"))
            return {"sets": [archive.as_dict() for archive in archived_copies.sets(connection)], "database": database}

    def drop_aside(self, name: str) -> dict[str, Any]:
        """Delete an archive permanently."""
        with failures(Sentence("The archived data cannot be deleted")):
            return archived_copies.drop(self._connection(), name).as_dict()
