"""Reads a gateway's status: what forbids a rehearsal, and how its services are after a failover."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Literal

from ..errors import Finding
from ..heartbeat.worker_clients import ACTIVE
from ..sentence import Sentence, joined
from ..values import Json
from .sheet import MAX_TEXT, ServiceResult

_STATES: dict[str, Literal["good", "bad", "pending"]] = {
    "runs": "good",
    "good": "good",
    "done": "good",
    "up": "good",
    "failed": "bad",
    "bad": "bad",
}


def obstacles(status: Json) -> Iterator[Finding]:
    """Yield what forbids a rehearsal now."""
    cluster = status["cluster"]
    peer = status["peer"]
    if cluster is None or peer is None:
        yield Finding(
            "ready",
            Sentence("A rehearsal needs a cluster of two gateways."),
            Sentence("Create a cluster, and let the other gateway join it."),
        )
        return
    if status["node"]["maintenance_left_s"] is not None or peer.get("maintenance"):
        yield Finding("maintenance", Sentence("A gateway is in maintenance."), Sentence("End the maintenance first."))
    elif not status["readiness"]["ready"]:
        why = joined(status["readiness"]["reasons"])
        yield Finding(
            "ready",
            Sentence("A failover would not work now. %(why)s", why=why),
            Sentence("The status page shows what to do."),
        )
    if status["renewal"]["kind"]:
        yield Finding(
            "renewal",
            Sentence("A certificate renewal or an upgrade is under way."),
            Sentence("Finish it, or end it on its page."),
        )
    if cluster.get("unconfirmed"):
        yield Finding(
            "settings",
            Sentence("The last change of the settings is not confirmed yet."),
            Sentence("Confirm it, or wait until the former settings return."),
        )
    elif cluster["pending"] or cluster["conflict"]:
        yield Finding(
            "settings",
            Sentence("The two gateways have different settings."),
            Sentence("Open the settings page, and wait until both gateways have the same ones."),
        )


def services(status: Json) -> list[ServiceResult]:
    """Return everything that follows the role on a gateway that has just become active, faults first."""
    report = status["services"] or {}
    found = []
    settled = report.get("stage", "") in ("", ACTIVE)  # until then, the rows are those of the passive role

    def add(kind: Any, name: str, state: str, problem: str) -> None:
        judged = _STATES.get(state, "pending") if settled else "pending"
        problem = "" if judged == "good" else problem[:MAX_TEXT]
        found.append(ServiceResult(status["node"]["name"], kind, name, judged, problem))

    if report.get("problem"):
        add("service", "hsmx-cluster", "failed", report["problem"])
    for row in report.get("services", ()):
        add("service", row["name"], row["state"], row["problem"])
    for row in report.get("guest_checks", ()):
        if row["address"]:
            add("guest_check", row["name"], row["served"]["state"] if row["active"] else "", row["served"]["problem"])
    for row in report.get("checks", ()):
        add("check", row["name"], row["state"], row["problem"])
    for row in report.get("hooks", ()):
        if row["step"].endswith("_active"):
            add("hook", row["name"], row["state"], row["problem"])
    for row in status["pppoe"]:
        if row["state"] != "off":
            add("pppoe", row["name"], row["state"], row["fault"])
    return sorted(found, key=lambda service: ("bad", "pending", "good").index(service.state))
