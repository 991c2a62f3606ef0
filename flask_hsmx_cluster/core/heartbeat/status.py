"""The heartbeat's part of the status: its state and its alarms."""

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ..decision import tables
from ..decision.choice import Stay
from ..decision.comparison import DEAD_PORT
from ..decision.core import Core
from ..decision.evidence import PathEvidence, PortEvidence
from ..decision.graceful_restart import SETTLE_S
from ..decision.model import (
    DATABASE_DOWN,
    NEVER,
    REFUSED,
    ArbiterReply,
    ArbiterUse,
    Cause,
    CauseKind,
    MessageType,
    Phase,
    Role,
)
from ..health.alarms import Alarm, AlarmRegistry
from ..health.cause_wording import ACCEPT_ISOLATION
from ..health.snapshot import CommitStatus, Snapshot, StaleDataStatus
from ..health.status import HealthStatus, PathStatus, PeerStatus, PreferenceStatus, RoleName, VirtualIPStatus
from ..i18n.sentence import Sentence, join_sentences
from ..linux.clock import boot_time_s
from .datagram import DropReason
from .proofs import build_missing_peer_readiness_check, list_pair_readiness_checks, would_spare_accept_role
from .reachability import build_carrier_alarm

if TYPE_CHECKING:
    from ..health.data_freshness import DataFreshness
    from ..settings.model import VirtualIP
    from .runtime import NodeRuntime

#: Packet loss above this percentage raises an alarm.
LOSS_ALARM_PERCENT = 5.0
#: A clone is shown this many seconds after it was last heard.
CLONE_ALARM_DURATION_S = 600.0
#: Delay before unreplicated writes raise an alarm, in seconds. The peer may just be restarting.
DEGRADED_ALARM_DELAY_S = 5.0
#: A joining gateway gets this many seconds to be heard, and again after its initial copy to catch up.
JOIN_ALARM_DELAY_S = 15.0

NO_CLUSTER = Sentence("This gateway is not in a cluster.")
ROLE_NAMES: dict[Role, RoleName] = {Role.PASSIVE: "passive", Role.ACTIVE: "active"}
PHASE_TEXTS = {
    Phase.LISTENING: Sentence("This gateway has just started. It does not take over during its start-up delay."),
    Phase.FOLLOWING: Sentence("This gateway is passive and receives heartbeats from the active gateway."),
    Phase.SUSPECTING: Sentence("This gateway receives no heartbeats and is probing every link."),
    Phase.HOLDING: Sentence("This gateway receives no heartbeats, but the virtual IP is still in use."),
    Phase.WAITING: Sentence("This gateway receives no heartbeats and cannot tell whether the other gateway is down."),
    Phase.LEADING: Sentence("This gateway holds the virtual IPs and serves guests."),
}

ARBITER_USE_TEXTS = {
    ArbiterUse.NONE: Sentence("not used"),
    ArbiterUse.ASKED: Sentence("not required"),
    ArbiterUse.REQUIRED: Sentence("required"),
}

LINK_NAMES = {
    "sync": Sentence("the sync link"),
    "backup": Sentence("the backup link"),
    "service": Sentence("the guest network link"),
}

HEALTH_ALARMS = {
    Cause(CauseKind.NO_REFERENCE): Alarm(
        "reference",
        "warning",
        Sentence("No reference address answers."),
        Sentence("Check the upstream router and the reference addresses in the advanced settings."),
    ),
    Cause(CauseKind.DISK): Alarm(
        "disk", "warning", Sentence("The disk is nearly full."), Sentence("Free some space on this gateway.")
    ),
    Cause(CauseKind.DATABASE): Alarm(
        "database",
        "critical",
        Sentence("The database does not answer, or its shared data cannot be used."),
        Sentence("Check PostgreSQL on this gateway."),
    ),
}


