"""What pages and commands say about quarantined writes and archived tables."""

from collections.abc import Mapping
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

from ..core.i18n.formats import escape_controls, format_estimate, format_size
from ..core.i18n.sentence import shorten
from ..core.i18n.translate import format_time, ngettext, number
from ..core.i18n.translate import gettext as _
from ..errors import DataConflict
from ..replication.scope.scope import quote_identifier
from ..replication.storage.archive_info import Archive
from ..replication.storage.quarantine_filter import CHANGED_ON_BOTH, FOUND_BY_COMPARISON, RETENTION_DAYS, STATES, Values
from ..replication.text import Progress
from .api import Action, BulkActionState, Change, ChangePage, ReapplyReply
from .label import format_change_name

#: Longest value shown in a table, in characters.
MAX_VALUE_LENGTH = 300


@dataclass(frozen=True)
class ColumnComparison:
    """The values that one database column has in the rows being compared, formatted for display.

    :param cells: the values as text. A missing value is shown as ``–``.
    :param differs: whether the values differ.
    """

    column: str
    cells: tuple[str, ...]
    differs: bool


def describe_state(name: str) -> str:
    return {
        "kept": _("waiting"),
        "reapplied": _("applied again"),
        "discarded": _("discarded"),
        "": _("all"),
    }.get(name, name)


def describe_change(row: Change) -> str:
    """Return a quarantined change in words: ``voucher K7QM-2B created``."""
    name = format_row_name(row)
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


def describe_note(stored: str) -> str:
    """Return the displayed text for the note that is stored with a quarantined change."""
    return {
        CHANGED_ON_BOTH: _("Also changed on the other gateway"),
        FOUND_BY_COMPARISON: _("Found by comparing all rows. How and when this row changed is unknown."),
    }.get(stored, escape_controls(stored))


def describe_reapply_result(reply: ReapplyReply) -> str:
    """Return the message that confirms a reapplied change."""
    text = _("The change to %(name)s was applied again.", name=escape_controls(reply["name"][:300]))
    if (size := reply["changes"]) > 1:
        text += " " + describe_additionally_affected_changes(size - 1)
    return text


def describe_additionally_affected_changes(others: int) -> str:
    """Return the notice that an action also affects unselected changes in the same transactions."""
    return ngettext(
        "This includes %(n)s other change that was committed together with the selection.",
        "This includes %(n)s other changes that were committed together with the selection.",
        others,
    )


def describe_transaction(row: Change) -> str:
    """Return a sentence on how many other changes are in a change's transaction, or "" if there are none."""
    others = row.get("transaction_changes", 1) - 1
    if not others:
        return ""
    return ngettext("committed together with %(n)s other change", "committed together with %(n)s other changes", others)


def format_row_name(row: Change) -> str:
    return escape_controls(format_change_name(row))


def describe_retention() -> str:
    return _("Applied and discarded changes are deleted after %(days)s days.", days=RETENTION_DAYS)


@dataclass(frozen=True)
class Section:
    """The listed quarantined changes that belong to one database table.

    :param table: the table's qualified name. It is empty if the list is not grouped by table.
    :param summary: a text with the table's numbers of changes and changed rows, over all pages.
    """

    table: str
    summary: str
    rows: list[Change]


def group_by_table(page: ChangePage, grouped: bool, resync: str) -> list[Section]:
    """Group a page of quarantined changes by table. Each table's count covers all resyncs."""
    if not grouped:
        return [Section("", "", page["rows"])]
    by_table: dict[str, list[Change]] = {}
    for row in page["rows"]:
        by_table.setdefault(f"{row['schema_name']}.{row['table_name']}", []).append(row)
    totals = {} if resync else {entry["table"]: entry["rows"] for entry in page["tables"]}
    return [Section(table, _summarize_table(totals.get(table), rows), rows) for table, rows in by_table.items()]


def _summarize_table(total: int | None, rows: list[Change]) -> str:
    parts = [format_change_count(total)] if total else []
    if touched := rows[0].get("table_rows"):
        parts.append(ngettext("%(n)s row", "%(n)s rows", touched))
    return ", ".join(parts)


def describe_waiting_change_count(waiting: int) -> str:
    """Describe how many changes wait in quarantine."""
    if not waiting:
        return _("The quarantine is empty.")
    return ngettext("%(n)s change is in quarantine.", "%(n)s changes are in quarantine.", waiting)


def format_change_count(total: int) -> str:
    """Return a count of changes as text, such as ``3 changes``."""
    return ngettext("%(n)s change", "%(n)s changes", total)


def compare_before_and_after(row: Change) -> list[ColumnComparison]:
    """Return each column of a quarantined row with its values before and after the change."""
    known_before = row["key"] if row["old_row"] is None and row["operation"] != "insert" else row["old_row"]
    return _compare_columns(known_before, row["new_row"])


def compare_conflicting_rows(error: DataConflict) -> list[ColumnComparison]:
    """Return the quarantined value and the present one of each column."""
    return _compare_columns(error.wanted, error.present)


def _compare_columns(left: Values | None, right: Values | None) -> list[ColumnComparison]:
    """Return the values of two rows side by side, with the differing columns first."""
    left, right = left or {}, right or {}
    differing = {column for column in left.keys() & right.keys() if left[column] != right[column]}
    return [
        ColumnComparison(column, (_format_cell(left, column), _format_cell(right, column)), column in differing)
        for column in sorted(left | right, key=lambda column: column not in differing)
    ]


