"""The heartbeat's part of the status: state, alarms and readiness for a failover."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from ..alarms import Alarm, AlarmRegistry
from ..decision import tables
from ..decision.core import Core
from ..decision.evidence import PathEvidence, PortEvidence
from ..decision.model import NEVER, REFUSED, ArbiterReply, ArbiterUse, Cause, CauseKind, Phase, Role
from ..sentence import Sentence
from .datagram import DropReason

if TYPE_CHECKING:
    from .data_freshness import DataFreshness
    from .runtime import NodeRuntime

#: Loss above this is an alarm, percent.
LOSS_ALARM_PERCENT = 5.0
#: A clone is shown this long after it was last heard, s.
CLONE_SHOWN_S = 600.0
#: Delay before unreplicated writes raise an alarm, s. The peer may just be restarting.
DEGRADED_ALARM_S = 5.0

PHASE_WORDS = {
    Phase.LISTENING: "has just started and listens before it may take over",
    Phase.FOLLOWING: "stands by and hears the active gateway",
    Phase.SUSPECTING: "hears nothing and asks on every path",
    Phase.HOLDING: "hears no heartbeats, but the other gateway's address still answers",
    Phase.WAITING: "hears nothing, but cannot tell whether the other gateway is gone",
    Phase.LEADING: "holds the virtual IPs and serves",
}


ARBITER_WORDS = {
    ArbiterUse.NONE: "not at all",
    ArbiterUse.ASKED: "not required",
    ArbiterUse.REQUIRED: "required",
}


def alarms(runtime: NodeRuntime, now: float, known: DataFreshness) -> Iterator[Alarm]:
    """Yield the alarm conditions that hold now."""
    core = runtime.core
    if now - runtime.clone_at < CLONE_SHOWN_S:
        alive = core.clone_near()
        yield Alarm(
            "clone", "critical",
            "Another machine with this gateway's identity is alive: this gateway takes nothing over while it is heard."
            if alive
            else "Another machine uses this gateway's identity.",
            "Was this disk copied? Run `flask cluster leave --force` on the copy and join it anew.",
        )
    if core.terms.used_up():
        yield Alarm(
            "terms", "critical",
            "The numbers of reigns are used up: no fail-over is possible any more.",
            "Take both gateways out of the cluster and form it anew: the numbers begin anew then.",
        )
    away = core.restart.peer_away() and core.phase in (Phase.HOLDING, Phase.LEADING) and not core.peer_fresh()
    if away:
        yield Alarm(
            "restart", "warning",
            Sentence("%(peer)s's agent is being restarted: it is waited for.", peer=core.plan.peer_name),
            "Nothing needs to be done: if it is not back in time, this gateway takes over."
            if core.role is Role.PASSIVE
            else "Nothing needs to be done. Until it is back, a fail-over is not possible.",
        )
    elif core.plan.peer:
        yield from _path_alarms(runtime, now)
        yield from _arbiter_alarms(core, now)
    for index, (name, port) in enumerate(core.ports.items()):
        if port.conflict(now):
            yield Alarm(f"conflict_{name}", "critical",
                        Sentence("Another device (%(conflict_mac)s) uses a virtual IP on %(name)s.",
                                 conflict_mac=port.conflict_mac.hex(":"), name=name),
                        "Find the device with this MAC and give it another address.")
        if not port.carrier and name not in runtime.missing:
            yield Alarm(f"carrier_{name}", "critical", Sentence("Port %(name)s has no cable or carrier.", name=name),
                        "Check its cable.")
        elif Cause(CauseKind.UNSEEN, index) in core.health.causes:
            yield Alarm(
                f"unseen_{name}", "critical",
                Sentence("The virtual IP is not seen on %(name)s by the other gateway.", name=name),
                "Check the switch and the VLAN of this gateway's port.",
            )
    for name in runtime.missing:
        yield Alarm(f"missing_{name}", "critical",
                    Sentence("This gateway has no port %(name)s: its networks and IP aliases are not there while this "
                             "one is active.", name=name),
                    "Make the port on this gateway, under the same name as on the other one.")
    yield from runtime.advertiser.alarms(now)
    if refused := runtime.lease.refused:
        device, address = min(refused)
        more = Sentence(" and %(count)s more", count=len(refused) - 1) if len(refused) > 1 else ""
        yield Alarm("refused", "critical",
                    Sentence("This gateway's kernel refuses %(address)s%(more)s: %(why)s.",
                             address=address, more=more, why=refused[device, address].why),
                    "Look on both gateways whether IPv6, for example, is turned off on a port.")
    if stray := runtime.reconciler.lasting_stray(now):
        yield Alarm("stray", "critical",
                    Sentence("Something on this gateway sets the shared address %(stray)s again and again: both "
                             "gateways may answer.", stray=stray),
                    "Take the address out of this gateway's own network settings and scripts.")
    if runtime.lease.route_problem and core.role is Role.ACTIVE:
        yield Alarm("routes", "critical",
                    Sentence("Shared routes: %(route_problem)s.", route_problem=runtime.lease.route_problem),
                    "Look at their routers' addresses.")
    if Cause(CauseKind.NO_REFERENCE) in core.health.causes:
        yield Alarm(
            "reference", "warning",
            "No reference address answers.",
            "Check the upstream router and the reference addresses in the advanced settings.",
        )
    if Cause(CauseKind.DISK) in core.health.causes:
        yield Alarm("disk", "warning", "The disk is nearly full.", "Free some space on this gateway.")
    if Cause(CauseKind.DATABASE) in core.health.causes:
        yield Alarm("database", "critical", "The database does not answer.", "Check PostgreSQL on this gateway.")
    yield from _data_alarms(runtime, now)
    yield from _stale_alarms(core, known)
    if core.phase in (Phase.HOLDING, Phase.WAITING) and not away:
        yield Alarm(
            "hold", "critical",
            Sentence("This gateway %(core)s.", core=_phase_text(core)),
            "Check the cables between the two gateways; nothing needs to be switched by hand.",
        )


def _arbiter_alarms(core: Core, now: float) -> Iterator[Alarm]:
    peer, fresh = core.peer, core.peer_at is not None and now - core.peer_at < core.plan.timing.path_down_s
    if peer is not None and fresh and peer.arbiter is not core.arbiter.use:
        yield Alarm("arbiter_differs", "warning",
                    Sentence("The two gateways use the arbiter differently: %(arbiter_words)s here, "
                             "%(other_arbiter_words)s on %(peer)s.", arbiter_words=ARBITER_WORDS[core.arbiter.use],
                             other_arbiter_words=ARBITER_WORDS[peer.arbiter], peer=core.plan.peer_name),
                    "Set HSMX_CLUSTER_ARBITER on both gateways or on neither, and HSMX_CLUSTER_ARBITER_REQUIRED alike.")


def _path_alarms(runtime: NodeRuntime, now: float) -> Iterator[Alarm]:
    core = runtime.core
    down = [name for name, path in core.paths.items() if _state(core, path, now) == "down"]
    if down and len(down) == len(core.paths):
        yield Alarm("peer", "critical",
                    Sentence("%(peer)s is not heard on any path: a fail-over is not possible.",
                             peer=core.plan.peer_name),
                    Sentence("Check whether %(peer)s is powered on and its agent runs, then its cables.",
                             peer=core.plan.peer_name))
        return
    most_s = core.plan.timing.path_down_s
    if core.peer_at is None or now - core.peer_at > most_s / 2 or now - core.contact_since <= most_s:
        return  # the peer is just leaving or returning, so single paths cannot be judged yet
    for name in down:
        yield Alarm(
            f"path_{name}", "warning",
            Sentence("No heartbeats over %(name)s; the other paths work.", name=name),
            Sentence("Check the cable of port %(port)s on both gateways.", port=core.paths[name].path.port),
        )
    for name, path in core.paths.items():
        loss = path.loss_percent(core.plan.timing.interval_s)
        if name not in down and loss > LOSS_ALARM_PERCENT:
            yield Alarm(
                f"loss_{name}", "warning",
                Sentence("%(loss)s %% of the heartbeats over %(name)s are lost.", loss=f"{loss:.0f}", name=name),
                "Check cable and switch port.",
            )


def _data_alarms(runtime: NodeRuntime, now: float) -> Iterator[Alarm]:
    core = runtime.core
    since = degraded_since(core)
    heard = core.peer_at is not None and now - core.peer_at < DEGRADED_ALARM_S
    being_filled = heard and not runtime.database.follower.get("filled", True)
    if since is not None and now - since > DEGRADED_ALARM_S and not being_filled:
        yield Alarm("degraded", "critical",
                    Sentence("Writes are confirmed by this gateway only: %(peer)s does not have them yet.",
                             peer=core.plan.peer_name),
                    Sentence("Nothing, if %(peer)s is just coming back: this ends by itself. Else open the cluster "
                             "settings of %(peer)s and look at its data.", peer=core.plan.peer_name))


def _stale_alarms(core: Core, known: DataFreshness) -> Iterator[Alarm]:
    peer = core.plan.peer_name
    since = known.in_step_at[:16].replace("T", " ")
    older = Sentence("older than %(since)s UTC",
                     since=since) if since else Sentence("older than that of %(peer)s", peer=peer)
    if core.passive.waits_for_data():
        wait_s = core.plan.timing.stale_wait_s
        yield Alarm(
            "stale_wait", "critical",
            Sentence("This gateway has started alone and does not serve yet: its data may be %(older)s.", older=older),
            f"Switch {peer} on. "
            + ("Else allow this gateway to serve, in the advanced settings." if wait_s == NEVER else
               "If it stays away, this gateway serves by itself."),
        )  # fmt: skip
    elif core.role is Role.ACTIVE and core.behind:
        yield Alarm("stale", "critical",
                    Sentence("This gateway serves, but its data may be %(older)s: %(peer)s may have written on.",
                             older=older, peer=peer),
                    Sentence("Switch %(peer)s on: what it alone has is then kept in quarantine, and can be made again "
                             "here.", peer=peer))


def degraded_since(core: Core) -> float | None:
    """Return since when (boot time, s) an active gateway of two writes alone; None if it does not."""
    data = core.data
    two = core.plan.data and core.plan.synchronous and core.plan.peer
    if not (two and core.role is Role.ACTIVE and data.writable and not data.synchronous):
        return None
    return core.since if data.degraded_since is None else data.degraded_since


def _state(core: Core, path: PathEvidence, now: float) -> str:
    if path.heard_at is None:
        return "down" if now - core.began > 3 * core.plan.timing.path_down_s else "unknown"
    return "down" if path.silent_s(now) > core.plan.timing.path_down_s else "up"


def snapshot(
    runtime: NodeRuntime | None,
    registry: AlarmRegistry,
    maintenance_left_s: int | None,
    dropped: int,
    known: DataFreshness,
) -> dict[str, Any]:
    """Return the heartbeat's part of the verb ``status``."""
    if runtime is None:
        return {
            "node": {
                "role": "standalone",
                "since_s": 0.0,
                "why": "not in a cluster",
                "term": 0,
                "phase": "standalone",
                "phase_text": "is not in a cluster",
                "maintenance_left_s": None,
                "health": [],
            },
            "peer": None,
            "paths": [],
            "virtual_ips": [],
            "router_advertisements": [],
            "alarms": [],
            "readiness": {"ready": False, "reasons": ["This gateway is not in a cluster."]},
            "preference": None,
            "data": {"synchronous": False, "wants_synchronous": True, "degraded_since_s": None, "follower": None,
                     "stale": None},
            "arbiter": None,
            "counters": {},
        }
    from ..linux.clock import boot_time_s

    core, now = runtime.core, boot_time_s()
    return {
        "node": {
            "role": core.role.name.lower(),
            "since_s": round(now - core.since, 1),
            "why": core.why,
            "term": core.term.counter,
            "phase": core.phase.name.lower(),
            "phase_text": _phase_text(core),
            "maintenance_left_s": maintenance_left_s,
            "health": _health(frozenset(core.health.causes), core),
        },
        "peer": _peer(core, now),
        "paths": [_path(runtime, path, now) for path in core.paths.values()],
        "virtual_ips": [_virtual_ip(runtime, vip, now) for vip in runtime.membership.settings.virtual_ips],
        "router_advertisements": runtime.advertiser.as_dicts(now),
        "alarms": registry.as_dicts(now),
        "readiness": _readiness(core, now),
        "preference": _preference(core),
        "data": _data(runtime, now, known),
        "arbiter": core.arbiter.word.name.lower() if core.arbiter.word is not None else None,
        "counters": {
            **{refusal.value: 0 for refusal in DropReason},
            **runtime.codec.counters,
            "mended": runtime.reconciler.mended,
            "events_dropped": dropped,
            "renewal_slowest_us": int(runtime.renewal_slowest_s * 1e6),
        },
    }


