"""Exports the quarantine, the writes that never reached the peer, as CSV or JSON for pages and commands.

The agent's replies are limited in size. So the changes are fetched page by page, and truncated values piece by piece.
"""

from __future__ import annotations

import csv
import io
import json
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

from ...core.i18n.formats import escape_controls
from ...core.rpc.request import ControlRequest, Reply
from ...errors import ClusterError
from ..storage.quarantine_filter import VALUE_FIELDS, Filter, ValueField
from .api import Change, ChangeList, GetColumnValueChunk, ListChanges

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


class Send(Protocol):
    """Sends a request to the agent."""

    def __call__(self, request: ControlRequest[Reply], /) -> Reply: ...


def generate_export_lines(send: Send, only: Filter, file_format: str) -> Iterator[str]:
    """Return the lines of an export. The first page is fetched at once, so errors come before the file begins."""
    only = replace(only, after=0, whole=True)
    changes = _fetch_changes(send, only, send(ListChanges.matching(only)))
    return as_csv(changes) if file_format == "csv" else as_json(changes)


def _fetch_changes(send: Send, only: Filter, page: ChangeList) -> Iterator[Change]:
    while True:
        for change in page["rows"]:
            yield _with_full_values(send, only.node, change) if change["shortened"] else change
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


def _send_with_retries(send: Send, request: ControlRequest[Reply]) -> Reply:
    """Retry a failed request, because a partly written file cannot be taken back."""
    time.sleep(PAGE_DELAY_S)
    for _ in range(MAX_ATTEMPTS - 1):
        with suppress(ClusterError):
            return send(request)
        time.sleep(RETRY_INTERVAL_S)
    return send(request)


def as_csv(rows: Iterable[Change]) -> Iterator[str]:
    """Yield rows as lines of CSV, the first with the columns' names."""
    yield _format_line(COLUMNS)
    for row in rows:
        yield _format_line(row.get(name) for name in COLUMNS)


def as_json(rows: Iterable[Change]) -> Iterator[str]:
    """Yield rows as one JSON array, a row on each line."""
    separator = "["
    for row in rows:
        yield f"{separator}\n{escape_controls(json.dumps(row, ensure_ascii=False))}"
        separator = ","
    yield "[]\n" if separator == "[" else "\n]\n"


def _format_line(cells: Iterable[object]) -> str:
    line = io.StringIO()
    csv.writer(line, lineterminator="\n").writerow(map(_format_cell, cells))
    return line.getvalue()


def _format_cell(value: object) -> str:
    """Return the text of one CSV cell, escaped against terminal control codes and spreadsheet formulas.

    Semicolons are escaped too, because many spreadsheets split cells at them even inside quotes. JSON escapes are used,
    so the original values can be recovered.
    """
    text = "" if value is None else value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    text = escape_controls(text).replace(";", r"\u003b")
    return f"'{text}" if text.lstrip().startswith(("=", "+", "-", "@")) else text