def _format_cell(row: Values, column: str) -> str:
    if column not in row:
        return "–"
    value = row[column]
    return _("empty (NULL)") if value is None else escape_controls(shorten(value, MAX_VALUE_LENGTH))


# ---- bulk actions ----


@dataclass(frozen=True)
class ActionTexts:
    """The texts that the user interface shows for one bulk action.

    :param states: the states of the changes that the action applies to.
    :param button: the label of the button that acts on all listed changes.
    :param selected: the label of the button that acts on the ticked changes.
    :param confirm: the label of the button that starts the action.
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


def get_action_texts() -> dict[Action, ActionTexts]:
    """Return the wording of each bulk action."""
    return {
        "reapply": ActionTexts(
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
        "discard": ActionTexts(
            ("kept",),
            _("Discard all …"),
            _("Discard selected …"),
            _("Discard"),
            _("Discarded changes are not applied. You can still list, export and restore them.")
            + " "
            + describe_retention(),
            danger=True,
        ),
        "restore": ActionTexts(
            ("discarded",),
            _("Restore all …"),
            _("Restore selected …"),
            _("Restore"),
            _("Restored changes return to quarantine."),
            danger=False,
        ),
        "delete": ActionTexts(
            ("discarded", "reapplied"),
            _("Delete all …"),
            _("Delete selected …"),
            _("Delete"),
            _("This cannot be undone.") + " " + _("The shared data is not affected."),
            danger=True,
        ),
    }


def format_confirmation(action: str, total: int) -> str:
    """Return the question that asks the operator to confirm a bulk action."""
    return {
        "reapply": ngettext("Apply %(n)s change again?", "Apply %(n)s changes again?", total),
        "discard": ngettext("Discard %(n)s change?", "Discard %(n)s changes?", total),
        "restore": ngettext("Restore %(n)s change?", "Restore %(n)s changes?", total),
        "delete": ngettext("Delete %(n)s change permanently?", "Delete %(n)s changes permanently?", total),
    }[action]


def describe_processed_change_count(action: str, total: int) -> str:
    """Report how many changes an action has processed."""
    return {
        "reapply": ngettext("%(n)s change was applied again.", "%(n)s changes were applied again.", total),
        "discard": ngettext("%(n)s change was discarded.", "%(n)s changes were discarded.", total),
        "restore": ngettext("%(n)s change was restored.", "%(n)s changes were restored.", total),
        "delete": ngettext("%(n)s change was deleted.", "%(n)s changes were deleted.", total),
    }[action]


def describe_bulk_progress(state: BulkActionState) -> Progress:
    """Describe a running bulk job."""
    processed = state["done"] + state["unfit"]
    values = {"done": number(processed), "total": number(state["total"])}
    text = {
        "reapply": _("Applying changes again: %(done)s of %(total)s.", **values),
        "discard": _("Discarding changes: %(done)s of %(total)s.", **values),
        "restore": _("Restoring changes: %(done)s of %(total)s.", **values),
        "delete": _("Deleting changes: %(done)s of %(total)s.", **values),
    }[state["action"]]
    if state["left_s"] is not None:
        text += " " + _("About %(time)s left.", time=format_estimate(state["left_s"]))
    return Progress(text, processed, state["total"])


def describe_bulk_result(state: BulkActionState) -> str:
    """Describe the outcome of a bulk job."""
    text = describe_processed_change_count(state["action"], state["done"])
    if state["unfit"]:
        text += " " + ngettext(
            "%(n)s change has a conflict and stays in quarantine.",
            "%(n)s changes have conflicts and stay in quarantine.",
            state["unfit"],
        )
    if state["stopped"]:
        text += " " + _("The action was stopped.")
    return text


def describe_conflict_kind(kind: str) -> str:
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


# ---- archived copies ----


def format_archive_title(archive: Mapping[str, Any]) -> str:
    if archive["kept_at"]:
        return _("Archived on %(at)s", at=format_time(archive["kept_at"]))
    return _("Date unknown")


def format_archive_size(archive: Archive) -> str:
    """Return the size of an archive: ``2 tables, about 52 rows, 32 kB``."""
    tables = ngettext("%(n)s table", "%(n)s tables", archive["tables"])
    return ", ".join(
        (tables, ngettext("about %(n)s row", "about %(n)s rows", archive["rows"]), format_size(archive["bytes"]))
    )


def format_archive_view_command(database: str, name: str, copy: str) -> str:
    """Return the shell command, for root on that gateway, that prints an archived table."""
    whole = ".".join(quote_identifier(part) for part in (name, copy))
    return f"sudo -u postgres psql {_quote_for_shell(database)} -c {_quote_for_shell(f'TABLE {whole}')}"


def format_dump_command(database: str, name: str) -> str:
    """Return the shell command, for root on that gateway, that dumps an archive to a file."""
    return f"sudo -u postgres pg_dump --schema={_quote_for_shell(name)} {_quote_for_shell(database)} > aside.sql"


def _quote_for_shell(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"


#: The functions that templates call as ``say``. Hosts override templates, so these names must not change.
TEMPLATE_NAMES = SimpleNamespace(
    STATES=STATES,
    actions=get_action_texts,
    amount=format_archive_size,
    change=describe_change,
    changes=format_change_count,
    dump_command=format_dump_command,
    included=describe_additionally_affected_changes,
    look_command=format_archive_view_command,
    note=describe_note,
    question=format_confirmation,
    reason=describe_conflict_kind,
    retention=describe_retention,
    row_name=format_row_name,
    state=describe_state,
    sweep=describe_bulk_progress,
    swept=describe_bulk_result,
    title=format_archive_title,
    together=describe_transaction,
)
