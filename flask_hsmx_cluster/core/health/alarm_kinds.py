"""The kinds of alarm. Each is declared once: the core's below, and a feature's in its ``api.py``.

The comment above a kind is its row in the manual's reference.
"""

from typing import Literal, NamedTuple

from .. import declarations
from ..i18n.sentence import Sentence

#: An alarm about the other gateway has this prefix before the key that it has there.
PEER_PREFIX = "peer_"
#: Why an alarm ends "protected":
#:
#: - ``data``: a failover would leave rows behind.
#: - ``replication``: one ordinary row could stop replication, now or after a failover.
#: - ``behaviour``: the other database would treat the same rows differently.
#: - ``app``: the app does not answer.
#: - ``start``: the app fails to start. That counts only on the spare.
#: - ``takeover``: the role cannot move.
Risk = Literal["data", "replication", "behaviour", "app", "start", "takeover"]


class AlarmKind(NamedTuple):
    """What all alarms of one kind have in common.

    :param name: the alarms' key, with ``*`` in place of a subject such as a port.
    :param title: its name in the history. ``%(name)s`` is the subject.
    :param risk: why the pair is not protected while either gateway has the alarm, even as a warning. With None, the
        proofs alone decide. It changes only the verdict: it refuses nothing, and moves no role.
    :param delay_s: the condition must last this long to raise the alarm.
    :param caused_by: the alarms that can cause it, the likeliest first. ``*`` is the port that the subject uses.
    :param stops: what guests lose while the active gateway has it as a critical alarm: the subject's port, the
        internet, or some function such as logins.
    :param is_doubt: guests may be cut off while the active gateway has it, unless one of them is served.
    :param is_shared: both gateways raise it for one cause, so neither shows it as the other's.
    :param is_threat: it threatens guests, data or the cluster, so maintenance never explains it.
    :param is_safe_as_warning: its risk counts only while the alarm is critical.
    :param topic: the name of the :class:`.Topic` whose page helps with it.
    """

    name: str
    title: str
    risk: Risk | None
    delay_s: float = 0.0
    caused_by: tuple[str, ...] = ()
    stops: Literal["port", "internet", "some"] | None = None
    is_doubt: bool = False
    is_shared: bool = False
    is_threat: bool = False
    is_safe_as_warning: bool = False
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
    declarations.complete()
    own = key.removeprefix(PEER_PREFIX)
    head = own[:64]  # no kind has a longer name, and the key may come from the peer
    while own not in KINDS and (head := head.rpartition("_")[0]):
        if kind := KINDS.get(f"{head}_*"):
            return AlarmId(kind, own.removeprefix(f"{head}_"), own != key)
    return AlarmId(KINDS.get(own) or AlarmKind(own, own.replace("_", " "), risk=None), "", own != key)


#: The kinds whose subject is a heartbeat path.
LINK_KINDS = ("path_*", "loss_*", "mtu_*")
#: The kinds that show a finding about one gateway's tables.
TABLE_FINDINGS = (
    "table_*",
    "table_constraint",
    "table_large_objects",
    "table_missing",
    "table_publication",
    "table_view",
)
#: Causes that many kinds have.
PEER_ABSENT = ("hold", "peer", "restart")
DEAD_PORT = ("missing_*", "carrier_*", "enslaved_*", "unseen_*")
DATABASE_DOWN = ("database", "data_problem")
PEER_DATABASE_DOWN = ("peer_database", "peer_data_problem")
PEER_NOT_APPLYING = ("peer_not_following", "peer_apply_blocked", "peer_apply_stopped")
#: This cause counts only while the backup link is down too.
NO_CABLE = "path_sync"
DEAD_LINK = (*DEAD_PORT, "peer_carrier_*", "peer_unseen_*", "silence_*", "peer_silence_*")

