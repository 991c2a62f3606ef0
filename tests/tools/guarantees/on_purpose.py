"""Decision tables for planned actions: failover, forced takeover, restart and failback."""

from dataclasses import replace

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import RESTART_S, HandoverReason, MessageType, Path, Phase, Role

from .cores import (
    ADDRESS,
    DATABASE,
    MAC,
    NOW,
    TIMING,
    YES_NO,
    B,
    create_active_core,
    create_passive_core,
    list_sent_messages,
    make_heartbeat,
)
from .tables import Column, Table

ROLE = Column("this gateway is", {"active": (Role.ACTIVE,), "passive": (Role.PASSIVE,)})
UNDER_WAY = Column("a failover is under way", YES_NO)
ADDRESSES = Column("its addresses", {"are there": (True,), "still wait for the database or services": (False,)})


def prepare_active_core(there: bool, under_way: bool) -> Core:
    core = create_active_core()
    if under_way:
        core.active.begin_handover(HandoverReason.HEALTH)
    if not there:
        core.renewed_at = None
    core._drain()
    return core


# Roles that people move ----------------------------------------------------------------------------------------


def decide_failover(role: Role, heard: bool, under_way: bool, there: bool, motive: HandoverReason) -> str:
    core = prepare_active_core(there, under_way) if role is Role.ACTIVE else create_passive_core()
    now = core.now + (0.0 if heard else 1.5)
    effects = core.handle(events.FailoverRequested(motive), now)
    return "**offers** the role" if MessageType.OFFER in list_sent_messages(effects) else "refuses, with the reason"


FAIL_OVER = Table(
    "You request a failover, start maintenance or stop the agent",
    "Nothing changes until the other gateway [reports that it is ready](#a-passive-gateway-is-offered-the-role). A "
    "stopped agent ends in any case. After a refusal, its kernel keeps the addresses for a lease.",
    (
        ROLE,
        Column("its peer is heard", YES_NO),
        UNDER_WAY,
        ADDRESSES,
        Column(
            "you",
            {
                "ask, or begin maintenance": (HandoverReason.REQUEST, HandoverReason.MAINTENANCE),
                "stop the agent": (HandoverReason.STOP,),
            },
        ),
    ),
    decide_failover,
    ("**offers** the role", "refuses, with the reason"),
)


def decide_forced_takeover(phase: Phase, clone: bool, answers: bool) -> str:
    core = create_active_core() if phase is Phase.LEADING else create_passive_core()
    core.phase = phase
    if answers:
        core.handle(events.AddressSeen("lan0", MAC, ADDRESS), core.now)
    core._clone_at = core.now if clone else float("-inf")
    before = core.role
    core.handle(events.TakeOverRequested("somebody"), core.now)
    return "**takes over**" if core.role is not before else "refuses, with the reason"


TAKE_OVER = Table(
    "You force a takeover",
    "You know more than the gateway, for example that its peer is switched off. If the peer is alive after all, "
    "both have the address until they hear each other.",
    (
        Column(
            "this gateway",
            {
                "is holding or waiting": (Phase.HOLDING, Phase.WAITING),
                "hears its peer, has just started, or is active": (
                    Phase.FOLLOWING,
                    Phase.LISTENING,
                    Phase.LEADING,
                ),
            },
        ),
        Column("a clone is heard", YES_NO),
        Column("the address answers", YES_NO),
    ),
    decide_forced_takeover,
    ("**takes over**", "refuses, with the reason"),
)


# A preferred gateway -------------------------------------------------------------------------------------------

DELAY_S = 600.0


def decide_failback(asked: bool, upkeep: str, standing: str, failed: bool, well_s: float) -> str:
    core = create_active_core()
    core.replan(replace(core.plan, preferred=B, preferred_delay_s=DELAY_S, data=True, synchronous=False), core.now)
    core.failback.asked = asked
    core.failback.failed = int(failed)
    core.commit_mode.caught_up = standing != "behind"
    core.maintenance = upkeep == "here"
    core.handle(events.FailbackBlocked("certificates are being renewed" if upkeep == "renewal" else ""), core.now)
    heartbeat = make_heartbeat(
        Role.PASSIVE,
        listening=standing == "listens",
        maintenance=upkeep == "there",
        causes=frozenset({DATABASE} if standing == "ill" else ()),
    )
    core._drain()
    for now in (core.now, core.now + well_s):
        core.now = now
        core.peer = heartbeat
        core.peer_at = now - (1.0 if standing == "silent" else 0.0)
        core.active.fail_back_if_due()
    return "**offers** the role" if MessageType.OFFER in list_sent_messages(core._drain()) else "keeps the role"


