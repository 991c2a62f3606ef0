"""Sheets for tests."""

from dataclasses import replace
from typing import Any

from flask_hsmx_cluster.core.values import Json, write
from flask_hsmx_cluster.rehearsal.api import RehearsalResult
from flask_hsmx_cluster.rehearsal.sheet import ComparisonSummary, Failover, Outage, ServiceResult, Sheet


def sheet(number: int = 1, **changes: Any) -> Sheet:
    """Return the sheet of a rehearsal that has passed."""
    moves = tuple(
        Failover(to, 9.0, (Outage("10.0.0.100", "lan0", "ping", ms, 4.2),))
        for to, ms in (("gateway-b", 18.4), ("gateway-a", 15.1))
    )
    return replace(
        Sheet(
            f"{number:08x}",
            number,
            "2026-05-26T02:00:07.000+00:00",
            "a" * 32,
            "gateway-a",
            "gateway-b",
            "anna",
            weekly=False,
            fail_back=True,
            shared=True,
            revision=12,
            result="passed",
            step="failback",
            moves=moves,
            services=(ServiceResult("gateway-b", "guest_check", "Portal on lan0", "good"),),
            data=ComparisonSummary(True, 12, 48211),
            active="gateway-a",
            ended_at="2026-05-26T02:00:16.000+00:00",
        ),
        **changes,
    )


def describe(result: Sheet) -> Json:
    """Return a sheet as the agent answers it."""
    return write(RehearsalResult.of(result, ()))
