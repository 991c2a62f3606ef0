"""Reads a gateway's status: what forbids a rehearsal, and how its services are after a failover."""

from collections.abc import Iterator
from typing import Literal

from ..core.health.status import Status
from ..core.heartbeat.worker_clients import ACTIVE
from ..core.i18n.sentence import Sentence, join_sentences
from ..errors import Finding
from ..pppoe import api as pppoe_api
from ..renewal import api as renewal_api
from ..services import api as services_api
from .sheet import MAX_TEXT, ServiceKind, ServiceResult

_STATES: dict[str, Literal["good", "bad", "pending"]] = {
    "runs": "good",
    "good": "good",
    "done": "good",
    "up": "good",
    "failed": "bad",
    "bad": "bad",
}


def find_obstacles(status: Status) -> Iterator[Finding]:
    """Yield the findings that prevent a rehearsal now."""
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
        why = join_sentences(status["readiness"]["reasons"])
        yield Finding(
            "ready",
            Sentence("A failover would not work now. %(why)s", why=why),
            Sentence("The status page shows what to do."),
        )
    if renewal_api.STATUS.of(status)["kind"]:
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


def list_services(status: Status) -> list[ServiceResult]:
    """Return the state of the services on a gateway that has just become active, failed services first."""
    services = services_api.STATUS.of(status)
    stage = services["stage"] if services else ""
    settled = stage in ("", ACTIVE)  # While the gateway is activating, the service states are still outdated.
    results = []
    for kind, name, state, problem in _list_service_states(status):
        verdict = _STATES.get(state, "pending") if settled else "pending"
        problem = "" if verdict == "good" else problem[:MAX_TEXT]
        results.append(ServiceResult(status["node"]["name"], kind, name, verdict, problem))
    return sorted(results, key=lambda result: ("bad", "pending", "good").index(result.state))


def _list_service_states(status: Status) -> Iterator[tuple[ServiceKind, str, str, str]]:
    """Yield kind, name, state and problem of each service, check, hook and PPPoE connection."""
    if services := services_api.STATUS.of(status):
        if services["problem"]:
            yield "service", "hsmx-cluster", "failed", services["problem"]
        for service in services["services"]:
            yield "service", service["name"], service["state"], service["problem"]
        for guest_check in services.get("guest_checks", ()):
            if guest_check["address"]:
                served = guest_check["served"]
                state = served["state"] if guest_check["active"] else ""
                yield "guest_check", guest_check["name"], state, served["problem"]
        for check in services["checks"]:
            yield "check", check["name"], check["state"], check["problem"]
        for hook in services["hooks"]:
            if hook["step"].endswith("_active"):
                yield "hook", hook["name"], hook["state"], hook["problem"]
    for connection in pppoe_api.STATUS.of(status):
        if connection["state"] != "off":
            yield "pppoe", connection["name"], connection["state"], connection["fault"]