def alarms(runtime: NodeRuntime, now: float, freshness: DataFreshness) -> Iterator[Alarm]:
    """Yield the alarm conditions that hold now."""
    core = runtime.core
    if now - runtime.clone_at < CLONE_ALARM_DURATION_S:
        yield Alarm(
            "clone",
            "critical",
            Sentence(
                "Another machine with this gateway's identity is running. This gateway does not take over "
                "until it stops."
            )
            if core.is_clone_alive()
            else Sentence("Another machine uses this gateway's identity."),
            Sentence("If this disk was copied, run `flask cluster leave --force` on the copy and join it again."),
        )
    if core.terms.is_exhausted():
        yield Alarm(
            "terms",
            "critical",
            Sentence("Failover is disabled: the term counter is exhausted."),
            Sentence("Leave the cluster on both gateways, then create it again."),
        )
    peer_restarting = core.peer_restart.is_under_way() and core.phase is not Phase.WAITING
    if peer_restarting:
        yield Alarm(
            "restart",
            "warning",
            Sentence("The agent of %(peer)s is restarting.", peer=core.plan.peer_name),
            Sentence("No action is needed. If it is not back in time, this gateway takes over.")
            if core.role is Role.PASSIVE
            else Sentence("No action is needed. A failover is not possible until it is back."),
        )
    elif core.plan.peer:
        yield from _list_path_alarms(runtime, now)
        yield from _list_peer_fault_alarms(core, now)
        yield from _list_arbiter_alarms(core, now)
    for index, (name, port) in enumerate(core.ports.items()):
        if port.conflict(now):
            yield Alarm(
                "conflict_*",
                "critical",
                Sentence(
                    "Another device (%(mac)s) uses a virtual IP on %(name)s.", mac=port.conflict_mac.hex(":"), name=name
                ),
                Sentence("Find the device with this MAC address and give it another IP address."),
                subject=name,
            )
        if not port.carrier and name not in runtime.missing:
            yield build_carrier_alarm(name, guest_ports=core.guest_ports.all())
        elif Cause(CauseKind.UNSEEN, index) in core.health.causes:
            yield Alarm(
                "unseen_*",
                "critical",
                Sentence("The other gateway cannot reach the virtual IP on %(name)s.", name=name),
                Sentence("Check the switch port and the VLAN of this interface."),
                subject=name,
            )
    yield from _list_failed_takeover_alarms(core)
    for name in runtime.missing:
        yield Alarm(
            "missing_*",
            "critical",
            Sentence(
                "This gateway has no interface %(name)s. Its networks and IP aliases are unavailable "
                "while this gateway is active.",
                name=name,
            ),
            Sentence("Create the interface on this gateway, with the same name as on the other gateway."),
            subject=name,
        )
    yield from runtime.advertiser.alarms(now)
    if refused := runtime.lease.refused:
        device, address = min(refused)
        if len(refused) > 1:
            named: str = Sentence("%(address)s and %(count)s more", address=address, count=len(refused) - 1)
        else:
            named = address
        ports = {each.port for each in runtime.lease.addresses if each.key in refused}
        yield Alarm(
            "refused",
            "warning" if ports and ports <= core.guest_ports.idle() else "critical",
            Sentence(
                "This gateway's kernel refuses %(address)s: %(why)s.", address=named, why=refused[device, address].why
            ),
            Sentence("Check the interface on both gateways. For example, IPv6 may be disabled on it."),
        )
    if stray := runtime.reconciler.persistent_stray(now):
        yield Alarm(
            "stray",
            "critical",
            Sentence(
                "Another program on this gateway keeps adding the shared address %(stray)s. Both "
                "gateways may answer on it.",
                stray=stray,
            ),
            Sentence("Remove the address from this gateway's own network settings and scripts."),
        )
    if runtime.lease.route_problem and core.role is Role.ACTIVE:
        yield Alarm(
            "routes",
            "critical",
            Sentence("Shared routes: %(problem)s.", problem=runtime.lease.route_problem),
            Sentence("Check the router address of each route."),
        )
    for cause, alarm in HEALTH_ALARMS.items():
        if cause in core.health.causes:
            yield alarm._replace(
                unnoticed_s=core.health.measure_age_s(cause, now), is_recovering=cause not in core.health.present()
            )
    yield from _list_data_alarms(runtime, now)
    yield from _list_stale_data_alarms(core, freshness, now)
    if core.phase in (Phase.HOLDING, Phase.WAITING) and not peer_restarting:
        yield Alarm(
            "hold",
            "critical",
            _describe_phase(core),
            Sentence("Check the cables between the gateways. No manual failover is needed.")
            if core.phase is Phase.HOLDING
            else Sentence("Check the cables of both gateways. Force a takeover only if the other gateway is off."),
        )


