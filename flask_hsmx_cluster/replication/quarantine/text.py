"""Texts about quarantine, comparison and archived copies, and the export formats."""

from __future__ import annotations

import csv
import io
import json
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from ...errors import ClusterError, DataConflict, Values
from ...text import status as words
from ...text.status import size
from ...translate import format_time, ngettext, number
from ...translate import gettext as _
from ..verdict import Verdict
from .filter import CHANGED_ON_BOTH, FOUND_BY_COMPARISON, RETENTION_DAYS, VALUE_FIELDS, Filter
from .filter import STATES as STATES  # for the templates
from .label import name_of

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
#: Longest value shown in a table, characters.
SHOWN = 300
#: Pause between the pages of an export, because the agent's rate limit is shared with other callers, s.
EXPORT_PAUSE_S = 0.02
#: Attempts per page, and the delay between them, s.
EXPORT_TRIES = 5
EXPORT_RETRY_S = 1.0


@dataclass(frozen=True)
class RowWords:
    """One column of a row, in the cells of a table.

    :param cells: values as text; ``–`` where there is none.
    :param differs: they are not alike.
    """

    column: str
    cells: tuple[str, ...]
    differs: bool


def state(name: str) -> str:
    return {
        "kept": _("waiting"),
        "reapplied": _("applied again"),
        "discarded": _("discarded"),
        "": _("all"),
    }.get(name, name)


def change(row: dict[str, Any]) -> str:
    """Return a quarantined change in words: ``voucher K7QM-2B created``."""
    name = words.visible(name_of(row))
    if row["note"] == FOUND_BY_COMPARISON:
        if row["operation"] == "insert":
            return _("%(name)s existed on one gateway only", name=name)
        if row["operation"] == "delete":
            return _("%(name)s was missing on one gateway", name=name)
        return _("%(name)s differed between the gateways", name=name)
    return {
        "insert": _("%(name)s created", name=name),
        "update": _("%(name)s changed", name=name),
        "delete": _("%(name)s deleted", name=name),
        "truncate": _("%(name)s: all rows deleted", name=name),
    }.get(row["operation"], name)


def note(stored: str) -> str:
    """Return the text for a row's ``note``."""
    return {
        CHANGED_ON_BOTH: _("Also changed on the other gateway"),
        FOUND_BY_COMPARISON: _("Found by comparing all rows. How and when this row changed is unknown."),
    }.get(stored, words.visible(stored))


def applied(reply: dict[str, Any]) -> str:
    """Confirm that one change was reapplied. Version 0.1 does not name the row."""
    if not isinstance(name := reply.get("name"), str):
        return done("reapply", 1)
    text = _("The change to %(name)s was applied again.", name=words.visible(name[:300]))
    if isinstance(size := reply.get("changes"), int) and size > 1:
        text += " " + included(size - 1)
    return text


def included(others: int) -> str:
    """Say that an action takes more changes than were selected."""
    return ngettext(
        "This includes %(n)s other change that was committed together with the selection.",
        "This includes %(n)s other changes that were committed together with the selection.",
        others,
    )


def together(row: dict[str, Any]) -> str:
    """Say how many other changes a change's transaction has; "" if none."""
    others = row.get("transaction_changes", 1) - 1
    if not others:
        return ""
    return ngettext("committed together with %(n)s other change", "committed together with %(n)s other changes", others)


def row_name(row: dict[str, Any]) -> str:
    return words.visible(name_of(row))


def retention() -> str:
    return _("Applied and discarded changes are deleted after %(days)s days.", days=RETENTION_DAYS)


@dataclass(frozen=True)
class Section:
    """The entries of a list that belong to one table.

    :param table: its whole name; "" in a list that is not grouped.
    :param summary: how many changes and rows it has on all pages.
    """

    table: str
    summary: str
    rows: list[dict[str, Any]]


def sections(page: dict[str, Any], grouped: bool, resync: str) -> list[Section]:
    """Return a page of the list by table. The count of a table's changes is that of all resyncs."""
    if not grouped:
        return [Section("", "", page["rows"])]
    by_table: dict[str, list[dict[str, Any]]] = {}
    for row in page["rows"]:
        by_table.setdefault(f"{row['schema_name']}.{row['table_name']}", []).append(row)
    totals = {} if resync else {entry["table"]: entry["rows"] for entry in page["tables"]}
    return [Section(table, _summary(totals.get(table), rows), rows) for table, rows in by_table.items()]


