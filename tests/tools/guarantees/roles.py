"""Decision tables for the role, the addresses and the commit mode."""

from dataclasses import replace
from typing import Any

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.evidence import Reading
from flask_hsmx_cluster.core.decision.model import (
    NO_TERM,
    HandoverReason,
    Heartbeat,
    MessageType,
    Phase,
    Role,
    Start,
    Term,
)
from flask_hsmx_cluster.core.decision.tables import TieBreakInfo

from .cores import (
    ADDRESS,
    CHECK,
    DATABASE,
    MAC,
    NO_CARRIER,
    NOW,
    STRANGE_MAC,
    TIMING,
    YES_NO,
    A,
    B,
    create_active_core,
    create_passive_core,
    list_effect_types,
    list_sent_messages,
    make_heartbeat,
    make_plan,
)
from .tables import Column, Table

# Two that are alike --------------------------------------------------------------------------------------------

#: each value is a pair: this gateway's state, and the peer's
HEALTH = {
    "better here": ((frozenset(), frozenset({DATABASE})), (frozenset({DATABASE}), frozenset({NO_CARRIER}))),
    "better there": ((frozenset({DATABASE}), frozenset()),),
    "equal": ((frozenset(), frozenset()), (frozenset({DATABASE}), frozenset({DATABASE}))),
}
UPKEEP = {
    "there only": ((False, True),),
    "here only": ((True, False),),
    "neither, or both": ((False, False), (True, True)),
}
TERMS = {"later here": ((2, 1),), "later there": ((1, 2),), "the same": ((1, 1),)}
DATA = {"newer here": ((1, 0),), "newer there": ((0, 1),), "alike": ((1, 1), (0, 0))}
NODES = {"higher here": ((B, A),), "higher there": ((A, B),)}


def prepare_passive_pair(mine: TieBreakInfo, theirs: TieBreakInfo, listening: bool = False) -> tuple[Core, Heartbeat]:
    """Return a passive core after its start-up delay, and the heartbeat that its peer will send."""
    core = Core(replace(make_plan(data=True), node=mine.node, peer=theirs.node), Start(hold_s=0.0, served=None), NOW)
    core.handle(events.Carrier("lan0", True), NOW)
    core.phase = Phase.FOLLOWING
    core.term = mine.term
    core.newest.behind = not mine.position
    core.health.causes = set(mine.causes)
    core.maintenance = mine.maintenance
    heartbeat = replace(
        make_heartbeat(Role.PASSIVE, listening=listening, maintenance=theirs.maintenance, served=theirs.served),
        term=theirs.term,
        position=theirs.position,
        causes=theirs.causes,
    )
    return core, heartbeat


def decide_two_passive(upkeep: tuple[bool, bool], health: Any, data: Any, terms: Any, nodes: Any) -> str:
    core, heartbeat = prepare_passive_pair(
        *(TieBreakInfo(False, Term(terms[at], nodes[at]), data[at], health[at], nodes[at], upkeep[at]) for at in (0, 1))
    )
    for now in (NOW, NOW + 2.1 * TIMING.interval_s):
        core.handle(events.HeartbeatReceived("sync", heartbeat), now)
        core.wake(now)
    return "**this gateway** takes over" if core.role is Role.ACTIVE else "its peer takes over"


TWO_PASSIVE = Table(
    "Two passive gateways hear each other",
    "Both have listened for two more intervals, and neither is failing over or has a clone. If the winner hasn't "
    "taken over after about 2 s, its peer does. If a gateway reports that its kernel rejects an address, its "
    "partner takes over at once, even in maintenance.",
    (
        Column("in maintenance", UPKEEP),
        Column("health", HEALTH),
        Column("data", DATA),
        Column("term", TERMS),
        Column("node id", NODES),
    ),
    decide_two_passive,
    ("**this gateway** takes over", "its peer takes over"),
    "then",
)


def decide_beside_starting_peer(upkeep: tuple[bool, bool], health: Any, data: Any, reading: Reading) -> str:
    core, heartbeat = prepare_passive_pair(
        *(TieBreakInfo(False, NO_TERM, data[at], health[at], (A, B)[at], upkeep[at]) for at in (0, 1)), listening=True
    )
    if reading is not Reading.BLIND:
        core.handle(events.AddressSeen("lan0", MAC, ADDRESS), NOW)
    probed = False
    for ms in range(0, 400, 2):
        now = NOW + ms / 1000
        if ms % 100 == 0:
            core.handle(events.HeartbeatReceived("sync", heartbeat), now)
        probes = core.passive.probing is not None
        probed = probed or probes
        if probes and reading is Reading.ANSWERED:
            core.handle(events.AddressSeen("lan0", MAC, ADDRESS), now)
        core.wake(now)
    if core.role is Role.ACTIVE:
        return "**takes over**"
    return "waits, and asks again" if probed else "waits for its peer's delay"