def _list_failed_takeover_alarms(core: Core) -> Iterator[Alarm]:
    if core.plan.peer and core.history.failed_takeover:
        text = Sentence("Guests got no answer after the last failover to this gateway, so the role went back.")
    elif core.peer is not None and core.peer.failed_takeover and core.peer.kind is not MessageType.GRANT:
        text = Sentence(
            "Guests got no answer after the last failover to %(peer)s, so the role came back.", peer=core.plan.peer_name
        )
    else:
        return
    remedy = Sentence(
        "Check that gateway's switch ports, routes and firewall, then fail over to it. Until that has worked, it gets "
        "no failback."
    )
    yield Alarm("takeover_failed", "warning", text, remedy)


def _list_arbiter_alarms(core: Core, now: float) -> Iterator[Alarm]:
    peer = core.peer
    fresh = core.peer_at is not None and now - core.peer_at < core.plan.timing.path_down_s
    if peer is not None and fresh and peer.arbiter is not core.arbiter.use:
        yield Alarm(
            "arbiter_differs",
            "warning",
            Sentence(
                "The two gateways use the arbiter differently: %(here)s here, %(there)s on %(peer)s.",
                here=ARBITER_USE_TEXTS[core.arbiter.use],
                there=ARBITER_USE_TEXTS[peer.arbiter],
                peer=core.plan.peer_name,
            ),
            Sentence("Give HSMX_CLUSTER_ARBITER and HSMX_CLUSTER_ARBITER_REQUIRED the same values on both gateways."),
        )


def is_peer_heard_steadily(core: Core, now: float) -> bool:
    """Return False while the peer is away, or just leaving or returning. Single paths can't be judged then."""
    path_down_s = core.plan.timing.path_down_s
    if core.peer_at is None or core.peer_lost or core.peer_restart.is_under_way():
        return False
    return now - core.peer_at <= path_down_s / 2 and now - core.contact_since > path_down_s


def _list_path_alarms(runtime: NodeRuntime, now: float) -> Iterator[Alarm]:
    core = runtime.core
    if core.peer_at is None and now - runtime.peer_joining_at < JOIN_ALARM_DELAY_S:
        return
    down = [name for name, path in core.paths.items() if _get_path_state(core, path, now) == "down"]
    if down and len(down) == len(core.paths):
        yield Alarm(
            "peer",
            "critical",
            Sentence("%(peer)s is unreachable on every link. A failover is not possible.", peer=core.plan.peer_name),
            Sentence(
                "Check that %(peer)s is powered on and its agent is running. If so, it may be active too: check the "
                "cables, and both gateways' firewalls.",
                peer=core.plan.peer_name,
            ),
            unnoticed_s=min(_measure_silence_s(core, path, now) for path in core.paths.values()),
        )
        return
    if not is_peer_heard_steadily(core, now):
        return
    cuts_data = core.plan.data and all(name in down for name, path in core.paths.items() if path.path.direct)
    for name in down:
        text = Sentence("No heartbeats arrive over %(link)s.", link=LINK_NAMES.get(name, name))
        is_critical = cuts_data and name == "sync"
        yield Alarm(
            "path_*",
            "critical" if is_critical else "warning",
            join_sentences([text, Sentence("No link is left to replicate the data.")]) if is_critical else text,
            _advise_on_silent_path(runtime, core.paths[name]),
            subject=name,
            unnoticed_s=_measure_silence_s(core, core.paths[name], now),
        )
    for name, path in core.paths.items():
        loss = path.loss_percent(core.plan.timing.interval_s)
        if name not in down and loss > LOSS_ALARM_PERCENT:
            yield Alarm(
                "loss_*",
                "warning",
                Sentence(
                    "%(loss)s %% of the heartbeats over %(link)s are lost.",
                    loss=f"{loss:.0f}",
                    link=LINK_NAMES.get(name, name),
                ),
                Sentence("Check the cable and the switch port."),
                subject=name,
            )