def _summary(total: int | None, rows: list[dict[str, Any]]) -> str:
    parts = [changes(total)] if total else []
    if touched := rows[0].get("table_rows"):
        parts.append(ngettext("%(n)s row", "%(n)s rows", touched))
    return ", ".join(parts)


def count(waiting: int) -> str:
    """Return how many changes wait."""
    if not waiting:
        return _("The quarantine is empty.")
    return ngettext("%(n)s change is in quarantine.", "%(n)s changes are in quarantine.", waiting)


def changes(total: int) -> str:
    """Return a number of changes."""
    return ngettext("%(n)s change", "%(n)s changes", total)


def lines(row: dict[str, Any]) -> list[RowWords]:
    """Return a quarantined row: each column before and after the change."""
    old = row["old_row"]
    new = row["new_row"]
    key = row["key"]
    before = old if old is not None else (key if row["operation"] != "insert" else None)
    return side_by_side(before, new)


def conflict(found: DataConflict) -> list[RowWords]:
    """Return the quarantined value and the present one of each column."""
    return side_by_side(found.wanted, found.present)


def side_by_side(left: Values | None, right: Values | None) -> list[RowWords]:
    """Return two rows column by column, those that differ first."""
    columns = dict.fromkeys([*(left or {}), *(right or {})])
    found = []
    for column in columns:
        both = bool(left and right and column in left and column in right)
        differs = both and left is not None and right is not None and left[column] != right[column]
        found.append(RowWords(column, (_cell_of(left, column), _cell_of(right, column)), differs))
    return sorted(found, key=lambda line: not line.differs)


def _cell_of(row: Values | None, column: str) -> str:
    if row is None or column not in row:
        return "–"
    value = row[column]
    if value is None:
        return _("empty (NULL)")
    return words.visible(value if len(value) <= SHOWN else f"{value[: SHOWN - 1]}…")


# ---- comparing ----

#: The sign of each verdict.
SIGNS = {"equal": "=", "different": "≠", "unknown": "?"}


@dataclass(frozen=True)
class Comparison:
    """The progress of a comparison or bulk job.

    :param done: of ``total`` rows of all tables.
    """

    text: str
    done: int
    total: int


def progress(state: dict[str, Any]) -> Comparison:
    """Describe a running comparison."""
    step = state["progress"]
    if step is None:
        repairing = state.get("mode") == "repair"
        return Comparison(_("Replacing the rows that differ.") if repairing else _("Starting."), 0, 0)
    text = _(
        "Table %(n)s of %(tables)s, %(table)s: %(done)s of %(total)s rows in total.",
        n=step["tables_done"] + 1,
        tables=step["tables"],
        table=step["table"],
        done=number(step["all_rows"]),
        total=number(step["all_expected"]),
    )
    if step.get("left_s") is not None:
        text += " " + _("About %(time)s left.", time=words.duration(step["left_s"]))
    return Comparison(text, step["all_rows"], step["all_expected"])


def outcome(table: dict[str, Any]) -> str:
    """Describe the result for one table."""
    if table["equal"]:
        return _("equal")
    found = []
    if table["differing"] == [[]]:  # it has no key
        found.append(_("some rows differ"))
    elif differing := table.get("differing_rows", len(table["differing"])):
        found.append(ngettext("%(n)s row differs", "%(n)s rows differ", differing))
    if table["incomplete"]:
        found.append(_("the rest was not compared"))
    if table["unsettled"]:
        found.append(
            ngettext(
                "%(n)s row changed too often to be compared",
                "%(n)s rows changed too often to be compared",
                table["unsettled"],
            )
        )
    if problem := table.get("problem"):
        found.append(_("could not tell: %(why)s", why=_(problem)))
    return ", ".join(found)


def headline(verdict: Verdict) -> str:
    """Describe the result for all tables."""
    return {
        "equal": _("Both gateways have the same data."),
        "different": _("The data of the two gateways differs."),
        "unknown": _("Could not tell: no difference was found, but not every row could be compared."),
    }[verdict]


def repair_summary(repaired: dict[str, Any]) -> str:
    """Describe a repair."""
    return _(
        "Repaired from the active gateway: %(tables)s. Changes moved to quarantine: %(n)s.",
        tables=words.visible(", ".join(repaired["tables"])),
        n=number(repaired["quarantined"]),
    )


def own(table: dict[str, Any]) -> bool:
    """Return whether a table is internal. Those are shown only if they differ."""
    return str(table["table"]).startswith("hsmx_cluster.")