LISTENER = Table(
    "The other gateway has just started",
    "A gateway doesn't take over during its start-up delay. Its partner waits two intervals, then probes for the "
    "address.",
    (
        Column("in maintenance", UPKEEP),
        Column("health", HEALTH),
        Column("data", DATA),
        Column(
            "its peer's address",
            {"silent": (Reading.SILENT,), "answers": (Reading.ANSWERED,), "unknown": (Reading.BLIND,)},
        ),
    ),
    decide_beside_starting_peer,
    ("**takes over**", "waits, and asks again", "waits for its peer's delay"),
    "this one",
)


def decide_two_active(served: Any, terms: Any, data: Any, health: Any, nodes: Any) -> str:
    core, heartbeat = prepare_passive_pair(
        *(TieBreakInfo(served[at], Term(terms[at], nodes[at]), data[at], health[at], nodes[at]) for at in (0, 1))
    )
    core.claim("", (), core.term)
    core.ports["lan0"].other_host_at = NOW if served[0] else None
    effects = core.handle(events.HeartbeatReceived("sync", replace(heartbeat, role=Role.ACTIVE)), NOW + 1)
    return (
        "this gateway releases"
        if events.Release in list_effect_types(effects)
        else "**this gateway** stays, and announces"
    )


TWO_ACTIVE = Table(
    "Two active gateways hear each other",
    "This follows a split-brain, or the pause of a whole machine.",
    (
        Column(
            "served guests since they lost each other",
            {
                "here only": ((True, False),),
                "there only": ((False, True),),
                "both, or neither": ((True, True), (False, False)),
            },
        ),
        Column("term", TERMS),
        Column("data", DATA),
        Column("health", HEALTH),
        Column("node id", NODES),
    ),
    decide_two_active,
    ("**this gateway** stays, and announces", "this gateway releases"),
    "then",
)


# Handing over --------------------------------------------------------------------------------------------------


def decide_health_failover(taken: bool, heard: str, fact: bool, damping: bool, health: Any, under_way: bool) -> str:
    core = create_active_core()
    mine, theirs = (frozenset({NO_CARRIER if fact else CHECK} if sick else ()) for sick in health)
    if not taken:
        core.renewed_at = None
    if under_way:
        core.active.begin_handover(HandoverReason.REQUEST)
    heartbeats = {
        "passive": make_heartbeat(Role.PASSIVE, causes=theirs),
        "listens": make_heartbeat(Role.PASSIVE, causes=theirs, listening=True),
        "maintenance": make_heartbeat(Role.PASSIVE, causes=theirs, maintenance=True),
        "active": make_heartbeat(Role.ACTIVE, causes=theirs),
    }
    core.peer = heartbeats.get(heard)
    core.peer_at = core.now - (1.0 if heard == "nobody" else 0.0)
    core.health.causes = set(mine)
    if not damping:
        core.history.check_damping.record_failover(core.now)
    core._drain()
    core.active.fail_over_for_fault()
    return "**offers** the role" if MessageType.OFFER in list_sent_messages(core._drain()) else "keeps the role"


MOVES = Table(
    "The active gateway is unhealthy",
    "The passive gateway reports its current health first. Trials and returns have "
    "[their own rules](../../../docs/how-it-works.md#health).",
    (
        Column(
            "the fault is",
            {"only here": ((True, False),), "on both, or only there": ((True, True), (False, True))},
        ),
        Column("its kind", {"a fact that cuts all guests off": (True,), "a failed check": (False,)}),
        Column(
            "heard",
            {
                "a passive gateway": ("passive",),
                "one in maintenance": ("maintenance",),
                "one that has just started or is active; or nobody": ("listens", "active", "nobody"),
            },
        ),
        Column("last failover for a check", {"long ago": (True,), "within 60 s, doubling": (False,)}),
        Column("its addresses", {"are there": (True,), "still wait for the database or services": (False,)}),
        Column("a failover is under way", YES_NO),
    ),
    lambda health, fact, heard, damping, taken, under_way: decide_health_failover(
        taken, heard, fact, damping, health, under_way
    ),
    ("**offers** the role", "keeps the role"),
)


