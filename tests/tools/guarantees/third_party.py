"""The decision table for a gateway that has an arbiter, and whose peer is silent."""

from dataclasses import replace

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import ArbiterReply, ArbiterUse, Role

from .cores import NOW, TIMING, YES_NO, create_active_core, create_passive_core, make_heartbeat
from .tables import Column, Table


def decide_with_arbiter(role: Role, word: ArbiterReply, required: bool) -> str:
    """Return what a gateway does within four leases, given the arbiter's reply."""
    core = create_active_core() if role is Role.ACTIVE else create_passive_core()
    use = ArbiterUse.REQUIRED if required else ArbiterUse.ASKED
    core.replan(replace(core.plan, arbiter=use), NOW + 1)
    other = Role.PASSIVE if role is Role.ACTIVE else Role.ACTIVE
    core.handle(events.AddressSeen("lan0", core.peer_mac("lan0"), core.plan.addresses[0]), NOW + 1)
    core.handle(events.HeartbeatReceived("sync", make_heartbeat(other), echo_at=NOW + 1), NOW + 1)
    steps = round(4 * TIMING.lease_s / 0.01)
    for step in range(1, steps):
        now = NOW + 1 + step * 0.01
        effects = core.wake(now)
        for effect in effects:
            if isinstance(effect, events.AskArbiter) and word is not ArbiterReply.SILENT:
                core.handle(events.ArbiterAnswered(effect.request_id, word, now), now)
            elif isinstance(effect, events.Renew):
                core.handle(events.AddressLeaseRenewed(now), now)
        if core.role is not role:
            return describe_outcome(core, now - NOW - 1)
    return "goes on" if role is Role.ACTIVE else "waits, and asks again"


def describe_outcome(core: Core, after_s: float) -> str:
    what = "**takes over**" if core.role is Role.ACTIVE else "**releases**"
    if after_s < TIMING.lease_s / 2:
        return what
    return f"{what} after {after_s:.1f} s"


ARBITER = Table(
    "With an arbiter",
    "A gateway asks the [arbiter](../../../docs/installation.md#an-arbiter) only if it can't hear the other gateway. A "
    "passive gateway asks only if the tables above let it take over. Times count from the last heartbeat.",
    (
        Column("role", {"active": (Role.ACTIVE,), "passive": (Role.PASSIVE,)}),
        Column(
            "the arbiter says",
            {"yes": (ArbiterReply.GRANTED,), "no": (ArbiterReply.DENIED,), "nothing": (ArbiterReply.SILENT,)},
        ),
        Column("it is required", YES_NO),
    ),
    decide_with_arbiter,
    (
        "goes on",
        "waits, and asks again",
        "**takes over**",
        "**takes over** after 1.2 s",
        "**takes over** after 4.3 s",
        "**releases**",
        "**releases** after 2.0 s",
    ),
)
