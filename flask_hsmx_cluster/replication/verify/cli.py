"""``flask cluster verify``."""

import time

import click

from ...core.cli.base import Output, command, echo, send, wants_json
from ...core.node.api import GetStatus
from ...errors import RequestRefused
from ..api import ComparisonResult, RepairSummary
from ..definitions.api import GetDifferences
from ..definitions.wording import format_differences
from . import api, text
from .verdict import get_overall_verdict, get_table_verdict

#: Polling interval for a comparison, in seconds.
POLL_INTERVAL_S = 0.5


@command()
@click.option("--repair", is_flag=True, help="Replace the passive gateway's differing rows. They go to quarantine.")
def verify(repair: bool) -> Output:
    """Compare the data of both gateways.

    Writes are not blocked. Exits with 1 unless every shared row was seen to be equal. It also shows the
    definitions that differ, as `definitions` does.

    --repair leaves data alone that a firmware newly shares, and exits with 1 until `share` has said whose counts.
    """
    refusal = _describe_unshared_data() if repair else ""
    comparison = send(api.StartRepair() if repair else api.StartComparison())
    while comparison["under_way"]:
        if comparison["progress"] and not wants_json():
            echo(text.describe_comparison_progress(comparison).text, err=True)
        time.sleep(POLL_INTERVAL_S)
        comparison = send(api.GetComparison())
    result = comparison["result"]
    if comparison["error"] or result is None:
        raise RequestRefused(
            comparison["error"] or "The comparison was interrupted.",
            comparison.get("remedy") or "Check that PostgreSQL is running on both gateways.",
        )
    repaired = comparison.get("repaired")
    if repair and (refusal := _describe_unshared_data() or refusal):  # an agent that has just started notices it late
        echo(refusal, err=True)
    definitions = send(GetDifferences())
    reply = {**result, "definitions": definitions["differences"], **({"repaired": repaired} if repair else {})}

    def print_results(_reply: object) -> None:
        _print_comparison(result, repaired)
        for line in format_differences(definitions, with_accepted=False):
            echo(line)

    return Output(reply, print_results, failed=bool(refusal) or not result["equal"])


def _describe_unshared_data() -> str:
    """Say why data that is declared as shared is still local, if any is. No comparison covers it."""
    status = send(GetStatus())
    questions = [f"{alarm['text']} {alarm['remedy']}" for alarm in status["alarms"] if alarm["key"] == "kept_local"]
    pending = [proof["text"] for proof in status["readiness"]["proofs"] if proof["key"] == "kept_local"]
    return next(iter(questions + pending), "")


def _print_comparison(result: ComparisonResult, repaired: RepairSummary | None) -> None:
    if repaired:
        echo(text.describe_repair(repaired))
    for table in result["tables"]:
        if table["equal"] and text.is_internal_table(table):
            continue
        verdict = get_table_verdict(table)
        keys = "; ".join(",".join(key) for key in table["differing"])
        detail = f"({text.describe_table_result(table)})" if verdict == "unknown" else keys
        echo(f"{text.SIGNS[verdict]} {table['table']}: {table['rows']} {detail}".rstrip())
    if (verdict := get_overall_verdict(result)) == "different":
        echo("The data differs. `flask cluster verify --repair` repairs it from the active gateway.")
    else:
        echo(text.describe_verdict(verdict))
