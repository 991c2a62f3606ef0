"""Derives events from two successive reports of the replicator."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ..decision.events import Severity
from ..sentence import Sentence

#: Tables that an event names.
TABLES_NAMED = 20


@dataclass(frozen=True)
class DataEvent:
    kind: str
    severity: Severity
    text: str
    evidence: tuple[str, ...] = ()


def news(before: dict[str, Any], now: dict[str, Any], peer: str) -> list[DataEvent]:
    """Return the events between two reports.

    :param before: the previous reply to ``look``; ``now``: the present one.
    :param peer: the peer's name.
    """
    return [
        *_following(before["following"], now["following"], peer),
        *_quarantine(before, now, peer),
        *_verify(before.get("verify") or {}, now.get("verify") or {}, peer),
    ]


def _following(before: dict[str, Any], now: dict[str, Any], peer: str) -> Iterator[DataEvent]:
    was, is_now = _copy(before), _copy(now)
    if is_now in ("going", "done") and was not in ("going", is_now):
        yield DataEvent("copy_begun", "info", Sentence("The first copy of %(peer)s's data has begun", peer=peer))
    if is_now == "done" != was:
        figures = (Sentence("%(total)s rows", total=f"{now['total']:,}"),) if now.get("total") else ()
        yield DataEvent("copy_done", "info",
                        Sentence("The first copy is complete: this gateway follows %(peer)s", peer=peer), figures)
    if now["error"] and now["error"] != before["error"]:
        yield DataEvent("follow_failed", "warning", Sentence("This gateway cannot follow %(peer)s yet", peer=peer),
                        (now["error"],))
    rejoined = now.get("rejoined")
    if rejoined and rejoined != before.get("rejoined"):
        yield DataEvent("rejoined", "info",
                        Sentence("This gateway follows %(peer)s again, after %(seconds)s s",
                                 peer=peer, seconds=f"{rejoined['seconds']:.1f}"),
                        tuple(_figures(rejoined)))  # fmt: skip


def _copy(following: dict[str, Any]) -> str:
    """Return the initial copy's state: ``none``, ``going``, ``failed`` or ``done``. Only a copy has a row total."""
    if not (following.get("copying") or following.get("total")):
        return "none"
    if following["under_way"]:
        return "going"
    return "failed" if following["error"] else "done"


def _figures(rejoined: dict[str, Any]) -> Iterator[str]:
    yield f"{rejoined['kept']:,} rows went to quarantine"
    yield f"{rejoined['replaced']:,} rows were fetched from the other gateway"
    yield from rejoined["reasons"]


def _quarantine(before: dict[str, Any], now: dict[str, Any], peer: str) -> Iterator[DataEvent]:
    more = now.get("quarantined", 0) - before.get("quarantined", 0)
    # The count also rises when discarded rows are restored.
    if more > 0 and now.get("kept_last", 0) > before.get("kept_last", 0):
        count = "1 change" if more == 1 else Sentence("%(more)s changes", more=f"{more:,}")
        yield DataEvent("quarantined", "warning",
                        Sentence("%(count)s that %(peer)s never had went to quarantine on this gateway",
                                 count=count, peer=peer),
                        (Sentence("%(quarantined)s wait there now", quarantined=f"{now['quarantined']:,}"),))


def _verify(before: dict[str, Any], now: dict[str, Any], peer: str) -> Iterator[DataEvent]:
    if now.get("under_way") or not now.get("ended_at") or now["ended_at"] == before.get("ended_at"):
        return
    result = now.get("result")
    if result is None:
        yield DataEvent("verify_failed", "warning", "The data of both gateways could not be compared", (now["error"],))
    elif result["equal"]:
        count = sum(table["rows"] for table in result["tables"])
        yield DataEvent(
            "verified",
            "info",
            Sentence("This gateway has the same data as %(peer)s", peer=peer),
            (
                Sentence(
                    "%(count)s rows in %(tables)s tables, %(seconds)s s",
                    count=f"{count:,}",
                    tables=len(result["tables"]),
                    seconds=f"{result['seconds']:.1f}",
                ),
            ),
        )
    else:
        differing = [table for table in result["tables"] if not table["equal"]]
        yield DataEvent("verify_differs", "critical",
                        Sentence("This gateway's data differs from %(peer)s's", peer=peer),
                        tuple(_differences(differing)))


def _differences(tables: list[dict[str, Any]]) -> Iterator[str]:
    for table in tables[:TABLES_NAMED]:
        keys = "; ".join(", ".join(key) for key in table["differing"][:5])
        count = table.get("differing_rows", 0)
        yield f"{table['table']}: {keys or (f'{count:,} rows' if count else 'rows that never stood still')}"
    if len(tables) > TABLES_NAMED:
        yield f"and {len(tables) - TABLES_NAMED:,} more tables"