def decide_on_offer(clone: bool, carrier: bool, motive: HandoverReason, busy: tuple[bool, bool], health: Any) -> str:
    core = create_passive_core()
    mine, theirs = health
    core.health.causes = set(mine)
    core.ports["lan0"].carrier = carrier
    core.maintenance, listening = busy
    if listening:
        core.phase = Phase.LISTENING
    core._clone_at = core.now if clone else float("-inf")
    effects = core.handle(
        events.HeartbeatReceived("sync", make_heartbeat(kind=MessageType.OFFER, motive=motive, causes=theirs)), core.now
    )
    return "**ready**" if MessageType.READY in list_sent_messages(effects) else "not ready"


OFFERED = Table(
    "A passive gateway is offered the role",
    "The active gateway releases the addresses only after the answer *ready*. Then it lets the passive gateway take "
    "over. If its peer is unhealthy, a gateway's maintenance counts only while its app or database doesn't work.",
    (
        Column("a clone is heard", YES_NO),
        Column("a carrier on any guests' interface", YES_NO),
        Column(
            "because",
            {
                "its peer's agent is stopped": (HandoverReason.STOP,),
                "its peer is unhealthy": (HandoverReason.HEALTH,),
                "an operator asked, maintenance, or this gateway is preferred": (
                    HandoverReason.REQUEST,
                    HandoverReason.MAINTENANCE,
                    HandoverReason.PREFERRED,
                ),
            },
        ),
        Column(
            "in maintenance, or has just started",
            {"yes": ((True, False), (False, True), (True, True)), "no": ((False, False),)},
        ),
        Column("health", HEALTH),
    ),
    decide_on_offer,
    ("**ready**", "not ready"),
    "it answers",
)


def decide_on_last_writes(motive: HandoverReason, ok: bool) -> str:
    core = create_active_core()
    core.active.begin_handover(motive)
    core._drain()
    core.active.grant_role_or_abort_handover(ok, "")
    return (
        "**releases**, and passes the role on"
        if events.Release in list_effect_types(core._drain())
        else "keeps the role"
    )


LAST_WRITES = Table(
    "Confirming the last writes",
    "With a shared database, new writes are refused, and the passive gateway has 1 s to confirm the last writes. "
    "After a fault, at a stop and in a forced failover, it has 200 ms.",
    (
        Column("the last writes are confirmed", YES_NO),
        Column(
            "because",
            {
                "its agent is stopped, or it is unhealthy": (HandoverReason.STOP, HandoverReason.HEALTH),
                "an operator asked, maintenance, or its peer is preferred": (
                    HandoverReason.REQUEST,
                    HandoverReason.MAINTENANCE,
                    HandoverReason.PREFERRED,
                ),
            },
        ),
    ),
    lambda ok, motive: decide_on_last_writes(motive, ok),
    ("**releases**, and passes the role on", "keeps the role"),
)


def decide_on_grant(after_s: float, taken_back: bool) -> str:
    core = create_passive_core()
    core.handle(events.HeartbeatReceived("sync", make_heartbeat(kind=MessageType.OFFER)), core.now)
    now = core.now + after_s
    core.handle(events.HeartbeatReceived("sync", make_heartbeat(Role.PASSIVE, MessageType.GRANT)), now)
    if taken_back:
        core.handle(events.HeartbeatReceived("sync", make_heartbeat()), now)
    core.wake(now)
    return "**takes over**" if core.role is Role.ACTIVE else "stays passive"


GRANTED = Table(
    "The role is passed on",
    "The former active gateway reports that it has released the addresses. It leaves the role to its peer for 1 s. "
    "After that they are [two passive gateways](#two-passive-gateways-hear-each-other).",
    (
        Column("since it answered *ready*", {"less than 0.5 s": (0.1,), "longer": (0.6,)}),
        Column("its peer is heard as active again", YES_NO),
    ),
    decide_on_grant,
    ("**takes over**", "stays passive"),
)


# Holding the addresses -----------------------------------------------------------------------------------------


def decide_lease_renewal(situation: str, lapsed: bool) -> str:
    core = create_active_core()
    now = NOW + 1 + (TIMING.lease_s + 0.1 if lapsed else TIMING.lease_s - 0.1)
    match situation:
        case "due":
            effects = core.wake(now)
        case "late":
            effects = core.recover_from_stall(1.5, now)
            if core.role is Role.ACTIVE:
                effects += core.wake(now)
        case "refused":
            effects = core.handle(events.Refused("no memory"), now)
        case _:
            effects = core.handle(events.AddressLeaseRenewed(now), now)
    if events.Release in list_effect_types(effects):
        waits = core.phase is Phase.WAITING
        return "**releases**, and lets its peer go first" if waits else "**releases**, and listens"
    return "renews" if events.Renew in list_effect_types(effects) else "serves on"