RETURN = Table(
    "Failback to the preferred gateway",
    "A returning gateway stays passive unless it is preferred. The active gateway measures how long it has been "
    "healthy, then offers it the role. The default delay is 10 minutes.",
    (
        Column("an operator requested this term", YES_NO),
        Column(
            "maintenance, a renewal or an upgrade is under way",
            {"yes": ("here", "there", "renewal"), "no": ("",)},
        ),
        Column(
            "its peer",
            {
                "is heard, healthy, and has every write": ("well",),
                "is not, or has just started": ("silent", "ill", "behind", "listens"),
            },
        ),
        Column("its last return failed, or did not last a day", YES_NO),
        Column(
            "healthy for",
            {
                "less than the delay": (DELAY_S - 1,),
                "the delay": (DELAY_S + 1,),
                "twice the delay": (2 * DELAY_S + 1,),
            },
        ),
    ),
    decide_failback,
    ("**offers** the role", "keeps the role"),
)


# Agents that are restarted -------------------------------------------------------------------------------------


def decide_restart(role: Role, other: str, under_way: bool, there: bool) -> str:
    core = prepare_active_core(there, under_way) if role is Role.ACTIVE else create_passive_core()
    now = core.now + (1.0 if other == "silent" else 0.0)
    lease_s = 0.0
    effects = core.handle(events.RestartRequested(RESTART_S), now)
    for _ in range(200):
        answers: list[events.Effect] = []
        for effect in effects:
            if isinstance(effect, events.ExtendAddressLease):
                lease_s = effect.lease_s
                answers += core.handle(events.AddressLeaseRenewed(now, extended=True), now)
            elif effect == events.Send(MessageType.OFFER, motive=HandoverReason.RESTART) and other == "waits":
                ready = make_heartbeat(Role.PASSIVE, MessageType.READY, motive=HandoverReason.RESTART)
                answers += core.handle(events.HeartbeatReceived("sync", ready), now)
        now += 0.01
        effects = answers or core.wake(now)
    if not core.restart.over:
        return "refuses: nothing changes"
    return f"**ends**; its addresses stay for {lease_s:.0f} s" if lease_s else "**ends**; nothing moves"


RESTART = Table(
    "You restart an agent",
    "The active gateway asks its peer to wait. The kernel keeps the addresses for the new agent. A gateway without "
    "a peer asks nobody.",
    (
        ROLE,
        UNDER_WAY,
        ADDRESSES,
        Column(
            "the other gateway",
            {
                "says that it waits": ("waits",),
                "is heard, and does not say so": ("older",),
                "is not heard": ("silent",),
            },
        ),
    ),
    lambda role, under_way, there, other: decide_restart(role, other, under_way, there),
    (
        f"**ends**; its addresses stay for {RESTART_S} s",
        f"**ends**; its addresses stay for {TIMING.lease_s:.0f} s",
        "**ends**; nothing moves",
        "refuses: nothing changes",
    ),
)


def decide_on_peer_restart(over: bool, answers: bool, cables: bool) -> str:
    core = create_passive_core()
    core.replan(replace(core.plan, paths=(Path("sync", "sync", "sync0", direct=True),)), NOW)
    goodbye = replace(
        make_heartbeat(kind=MessageType.BYE, motive=HandoverReason.RESTART), lease_left_ms=RESTART_S * 1000
    )
    core.handle(events.HeartbeatReceived("sync", make_heartbeat()), NOW)
    core.handle(events.AddressSeen("lan0", MAC, ADDRESS), NOW)
    core.handle(events.HeartbeatReceived("sync", goodbye), NOW)
    core.handle(events.Carrier("sync0", cables), NOW + 1)
    for step in range(100, round(100 * (RESTART_S + (2 if over else -1)))):
        if answers:
            core.handle(events.AddressSeen("lan0", MAC, ADDRESS), NOW + step / 100)
        core.wake(NOW + step / 100)
    return "**takes over**" if core.role is Role.ACTIVE else "keeps holding"


OTHER_RESTARTS = Table(
    "The active gateway's agent is restarting",
    "Its shutdown notice states a time, during which the passive gateway is holding. After that, ordinary "
    "[holding](#holding) applies.",
    (
        Column("that time", {"runs": (False,), "is over": (True,)}),
        Column("the address answers", YES_NO),
        Column("the cables between the two", {"have a carrier": (True,), "have none": (False,)}),
    ),
    decide_on_peer_restart,
    ("keeps holding", "**takes over**"),
)
