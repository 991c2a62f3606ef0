"""Finds the root cause of each alarm. The rules read kinds, roles and ports, never a text."""

from collections.abc import Iterable, Mapping, Sequence
from typing import NotRequired, TypedDict

from ..arbiter.api import ArbiterStatus
from ..core.health.alarm_kinds import DATABASE_DOWN, LINK_KINDS, NO_CABLE, PEER_ABSENT, PEER_PREFIX, AlarmKind, identify
from ..core.health.alarms import PLANNED
from ..core.health.status import AlarmStatus, GuestPathStatus, PathStatus, PeerStatus, RoleStatus
from ..core.i18n.sentence import Sentence
from ..pppoe.api import ConnectionStatus
from ..services.api import ServicesStatus

#: If both gateways have one of these faults, it has one cause, such as a switch without power.
_FAULTS_OF_THE_SITE = ("carrier_*", "uplink_*", "reference", "arbiter")
#: The active gateway's alarms that the peer's maintenance can cause, besides those that the peer's absence causes.
_PEER_MAINTENANCE = (*LINK_KINDS, "peer", "restart", "scopes_differ")
#: The active gateway's alarms that the gateway in maintenance folds under its maintenance.
_REPORTED_MAINTENANCE = ("data_behind", "table_missing", "column_missing")
#: What a guest check of each kind depends on, besides its port.
_GUEST_CHECK_CAUSES = {
    "portal": DATABASE_DOWN,
    "dns": ("uplink_*",),
    "uplink": ("routing_*", "unreachable_*", "uplink_*"),
}
#: After a failover for a fault, the former active gateway may need this many seconds until it confirms writes.
_REJOIN_S = 20.0
#: Replication and copies may need this many seconds to move between the sync link and the backup link.
_CHANGE_OF_CABLE_S = 10.0


class GatewayNameAndRole(RoleStatus):
    name: str


class AlarmContext(TypedDict):
    """The part of the status that is needed to find the root causes of alarms."""

    node: GatewayNameAndRole
    peer: PeerStatus | None
    paths: list[PathStatus]
    services: NotRequired[ServicesStatus | None]
    pppoe: NotRequired[list[ConnectionStatus]]
    guest_path: NotRequired[GuestPathStatus | None]
    arbiter: NotRequired[ArbiterStatus | None]


def assign_root_causes(alarms: Sequence[AlarmStatus], status: AlarmContext) -> list[AlarmStatus]:
    """Return the alarms, each with ``cause`` set to the key of its root-cause alarm, or to None.

    A less severe alarm is never the cause, except for planned work, and for the sync link while its traffic moves to
    the backup link. An entry for maintenance is added while maintenance causes an alarm.
    """
    alarms = _downgrade_restored_database_alarm(alarms, status)
    by_key = {alarm["key"]: alarm for alarm in alarms}
    direct = {key: _find_direct_cause(alarm, by_key, status) for key, alarm in by_key.items()}
    planned = [by_key[key] for key, cause in direct.items() if cause is None and _is_due_to_maintenance(key, status)]
    if planned:
        direct |= {alarm["key"]: "maintenance" for alarm in planned}
        alarms = [_build_maintenance_alarm(status, max(alarm["since_s"] for alarm in planned)), *alarms]
    return [{**alarm, "cause": _find_root_cause(alarm["key"], direct)} for alarm in alarms]


def _downgrade_restored_database_alarm(alarms: Sequence[AlarmStatus], status: AlarmContext) -> Sequence[AlarmStatus]:
    """Lower the alarm about a passive gateway's restored database to a warning, because a resync repairs it."""
    key = PEER_PREFIX + "database" if status["node"]["role"] == "active" else "database"
    if not any(alarm["key"] == f"{key}_restored" for alarm in alarms):
        return alarms
    return [{**alarm, "severity": "warning"} if alarm["key"] == key else alarm for alarm in alarms]


def _find_root_cause(key: str, direct: Mapping[str, str | None]) -> str | None:
    """Follow the chain of causes to the root cause. Alarms whose causes form a cycle get none."""
    chain = [key]
    while (cause := direct.get(chain[-1])) is not None:
        if cause in chain:
            return None
        chain.append(cause)
    return chain[-1] if len(chain) > 1 else None


def _find_direct_cause(alarm: AlarmStatus, by_key: Mapping[str, AlarmStatus], status: AlarmContext) -> str | None:
    for candidate in (
        *_list_candidates(alarm["key"], status),
        *_list_faults_before_rejoin(by_key, alarm["key"], status),
    ):
        cause = by_key.get(candidate)
        if cause and (candidate in PLANNED or cause["severity"] == "critical" or alarm["severity"] != "critical"):
            return candidate
    is_moving = NO_CABLE in identify(alarm["key"]).kind.caused_by and alarm["since_s"] < _CHANGE_OF_CABLE_S
    is_new = NO_CABLE in by_key and by_key[NO_CABLE]["since_s"] < _REJOIN_S
    return NO_CABLE if is_moving and is_new else None


