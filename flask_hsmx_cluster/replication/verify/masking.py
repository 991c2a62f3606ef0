"""Masks the keys of differing rows, for a user who may only view. A key may be a session id."""

from ...core.health.status import Status
from ..api import STATUS, Comparison
from ..scope.secret_columns import MASK


def mask_comparison(comparison: Comparison) -> Comparison:
    if not (result := comparison.get("result")):
        return comparison
    tables = [table.copy() for table in result["tables"]]
    for table in tables:
        table["differing"] = [[MASK] * len(key) for key in table["differing"]]
    return {**comparison, "result": {**result, "tables": tables}}


def mask_status(status: Status) -> Status:
    data = STATUS.of(status)
    if not data or not data.get("verify"):
        return status
    masked = status.copy()
    STATUS.put(masked, {**data, "verify": mask_comparison(data["verify"])})
    return masked
