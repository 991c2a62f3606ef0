"""Finds what follows from the headline or from an alarm, so that the status says each thing once."""

from collections.abc import Iterator

from ..core.health.alarm_kinds import DEAD_PORT, NO_CABLE, PEER_PREFIX, identify
from ..core.health.alarms import WEB_APP
from ..core.health.status import AlarmStatus, HealthStatus, ProofStatus, Status
from ..core.health.text import describe_separation
from ..core.health.verdict import get_gateway_name, get_guest_path, get_verdict, list_alarms_of

#: A wait's remedy names the first of these alarms as the reason why the data has not arrived.
_OBSTACLES_IN_A_WAIT = {"stale_wait": ("peer", "peer_database", NO_CABLE), "peer_stale_wait": ("database", NO_CABLE)}
_REPLICATION = ("confirmed_writes", "database_commits", "database_shared", "database_bulk", "database_standby")
#: The proofs that need a direct link to the other gateway, besides those of the directories.
_OVER_A_LINK = ("peer", "report", "conntrack", "dhcp_uplink", *_REPLICATION)
#: The proofs that a kind of alarm spoils, besides the one with its own key. ``*`` is the alarm's subject.
_SPOILED_PROOFS: dict[str, tuple[str, ...]] = {
    **dict.fromkeys(("degraded", "data_behind", "stale", "stale_wait"), _REPLICATION),
    **dict.fromkeys(("not_following", "apply_stopped", "apply_blocked"), (*_REPLICATION, "database_tables")),
    **dict.fromkeys(("database", "data_problem"), (*_REPLICATION, "database_server")),
    **dict.fromkeys(("files_failed_*", "files_behind_*", "files_absent_*", "files_asks_*"), ("files_*",)),
    **dict.fromkeys(DEAD_PORT, ("port_*",)),
    "uplink_*": ("uplink",),
    "standby_*": ("guests_*",),
    "conntrack_sync": ("conntrack",),
    "column_missing": ("database_models",),
    "data_differs": ("data_equal",),
    WEB_APP: ("report",),
}
#: The alarm that reports a kind of health fault, where their names differ. ``*`` is the fault's port.
_FAULT_ALARMS = {"no_carrier": "carrier_*", "enslaved": "enslaved_*", "no_reference": "reference"}


def list_headline_alarms(status: Status) -> list[AlarmStatus]:
    """Return the alarms that the headline reports, and those that follow from them."""
    if status["cluster"] is None:
        return []
    verdict = get_verdict(status)
    alarms = {alarm["key"]: alarm for alarm in status["alarms"]}
    told = [key for key, alarm in alarms.items() if key == verdict["alarm"] or alarm["text"] == verdict["cause"]]
    told += [key for key in _OBSTACLES_IN_A_WAIT.get(verdict["alarm"] or "", ()) if key in alarms][:1]
    return [alarm for key, alarm in alarms.items() if key in told or alarm.get("cause") in told]


def list_explained_topics(status: Status) -> set[str]:
    """Return the topics whose cards leave the advice to the headline. Maintenance advises no repair."""
    alarms = list_headline_alarms(status)
    return {identify(alarm["key"]).kind.topic for alarm in alarms if alarm.get("cause") != "maintenance"}


def list_unreported_faults(status: Status, own: bool) -> list[HealthStatus]:
    """Return the health faults of this gateway, or of the other one, that have no alarm."""
    gateway = status["node"] if own else status["peer"]
    alarms = list_alarms_of(status, own)
    return [fault for fault in gateway["health"] if _name_alarm(fault) not in alarms] if gateway else []


def _name_alarm(fault: HealthStatus) -> str:
    kind = fault["key"].rpartition("_")[0]
    return _FAULT_ALARMS.get(kind, kind).replace("*", fault.get("port", ""))


def is_explained(proof: ProofStatus, status: Status) -> bool:
    """Return whether an alarm says why a proof fails."""
    key = proof["key"]
    if not status["alarms"]:
        return False
    if key == "health":
        return not list_unreported_faults(status, own=status["node"]["role"] != "active")
    if describe_separation(status) and (key in _OVER_A_LINK or key.startswith("files_")):
        return True
    return any(key in _list_spoiled_proofs(alarm["key"], proof["gateway"], status) for alarm in status["alarms"])


def _list_spoiled_proofs(alarm_key: str, gateway: str, status: Status) -> Iterator[str]:
    """Yield the keys of a gateway's proofs that an alarm spoils. Replication needs both gateways."""
    kind, subject, _ = identify(alarm_key)
    is_same_gateway = gateway in ("", get_gateway_name(status, alarm_key))
    for key in (alarm_key.removeprefix(PEER_PREFIX), *_SPOILED_PROOFS.get(kind.name, ())):
        if is_same_gateway or key in _REPLICATION:
            yield key.replace("*", subject)
    if is_same_gateway and kind.name in DEAD_PORT and subject in get_guest_path(status)["uplinks"]:
        yield "uplink"
    yield from (f"guest_link_{path['port']}" for path in status["paths"] if alarm_key == f"path_{path['name']}")