def _health(causes: frozenset[Cause], core: Core) -> list[dict[str, Any]]:
    return [
        {
            "key": f"{cause.kind.name.lower()}_{cause.port}",
            "text": tables.in_words([cause], core.plan),
            "moves": True,
        }
        for cause in sorted(causes)
    ]


def _peer(core: Core, now: float) -> dict[str, Any] | None:
    if not core.plan.peer:
        return None
    beat, fresh = core.peer, core.peer_at is not None and now - core.peer_at < core.plan.timing.path_down_s
    return {
        "id": core.plan.peer,
        "name": core.plan.peer_name,
        "role": beat.role.name.lower() if beat and fresh else "unknown",
        "heard_ms": None if core.peer_at is None else round((now - core.peer_at) * 1000, 1),
        "patience_ms": round(core.stalls.dead_time_s() * 1000),
        "health": _health(beat.causes, core) if beat and fresh else [],
        "maintenance": bool(beat and fresh and beat.maintenance),
        "revision": beat.revision if beat else 0,
    }


def _path(runtime: NodeRuntime, path: PathEvidence, now: float) -> dict[str, Any]:
    core, udp = runtime.core, runtime.udp.get(path.path.name)
    state = _state(core, path, now)
    why = ""
    if state == "down":
        why = (udp.problem if udp else "") or "nothing is heard"
    return {
        "name": path.path.name,
        "kind": path.path.kind,
        "port": path.path.port,
        "local": udp.ends.local if udp else path.path.port,
        "remote": udp.ends.remote if udp else "",
        "state": state,
        "heard_ms": None if path.heard_at is None else round(path.silent_s(now) * 1000, 1),
        "rtt_ms": None if path.rtt_s is None else round(path.rtt_s * 1000, 3),
        "loss_percent": round(path.loss_percent(core.plan.timing.interval_s), 1),
        "why": why,
    }


