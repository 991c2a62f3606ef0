"""Judges the status as a Nagios plugin does."""

from ..core.health import alarms
from ..core.health.idle_ports import list_proofs_for_guests
from ..core.health.status import Status
from ..core.health.verdict import OUTAGES, get_verdict
from . import text as status_text
from .nagios_output import Level


def evaluate_status(status: Status) -> tuple[Level, str]:
    """Return the Nagios level and the message for a cluster status."""
    readiness = status["readiness"]
    causes = alarms.select_root_causes(status["alarms"])
    named = get_verdict(status)["alarm"] if status["cluster"] else None
    problems = [status_text.describe_cause(status) if alarm["key"] == named else alarm["text"] for alarm in causes]
    if not readiness["ready"]:
        problems.insert(0, " ".join(["A failover would not work now.", *status_text.list_obstacles(status)]))
    headline = f"{status_text.describe_headline(status)}."
    if not problems and not _is_planned(status):
        return Level.OK, f"{headline} {status_text.describe_roles(status)}. A failover would work now."
    # Readiness is critical only if a check has failed, not during planned work or while a check has no result.
    failed = {proof["key"] for proof in list_proofs_for_guests(status) if proof["state"] == "failed"}
    has_failed = "health" in failed if status["peer"] and status["node"].get("recent_restart") else bool(failed)
    critical = (has_failed and not _is_planned(status)) or any(alarm["severity"] == "critical" for alarm in causes)
    critical |= bool(status["cluster"]) and get_verdict(status)["state"] in OUTAGES
    lines = (headline, status_text.describe_cause(status), *problems) if status["cluster"] else problems
    return Level.CRITICAL if critical else Level.WARNING, " ".join(dict.fromkeys(filter(None, lines)))


def _is_planned(status: Status) -> bool:
    node, peer = status["node"], status["peer"]
    return node["maintenance_left_s"] is not None or bool(peer and peer["maintenance"])
