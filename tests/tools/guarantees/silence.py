"""Decision tables for a gateway that starts, or whose peer is silent."""

import itertools
from dataclasses import replace

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.evidence import PortEvidence, Reading
from flask_hsmx_cluster.core.decision.model import (
    Cause,
    CauseKind,
    HandoverReason,
    MessageType,
    Path,
    Phase,
    Role,
    Start,
    Term,
    grace_s,
)
from flask_hsmx_cluster.core.decision.passive import HOLD_LOOKBACK_S, LeaseWait, ProbeRound
from flask_hsmx_cluster.status.guarantees import format_worst_case_duration

from .cores import (
    ADDRESS,
    MAC,
    NOW,
    TIMING,
    YES_NO,
    A,
    create_passive_core,
    list_effect_types,
    make_heartbeat,
    make_plan,
)
from .tables import Column, Table

# What silence on a port is worth -------------------------------------------------------------------------------


READINGS = {
    Reading.NO_CARRIER: "no carrier",
    Reading.ANSWERED: "**answered**",
    Reading.SILENT: "**silent**",
    Reading.BLIND: "**blind**",
}


def decide_port_reading(carrier: bool, answered: bool, asked: bool, proof: str, cold_start: bool, deaf: bool) -> str:
    port = PortEvidence("lan0", carrier=carrier, carrier_since=NOW)
    if proof != "none":
        setattr(port, f"{proof}_at", NOW + 1)
    if proof == "both_ways":
        port.peer_heard_at = NOW + 1
    if answered:
        port.answered_at = NOW + 5
    if not asked:
        port.probe_unsent_at = NOW + 5
    return READINGS[port.reading(NOW + 4, cold_start, NOW + (3.5 if deaf else 1))]


PORT = Table(
    "Reading an interface",
    "This applies to each interface with a virtual IP, after heartbeats have stopped and five probes were sent. "
    "*Silent* means that nobody has the address. *Blind* means that silence proves nothing. *Seen* means that an "
    "answer came, or Ethernet heartbeats passed both ways, since the carrier came up.",
    (
        Column("carrier", YES_NO),
        Column("the other gateway's MAC answered", YES_NO),
        Column("all probes could be sent", YES_NO),
        Column(
            "seen there since",
            {
                "the other gateway": ("answered", "both_ways"),
                "guests only": ("other_host",),
                "nobody": ("none",),
            },
        ),
        Column("its peer was ever heard as active", {"yes": (False,), "no": (True,)}),
        Column("nobody was heard there any more, while the other gateway still was on a cable", YES_NO),
    ),
    decide_port_reading,
    tuple(READINGS.values()),
    "the interface is",
)


# A passive gateway that hears nothing --------------------------------------------------------------------------


def decide_on_silence(
    readings: tuple[Reading, ...], clone: bool, gate: tuple[bool, bool], overdue: bool, peer: bool
) -> str:
    core = create_passive_core(ports=2, peer=peer)
    core.health.causes.clear()
    core.peer_was_active = peer
    core.peer_at = NOW
    after = NOW + (3 * TIMING.lease_s + 0.1 if overdue else 0.2)
    for port, reading in zip(core.ports.values(), readings, strict=True):
        port.carrier = reading is not Reading.NO_CARRIER
        port.answered_at = {Reading.ANSWERED: after - 0.01, Reading.SILENT: NOW}.get(reading)
    core.maintenance = gate[0]
    if gate[1]:
        core.health.causes.add(Cause(CauseKind.NO_REFERENCE))
    core._clone_at = after if clone else float("-inf")
    core.now = after
    core.passive._evaluate_probes(ProbeRound("", after - 0.05, sent=5))
    if core.role is Role.ACTIVE:
        return "**takes over** with what works" if "delay a takeover" in str(core._drain()) else "**takes over**"
    return {Phase.HOLDING: "**holding**", Phase.WAITING: "**waits**, and asks again"}[core.phase]


def group_port_readings() -> dict[str, list[tuple[Reading, ...]]]:
    """Group the possible readings of two ports by their effect on the decision."""
    groups: dict[str, list[tuple[Reading, ...]]] = {
        "answered on one by the other gateway's MAC": [],
        "silent on one, answered on none": [],
        "blind on one, the rest without a carrier": [],
        "no carrier on any": [],
    }
    answered, silent, blind, none = groups.values()
    for pair in itertools.product(Reading, repeat=2):
        kind = next(
            (
                kind
                for reading, kind in ((Reading.ANSWERED, answered), (Reading.SILENT, silent), (Reading.BLIND, blind))
                if reading in pair
            ),
            none,
        )
        kind.append(pair)
    return groups