def _virtual_ip(runtime: NodeRuntime, vip: Any, now: float) -> dict[str, Any]:
    core = runtime.core
    held = core.role is Role.ACTIVE and core.renewed_at is not None
    refusals = {address: refusal.why for (_device, address), refusal in runtime.lease.refused.items()}
    if held and (why := refusals.get(str(vip.address.ip))):
        held, reading, text = False, "refused", f"this gateway's kernel refuses it: {why}"
    else:
        reading, text = _reading(core, core.ports[vip.port], held, now)
    return {"address": str(vip.address), "port": vip.port, "held": held, "reading": reading, "text": text}


def _reading(core: Core, port: PortEvidence, held: bool, now: float) -> tuple[str, str]:
    if port.conflict(now):
        return "conflict", f"another device ({port.conflict_mac.hex(':')}) uses it too"
    if held:
        return ("held", "held by this gateway") if port.carrier else ("no_carrier", f"{port.port} has no carrier")
    reading = port.reading(now - 1.5, not core.peer_was_active, core.peer_at)
    refuses = core.peer is not None and REFUSED in core.peer.causes
    words = {
        "no_carrier": f"{port.port} has no carrier",
        "answered": f"answers from {core.plan.peer_name}" + (", unless its kernel refuses this one" if refuses else ""),
        "silent": "does not answer",
        "blind": "cannot be told: nothing has been seen on this port yet that would make silence a proof",
    }
    return reading.value, words[reading.value]


