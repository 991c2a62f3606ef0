"""Chooses the one action or page that helps most in a status."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..alarms import root_causes
from ..core.health.topics import topic_of
from . import api as api

#: A silent gateway may be rebooting. Replacing it is advised only after this time, s.
REPLACE_DELAY_S = 600.0
#: The alarms that a silent gateway explains, or that only its return can end.
_OF_SILENCE = frozenset({"peer", "degraded", "wal_kept", "stale", "data_differs"})
_PEER_MAY_HAVE_MORE = frozenset({"stale", "data_differs", "database_restored"})


def next_step(status: Mapping[str, Any]) -> str:
    """Return the one action or topic that helps most now."""
    node = status["node"]
    peer = status["peer"]
    causes = root_causes(status["alarms"])
    topics = [topic_of(alarm["key"]) for alarm in causes]
    critical = [topic_of(alarm["key"]) for alarm in causes if alarm["severity"] == "critical"]
    if status["cluster"] is None:
        return "create"
    if node["role"] == "standalone":
        return next(iter(topics), "settings")
    if peer is None:
        return "pair"
    if peer["role"] == "unknown":
        return _step_without_peer(status)
    steps = {
        "conflict": status["cluster"]["conflict"],
        "end_maintenance": node["maintenance_left_s"] is not None,
        "reconnect": any(path["kind"] == "sync" and path["state"] == "down" for path in status["paths"]),
        **dict.fromkeys(critical, True),
    }
    if step := next((name for name, needed in steps.items() if needed), None):
        return step
    if any(gateway["waiting"] for gateway in (status["data"] or {}).get("quarantine", ())):
        return "quarantine"
    return next(iter(topics), "failover" if status["readiness"]["ready"] else "events")


def _step_without_peer(status: Mapping[str, Any]) -> str:
    """Return the next step while the other gateway is silent. Replacing it gives up whatever only it has."""
    ages = {alarm["key"]: alarm["since_s"] for alarm in status["alarms"]}
    if "stale_wait" in ages:
        return "data"
    if "restart" in ages:
        return "events"
    if status["node"]["phase"] in ("holding", "waiting"):
        return "reconnect"  # the virtual IP still answers, or this gateway is cut off itself
    for alarm in root_causes(status["alarms"]):
        if alarm["severity"] == "critical" and alarm["key"] not in _OF_SILENCE:
            return topic_of(alarm["key"])  # the silent gateway may be the sound one
    if (status.get("renewal") or {}).get("kind"):
        return "certificates"  # the guide asks for a reboot
    if status["peer"].get("maintenance"):
        return "events"
    quarantine = (status["data"] or {}).get("quarantine", ())
    has_quarantine = any(gateway["waiting"] for gateway in quarantine if gateway["node"] == status["peer"]["id"])
    if has_quarantine or ages.keys() & _PEER_MAY_HAVE_MORE or status["node"]["role"] != "active":
        return "links"
    return "replace" if ages.get("peer", 0.0) >= REPLACE_DELAY_S else "links"