def _list_faults_before_rejoin(keys: Iterable[str], key: str, status: AlarmContext) -> list[str]:
    """Just after a failover, writes are confirmed alone because of the fault that has moved the role."""
    kind, _, of_peer = identify(key)
    if kind.name != "degraded" or status["node"]["since_s"] >= _REJOIN_S:
        return []
    return [other for other in keys if (read := identify(other)).kind.stops and read.of_peer != of_peer]


def _list_candidates(key: str, status: AlarmContext) -> list[str]:
    """Return the keys of the alarms that can cause an alarm of either gateway, the likeliest first."""
    kind, subject, of_peer = identify(key)
    causes = _list_causes(kind, subject, status)
    if not of_peer:
        return causes
    counterpart = [key.removeprefix(PEER_PREFIX)] if kind.name in _FAULTS_OF_THE_SITE else []
    return [*counterpart, *PEER_ABSENT, *(_swap_gateways(cause) for cause in causes if cause not in PEER_ABSENT)]


def _swap_gateways(key: str) -> str:
    """Return the key that an alarm has on the other gateway."""
    kind, _, of_peer = identify(key)
    return key.removeprefix(PEER_PREFIX) if of_peer or kind.is_shared else PEER_PREFIX + key


def _list_causes(kind: AlarmKind, subject: str, status: AlarmContext) -> list[str]:
    """Return the keys of the possible causes, as they are on the alarm's own gateway."""
    paths = status["paths"]
    has_cable = any(path["state"] != "down" for path in paths if path["kind"] in ("sync", "backup"))
    causes = [cause for cause in kind.caused_by if not (has_cable and cause == NO_CABLE)]
    port = subject
    if kind.name in LINK_KINDS:
        port = _find_port_by_name(subject, paths)
        # If several paths share a cable, the first path's alarm is the cause.
        names = [path["name"] for path in paths if path["port"] == port]
        earlier = names[: names.index(subject)] if subject in names else []
        causes += [f"path_{other}" for other in (earlier if kind.name == "path_*" else names)]
        causes += [kind.name.replace("*", other) for other in earlier]
    elif kind.name == "uplink_*" and (guest_path := status.get("guest_path")):
        causes += [f"carrier_{uplink}" for uplink in guest_path["uplinks"]]
    elif kind.name == "arbiter" and (arbiter := status.get("arbiter")):
        port = arbiter["port"]
    elif kind.name == "pppoe":
        causes += [f"carrier_{connection['port']}" for connection in status.get("pppoe", ())]
    elif kind.name == "pppoe_*":
        port = _find_port_by_name(subject, status.get("pppoe", ()))
    elif kind.name in ("guests_*", "standby_*") and (services := status.get("services")):
        for check in (check for check in services.get("guest_checks", ()) if check["name"] == subject):
            port = check["port"]
            causes += _GUEST_CHECK_CAUSES.get(check.get("kind", ""), ())
    return [cause.replace("*", port) for cause in causes]


def _find_port_by_name(name: str, rows: Sequence[PathStatus | ConnectionStatus]) -> str:
    return next((row["port"] for row in rows if row["name"] == name), "")


def _is_due_to_maintenance(key: str, status: AlarmContext) -> bool:
    """Return whether maintenance causes an alarm. It does so only while the other gateway is active."""
    node = status["node"]
    peer = status["peer"]
    if peer is None or (node["role"] == "active") == (peer["role"] == "active"):
        return False
    kind, _, of_peer = identify(key)
    if peer["role"] == "active":
        is_explained = kind.name in _REPORTED_MAINTENANCE if of_peer else not kind.is_threat
        return node["maintenance_left_s"] is not None and is_explained
    is_explained = not kind.is_threat if of_peer else kind.name in _PEER_MAINTENANCE or "peer" in kind.caused_by
    return bool(peer.get("maintenance")) and is_explained


def _build_maintenance_alarm(status: AlarmContext, since_s: float) -> AlarmStatus:
    node = status["node"]
    name = status["peer"]["name"] if status["peer"] and node["role"] == "active" else node["name"]
    return {
        "key": "maintenance",
        "severity": "warning",
        "text": Sentence("%(name)s is in maintenance.", name=name),
        "remedy": Sentence("Finish the work there. The alarms that follow from it are sent only if they outlast it."),
        "since_s": since_s,
    }
