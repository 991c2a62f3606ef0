"""Masks the values of the host's rows in the agent's replies, for a user who may only view.

Any column may hold a secret, and a key may be a session id. Tables, columns, counts and times stay readable.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from ...sentence import Sentence
from ...values import Json
from .filter import VALUE_FIELDS
from .label import name_of

MASK: Final = "•••"
#: What comes before a row's name in the events of versions 0.1 and 0.2.
_FORMER_REAPPLIED: Final = "The quarantined change to "
_FORMER_EXAMPLE: Final = re.compile(", for example: |, such as: ")
_FORMER_KEYS: Final = re.compile(": ")


def masked(verb: str, reply: Json) -> Json:
    """Return the reply to one of :data:`MASKED_VERBS` without the values of rows."""
    return _MASKS[verb](reply)


def _row(row: Json) -> Json:
    values = {name: row[name] and dict.fromkeys(row[name], MASK) for name in VALUE_FIELDS}
    hidden = {**row, **values, "label": MASK if row["key"] else "", "shortened": False}
    name = name_of(row)
    # Version 0.1 sends no label, so the end of the name in its text is unknown.
    rest = row["text"].removeprefix(name) if "label" in row and row["text"].startswith(name) else ""
    return {**hidden, "text": name_of(hidden) + rest}


def _bulk_job(state: Json) -> Json:
    return {**state, "reasons": [{**reason, "example": MASK} for reason in state["reasons"]]}


def _comparison(state: Json) -> Json:
    if not (result := state.get("result")):
        return state
    tables = [{**table, "differing": [[MASK] * len(key) for key in table["differing"]]} for table in result["tables"]]
    return {**state, "result": {**result, "tables": tables}}


def _status(status: Json) -> Json:
    data = status.get("data") or {}
    return {**status, "data": {**data, "verify": _comparison(data["verify"])}} if data.get("verify") else status


def _events(reply: Json) -> Json:
    """Mask the events that versions before 0.3 have recorded. Later ones name no row."""
    return {**reply, "events": [_event(event) for event in reply["events"]]}


def _event(event: Json) -> Json:
    if event["kind"] == "verify_differs":
        return {**event, "evidence": [_without_keys(line) for line in event["evidence"]]}
    if event["kind"] != "reapplied":
        return event
    text = event["text"]
    if text.startswith(_FORMER_REAPPLIED):
        text = Sentence("The quarantined change to %(name)s was applied again on the active gateway", name=MASK)
    return {**event, "text": text, "evidence": [_cut(line, _FORMER_EXAMPLE) for line in event["evidence"]]}


def _without_keys(line: str) -> str:
    """Only the lines with keys were no sentences."""
    return line if isinstance(line, Sentence) or ": rows that differ: " in line else _cut(line, _FORMER_KEYS)


def _cut(line: str, separator: re.Pattern[str]) -> str:
    found = separator.search(line)
    return line[: found.end()] + MASK if found else line


_MASKS: Final[dict[str, Callable[[Json], Json]]] = {
    "quarantine": lambda page: {**page, "rows": [_row(row) for row in page["rows"]]},
    "quarantine_row": _row,
    "quarantine_value": lambda _value: {"text": MASK, "length": len(MASK)},
    "swept": _bulk_job,
    "verified": _comparison,
    "status": _status,
    "events": _events,
    "incident": _events,
}
MASKED_VERBS: Final = frozenset(_MASKS)