def _data(runtime: NodeRuntime, now: float, known: DataFreshness) -> dict[str, Any]:
    core, seen = runtime.core, runtime.database.follower
    since = degraded_since(core)
    keys = ("streaming", "caught_up", "filled", "lag_bytes", "kept_bytes", "wal_status", "brake_ms")
    return {
        "synchronous": core.data.synchronous,
        "wants_synchronous": core.plan.synchronous,
        "degraded_since_s": None if since is None else round(now - since, 1),
        "follower": {key: seen[key] for key in keys} if seen and core.role is Role.ACTIVE else None,
        "stale": _stale(core, known, now),
    }


def _stale(core: Core, known: DataFreshness, now: float) -> dict[str, Any] | None:
    """Return the age of the data on a gateway that serves, or waits to serve, although newer data may exist."""
    waits = core.passive.waits_for_data()
    if not waits and not (core.role is Role.ACTIVE and core.behind):
        return None
    left_s = core.passive.hold_ends() - now if waits else 0.0
    return {"in_step_at": known.in_step_at, "waits": waits, "left_s": None if left_s == NEVER else round(left_s, 1)}


def _phase_text(core: Core) -> str:
    if core.passive.waits_for_data():
        return Sentence("has started alone and waits for %(peer)s, whose data may be newer", peer=core.plan.peer_name)
    if core.phase is Phase.WAITING and core.arbiter.word is ArbiterReply.DENIED:
        return Sentence("hears nothing, and does not serve because the arbiter lets %(peer)s serve",
                        peer=core.plan.peer_name)
    if (
        core.phase is Phase.WAITING
        and core.arbiter.use is ArbiterUse.REQUIRED
        and core.arbiter.word is ArbiterReply.SILENT
    ):
        return "hears nothing, and does not serve because the arbiter, which is required, does not answer"
    if core.phase is Phase.HOLDING and core.restart.peer_away():
        left_s = core.restart.peer_until - core.now
        return Sentence("waits up to %(seconds)s s for %(peer)s, whose agent is being restarted",
                        seconds=f"{left_s:.0f}", peer=core.plan.peer_name)
    return PHASE_WORDS[core.phase]