declare_alarms(
    "links",
    #: No heartbeats on any link. Fix: Check the other gateway's power, agent and cables.
    AlarmKind("peer", Sentence("other gateway unreachable"), risk="data", caused_by=("hold",), is_threat=True),
    #: No heartbeats, but the other gateway may still serve. Fix: Check the links. Take over only if it is certainly
    #: off.
    AlarmKind("hold", Sentence("no heartbeats"), risk="data", is_threat=True),
    #: The other gateway's agent is restarting. Fix: Wait.
    AlarmKind("restart", Sentence("the other gateway's agent restarts"), risk=None),
    #: Warning: the web app has answered no request of its peer for 10 s. Critical: the active gateway's app has
    #: answered nothing within 30 s. Fix: If the app refuses connections, read its unit's journal. If it hangs, look
    #: for busy workers, database locks and outside services. If it serves guests, open the web port between the
    #: gateways.
    AlarmKind("web_app", Sentence("the web app does not answer"), risk="app", stops="some"),
    #: One link carries no heartbeats. Fix: Check its cable, switch port and VLAN.
    AlarmKind("path_*", Sentence("no heartbeats (%(name)s)", name=""), risk=None, caused_by=DEAD_LINK, is_shared=True),
    #: One link loses heartbeats. Fix: Check its cable, switch port and VLAN.
    AlarmKind("loss_*", Sentence("heartbeat loss (%(name)s)", name=""), risk=None, caused_by=DEAD_LINK, is_shared=True),
    #: The interface has no carrier. A port that never had guests gets only a warning. Fix: Plug it in, or remove
    #: a network that is no longer used.
    AlarmKind(
        "carrier_*", Sentence("no carrier on %(name)s", name=""), risk=None, caused_by=DEAD_PORT[:1], stops="port"
    ),
    #: The other gateway doesn't reach the virtual IP, and no guest is served there. Fix: Check switch and VLAN.
    AlarmKind(
        "unseen_*", Sentence("virtual IP on %(name)s", name=""), risk=None, caused_by=DEAD_PORT[:3], is_doubt=True
    ),
    #: No guest has been served since a fault or a trial. It is critical 45 s after the gateways have lost each other
    #: there. Fix: Try a guest's device. Check the guest switch.
    AlarmKind(
        "silence_*",
        Sentence("silent guests on %(name)s", name=""),
        risk=None,
        caused_by=(*DEAD_PORT, "peer", "peer_carrier_*", "uplink_*"),
        is_doubt=True,
    ),
    #: The gateways' arbiter keys differ. Fix: Set the same on both.
    AlarmKind("arbiter_differs", Sentence("arbiter settings differ"), risk=None, is_shared=True),
)
declare_alarms(
    "networks",
    #: The interface doesn't exist. Fix: Create it.
    AlarmKind("missing_*", Sentence("interface %(name)s is missing", name=""), risk=None, stops="port"),
    #: The interface is in a bridge or bond. Fix: Take it out, or move the addresses to the bridge.
    AlarmKind(
        "enslaved_*",
        Sentence("%(name)s is in a bridge or bond", name=""),
        risk=None,
        caused_by=DEAD_PORT[:2],
        stops="port",
    ),
    #: Forwarding is switched off on the passive gateway. Fix: Switch the named setting on.
    AlarmKind(
        "routing_*", Sentence("no forwarding on %(name)s", name=""), risk=None, caused_by=(*DEAD_PORT, "sysctl_*")
    ),
    #: Forwarding is switched off on the active gateway. Fix: Switch the named setting on.
    AlarmKind(
        "unreachable_*",
        Sentence("no forwarding on %(name)s", name=""),
        risk=None,
        caused_by=(*DEAD_PORT, "sysctl_*", "routing_*"),
        stops="port",
    ),
    #: A shared route's router is unreachable. Fix: Correct the route.
    AlarmKind("routes", Sentence("shared routes"), risk=None),
    #: Router advertisements can't be sent. Fix: Enable IPv6, and allow ICMPv6.
    AlarmKind(
        "advertise_*",
        Sentence("router advertisements on %(name)s", name=""),
        risk=None,
        caused_by=(*DEAD_PORT, "sysctl_*"),
    ),
    #: Another IPv6 router advertises itself. Fix: Stop it, unless it belongs there.
    AlarmKind("other_router_*", Sentence("another router on %(name)s", name=""), risk=None, is_threat=True),
)
declare_alarms(
    "settings",
    #: Another device uses a virtual IP. Fix: Find it by its MAC and change its address.
    AlarmKind(
        "conflict_*",
        Sentence("address conflict on %(name)s", name=""),
        risk=None,
        is_doubt=True,
        is_shared=True,
        is_threat=True,
    ),
    #: The kernel rejects an address. Fix: Check whether IPv6 is disabled.
    AlarmKind("refused", Sentence("addresses rejected by the kernel"), risk=None, stops="some"),
    #: Something keeps setting a shared address. Fix: Remove it from local network settings and scripts.
    AlarmKind("stray", Sentence("virtual IP set by another program"), risk=None, is_threat=True),
    #: The interface lost its own address. Fix: Restore it.
    AlarmKind(
        "own_address_*",
        Sentence("own address on %(name)s", name=""),
        risk=None,
        caused_by=("missing_*", "enslaved_*", "sysctl_*"),
    ),
    #: No reference address answers. Fix: Check the upstream router.
    AlarmKind("reference", Sentence("reference addresses"), risk=None),
    #: This gateway can't apply the settings. Fix: Mend the named cause, or change the settings.
    AlarmKind("settings_not_in_force", Sentence("settings not in force"), risk=None),
)
declare_alarms(
    "data",
    #: PostgreSQL doesn't answer, or was replaced. Fix: Check PostgreSQL and its log.
    AlarmKind(
        "database",
        Sentence("database"),
        risk="data",
        caused_by=("database_lost", "database_read_only", "database_disk", "database_restored"),
        stops="some",
    ),
    #: Only this gateway confirms writes. Fix: Bring the passive gateway back.
    AlarmKind(
        "degraded",
        Sentence("writes confirmed by one gateway only"),
        risk="data",
        caused_by=(*PEER_ABSENT, *DATABASE_DOWN, *PEER_DATABASE_DOWN, *PEER_NOT_APPLYING, "data_behind", NO_CABLE),
    ),
    #: This gateway accepts writes, although its data may be outdated. Fix: Bring the other gateway back, or replace it.
    AlarmKind("stale", Sentence("data may be outdated"), risk=None, delay_s=3),  # after a wait, files follow the rows
    #: Guests are served, but writes wait for a gateway that may have newer data. Fix: Bring it back. If it is dead,
    #: press *Take over anyway*, or run ``flask cluster take-over``.
    AlarmKind("stale_wait", Sentence("waiting, data may be outdated"), risk=None, stops="some"),
)
#: Guests got no answer after a failover, so the role went back. Fix: Check that gateway's switch ports, routes and
#: firewall. Then fail over to it.
declare_alarms("failover", AlarmKind("takeover_failed", Sentence("a failover did not work"), risk=None, is_shared=True))
declare_alarms(
    "leave",
    #: This gateway was replaced. Fix: Leave the cluster.
    AlarmKind("replaced", Sentence("replaced by another gateway"), risk=None, is_threat=True),
    #: The term counter is exhausted, so failover is disabled. Fix: Let both gateways leave, and form the cluster again.
    AlarmKind("terms", Sentence("term counter exhausted"), risk="takeover", is_threat=True),
    #: The state directory is from another machine. Fix: Replace this gateway on the other one, and join again.
    #: If no gateway serves, and the former machine is off for good, run ``flask cluster take-over``.
    AlarmKind("foreign_machine", Sentence("disk from another machine"), risk=None),
)
declare_alarms(
    "events",
    #: Another machine has this gateway's identity. Fix: Run ``flask cluster leave --force`` on the copy.
    AlarmKind("clone", Sentence("cloned gateway"), risk=None, is_threat=True),
    #: Less than 50 MB is free. Fix: Free some space.
    AlarmKind(
        "disk", Sentence("disk nearly full"), risk=None, caused_by=("database_disk", "state_disk"), is_threat=True
    ),
    #: A test write to the state directory failed or hangs. The gateway still takes over. Fix: Read ``dmesg``. Repair,
    #: free or remount the disk.
    AlarmKind("state_disk", Sentence("disk not writable"), risk=None, is_threat=True),
    #: The app fails or hangs as it starts. The agent has its last good configuration. Fix: Repair the app. The agent
    #: retries.
    AlarmKind("app_not_loaded", Sentence("the app does not load"), risk="start"),
    #: The app writes shared rows as it starts, which a passive gateway refuses. Fix: Guard the write with
    #: ``may_write``, or declare the table local.
    AlarmKind("app_writes_at_start", Sentence("the app does not load"), risk="start"),
    #: The two web apps have different values of ``SECRET_KEY``, so a failover would log everybody out. Fix: Give both
    #: the same key, and restart the web app whose key has changed. The alarm ends within a minute.
    AlarmKind("secret_key", Sentence("SECRET_KEY differs"), risk=None, is_shared=True),
    #: No job of the app runs, because the cluster's copy of the app won its scheduler's election. Fix: Restart the web
    #: app. Elect only where ``FLASK_RUN_FROM_CLI`` is unset.
    AlarmKind("scheduler", Sentence("the app's jobs do not run"), risk=None),
    #: The app loads again, and its configuration has changed. The agent must restart to use it, but can't do so safely
    #: now. Fix: Wait, or run ``flask cluster agent restart --within-s 60``.
    AlarmKind("app_changed", Sentence("the app's configuration has changed"), risk=None),
)
