"""Sums up a comparison of both databases' rows (:mod:`.comparison`) as equal, different or unknown.

Any process may import this.
"""

from typing import Literal

from ..api import ComparisonResult, TableComparison

#: ``unknown``: no difference was found, but not every row could be compared.
Verdict = Literal["equal", "different", "unknown"]


def get_table_verdict(table: TableComparison) -> Verdict:
    """Return the verdict on one table of a comparison result."""
    if table["equal"]:
        return "equal"
    return "different" if table["differing"] or table.get("differing_rows") else "unknown"


def get_overall_verdict(result: ComparisonResult) -> Verdict:
    """Return the overall verdict on all tables of a comparison result."""
    if result["equal"]:
        return "equal"
    return "different" if "different" in map(get_table_verdict, result["tables"]) else "unknown"
