"""What pages and commands say about the comparison of both databases."""

from types import SimpleNamespace

from ...core.i18n.formats import escape_controls, format_estimate
from ...core.i18n.translate import gettext as _
from ...core.i18n.translate import ngettext, number
from ..api import Comparison, RepairSummary, TableComparison
from ..text import Progress
from .verdict import Verdict

#: The symbol shown for each verdict.
SIGNS = {"equal": "=", "different": "≠", "unknown": "?"}


def describe_comparison_progress(state: Comparison) -> Progress:
    """Describe a running comparison."""
    step = state["progress"]
    if step is None:
        repairing = state.get("mode") == "repair"
        return Progress(_("Replacing the rows that differ.") if repairing else _("Starting."), 0, 0)
    text = _(
        "Table %(n)s of %(tables)s, %(table)s: %(done)s of %(total)s rows in total.",
        n=step["tables_done"] + 1,
        tables=step["tables"],
        table=step["table"],
        done=number(step["all_rows"]),
        total=number(step["all_expected"]),
    )
    if (left_s := step.get("left_s")) is not None:
        text += " " + _("About %(time)s left.", time=format_estimate(left_s))
    return Progress(text, step["all_rows"], step["all_expected"])


def describe_table_result(table: TableComparison) -> str:
    """Describe the result of comparing one table between the gateways."""
    if table["equal"]:
        return _("equal")
    parts = []
    if table["differing"] == [[]]:  # the table has no key
        parts.append(_("some rows differ"))
    elif differing := table.get("differing_rows", len(table["differing"])):
        parts.append(ngettext("%(n)s row differs", "%(n)s rows differ", differing))
    if table["incomplete"]:
        parts.append(_("the rest was not compared"))
    if table["unsettled"]:
        parts.append(
            ngettext(
                "%(n)s row changed too often to be compared",
                "%(n)s rows changed too often to be compared",
                table["unsettled"],
            )
        )
    if problem := table.get("problem"):
        parts.append(_("could not tell: %(why)s", why=_(problem)))
    return ", ".join(parts)


def describe_verdict(verdict: Verdict) -> str:
    """Describe the overall result of comparing the gateways' databases."""
    return {
        "equal": _("Both gateways have the same data."),
        "different": _("The data of the two gateways differs."),
        "unknown": _("Could not tell: no difference was found, but not every row could be compared."),
    }[verdict]


def describe_repair(repaired: RepairSummary) -> str:
    """Describe the result of repairing the rows that differed between the gateways."""
    return _(
        "Repaired from the active gateway: %(tables)s. Changes moved to quarantine: %(n)s.",
        tables=escape_controls(", ".join(repaired["tables"])),
        n=number(repaired["quarantined"]),
    )


def is_internal_table(table: TableComparison) -> bool:
    """Return whether a table belongs to the cluster itself. Such a table is shown only if it differs."""
    return table["table"].startswith("hsmx_cluster.")


#: The functions that templates call as ``say``. Hosts override templates, so these names must not change.
TEMPLATE_NAMES = SimpleNamespace(
    SIGNS=SIGNS,
    headline=describe_verdict,
    outcome=describe_table_result,
    own=is_internal_table,
    repair_summary=describe_repair,
)