def _measure_silence_s(core: Core, path: PathEvidence, now: float) -> float:
    """Return for how long a path is known to have been down. While the peer was away, its silence proved nothing."""
    since = max(path.added_at, core.contact_since, path.heard_at or path.added_at)
    return max(0.0, now - since - core.plan.timing.interval_s)


def _advise_on_silent_path(runtime: NodeRuntime, path: PathEvidence) -> str:
    port = path.path.port
    if port not in runtime.with_carrier:
        return Sentence("Check the cable of interface %(port)s on both gateways.", port=port)
    check = Sentence(
        "%(port)s has a carrier here. Check the cable at the other end, the switch, and both firewalls.", port=port
    )
    is_remembered = path.heard_at is not None and port in runtime.core.guest_ports.all()
    return join_sentences([check, ACCEPT_ISOLATION]) if is_remembered else check


def _list_peer_fault_alarms(core: Core, now: float) -> Iterator[Alarm]:
    """Yield alarms for the peer's faults, so that an operator who looks at this gateway learns of them."""
    if core.peer is None or not core.is_peer_shown_as_reachable():
        return
    peer = core.plan.peer_name
    causes = core.peer.causes
    down = (path for path in core.paths.values() if _get_path_state(core, path, now) == "down")
    silent_ports = {path.path.port: _measure_silence_s(core, path, now) for path in down}
    for index, name in enumerate(core.plan.ports):
        if name not in silent_ports:
            continue
        if Cause(CauseKind.NO_CARRIER, index) in causes:
            yield Alarm(
                "peer_carrier_*",
                "critical",
                Sentence("Interface %(name)s of %(peer)s has no carrier.", name=name, peer=peer),
                build_carrier_alarm(name, guest_ports=core.guest_ports.all()).remedy,
                subject=name,
                unnoticed_s=min(silent_ports[name], core.plan.timing.path_down_s),
            )
        elif Cause(CauseKind.UNSEEN, index) in causes:
            yield Alarm(
                "peer_unseen_*",
                "critical",
                Sentence("Interface %(name)s of %(peer)s is cut off from its network.", name=name, peer=peer),
                Sentence("Check the switch port and the VLAN of this interface."),
                subject=name,
            )
    if Cause(CauseKind.DATABASE) in causes:
        yield Alarm(
            "peer_database",
            "critical",
            Sentence("The database of %(peer)s does not answer, or its shared data cannot be used.", peer=peer),
            Sentence("Check PostgreSQL on %(peer)s.", peer=peer),
        )


def _list_data_alarms(runtime: NodeRuntime, now: float) -> Iterator[Alarm]:
    core = runtime.core
    since = degraded_since(core)
    heard = core.peer_at is not None and now - core.peer_at < DEGRADED_ALARM_DELAY_S
    follower = runtime.database.follower
    being_filled = heard and follower is not None and not follower["filled"]
    delay_s = SETTLE_S if heard and core.restart.is_recent() else DEGRADED_ALARM_DELAY_S
    is_joining = core.commit_mode.degraded_since is None and now - runtime.peer_joining_at < JOIN_ALARM_DELAY_S
    if since is not None and now - since > delay_s and not (being_filled or is_joining):
        yield Alarm(
            "degraded",
            "critical",
            Sentence(
                "Writes are confirmed by this gateway only: %(peer)s does not have them yet.", peer=core.plan.peer_name
            ),
            Sentence(
                "This ends automatically when %(peer)s has caught up. If it lasts, check Data on its status page.",
                peer=core.plan.peer_name,
            )
            if core.is_peer_shown_as_reachable()
            else Sentence("This ends automatically when %(peer)s is back and has caught up.", peer=core.plan.peer_name),
            unnoticed_s=delay_s,
        )