SILENCE = Table(
    "Heartbeats stop",
    "No path has carried a heartbeat for 1.25 intervals, and probes on every path and interface brought none.",
    (
        Column("another gateway in the cluster", YES_NO),
        Column("the virtual IP on the interfaces", dict(group_port_readings())),
        Column("a [clone](../../../docs/reference/security.md#pairing-and-keys) is heard", YES_NO),
        Column(
            "maintenance here, or no reference address answers",
            {"yes": ((True, False), (False, True), (True, True)), "no": ((False, False),)},
        ),
        Column("nothing heard for three leases", YES_NO),
    ),
    lambda peer, readings, clone, gate, overdue: decide_on_silence(readings, clone, gate, overdue, peer),
    ("**takes over**", "**takes over** with what works", "**holding**", "**waits**, and asks again"),
)


def decide_in_hold(clone: bool, forgeable: tuple[bool, bool], address: str, since_lease_s: float) -> str:
    core = create_passive_core()
    now = NOW + 10
    long, ethernet = forgeable
    since = now - (2 * TIMING.lease_s + (0.1 if long else -0.1))
    port = core.ports["lan0"]
    port.both_ways_at = since if ethernet else None
    port.answered_at = {"answers": now, "silent": since + 0.1, "unseen": since - HOLD_LOOKBACK_S}.get(address)
    port.unanswered = 0 if address == "answers" else TIMING.round_probes
    if address == "no carrier":
        core.handle(events.Carrier("lan0", False), now)
    core._clone_at = now if clone else float("-inf")
    core.phase = Phase.HOLDING
    core.passive.hold = LeaseWait(since, now - since_lease_s, now, probed_at=now - 0.01)
    core.wake(now)
    if core.role is Role.PASSIVE:
        return "keeps holding"
    return "**takes over**, and yields to a late answer" if core.active.after_lease_wait else "**takes over**"


HOLD = Table(
    "Holding",
    "Heartbeats have stopped, but the other gateway's MAC answers for the virtual IP. Either its links are broken, or "
    "its agent is dead and its kernel will remove the address. *Silent* means that a full round of probes is "
    "unanswered, the last of them after the lease has ended. If Ethernet heartbeats had worked, an answer may be "
    "forged and counts for two leases. Any heartbeat ends holding.",
    (
        Column("a clone is heard", YES_NO),
        Column(
            "it has lasted for two leases, and Ethernet heartbeats had worked",
            {"yes": ((True, True),), "no": ((True, False), (False, True), (False, False))},
        ),
        Column(
            "the address",
            {
                "answers": ("answers",),
                "fell silent meanwhile": ("silent",),
                "was silent all the time": ("unseen",),
                "cannot be asked: no carrier": ("no carrier",),
            },
        ),
        Column(
            "the announced lease",
            {
                "runs": (-0.1,),
                "has just ended": (0.1,),
                f"ended {grace_s(TIMING.lease_s)} s ago": (grace_s(TIMING.lease_s) + 0.1,),
            },
        ),
    ),
    decide_in_hold,
    ("keeps holding", "**takes over**", "**takes over**, and yields to a late answer"),
)


# How long it must be silent ------------------------------------------------------------------------------------


def decide_dead_time(end: str, settings: str, stood_still_s: float) -> str:
    core = create_passive_core()
    core.replan(replace(core.plan, paths=(Path("sync", "sync", "sync0", direct=True),)), NOW)
    last = NOW + stood_still_s
    beat = make_heartbeat(revision=1 if settings == "differ" else 0)
    # The peer's last heartbeat before a stall, and its first one after it.
    core.handle(events.HeartbeatReceived("sync", beat), NOW)
    for _ in range(TIMING.round_probes):
        core.probe_addresses()
    core.handle(events.AddressSeen("lan0", MAC, ADDRESS), last)
    last += 0.01
    core.handle(events.HeartbeatReceived("sync", beat), last)
    if settings == "expected":
        core.handle(events.SettingsExpected(), last)
    if end == "goodbye":
        core.handle(
            events.HeartbeatReceived("sync", make_heartbeat(kind=MessageType.BYE, motive=HandoverReason.STOP)), last
        )
    elif end == "carrier":
        core.handle(events.Carrier("sync0", False), last)
    for ms in range(3000):
        core.wake(last + ms / 1000)
        if core.role is Role.ACTIVE:
            return f"**takes over** after {format_worst_case_duration(ms / 1000)}"
    return "waits"


