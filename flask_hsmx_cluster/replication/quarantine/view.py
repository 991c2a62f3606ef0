"""The replicator's view of quarantine and archived copies, in pages of bounded size."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing
from dataclasses import replace
from typing import Any, Final

from ...errors import DataConflict, RequestRefused
from ...sentence import Sentence
from ..config import ReplicatorConfig
from ..connections import Connection, DatabaseFailure, failures, fetch_one
from ..names import SCHEMA
from ..scope import Scope
from . import archived_copies, reapply, store
from .filter import VALUES, Filter, State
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
#: Time limit of one batch, so that other requests reach the database, s.
MAKE_S: Final = 1.0
#: Characters of a value per reply. Even fully escaped, they must fit into one message between the agents.
PIECE: Final = 80_000


def page(own: Connection, only: Filter, names: Mapping[str, str], scope: Scope) -> dict[str, Any]:
    """Return a page of rows, with counts by table and by resync.

    :param names: gateway names by node id.
    """
    rows: list[dict[str, Any]] = []
    size, following = 0, None
    labels = store.Labels(own, scope)
    most = WHOLE_BYTES if only.whole else BRIEF_BYTES
    # The extra character reveals that the database has truncated a value.
    with closing(store.stream(own, replace(only, limit=only.limit + 1), longest=most + 1)) as found:
        for row in found:
            shown = row_json(labels.add(row), names, most)
            size += len(json.dumps(shown))
            if rows and (size > PAGE_BYTES or len(rows) == only.limit):
                following = int(rows[-1]["id"])
                break
            rows.append(shown)
    page = {"after": following, "rows": rows}
    if only.whole:
        return page
    tables = [{"table": name, "rows": count} for name, count in own.execute(_TABLES, (only.state, only.state))]
    batches = [
        {"batch": batch, "kept_at": at.isoformat(), "rows": count}
        for batch, at, count in own.execute(_BATCHES, (only.state, only.state))
    ]
    return {
        **page,
        "total": store.count(own, only),
        "waiting": store.waiting(own),
        "tables": tables,
        "batches": batches,
        "newest": store.newest(own),
    }


def single(own: Connection, row_id: int, names: Mapping[str, str], scope: Scope) -> dict[str, Any]:
    """Return one row with its values.

    :raises RequestRefused: the row doesn't exist.
    """
    found = store.row(own, row_id, WHOLE_BYTES + 1)
    if found is None or found.schema_name == SCHEMA:
        raise RequestRefused(
            Sentence("There is no change %(row_id)s in quarantine.", row_id=row_id), Sentence("Reload the list.")
        )
    return row_json(store.Labels(own, scope).add(found), names, WHOLE_BYTES)


def row_json(row: QuarantinedRow, names: Mapping[str, str], most: int) -> dict[str, Any]:
    """Return a row with its description. ``shortened`` is set if values were truncated.

    :param most: bytes of JSON that its values may take.
    """
    fields = row.as_dict()
    values = {name: fields[name] for name in VALUES}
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
    :param open_peer: opens one to the peer's database, as the role that may read what is shared.
    """

    def __init__(
        self,
        connection: Callable[[], Connection],
        setup: Callable[[], ReplicatorConfig],
        open_peer: Callable[[], Connection],
    ) -> None:
        self._connection = connection
        self._setup = setup
        self._open_peer = open_peer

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
        return {"rows": store.count(self._connection(), Filter(**only))}

    def ids(self, **only: Any) -> dict[str, Any]:
        return {"ids": store.ids(self._connection(), Filter(**only))}

    def mark(self, ids: list[int], before: State, after: State) -> dict[str, Any]:
        return {"marked": store.mark(self._connection(), ids, before, after)}

    def make(self, row_id: int, there: bool, overwrite: bool, seen: str = "") -> dict[str, Any]:
        """On the active gateway: reapply a quarantined change.

        :param there: the row is on the peer. It is read directly from that database, because it may be many MB.
        """
        with ExitStack() as stack:
            self._make(self._source(there, stack), row_id, overwrite, seen)
        return {"made": True}

    def make_some(self, ids: list[int], there: bool) -> dict[str, Any]:
        """On the active gateway: reapply changes in order, until the time limit.

        :return: ``made``, ids; and ``unfit``: of those that were not made, ``id``, ``kind`` and ``text``.
        """
        made: list[int] = []
        unfit: list[dict[str, Any]] = []
        until = time.monotonic() + MAKE_S
        with ExitStack() as stack:
            source = self._source(there, stack)
            for row_id in ids:
                try:
                    self._make(source, row_id, overwrite=False)
                    made.append(row_id)
                except DataConflict as found:
                    unfit.append({"id": row_id, "kind": found.kind, "text": found.message})
                except RequestRefused as found:
                    unfit.append({"id": row_id, "kind": "refused", "text": found.message})
                except DatabaseFailure as found:  # either a host trigger refused this row, or nothing can be written
                    if source.closed or not fetch_one(self._connection(), "SELECT hsmx_cluster.writable()"):
                        raise
                    unfit.append({"id": row_id, "kind": "database", "text": found.message})
                if time.monotonic() > until:
                    break
        return {"made": made, "unfit": unfit}

    def _source(self, there: bool, stack: ExitStack) -> Connection:
        return stack.enter_context(self._open_peer()) if there else self._connection()

    def _make(self, source: Connection, row_id: int, overwrite: bool, seen: str = "") -> None:
        setup = self._setup()
        wanted = reapply.request(source, row_id)
        reapply.make(self._connection(), wanted, setup.scope, active_id=setup.node_id, overwrite=overwrite, seen=seen)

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
