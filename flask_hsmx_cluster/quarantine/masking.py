"""Masks the values of the host's rows in the agent's replies, for a user who may only view.

Any column may hold a secret, and a key may be a session id. Tables, columns, counts and times stay readable.
"""

import re
from copy import copy
from typing import Final

from ..core.health.events import EventJson
from ..core.i18n.sentence import Sentence
from ..replication.scope.secret_columns import MASK
from ..replication.storage.quarantine_filter import VALUE_FIELDS
from .api import BulkActionState, Change, ChangePage, ColumnValueChunk
from .label import format_change_name

#: Matches the text before a row's name in the events of versions 0.1 and 0.2.
_FORMER_REAPPLIED: Final = "The quarantined change to "
_FORMER_EXAMPLE: Final = re.compile(", for example: |, such as: ")
_FORMER_KEYS: Final = re.compile(": ")


def mask_change(change: Change) -> Change:
    masked: Change = {**change, "label": MASK if change["key"] else "", "shortened": False}
    for field in VALUE_FIELDS:
        if columns := change[field]:
            masked[field] = dict.fromkeys(columns, MASK)
    name = format_change_name(change)
    rest = change["text"].removeprefix(name) if change["text"].startswith(name) else ""
    return {**masked, "text": format_change_name(masked) + rest}


def mask_page(page: ChangePage) -> ChangePage:
    return {**page, "rows": [mask_change(change) for change in page["rows"]]}


def mask_value(_part: ColumnValueChunk) -> ColumnValueChunk:
    return {"text": MASK, "length": len(MASK)}


def mask_bulk_state(state: BulkActionState) -> BulkActionState:
    return {**state, "reasons": [{**reason, "example": MASK} for reason in state["reasons"]]}


def mask_event[Event: EventJson](event: Event) -> Event:
    """Mask the row names in an event recorded before version 0.3. Later events name no row."""
    masked = copy(event)
    if event["kind"] == "verify_differs":
        masked["evidence"] = [_mask_row_keys(line) for line in event["evidence"]]
    elif event["kind"] == "reapplied":
        masked["evidence"] = [_mask_text_after_separator(line, _FORMER_EXAMPLE) for line in event["evidence"]]
        if event["text"].startswith(_FORMER_REAPPLIED):
            masked["text"] = Sentence(
                "The quarantined change to %(name)s was applied again on the active gateway", name=MASK
            )
    return masked


def _mask_row_keys(line: str) -> str:
    """Mask a line of an event's evidence if it lists row keys."""
    return (
        line
        if isinstance(line, Sentence) or ": rows that differ: " in line
        else _mask_text_after_separator(line, _FORMER_KEYS)
    )


def _mask_text_after_separator(line: str, separator: re.Pattern[str]) -> str:
    match = separator.search(line)
    return line[: match.end()] + MASK if match else line
