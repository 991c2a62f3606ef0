"""What the reported result of a comparison proves. Every process reads results, also those of an older peer."""

from __future__ import annotations

from typing import Literal

from ..api import ComparisonResult, TableComparison

#: ``unknown``: no difference was found, but not every row could be compared.
Verdict = Literal["equal", "different", "unknown"]


def table_verdict(table: TableComparison) -> Verdict:
    """Return the verdict on one table of a result."""
    if table["equal"]:
        return "equal"
    return "different" if table["differing"] or table.get("differing_rows") else "unknown"


def overall_verdict(result: ComparisonResult) -> Verdict:
    """Return the verdict on all tables."""
    if result["equal"]:
        return "equal"
    return "different" if "different" in map(table_verdict, result["tables"]) else "unknown"
