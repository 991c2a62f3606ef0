"""The kinds of alarm. Each is declared once: the core's below, and a feature's in its ``api.py``."""

from __future__ import annotations

from typing import Literal, NamedTuple

from ..i18n.sentence import Sentence

#: An alarm about the other gateway has this prefix before the key that it has there.
PEER_PREFIX = "peer_"


class AlarmKind(NamedTuple):
    """What all alarms of one kind have in common.

    :param name: the alarms' key, with ``*`` in place of a subject such as a port.
    :param title: its name in the history. ``%(name)s`` is the subject.
    :param delay_s: the condition must last this long to raise the alarm.
    :param caused_by: the alarms that can cause it, the likeliest first. ``*`` is the port that the subject uses.
    :param stops: what guests lose while the active gateway has it as a critical alarm: the subject's port, the
        internet, or some function such as logins.
    :param is_shared: both gateways raise it for one cause, so neither shows it as the other's.
    :param is_threat: it threatens guests, data or the cluster, so maintenance never explains it.
    :param topic: the name of the :class:`.Topic` whose page helps with it.
    """

    name: str
    title: str
    delay_s: float = 0.0
    caused_by: tuple[str, ...] = ()
    stops: Literal["port", "internet", "some"] | None = None
    is_shared: bool = False
    is_threat: bool = False
    topic: str = "events"


class AlarmId(NamedTuple):
    """What an alarm's key says. ``of_peer`` is True if the alarm is about the other gateway."""

    kind: AlarmKind
    subject: str
    of_peer: bool


#: All declared kinds by name.
KINDS: dict[str, AlarmKind] = {}


def declare_alarms(topic: str, *kinds: AlarmKind) -> None:
    KINDS.update({kind.name: kind._replace(topic=topic) for kind in kinds})


def identify(key: str) -> AlarmId:
    """Read an alarm's key. Messages and events carry only the key, and may come from a version with other kinds."""
    own = key.removeprefix(PEER_PREFIX)
    head = own[:64]  # no kind has a longer name, and the key may come from the peer
    while own not in KINDS and (head := head.rpartition("_")[0]):
        if kind := KINDS.get(f"{head}_*"):
            return AlarmId(kind, own.removeprefix(f"{head}_"), own != key)
    return AlarmId(KINDS.get(own) or AlarmKind(own, own.replace("_", " ")), "", own != key)


#: The kinds whose subject is a heartbeat path.
LINK_KINDS = ("path_*", "loss_*", "mtu_*")
#: Causes that many kinds have.
PEER_ABSENT = ("hold", "peer", "restart")
DEAD_PORT = ("missing_*", "carrier_*", "enslaved_*", "unseen_*")
DATABASE_DOWN = ("database", "data_problem")
PEER_DATABASE_DOWN = ("peer_database", "peer_data_problem")
PEER_NOT_APPLYING = ("peer_not_following", "peer_apply_blocked", "peer_apply_stopped")
#: This cause counts only while the backup link is down too.
NO_CABLE = "path_sync"
DEAD_LINK = (*DEAD_PORT, "peer_carrier_*", "peer_unseen_*")

declare_alarms(
    "links",
    AlarmKind("peer", Sentence("other gateway unreachable"), caused_by=("hold",), is_threat=True),
    AlarmKind("hold", Sentence("no heartbeats"), is_threat=True),
    AlarmKind("restart", Sentence("the other gateway's agent restarts")),
    AlarmKind("web_app", Sentence("the web app does not answer")),
    AlarmKind("path_*", Sentence("no heartbeats (%(name)s)", name=""), caused_by=DEAD_LINK, is_shared=True),
    AlarmKind("loss_*", Sentence("heartbeat loss (%(name)s)", name=""), caused_by=DEAD_LINK, is_shared=True),
    AlarmKind("carrier_*", Sentence("no carrier on %(name)s", name=""), caused_by=DEAD_PORT[:1], stops="port"),
    AlarmKind("unseen_*", Sentence("virtual IP on %(name)s", name=""), caused_by=DEAD_PORT[:3], stops="port"),
    AlarmKind("arbiter_differs", Sentence("arbiter settings differ"), is_shared=True),
)
declare_alarms(
    "networks",
    AlarmKind("missing_*", Sentence("interface %(name)s is missing", name=""), stops="port"),
    AlarmKind(
        "enslaved_*", Sentence("%(name)s is in a bridge or bond", name=""), caused_by=DEAD_PORT[:2], stops="port"
    ),
    AlarmKind("routing_*", Sentence("no forwarding on %(name)s", name=""), caused_by=(*DEAD_PORT, "sysctl_*")),
    AlarmKind(
        "unreachable_*",
        Sentence("no forwarding on %(name)s", name=""),
        caused_by=(*DEAD_PORT, "sysctl_*", "routing_*"),
        stops="port",
    ),
    AlarmKind("routes", Sentence("shared routes")),
    AlarmKind(
        "advertise_*", Sentence("router advertisements on %(name)s", name=""), caused_by=(*DEAD_PORT, "sysctl_*")
    ),
    AlarmKind("other_router_*", Sentence("another router on %(name)s", name=""), is_threat=True),
)
declare_alarms(
    "settings",
    AlarmKind(
        "conflict_*", Sentence("address conflict on %(name)s", name=""), stops="some", is_shared=True, is_threat=True
    ),
    AlarmKind("refused", Sentence("addresses rejected by the kernel"), stops="some"),
    AlarmKind("stray", Sentence("virtual IP set by another program"), is_threat=True),
    AlarmKind(
        "own_address_*", Sentence("own address on %(name)s", name=""), caused_by=("missing_*", "enslaved_*", "sysctl_*")
    ),
    AlarmKind("reference", Sentence("reference addresses")),
    AlarmKind("stale_wait", Sentence("waiting, data may be outdated"), stops="some"),
    AlarmKind("settings_not_in_force", Sentence("settings not in force")),
)
declare_alarms(
    "data",
    AlarmKind(
        "database",
        Sentence("database"),
        caused_by=("database_lost", "database_read_only", "database_disk", "database_restored"),
        stops="some",
    ),
    AlarmKind(
        "degraded",
        Sentence("writes confirmed by one gateway only"),
        caused_by=(*PEER_ABSENT, *DATABASE_DOWN, *PEER_DATABASE_DOWN, *PEER_NOT_APPLYING, "data_behind", NO_CABLE),
    ),
    AlarmKind("stale", Sentence("data may be outdated")),
)
declare_alarms("failover", AlarmKind("takeover_failed", Sentence("a failover did not work"), is_shared=True))
declare_alarms(
    "leave",
    AlarmKind("replaced", Sentence("replaced by another gateway"), is_threat=True),
    AlarmKind("terms", Sentence("term counter exhausted"), is_threat=True),
    AlarmKind("foreign_machine", Sentence("disk from another machine")),
)
declare_alarms(
    "events",
    AlarmKind("clone", Sentence("cloned gateway"), is_threat=True),
    AlarmKind("disk", Sentence("disk nearly full"), caused_by=("database_disk",), is_threat=True),
    AlarmKind("state_disk", Sentence("disk not writable"), is_threat=True),
    AlarmKind("app_not_loaded", Sentence("the app does not load")),
    AlarmKind("app_writes_at_start", Sentence("the app does not load")),
    AlarmKind("secret_key", Sentence("SECRET_KEY differs"), is_shared=True),
    AlarmKind("app_changed", Sentence("the app's configuration has changed")),
)