def _preference(core: Core) -> dict[str, Any] | None:
    """Return which gateway is preferred, and when it takes over again; None: none is."""
    preference, plan = core.preference, core.plan
    if not plan.preferred or not plan.peer:
        return None
    left_s = preference.left_s()
    return {
        "node": plan.preferred,
        "name": plan.peer_name if plan.preferred == plan.peer else "",
        "delay_s": round(preference.delay_s() if preference.counts() else plan.preferred_delay_s),
        "failed": preference.failed,
        "left_s": None if left_s is None else round(left_s),
        "why": preference.why_not() if preference.counts() else "",
    }


def _readiness(core: Core, now: float) -> dict[str, Any]:
    """Would a fail-over work now?"""
    reasons: list[str] = []
    if not core.plan.peer:
        reasons.append("There is no other gateway in the cluster yet.")
    elif core.peer is None or core.peer_at is None or now - core.peer_at > core.plan.timing.path_down_s:
        reasons.append(f"{core.plan.peer_name} is not heard.")
    else:
        mine, theirs = frozenset(core.health.causes), core.peer.causes
        passive_causes = theirs if core.role is Role.ACTIVE else mine
        if core.peer.maintenance or core.maintenance:
            reasons.append("One gateway is in maintenance.")
        if core.peer.listening or core.phase is Phase.LISTENING:
            reasons.append("One gateway has just started and still listens.")
        if passive_causes:
            reasons.append(f"The passive gateway is not healthy: {tables.in_words(passive_causes, core.plan)}.")
        if core.clone_near():
            reasons.append("Another machine uses this gateway's identity.")
        if core.role is core.peer.role:
            reasons.append("The roles are not settled.")
        waits = core.plan.data and core.plan.synchronous
        if waits and not (core.data.synchronous if core.role is Role.ACTIVE else core.peer_synchronous):
            reasons.append("Writes are not confirmed by both gateways at present.")
    return {"ready": not reasons, "reasons": reasons}