def _list_stale_data_alarms(core: Core, freshness: DataFreshness, now: float) -> Iterator[Alarm]:
    peer = core.plan.peer_name
    since = freshness.in_step_at[:16].replace("T", " ")
    age = Sentence("The gateways were last in sync at %(since)s UTC.", since=since) if since else ""
    if core.newest.writes_wait():
        why = Sentence("This gateway's first copy of the data is unfinished.") if core.newest.lacks_copy else ""
        text = join_sentences([_describe_phase(core), Sentence("Logins and purchases wait."), why])
        # An app that notes each login lets no operator reach the button.
        override = Sentence(
            "To end it now, choose Take over anyway, or run `flask cluster take-over`. Sales and other data that only "
            "%(peer)s has are then missing, and go to quarantine later.",
            peer=peer,
        )
        remedy = join_sentences([_describe_obstacle(core), _describe_end_of_wait(core, now), override, age])
        yield Alarm("stale_wait", "critical", text, remedy)
    elif _may_serve_older_data(core):
        if core.newest.is_peer_newer() and not (core.peer and core.peer.synchronous):
            remedy = Sentence(
                "Make %(peer)s fit to serve. It then takes over, unless this gateway accepts a write first.", peer=peer
            )
        elif core.is_peer_shown_as_reachable():
            remedy = Sentence(
                "%(peer)s is reachable. If both gateways have accepted writes, its own go to quarantine.", peer=peer
            )
        else:
            remedy = Sentence(
                "Bring %(peer)s back. If both gateways have accepted writes, its own then go to quarantine.", peer=peer
            )
        text = Sentence("This gateway serves, but %(peer)s may have newer data.", peer=peer)
        yield Alarm("stale", "critical", join_sentences([text, age]), remedy)


def _describe_obstacle(core: Core) -> str:
    """Return why the awaited data has not arrived, and what brings it."""
    peer = core.plan.peer_name
    if core.peer is None or not core.is_peer_shown_as_reachable():
        if core.newest.awaits_reboot():
            return Sentence("%(peer)s was stopped before it could send its data. Start it again.", peer=peer)
        return Sentence("%(peer)s is unreachable. Check its power and its cables.", peer=peer)
    if DATABASE_DOWN in core.peer.causes:
        return Sentence("The database of %(peer)s does not answer. Start PostgreSQL there.", peer=peer)
    if not core.has_data_link():
        return Sentence("No link can carry the data of %(peer)s. Check the sync cable.", peer=peer)
    return Sentence("%(peer)s has not sent its data yet. If this lasts, check its alarms.", peer=peer)


def _describe_end_of_wait(core: Core, now: float) -> str:
    ends_at = core.newest.wait_ends_at()
    if ends_at == NEVER:
        return Sentence("The wait for that data has no time limit.")
    minutes = max(1, math.ceil((ends_at - now) / 60))
    return Sentence("The wait ends within %(minutes)s min, even without that data.", minutes=minutes)


def _may_serve_older_data(core: Core) -> bool:
    return core.role is Role.ACTIVE and (core.newest.behind or core.newest.is_peer_newer())


def degraded_since(core: Core) -> float | None:
    """Return the boot-clock time since which the active gateway's writes are unreplicated, or None."""
    data = core.commit_mode
    is_synchronous_pair = core.plan.data and core.plan.synchronous and core.plan.peer
    if not (is_synchronous_pair and core.role is Role.ACTIVE and data.writable and not data.synchronous):
        return None
    return core.since if data.degraded_since is None else data.degraded_since


def _get_path_state(core: Core, path: PathEvidence, now: float) -> str:
    if path.heard_at is None or path.heard_at < path.added_at:  # this agent has not heard it
        return "down" if now - path.added_at > 3 * core.plan.timing.path_down_s else "unknown"
    return "down" if path.silent_s(now) > core.plan.timing.path_down_s else "up"