PATIENCE = Table(
    "Required length of silence",
    "Nobody answers for the address, and the heartbeat is 100 ms. A machine that has stalled gets 25 % more than that "
    "stall, up to a lease. If the other gateway may have different addresses, silence proves nothing for a whole "
    "lease.",
    (
        Column(
            "the other gateway",
            {
                "sent a shutdown notice, or the carrier of a direct cable is gone": ("goodbye", "carrier"),
                "is silent": ("silence",),
            },
        ),
        Column(
            "its addresses",
            {
                "are those that are asked for": ("alike",),
                "are others, or may be: a change of settings began within 15 s": ("differ", "expected"),
            },
        ),
        Column(
            "its machine has stalled within the hour",
            {"no": (0.0,), "for 0.5 s": (0.5,), "for almost a lease": (TIMING.lease_s - 0.1,)},
        ),
    ),
    decide_dead_time,
    tuple(f"**takes over** after {time}" for time in ("0.03 s", "0.16 s", "0.63 s", "2.0 s")),
)


# Starting ------------------------------------------------------------------------------------------------------


def decide_at_startup(created: bool, listened: bool, heard: str) -> str:
    core = Core(make_plan(peer=not created, data=True), Start(3.0, claim=created), NOW)
    if core.role is Role.ACTIVE:
        return "**takes over**"
    core.handle(events.Carrier("lan0", True), NOW)
    now = NOW + 3.1 if listened else NOW + 1
    heartbeats = {
        "active": make_heartbeat(),
        "listens": make_heartbeat(Role.PASSIVE, listening=True),
        "listened": make_heartbeat(Role.PASSIVE),
    }
    if heard != "nobody":
        core.handle(events.HeartbeatReceived("sync", heartbeats[heard]), now)
    core.wake(now)
    if core.phase is Phase.LISTENING:
        return "keeps listening"
    if core.passive.probing is not None:
        return "probes, then as above"
    return (
        "follows"
        if heard == "active"
        else "waits for its peer's delay"
        if heard == "listens"
        else ("compares both gateways, see below")
    )


STARTING = Table(
    "A gateway starts",
    "It is passive, and listens during the start-up delay. Only its writes wait longer for newer data.",
    (
        Column("it has just created the cluster", YES_NO),
        Column("start-up delay", {"is over": (True,), "runs": (False,)}),
        Column(
            "heard",
            {
                "nobody": ("nobody",),
                "an active gateway": ("active",),
                "a starting gateway": ("listens",),
                "a passive gateway past its delay": ("listened",),
            },
        ),
    ),
    decide_at_startup,
    (
        "**takes over**",
        "keeps listening",
        "probes, then as above",
        "follows",
        "waits for its peer's delay",
        "compares both gateways, see below",
    ),
)


def decide_after_agent_restart(heard: str, valid: bool) -> str:
    start = Start(hold_s=1.0, adopt=Term(1, A), adopt_until=NOW + (2.0 if valid else 0.01))
    core = Core(make_plan(), start, NOW)
    core.handle(events.Carrier("lan0", True), NOW)
    effects: list[events.Effect] = []
    if heard != "nobody":
        effects += core.handle(
            events.HeartbeatReceived("sync", make_heartbeat(Role.ACTIVE if heard == "active" else Role.PASSIVE)), NOW
        )
    for step in range(1, 100):
        effects += core.wake(NOW + step * 0.001)
    return (
        "**goes on** in its term"
        if core.role is Role.ACTIVE
        else "releases, and listens"
        if (events.Release in list_effect_types(effects))
        else "listens"
    )


RESTARTED = Table(
    "An agent starts within its lease",
    "The machine hasn't rebooted. The agent probes first.",
    (
        Column(
            "heard during the probes",
            {"an active gateway": ("active",), "a passive gateway": ("passive",), "nobody": ("nobody",)},
        ),
        Column("its lease after the probes", {"runs": (True,), "is over": (False,)}),
    ),
    decide_after_agent_restart,
    ("**goes on** in its term", "releases, and listens"),
)
