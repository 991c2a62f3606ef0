"""Which faults keep an alarm from being checked. An alarm that vanishes behind one of them is not over."""

from .alarm_kinds import DATABASE_DOWN, LINK_KINDS, PEER_ABSENT, PEER_DATABASE_DOWN, TABLE_FINDINGS, identify

#: Once a check can run again, it finds a lasting fault within this many seconds.
RECHECK_S = 45.0
#: The heartbeat finds these kinds of fault within so many seconds. One that comes later is a new fault.
PROMPT_KINDS = ("peer", "hold", "path_*", "carrier_*")
PROMPT_RECHECK_S = 10.0

_SCHEMA = ("schema_*", "schema_partition")
_DEFINITIONS = ("definitions_differ", "indexes_differ")
_STREAMS = ("not_following", "apply_stopped", "apply_blocked", "data_behind")
_REPLICATION = (*_STREAMS, *_SCHEMA, *_DEFINITIONS, "quarantine_*")
_COPYING = ("files_failed_*", "files_behind_*", "files_asks_*", "files_undeclared_*")
_CONNECTIONS = ("conntrack_sync", "conntrack_link")
_DIFFERENCES = ("arbiter_differs", "scopes_differ", "secret_key", "settings_undelivered", "settings_unfit")
#: While one of the alarms on the left is raised, the kinds on the right can't be checked. ``*`` is the same subject.
HIDDEN_KINDS = {
    ("peer",): (*LINK_KINDS, *_REPLICATION, *_COPYING, *_CONNECTIONS, *_DIFFERENCES, "takeover_failed"),
    ("peer_web_app",): ("secret_key",),
    DATABASE_DOWN: (*_REPLICATION, *TABLE_FINDINGS, "column_missing", "wal_kept", "data_step_skipped"),
    ("data_problem",): ("database_*", "database_commit_mode"),
    PEER_DATABASE_DOWN: _REPLICATION,
    ("services",): ("service_*", "check_*", "guests_*", "standby_*", "hooks_app", "pppoe_*", "conntrack"),
    ("conntrack",): (*_CONNECTIONS, "conntrack_events", "conntrack_full"),
    ("conntrack_sync",): ("conntrack_link",),
    ("files",): (*_COPYING, "files_absent_*", "files_left_out_*", "files_skipped_*", "files_unreadable_*"),
    ("files_failed_*",): ("files_behind_*", "files_unwritable_*"),
    ("missing_*",): ("carrier_*",),
    ("missing_*", "carrier_*"): ("unseen_*", "conflict_*", "other_router_*"),
    ("path_*",): ("loss_*", "mtu_*"),
    ("dhcp_lease",): ("dhcp_renewal",),
    ("certificate_unseen",): ("certificate",),
}
#: Faults of the site that only one role can check. After a failover, it is the other gateway that finds them.
KINDS_OF_ONE_ROLE = (
    "dhcp_lease",
    "dhcp_renewal",
    "pppoe_*",
    "routes",
    "files_skipped_*",
    *_SCHEMA,
    "guests_*",
    "service_*",
)
#: Faults of the pair that a gateway sees even while its peer is silent.
_KINDS_OF_THE_PAIR = (
    *PEER_ABSENT,
    "data_differs",
    "data_unverified",
    "degraded",
    "not_ready",
    "settings_conflict",
    "stale",
    "stale_wait",
    "unseen_*",
    "wal_kept",
)


def list_hiding_alarms(key: str) -> set[str]:
    """Return the keys of the alarms during which this one can't be checked."""
    kind, subject, of_peer = identify(key)
    if of_peer:
        return {"peer"}
    return {
        name.replace("*", subject) for names, hidden in HIDDEN_KINDS.items() if kind.name in hidden for name in names
    }


def needs_peer(key: str, node_id: str) -> bool:
    """Return whether an alarm vanishes without a repair when this gateway's peer is removed from the cluster."""
    kind, subject, _ = identify(key)
    if kind.name == "quarantine_*":
        return not node_id.startswith(subject)
    return kind.name in _KINDS_OF_THE_PAIR or "peer" in list_hiding_alarms(key)


def compute_recheck_s(key: str) -> float:
    """Return how many seconds an alarm may take to come back, once it can be checked again."""
    return RECHECK_S + identify(key).kind.delay_s