def snapshot(
    runtime: NodeRuntime | None,
    registry: AlarmRegistry,
    maintenance_left_s: int | None,
    dropped: int,
    freshness: DataFreshness,
) -> Snapshot:
    """Return the heartbeat's part of the node status."""
    if runtime is None:
        return {
            "node": {
                "role": "standalone",
                "since_s": 0.0,
                "why": "not in a cluster",
                "term": 0,
                "phase": "standalone",
                "phase_text": NO_CLUSTER,
                "maintenance_left_s": None,
                "health": [],
            },
            "peer": None,
            "is_peer_restarting": False,
            "paths": [],
            "virtual_ips": [],
            "router_advertisements": [],
            "guest_path": None,
            "unanswered_s": {},
            "unanswered_by_peer": [],
            "unreached_by_peer": [],
            "alarms": [],
            "passed_checks": [],
            "failing_s": {},
            "pair_proofs": [build_missing_peer_readiness_check(NO_CLUSTER, boot_time_s())],
            "preference": None,
            "data": {
                "synchronous": False,
                "wants_synchronous": True,
                "degraded_since_s": None,
                "follower": None,
                "stale": None,
            },
            "arbiter": None,
            "counters": {},
        }
    core = runtime.core
    now = boot_time_s()
    faults = core.health.present()
    return {
        "node": {
            "role": ROLE_NAMES[core.role],
            "since_s": round(now - core.since, 1),
            "why": core.why,
            "why_stays": _explain_stay(core),
            "term": core.term.counter,
            "phase": core.phase.name.lower(),
            "phase_text": _describe_phase(core),
            "maintenance_left_s": maintenance_left_s,
            "health": _build_health_status(frozenset(core.health.causes), core),
            "recent_restart": core.restart.is_recent(),
        },
        "peer": _build_peer_status(core, now),
        "is_peer_restarting": core.peer_restart.is_under_way(),
        "paths": [_build_path_status(runtime, path, now) for path in core.paths.values()],
        "virtual_ips": [_build_virtual_ip_status(runtime, vip, now) for vip in runtime.membership.settings.virtual_ips],
        "router_advertisements": runtime.advertiser.status(now),
        "guest_path": {
            "ports": sorted(core.guest_ports.all()),
            "ever_served": sorted(core.guest_ports.ever_served()),
            "uplinks": sorted(core.uplinks),
            "served_s": core.suspicions.get_served_ages() if core.role is Role.ACTIVE else None,
        },
        "unanswered_s": core.suspicions.get_unanswered_ages(),
        "unanswered_by_peer": sorted(core.suspicions.unanswered_by_peer),
        "unreached_by_peer": [
            port
            for port, report in zip(core.ports, core.peer_ports(), strict=False)
            if report.unseen or (port in core.suspicions.reached and not report.answered)
        ],
        "alarms": registry.as_dicts(now),
        "passed_checks": [alarm.key for cause, alarm in HEALTH_ALARMS.items() if cause not in faults],
        "failing_s": {alarm.key: core.health.measure_age_s(cause, now) for cause, alarm in HEALTH_ALARMS.items()},
        "pair_proofs": list(list_pair_readiness_checks(core, now)),
        "spare_accepts_role": would_spare_accept_role(core),
        "preference": _build_preference_status(core),
        "data": _build_commit_status(runtime, now, freshness),
        "arbiter": core.arbiter.reply.name.lower() if core.arbiter.reply is not None else None,
        "counters": {
            **{refusal.value: 0 for refusal in DropReason},
            **runtime.codec.counters,
            "mended": runtime.reconciler.repairs,
            "events_dropped": dropped,
            "renewal_slowest_us": int(runtime.renewal_slowest_s * 1e6),
        },
    }


