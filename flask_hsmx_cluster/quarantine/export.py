"""Exports the quarantine, the writes that never reached the peer, as CSV or JSON for pages and commands.

The agent's replies are limited in size. So the changes are fetched page by page, and truncated values piece by piece.
"""

import csv
import io
import json
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import groupby
from operator import itemgetter
from typing import Protocol

from ..core.i18n.formats import escape_controls
from ..core.rpc.request import ControlRequest
from ..errors import ClusterError
from ..replication.storage.quarantine_filter import VALUE_FIELDS, Filter, ValueField
from .api import MAX_ROWS, Change, ChangeList, GetColumnValueChunk, ListChanges

#: Columns of the CSV, in their order; a row's values are JSON within their cells.
COLUMNS = (
    "id",
    "text",
    "schema_name",
    "table_name",
    "operation",
    "committed_at",
    "kept_at",
    "state",
    "note",
    "key",
    "new_row",
    "old_row",
    "shortened",
    "source_node",
    "term",
    "end_lsn",
    "batch",
)
#: Pause between the pages of an export, because the agent's rate limit is shared with other callers, in seconds.
PAGE_DELAY_S = 0.02
#: Attempts per page, and the delay between them, in seconds.
MAX_ATTEMPTS = 5
RETRY_INTERVAL_S = 1.0

_encode = json.JSONEncoder(ensure_ascii=False).encode


class Send(Protocol):
    """Sends a request to the agent."""

    def __call__[Reply](self, request: ControlRequest[Reply], /) -> Reply: ...


def generate_export(send: Send, only: Filter, file_format: str) -> Iterator[str]:
    """Return an export's text in pieces. The first page is fetched at once, so errors come before the file begins."""
    only = replace(only, after=0, whole=True, limit=MAX_ROWS)
    changes = _fetch_changes(send, only, send(ListChanges.matching(only)))
    return _as_csv(changes) if file_format == "csv" else _as_json(changes)


def _fetch_changes(send: Send, only: Filter, page: ChangeList) -> Iterator[list[Change]]:
    """Yield the changes in groups. One with long values comes alone, because they may need much memory."""
    while True:
        for is_shortened, changes in groupby(page["rows"], itemgetter("shortened")):
            if is_shortened:
                yield from ([_with_full_values(send, only.node, change)] for change in changes)
            else:
                yield list(changes)
        if page["after"] is None:
            return
        page = _send_with_retries(send, ListChanges.matching(replace(only, after=page["after"])))


def _with_full_values(send: Send, node: str, change: Change) -> Change:
    complete: Change = {**change, "shortened": False}
    for field in VALUE_FIELDS:
        if columns := change[field]:
            complete[field] = {
                column: _fetch_value(send, node, change["id"], field, column)
                if value and value.endswith("…")
                else value
                for column, value in columns.items()
            }
    return complete


def _fetch_value(send: Send, node: str, change_id: int, field: ValueField, column: str) -> str:
    value = ""
    while True:
        request = GetColumnValueChunk(node=node, row_id=change_id, which=field, column=column, offset=len(value))
        part = _send_with_retries(send, request)
        value += part["text"]
        if not part["text"] or len(value) >= part["length"]:
            return value


def _send_with_retries[Reply](send: Send, request: ControlRequest[Reply]) -> Reply:
    """Retry a failed request, because a partly written file cannot be taken back."""
    time.sleep(PAGE_DELAY_S)
    for _ in range(MAX_ATTEMPTS - 1):
        with suppress(ClusterError):
            return send(request)
        time.sleep(RETRY_INTERVAL_S)
    return send(request)


def _as_csv(groups: Iterable[list[Change]]) -> Iterator[str]:
    """Yield changes as lines of CSV, the first with the columns' names."""
    yield _format_lines([COLUMNS])
    for changes in groups:
        yield _format_lines(zip(*(_format_cells([row.get(name) for row in changes]) for name in COLUMNS), strict=True))


def _as_json(groups: Iterable[list[Change]]) -> Iterator[str]:
    """Yield changes as one JSON array, a change on each line."""
    separator = "[\n"
    for changes in groups:
        yield separator + ",\n".join(_escape_controls(_encode(change)) for change in changes)
        separator = ",\n"
    yield "[]\n" if separator == "[\n" else "\n]\n"


def _format_lines(rows: Iterable[Iterable[str]]) -> str:
    lines = io.StringIO()
    csv.writer(lines, lineterminator="\n").writerows(rows)
    return lines.getvalue()


def _format_cells(values: list[object]) -> list[str]:
    """Return the cells of one CSV column, escaped against terminal control codes and spreadsheet formulas.

    Semicolons are escaped too, because many spreadsheets split cells at them even inside quotes. JSON escapes are used,
    so the original values can be recovered.
    """
    texts = [value if isinstance(value, str) else _format_value(value) for value in values]
    cells = {text: _escape_cell(text) for text in set(texts)}  # most columns repeat a few values
    return [cells[text] for text in texts]


def _format_value(value: object) -> str:
    if isinstance(value, int):  # the same as in JSON, but much faster
        return str(value).lower()
    return "" if value is None else _encode(value)


def _escape_cell(text: str) -> str:
    text = _escape_controls(text).replace(";", r"\u003b")
    return f"'{text}" if text.lstrip().startswith(("=", "+", "-", "@")) else text


def _escape_controls(text: str) -> str:
    return text if text.isprintable() else escape_controls(text)  # the test is faster than the search