# ---- bulk actions ----


@dataclass(frozen=True)
class ActionWords:
    """The wording of a bulk action.

    :param states: of the changes that it applies to.
    :param button: selects all changes of a list; ``selected``: the ticked ones; ``confirm``: starts the action.
    """

    states: tuple[str, ...]
    button: str
    selected: str
    confirm: str
    effect: str
    danger: bool

    @property
    def state(self) -> str:
        return self.states[0]


def actions() -> dict[str, ActionWords]:
    """Return the wording of each bulk action."""
    return {
        "reapply": ActionWords(
            ("kept",),
            _("Apply all again …"),
            _("Apply selected again …"),
            _("Apply again"),
            _(
                "The transactions are applied on the active gateway in their original order, each whole or not at "
                "all. If a row has changed there since, it is not overwritten: its transaction stays in quarantine "
                "and is listed with the reason."
            ),
            danger=False,
        ),
        "discard": ActionWords(
            ("kept",),
            _("Discard all …"),
            _("Discard selected …"),
            _("Discard"),
            _("Discarded changes are not applied. You can still list, export and restore them.") + " " + retention(),
            danger=True,
        ),
        "restore": ActionWords(
            ("discarded",),
            _("Restore all …"),
            _("Restore selected …"),
            _("Restore"),
            _("Restored changes return to quarantine."),
            danger=False,
        ),
        "delete": ActionWords(
            ("discarded", "reapplied"),
            _("Delete all …"),
            _("Delete selected …"),
            _("Delete"),
            _("This cannot be undone.") + " " + _("The shared data is not affected."),
            danger=True,
        ),
    }


def question(action: str, total: int) -> str:
    """Ask to confirm a bulk action."""
    return {
        "reapply": ngettext("Apply %(n)s change again?", "Apply %(n)s changes again?", total),
        "discard": ngettext("Discard %(n)s change?", "Discard %(n)s changes?", total),
        "restore": ngettext("Restore %(n)s change?", "Restore %(n)s changes?", total),
        "delete": ngettext("Delete %(n)s change permanently?", "Delete %(n)s changes permanently?", total),
    }[action]


def done(action: str, total: int) -> str:
    """Report how many changes an action has processed."""
    return {
        "reapply": ngettext("%(n)s change was applied again.", "%(n)s changes were applied again.", total),
        "discard": ngettext("%(n)s change was discarded.", "%(n)s changes were discarded.", total),
        "restore": ngettext("%(n)s change was restored.", "%(n)s changes were restored.", total),
        "delete": ngettext("%(n)s change was deleted.", "%(n)s changes were deleted.", total),
    }[action]


def sweep(state: dict[str, Any]) -> Comparison:
    """Describe a running bulk job."""
    seen = state["done"] + state["unfit"]
    values = {"done": number(seen), "total": number(state["total"])}
    text = {
        "reapply": _("Applying changes again: %(done)s of %(total)s.", **values),
        "discard": _("Discarding changes: %(done)s of %(total)s.", **values),
        "restore": _("Restoring changes: %(done)s of %(total)s.", **values),
        "delete": _("Deleting changes: %(done)s of %(total)s.", **values),
    }[state["action"]]
    if state["left_s"] is not None:
        text += " " + _("About %(time)s left.", time=words.duration(state["left_s"]))
    return Comparison(text, seen, state["total"])


def swept(state: dict[str, Any]) -> str:
    """Describe the outcome of a bulk job."""
    text = done(state["action"], state["done"])
    if state["unfit"]:
        text += " " + ngettext(
            "%(n)s change has a conflict and stays in quarantine.",
            "%(n)s changes have conflicts and stay in quarantine.",
            state["unfit"],
        )
    if state["stopped"]:
        text += " " + _("The action was stopped.")
    return text


def reason(kind: str) -> str:
    """Return why changes could not be reapplied."""
    return {
        "changed": _("The row was also changed on the active gateway"),
        "exists": _("The row already exists on the active gateway"),
        "order": _("An earlier change to the row is still in quarantine"),
        "trigger": _("A trigger of the table rejected the change"),
        "gone": _("The row no longer exists on the active gateway"),
        "unique": _("Another row has the same unique value"),
        "reference": _("A referenced row is missing, or another row refers to this one"),
        "rule": _("The change violates a constraint of the table"),
        "schema": _("The table's columns have changed"),
        "database": _("The database rejected the change"),
        "refused": _("This kind of change cannot be applied again"),
    }.get(kind, kind)