def _explain_stay(core: Core) -> str:
    """Return why this gateway stays active despite a fault. A silent peer has an alarm that says so."""
    beat = core.peer
    if not (core.is_active() and core.health.causes and beat and core.is_peer_shown_as_reachable()):
        return ""
    choice = core.faults.choose(beat)
    if beat.role is Role.ACTIVE or not isinstance(choice, Stay):
        return ""
    peer = core.plan.peer_name
    return {
        Stay.NO_BETTER: Sentence("No failover: %(peer)s would serve guests no better.", peer=peer),
        Stay.MAINTENANCE: Sentence("No failover: %(peer)s is in maintenance.", peer=peer),
        Stay.LACKS_WRITES: Sentence("No failover: %(peer)s may lack the newest logins and purchases.", peer=peer),
        Stay.APP_DOWN: Sentence("No failover: the web app of %(peer)s does not answer.", peer=peer),
        Stay.TRIED: Sentence("No failover: guests got no answer through %(peer)s either.", peer=peer),
        Stay.TOO_SOON: Sentence("No failover yet: the last one was too recent."),
        Stay.UNCONFIRMED: Sentence("No failover yet: the fault may be brief or harmless."),
    }[choice]


def _build_health_status(causes: frozenset[Cause], core: Core) -> list[HealthStatus]:
    return [
        {
            "key": f"{cause.kind.name.lower()}_{cause.port}",
            "text": tables.describe_health_faults([cause], core.plan),
            "moves": True,
            "port": core.plan.port_name(cause.port) if cause.kind in DEAD_PORT else "",
        }
        for cause in sorted(causes)
    ]


def _build_peer_status(core: Core, now: float) -> PeerStatus | None:
    if not core.plan.peer:
        return None
    beat = core.peer
    # A takeover is faster than a path's timeout. Only a heartbeat after it shows a split-brain.
    superseded_at = core.since if beat and beat.role is core.role is Role.ACTIVE else -NEVER
    fresh = core.peer_at is not None and core.peer_at > max(superseded_at, now - core.plan.timing.path_down_s)
    return {
        "id": core.plan.peer,
        "name": core.plan.peer_name,
        "role": ROLE_NAMES[beat.role] if beat and fresh else "unknown",
        "heard_ms": None if core.peer_at is None else round((now - core.peer_at) * 1000, 1),
        "patience_ms": round(core.stalls.required_silence_before_takeover_s() * 1000),
        "health": _build_health_status(beat.causes, core) if beat and fresh else [],
        "maintenance": bool(beat and fresh and beat.maintenance),
        "revision": beat.revision if beat else 0,
        "term": beat.term.counter if beat else 0,
    }


def _build_path_status(runtime: NodeRuntime, path: PathEvidence, now: float) -> PathStatus:
    core = runtime.core
    udp = runtime.udp.get(path.path.name)
    state = _get_path_state(core, path, now)
    why = ""
    if state == "down":
        why = (udp.problem if udp else "") or Sentence("no heartbeats arrive")
    return {
        "name": path.path.name,
        "kind": path.path.kind,
        "port": path.path.port,
        "local": udp.ends.local if udp else path.path.port,
        "remote": udp.ends.remote if udp else "",
        "state": state,
        "heard_ms": None if path.heard_at is None else round(path.silent_s(now) * 1000, 1),
        "rtt_ms": round(path.rtts[-1] * 1000, 3) if path.rtts else None,
        "loss_percent": round(path.loss_percent(core.plan.timing.interval_s), 1),
        "why": why,
    }


def _build_virtual_ip_status(runtime: NodeRuntime, vip: VirtualIP, now: float) -> VirtualIPStatus:
    core = runtime.core
    is_claimed = core.role is Role.ACTIVE and core.renewed_at is not None
    refusals = {address: refusal.why for (_device, address), refusal in runtime.lease.refused.items()}
    reading, text = _describe_virtual_ip(core, core.ports[vip.port], is_claimed, now)
    if is_claimed and (why := refusals.get(str(vip.address.ip))):
        is_claimed = False
        reading = "refused"
        text = Sentence("this gateway's kernel refuses it: %(why)s", why=why)
    return {"address": str(vip.address), "port": vip.port, "held": is_claimed, "reading": reading, "text": text}


