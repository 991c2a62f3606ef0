"""Why replicated changes cannot be applied: PostgreSQL's errors, as its log has them, and their remedies."""

import re
from typing import Final

from ...core.i18n.sentence import Sentence, replace_unprintable
from ...core.redaction import remove_row_values

#: Remedies for apply errors, by a pattern of PostgreSQL's message. The first match wins.
_APPLY_REMEDIES: Final = {
    "duplicate key|conflict detected|conflicting key": Sentence(
        "A row on the passive gateway conflicts with the change. The PostgreSQL log there names the row. "
        "Delete it as the user postgres after SET session_replication_role = replica, or drop an index that "
        "only the passive gateway has."
    ),
    "no partition of relation": Sentence("Create that partition on the passive gateway too."),
    "cannot truncate|must be owner of sequence": Sentence(
        "No action is needed: the table's rows are replaced automatically."
    ),
    "violates .{0,20}constraint": Sentence(
        "Give both gateways the same constraints, and the rows that the constraints depend on."
    ),
    "permission denied for (table|view|function|schema|sequence)": Sentence(
        "Grant that privilege to the role hsmx_cluster_apply on the passive gateway."
    ),
    "invalid byte sequence|has no equivalent in encoding": Sentence(
        "Convert that value to UTF-8 on the active gateway."
    ),
    "No space left": Sentence("Free some space on the disk of the passive gateway's database."),
    "replicated column|target relation|invalid input|out of range|too long for type": Sentence(
        "Run the firmware's migration on the passive gateway (for example: flask db upgrade)."
    ),
}
#: In the server's log, an ``ERROR`` line is followed by detail lines with these labels.
_LOG_ERROR: Final = re.compile(r"ERROR:\s+(.+)")
_LOG_DETAIL: Final = re.compile(r"(DETAIL|HINT|QUERY|CONTEXT|STATEMENT):")
_APPLY_CONTEXT: Final = "processing remote data for replication origin"
_WORKER_EXIT: Final = re.compile(r"logical replication .{0,30}\(PID ([0-9]+)\)")
_CONTEXT_TABLE: Final = re.compile(r'target relation "(.{1,130}?)"(?: |$)|COPY (.{1,63}?), line [0-9]')


def describe_apply_error(reason: str, table: str) -> str:
    """Return PostgreSQL's message as one line that names the table, and quotes none of its values."""
    reason = remove_row_values(reason)
    text = reason[:300] + (f" (table {table})" if table not in reason else "")
    return replace_unprintable(text).strip()


def find_apply_remedy(failure: str) -> str:
    """Return the remedy for an apply error; "" if it is unknown."""
    return next((remedy for pattern, remedy in _APPLY_REMEDIES.items() if re.search(pattern, failure)), "")


def parse_table_from_error_context(context: str) -> str:
    """Return the table that an error's context names; "" if none."""
    match = _CONTEXT_TABLE.search(context)
    return match[1] or match[2] if match else ""


def find_last_apply_error(log: str) -> str:
    """Return the last failure of a replication worker in a server log.

    The log also contains user data, so parsing is a single pass whatever the content.
    """
    last_error = reason = table = prefix = part = ""
    for line in log.split("\n"):
        if not line.startswith("\t"):  # a tab marks a continuation line
            if begins := _LOG_ERROR.search(line):
                reason = begins[1]
                table = ""
                prefix = line[: begins.start()]
                part = "ERROR"
            else:
                part = belongs[1] if part and (belongs := _LOG_DETAIL.search(line)) else ""
        if part == "CONTEXT":
            table = parse_table_from_error_context(line) or table
            last_error = describe_apply_error(reason, table) if _APPLY_CONTEXT in line else last_error
        elif (ended := _WORKER_EXIT.search(line)) and f"[{ended[1]}]" in prefix:  # a table synchronisation worker
            last_error = describe_apply_error(reason, table)
    return last_error
