"""Why PostgreSQL cannot store what comes from the other gateway: which table, in its own words, and what to do."""

from __future__ import annotations

import re
from typing import Final

_MIGRATE: Final = "Run the firmware's migration on the passive gateway (for example: flask db upgrade)."
_CONFLICT: Final = "duplicate key|conflict detected|conflicting key"
#: By a pattern of PostgreSQL's message, the first that fits.
_REMEDIES: Final = {
    _CONFLICT: "A row of the passive gateway is in the way; PostgreSQL's log there names it. Delete it as the user "
               "postgres after SET session_replication_role = replica, or drop an index that only this gateway has.",
    "no partition of relation": "Create that partition on the passive gateway, too.",
    "cannot truncate|must be owner of sequence": "Wait: the table's rows are replaced automatically.",
    "violates .{0,20}constraint": "Give both gateways the same constraints, and the rows that these read.",
    "permission denied for (table|view|function|schema|sequence)":
        "Grant that right to the role hsmx_cluster_apply on the passive gateway.",
    "invalid byte sequence|has no equivalent in encoding": "Convert that value to UTF-8 on the active gateway.",
    "No space left": "Free some space on the disk of the passive gateway's database.",
    "replicated column|target relation|invalid input|out of range|too long for type": _MIGRATE,
}
#: Of an error that a worker met, the server logs a line ``ERROR``, then lines with these marks.
_ERROR: Final = re.compile(r"ERROR:\s+(.+)")
_BELONGS: Final = re.compile(r"(DETAIL|HINT|QUERY|CONTEXT|STATEMENT):")
_APPLIES: Final = "processing remote data for replication origin"
_EXITED: Final = re.compile(r"logical replication .{0,30}\(PID ([0-9]+)\)")
_TABLE: Final = re.compile(r'target relation "(.{1,130}?)"(?: |$)|COPY (.{1,63}?), line [0-9]')


def with_table(reason: str, table: str) -> str:
    """Return PostgreSQL's message as one line that names the table."""
    text = reason[:300] + (f" (table {table})" if table not in reason else "")
    return "".join(filter(str.isprintable, text)).strip()


def remedy_for(failure: str) -> str:
    """Return what to do; "" if the message is not known here."""
    return next((remedy for pattern, remedy in _REMEDIES.items() if re.search(pattern, failure)), "")


def is_conflict(failure: str) -> bool:
    """Return whether a row that only this gateway has is in the way."""
    return bool(re.match(_CONFLICT, failure))


def table_in(context: str) -> str:
    """Return the table that an error's context names; "" if none."""
    found = _TABLE.search(context)
    return found[1] or found[2] if found else ""


def failure_in(log: str) -> str:
    """Return the last failure of a replication worker in a server's log.

    What users wrote is in the log, too: each line is looked at once, whatever is in it.
    """
    found = reason = table = prefix = part = ""
    for line in log.split("\n"):
        if not line.startswith("\t"):  # else it goes on with the line before
            if begins := _ERROR.search(line):
                reason, table, prefix, part = begins[1], "", line[: begins.start()], "ERROR"
            else:
                part = belongs[1] if part and (belongs := _BELONGS.search(line)) else ""
        if part == "CONTEXT":
            table = table_in(line) or table
            found = with_table(reason, table) if _APPLIES in line else found
        elif (ended := _EXITED.search(line)) and f"[{ended[1]}]" in prefix:  # one that copies a new table
            found = with_table(reason, table)
    return found