# ---- exporting ----


Call = Callable[..., dict[str, Any]]


def export(call: Call, only: Filter, form: str) -> Iterator[str]:
    """Return the lines of an export. The first page is fetched at once, so errors come before the file begins.

    :param call: calls the agent.
    """
    only = replace(only, after=0, whole=True)
    rows = _every_row(call, only, call("quarantine", **only.page_arguments()))
    return as_csv(rows) if form == "csv" else as_json(rows)


def _every_row(call: Call, only: Filter, page: dict[str, Any]) -> Iterator[dict[str, Any]]:
    piece = partial(call, "quarantine_value", node=only.node)
    while True:
        yield from (_whole(row, piece) if row["shortened"] else row for row in page["rows"])
        if page["after"] is None:
            return
        page = _retry(partial(call, "quarantine"), **replace(only, after=page["after"]).page_arguments())


def _whole(row: dict[str, Any], piece: Call) -> dict[str, Any]:
    """Return a row with its shortened values fetched in full."""
    values = {
        which: row[which]
        and {
            column: _value(row["id"], which, column, piece) if value and value.endswith("…") else value
            for column, value in row[which].items()
        }
        for which in VALUE_FIELDS
    }
    return {**row, **values, "shortened": False}


def _value(row_id: int, which: str, column: str, piece: Call) -> str:
    parts: list[str] = []
    done = 0
    length = 1
    while done < length:
        found = _retry(piece, row_id=row_id, which=which, column=column, offset=done)
        if not found["text"]:
            break
        parts.append(found["text"])
        done = done + len(found["text"])
        length = found["length"]
    return "".join(parts)


def _retry(ask: Call, **arguments: Any) -> dict[str, Any]:
    """Retry a failed request, because a partly written file cannot be taken back."""
    time.sleep(EXPORT_PAUSE_S)
    for tries_left in reversed(range(EXPORT_TRIES)):
        try:
            return ask(**arguments)
        except ClusterError:
            if not tries_left:
                raise
            time.sleep(EXPORT_RETRY_S)
    raise AssertionError("unreachable")


def as_csv(rows: Iterable[dict[str, Any]]) -> Iterator[str]:
    """Yield rows as lines of CSV, the first with the columns' names."""
    yield _line(COLUMNS)
    for row in rows:
        yield _line(row.get(name) for name in COLUMNS)


def as_json(rows: Iterable[dict[str, Any]]) -> Iterator[str]:
    """Yield rows as one JSON array, a row on each line."""
    before = "["
    for row in rows:
        yield f"{before}\n{words.visible(json.dumps(row, ensure_ascii=False))}"
        before = ","
    yield "[]\n" if before == "[" else "\n]\n"


def _line(cells: Iterable[object]) -> str:
    line = io.StringIO()
    csv.writer(line, lineterminator="\n").writerow(map(_text, cells))
    return line.getvalue()


def _text(value: object) -> str:
    """Return the text of one cell. A guest's text must not steer a terminal, or become a spreadsheet's formula.

    Many spreadsheets split lines at semicolons, whatever the quotes. The escapes are JSON's, so values stay exact.
    """
    text = "" if value is None else value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    text = words.visible(text).replace(";", r"\u003b")
    return f"'{text}" if text.lstrip().startswith(("=", "+", "-", "@")) else text


# ---- archived copies ----


def title(kept: dict[str, Any]) -> str:
    if kept["kept_at"]:
        return _("Archived on %(at)s", at=format_time(kept["kept_at"]))
    return _("Date unknown")


def amount(kept: dict[str, Any]) -> str:
    """Return the size of an archive: ``2 tables, about 52 rows, 32 kB``."""
    tables = ngettext("%(n)s table", "%(n)s tables", kept["tables"])
    return ", ".join((tables, ngettext("about %(n)s row", "about %(n)s rows", kept["rows"]), size(kept["bytes"])))


def look_command(database: str, name: str, copy: str) -> str:
    """Return the shell command, for root on that gateway, that prints an archived table."""
    whole = ".".join(_quoted(part) for part in (name, copy))
    return f"sudo -u postgres psql {_shell(database)} -c {_shell(f'TABLE {whole}')}"


def dump_command(database: str, name: str) -> str:
    """Return the shell command, for root on that gateway, that dumps an archive to a file."""
    return f"sudo -u postgres pg_dump --schema={_shell(name)} {_shell(database)} > aside.sql"


def _quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def _shell(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"
