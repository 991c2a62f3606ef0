"""Chooses the next step to advise to the operator: an action or a page."""

from ..core.health.alarm_kinds import NO_CABLE, identify
from ..core.health.alarms import PLANNED, select_root_causes
from ..core.health.status import PeerStatus, Status
from ..core.health.verdict import (
    OUTAGES,
    find_active_in_maintenance,
    find_spare_in_maintenance,
    get_verdict,
    is_cause_upstream,
    is_on_both_gateways,
    list_root_causes,
)
from ..renewal import api as renewal_api
from ..replication import api as replication_api
from .repairs import find_repair

#: A silent gateway may be rebooting. Replacing it is advised only after this time, in seconds.
REPLACE_DELAY_S = 600.0
#: The alarms that an unreachable peer causes, or that clear only when the peer returns.
_CAUSED_BY_SILENCE = frozenset({"peer", "degraded", "wal_kept", "stale", "stale_wait", "data_differs"})
_PEER_MAY_HAVE_MORE = frozenset({"stale", "stale_wait", "data_differs", "database_restored"})


def next_step(status: Status) -> str:
    """Return the action or alarm topic that belongs to the verdict's cause."""
    node = status["node"]
    peer = status["peer"]
    if status["cluster"] is None:
        return "create"
    if node["role"] == "standalone":
        return next((_find_topic(alarm["key"]) for alarm in list_root_causes(status)), "settings")
    if peer is None:
        return "pair"
    verdict = get_verdict(status)
    alarm = verdict["alarm"] or ""
    cause = "repair" if find_repair(status) else _find_topic(alarm)
    if peer["role"] == "unknown":
        is_urgent = verdict["state"] in OUTAGES and cause == "repair"
        return cause if is_urgent else _advise_step_for_unreachable_peer(status, peer)
    is_fault_of_the_site = is_on_both_gateways(status, alarm) or is_cause_upstream(verdict)
    needs_repair = is_fault_of_the_site or (alarm not in ("", *PLANNED) and verdict["state"] not in OUTAGES)
    if find_spare_in_maintenance(status) and not needs_repair:
        return "end_maintenance"
    if verdict["state"] == "protected" and find_active_in_maintenance(status):
        return "failover"
    is_sync_down = any(path["kind"] == "sync" and path["state"] == "down" for path in status["paths"])
    if alarm == NO_CABLE or (is_sync_down and alarm in ("", "stale_wait")):
        return "reconnect"
    if status["cluster"]["conflict"] and not alarm:
        return "conflict"
    return cause if alarm or verdict["cause"] else "failover"


def _advise_step_for_unreachable_peer(status: Status, peer: PeerStatus) -> str:
    """Return the advised step while the peer is unreachable. Replacing the peer loses its unreplicated data."""
    ages = {alarm["key"]: alarm["since_s"] for alarm in status["alarms"]}
    if "restart" in ages:
        return "events"
    if status["node"]["phase"] in ("holding", "waiting"):
        return "reconnect"  # the virtual IP still answers, or this gateway is cut off itself
    for alarm in select_root_causes(status["alarms"]):
        if alarm["severity"] == "critical" and alarm["key"] not in _CAUSED_BY_SILENCE:
            # The unreachable peer may be the healthy gateway.
            return "repair" if identify(alarm["key"]).kind.name == "carrier_*" else _find_topic(alarm["key"])
    if (renewal := renewal_api.STATUS.of(status)) and renewal["kind"]:
        return "certificates"  # The certificate renewal requires a reboot, which may explain the silence.
    if peer.get("maintenance"):
        return "events"
    has_quarantine = peer["id"] in _list_nodes_with_quarantine(status)
    if has_quarantine or ages.keys() & _PEER_MAY_HAVE_MORE or status["node"]["role"] != "active":
        return "repair"
    return "replace" if ages.get("peer", 0.0) >= REPLACE_DELAY_S else "repair"


def _find_topic(alarm_key: str) -> str:
    return identify(alarm_key).kind.topic


def _list_nodes_with_quarantine(status: Status) -> set[str]:
    data = replication_api.STATUS.of(status)
    return {gateway["node"] for gateway in data.get("quarantine", ()) if gateway["waiting"]} if data else set()