LEASE = Table(
    "The active gateway's own lease",
    "The lease runs by the boot clock, which includes sleep. A rejected address counts as a health fault, and the "
    "remaining addresses still work.",
    (
        Column(
            "what happens",
            {
                "a renewal is due": ("due",),
                "the agent goes on after a stall": ("late",),
                "the kernel has confirmed a renewal": ("confirmed",),
                "the kernel takes none of the addresses": ("refused",),
            },
        ),
        Column("since the last renewal that the kernel confirmed", {"more than a lease": (True,), "less": (False,)}),
    ),
    decide_lease_renewal,
    ("renews", "serves on", "**releases**, and listens", "**releases**, and lets its peer go first"),
)


def decide_on_address_conflict(mac: bytes, role: str, later: bool) -> str:
    core = create_passive_core() if role == "passive" else create_active_core(hears_passive=role == "proof")
    core.active.after_lease_wait = role == "hold"
    now = core.now + (0.5 if later else 0.0)
    core.since = core.now
    core.ports["lan0"].conflict_announced_at = float("-inf")
    effects = core.handle(events.AddressSeen("lan0", mac, ADDRESS), now)
    if events.Release in list_effect_types(effects):
        return "**releases**, then holding"
    alarm = any(isinstance(effect, events.Note) and effect.severity == "critical" for effect in effects)
    if events.Announce in list_effect_types(effects):
        return "raises an alarm, and announces itself"
    return (
        "raises an alarm, no more"
        if alarm
        else ("notes that its peer is there" if role == "passive" else "takes it for a leftover")
    )


WIRE = Table(
    "Another MAC uses the virtual IP",
    "An ARP or neighbour discovery frame shows it. The gateway announces against it at most every 10 s.",
    (
        Column(
            "this gateway is",
            {
                "passive": ("passive",),
                "active": ("proof",),
                "active after holding, with no heartbeat since": ("hold",),
            },
        ),
        Column("its MAC", {"the other gateway's": (MAC,), "unknown": (STRANGE_MAC,)}),
        Column("since it took over", {"an interval or more": (True,), "less": (False,)}),
    ),
    lambda role, mac, later: decide_on_address_conflict(mac, role, later),
    (
        "notes that its peer is there",
        "raises an alarm, no more",
        "raises an alarm, and announces itself",
        "takes it for a leftover",
        "**releases**, then holding",
    ),
)


# Writes --------------------------------------------------------------------------------------------------------


def decide_commit_mode(heard: bool, follows: str, waited: bool, knows: bool) -> str:
    core = Core(make_plan(data=True), Start(hold_s=0.0), NOW)
    core.claim("", ())
    core.handle(events.HeartbeatReceived("sync", make_heartbeat(Role.PASSIVE)), NOW)
    core.handle(events.FollowerStateReported(True, True), NOW)
    core.handle(events.CommitModeChanged(True), NOW)
    streams, caught_up = {"yes": (True, True), "slow": (True, False), "no": (False, False)}[follows]
    effects: list[events.Effect] = []
    steps = 8 if waited else 3
    for step in range(1, steps):
        at = NOW + step * 0.1
        if heard:
            position = 0 if knows else 1
            effects += core.handle(
                events.HeartbeatReceived("sync", make_heartbeat(Role.PASSIVE, position=position)), at
            )
        effects += core.handle(events.FollowerStateReported(streams, caught_up), at)
        effects += core.wake(at)
    alone = any(isinstance(effect, events.SetSynchronous) and not effect.on for effect in effects)
    return "go on alone, with an alarm" if alone else "wait for the other gateway"


COMMITS = Table(
    "A write on the active gateway",
    "Commits are synchronous. Before the active gateway continues alone, it notifies the passive gateway, which "
    "remembers that its data is outdated.",
    (
        Column("the other gateway's database follows", {"yes": ("yes",), "too slowly, or not at all": ("slow", "no")}),
        Column("its heartbeats come", YES_NO),
        Column("since", {"0.4 s and longer": (True,), "a shorter time": (False,)}),
    ),
    lambda follows, heard, waited: decide_commit_mode(heard, follows, waited, knows=True),
    ("wait for the other gateway", "go on alone, with an alarm"),
    "commits",
)