def _describe_virtual_ip(core: Core, port: PortEvidence, is_claimed: bool, now: float) -> tuple[str, str]:
    if port.conflict(now):
        return "conflict", Sentence("another device (%(mac)s) uses it too", mac=port.conflict_mac.hex(":"))
    no_carrier = Sentence("%(port)s has no carrier", port=port.port)
    peer = core.plan.peer_name
    if is_claimed:
        return ("held", Sentence("held by this gateway")) if port.carrier else ("no_carrier", no_carrier)
    reading = port.reading(now - 1.5, not core.peer_was_active, core.peer_at)
    texts = {
        "no_carrier": no_carrier,
        "answered": Sentence("answers from %(peer)s, unless its kernel refuses this address", peer=peer)
        if core.peer is not None and REFUSED in core.peer.causes
        else Sentence("answers from %(peer)s", peer=peer),
        "silent": Sentence("does not answer"),
        "blind": Sentence("unknown: no traffic has been seen on this interface yet"),
    }
    return reading.value, texts[reading.value]


def _build_commit_status(runtime: NodeRuntime, now: float, freshness: DataFreshness) -> CommitStatus:
    core = runtime.core
    since = degraded_since(core)
    return {
        "synchronous": core.commit_mode.synchronous,
        "wants_synchronous": core.plan.synchronous,
        "degraded_since_s": None if since is None else round(now - since, 1),
        "follower": runtime.database.follower if core.role is Role.ACTIVE else None,
        "stale": _build_stale_data_status(core, freshness, now),
    }


def _build_stale_data_status(core: Core, freshness: DataFreshness, now: float) -> StaleDataStatus | None:
    """Return the age of the data on a gateway that serves although newer data may exist."""
    waits = core.newest.writes_wait()
    if not waits and not _may_serve_older_data(core):
        return None
    left_s = max(0.0, core.newest.wait_ends_at() - now) if waits else 0.0
    return {"in_step_at": freshness.in_step_at, "waits": waits, "left_s": None if left_s == NEVER else round(left_s, 1)}


def _describe_phase(core: Core) -> str:
    peer = core.plan.peer_name
    arbiter = core.arbiter
    if core.newest.writes_wait():
        return Sentence(
            "This gateway serves guests, but accepts no writes yet: %(peer)s may have newer data.", peer=peer
        )
    if core.phase is Phase.WAITING and arbiter.reply is ArbiterReply.DENIED:
        return Sentence(
            "This gateway receives no heartbeats. It stays passive because the arbiter lets %(peer)s serve.", peer=peer
        )
    if core.phase is Phase.WAITING and arbiter.use is ArbiterUse.REQUIRED and arbiter.reply is ArbiterReply.SILENT:
        return Sentence(
            "This gateway receives no heartbeats. It stays passive because the arbiter, which is "
            "required, does not answer."
        )
    if core.phase is Phase.HOLDING and core.peer_restart.is_under_way():
        return Sentence(
            "This gateway waits up to %(seconds)s s for %(peer)s, whose agent is restarting.",
            seconds=f"{core.peer_restart.until - core.now:.0f}",
            peer=peer,
        )
    return PHASE_TEXTS[core.phase]


def _build_preference_status(core: Core) -> PreferenceStatus | None:
    """Return the preferred gateway and the time of the failback; None if no gateway is preferred."""
    failback = core.failback
    plan = core.plan
    if not plan.preferred or not plan.peer:
        return None
    left_s = failback.left_s()
    return {
        "node": plan.preferred,
        "name": plan.peer_name if plan.preferred == plan.peer else "",
        "delay_s": round(
            failback.delay_s() if failback.is_active_although_peer_is_preferred() else plan.preferred_delay_s
        ),
        "failed": failback.failed,
        "left_s": None if left_s is None else round(left_s),
        "why": failback.blocking_reason() if failback.is_active_although_peer_is_preferred() else "",
    }
