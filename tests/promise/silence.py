"""What a gateway does that hears nothing, or starts: asked of a real core."""

from __future__ import annotations

import itertools
from dataclasses import replace

from flask_hsmx_cluster.decision import events
from flask_hsmx_cluster.decision.core import Core
from flask_hsmx_cluster.decision.evidence import PortEvidence, Reading
from flask_hsmx_cluster.decision.model import (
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
from flask_hsmx_cluster.decision.passive import SEEN_BEFORE_S, LeaseWait, ProbeRound
from flask_hsmx_cluster.text.promise import at_most

from .cores import (
    ADDRESS,
    MAC,
    NOW,
    TIMING,
    YES_NO,
    A,
    beat,
    kinds,
    passive,
    plan,
)
from .tables import Column, Table

# What silence on a port is worth -------------------------------------------------------------------------------


READINGS = {
    Reading.NO_CARRIER: "no carrier",
    Reading.ANSWERED: "**answered**",
    Reading.SILENT: "**silent**",
    Reading.BLIND: "**blind**",
}


def one_port(carrier: bool, answered: bool, asked: bool, proof: str, cold: bool, deaf: bool) -> str:
    port = PortEvidence("lan0", carrier=carrier, carrier_since=NOW)
    if proof != "none":
        setattr(port, f"{proof}_at", NOW + 1)
    if proof == "both_ways":
        port.peer_heard_at = NOW + 1
    if answered:
        port.answered_at = NOW + 5
    if not asked:
        port.not_asked_at = NOW + 5
    return READINGS[port.reading(NOW + 4, cold, NOW + (3.5 if deaf else 1))]


PORT = Table(
    "What a port says",
    "Of each port with a virtual IP, when all heartbeats are gone and five questions were asked there. *Silent*: "
    "nobody has the address here. *Blind*: silence proves nothing here. *Since* means since the port's carrier came "
    "up; the other gateway was seen there if it has answered, or if Ethernet heartbeats went both ways.",
    (
        Column("carrier", YES_NO),
        Column("the other gateway's MAC answered", YES_NO),
        Column("all questions could be sent", YES_NO),
        Column(
            "seen there since",
            {
                "the other gateway": ("answered", "both_ways"),
                "guests only": ("stranger",),
                "nobody": ("none",),
            },
        ),
        Column("the other one was ever heard as active", {"yes": (False,), "no": (True,)}),
        Column("nobody was heard there any more, while the other gateway still was on a cable", YES_NO),
    ),
    one_port,
    tuple(READINGS.values()),
    "the port is",
)


# A passive gateway that hears nothing --------------------------------------------------------------------------


def silence(readings: tuple[Reading, ...], clone: bool, gate: tuple[bool, bool], no_sign: bool, peer: bool) -> str:
    core = passive(ports=2, peer=peer)
    core.health.causes.clear()
    core.peer_was_active, core.peer_at = peer, NOW
    after = NOW + (3 * TIMING.lease_s + 0.1 if no_sign else 0.2)
    for port, reading in zip(core.ports.values(), readings, strict=True):
        port.carrier = reading is not Reading.NO_CARRIER
        port.answered_at = {Reading.ANSWERED: after - 0.01, Reading.SILENT: NOW}.get(reading)
    core.maintenance = gate[0]
    if gate[1]:
        core.health.causes.add(Cause(CauseKind.NO_REFERENCE))
    core._clone_at = after if clone else float("-inf")
    core.now = after
    core.passive._judge(ProbeRound("", after - 0.05, sent=5))
    if core.role is Role.ACTIVE:
        return "**claims** with what works" if "gates postpone" in str(core._drain()) else "**claims**"
    return {Phase.HOLDING: "**holds**", Phase.WAITING: "**waits**, and asks again"}[core.phase]


def on_the_ports() -> dict[str, list[tuple[Reading, ...]]]:
    """Sort what two ports can say by what counts of it."""
    found: dict[str, list[tuple[Reading, ...]]] = {
        "answered on one by the other gateway's MAC": [],
        "silent on one, answered on none": [],
        "blind on one, the rest without a carrier": [],
        "no carrier on any": [],
    }
    answered, silent, blind, none = found.values()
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
    return found


SILENCE = Table(
    "The passive gateway hears nothing any more",
    "No path has brought a heartbeat for 1.25 intervals, and a burst of questions on every path and port was not "
    "answered by any heartbeat.",
    (
        Column("another gateway in the cluster", YES_NO),
        Column("the virtual IP on the ports", dict(on_the_ports())),
        Column("a [clone](deciding.md#clones) is heard", YES_NO),
        Column(
            "maintenance here, or no reference address answers",
            {"yes": ((True, False), (False, True), (True, True)), "no": ((False, False),)},
        ),
        Column("nothing heard for three leases", YES_NO),
    ),
    lambda peer, readings, clone, gate, no_sign: silence(readings, clone, gate, no_sign, peer),
    ("**claims**", "**claims** with what works", "**holds**", "**waits**, and asks again"),
)


def hold(clone: bool, forgeable: tuple[bool, bool], address: str, since_lease_s: float) -> str:
    core, now = passive(), NOW + 10
    long, ethernet = forgeable
    since = now - (2 * TIMING.lease_s + (0.1 if long else -0.1))
    port = core.ports["lan0"]
    port.both_ways_at = since if ethernet else None
    port.answered_at = {"answers": now, "silent": since + 0.1, "unseen": since - SEEN_BEFORE_S}.get(address)
    port.unanswered = 0 if address == "answers" else TIMING.burst_probes
    if address == "no carrier":
        core.handle(events.Carrier("lan0", False), now)
    core._clone_at = now if clone else float("-inf")
    core.phase, core.passive.hold = Phase.HOLDING, LeaseWait(since, now - since_lease_s, now)
    core.wake(now)
    if core.role is Role.PASSIVE:
        return "holds on"
    return "**claims**, and releases if the other one answers after all" if core.active.out_of_hold else "**claims**"


HOLD = Table(
    "It holds",
    "The heartbeats are gone, but the other gateway's MAC answers for the virtual IP. Its links may be broken. Or its "
    "agent is dead: then its kernel drops the address when the lease ends, up to 1.1 s late, and this gateway takes "
    "it. *Silent*: a full burst is unanswered. Where Ethernet heartbeats had worked an answer alone may be forged, "
    "and counts for two leases. Any heartbeat ends a hold at once.",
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
            "the lease that the other one told of",
            {
                "runs": (-0.1,),
                "has just ended": (0.1,),
                f"ended {grace_s(TIMING.lease_s)} s ago": (grace_s(TIMING.lease_s) + 0.1,),
            },
        ),
    ),
    hold,
    ("holds on", "**claims**", "**claims**, and releases if the other one answers after all"),
)


# How long it must be silent ------------------------------------------------------------------------------------


def patience(end: str, settings: str, stood_still_s: float) -> str:
    core = passive()
    core.replan(replace(core.plan, paths=(Path("sync", "sync", "sync0", direct=True),)), NOW)
    core.handle(events.AddressSeen("lan0", MAC, ADDRESS), NOW)
    last = NOW + 0.01
    core.ports["lan0"].unanswered = TIMING.burst_probes
    core.peer, core.peer_at = beat(revision=1 if settings == "differ" else 0), last - stood_still_s
    core.handle(events.Heard("sync", core.peer), last)  # its last heartbeat, and the first one after a standstill
    if settings == "expected":
        core.handle(events.SettingsExpected(), last)
    if end == "goodbye":
        core.handle(events.Heard("sync", beat(kind=MessageType.BYE, motive=HandoverReason.STOP)), last)
    elif end == "carrier":
        core.handle(events.Carrier("sync0", False), last)
    for ms in range(3000):
        core.wake(last + ms / 1000)
        if core.role is Role.ACTIVE:
            return f"**claims** after {at_most(ms / 1000)}"
    return "waits"


PATIENCE = Table(
    "How long the silence must last",
    "Where nobody answers for the address, with heartbeats of 100 ms. A machine that stood still once may do so "
    "again, and is given a quarter more than that time, a lease at most. Where the other gateway may have other "
    "addresses than those that are asked for, their silence proves nothing, and it is given a whole lease.",
    (
        Column(
            "the other gateway",
            {
                "has said goodbye, or the carrier of a direct cable is gone": ("goodbye", "carrier"),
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
            "its machine has stood still within the hour",
            {"no": (0.0,), "for 0.5 s": (0.5,), "for almost a lease": (TIMING.lease_s - 0.1,)},
        ),
    ),
    patience,
    tuple(f"**claims** after {time}" for time in ("0.03 s", "0.16 s", "0.63 s", "2.0 s")),
)


# Starting ------------------------------------------------------------------------------------------------------


def starting(created: bool, listened: bool, heard: str, older: str) -> str:
    stale = older != "no"
    core = Core(plan(peer=not created, data=True), Start(3.0, followed=stale, behind=stale, claim=created), NOW)
    if core.role is Role.ACTIVE:
        return "**claims**"
    core.handle(events.Carrier("lan0", True), NOW)
    now = NOW + {"no": 3.1, "waits": 3.1, "waited": 63.1}[older] if listened else NOW + 1
    told = {"active": beat(), "listens": beat(Role.PASSIVE, listening=True), "listened": beat(Role.PASSIVE)}
    if heard != "nobody":
        core.handle(events.Heard("sync", told[heard]), now)
    core.wake(now)
    if core.phase is Phase.LISTENING:
        return "listens on"
    if core.passive.burst is not None:
        return "asks by a burst; then as above"
    return "follows" if heard == "active" else "waits until the other one has listened" if heard == "listens" else (
        "compares itself with the other one, see below"
    )


STARTING = Table(
    "A gateway starts",
    "It is passive, and listens for as long as *boot hold* says.",
    (
        Column("it has just created the cluster", YES_NO),
        Column("boot hold", {"is over": (True,), "runs": (False,)}),
        Column(
            "heard",
            {
                "nobody": ("nobody",),
                "an active gateway": ("active",),
                "one that listens, too": ("listens",),
                "a passive one that has listened": ("listened",),
            },
        ),
        Column(
            "the other one wrote last, as far as this one knows",
            {"no": ("no",), "yes; *wait with older data* runs": ("waits",), "yes; it has waited": ("waited",)},
        ),
    ),
    starting,
    (
        "**claims**",
        "listens on",
        "asks by a burst; then as above",
        "follows",
        "waits until the other one has listened",
        "compares itself with the other one, see below",
    ),
)


def restarted(heard: str, valid: bool) -> str:
    start = Start(hold_s=1.0, adopt=Term(1, A), adopt_until=NOW + (2.0 if valid else 0.01))
    core = Core(plan(), start, NOW)
    core.handle(events.Carrier("lan0", True), NOW)
    effects: list[events.Effect] = []
    if heard != "nobody":
        effects += core.handle(events.Heard("sync", beat(Role.ACTIVE if heard == "active" else Role.PASSIVE)), NOW)
    for step in range(1, 100):
        effects += core.wake(NOW + step * 0.001)
    return "**goes on** in its term" if core.role is Role.ACTIVE else "releases, and listens" if (
        events.Release in kinds(effects)
    ) else "listens"


RESTARTED = Table(
    "An agent is restarted while its addresses are still leased",
    "On the same boot of its machine. It asks by a burst first.",
    (
        Column(
            "heard during the burst",
            {"an active gateway": ("active",), "a passive one": ("passive",), "nobody": ("nobody",)},
        ),
        Column("its lease after the burst", {"runs": (True,), "is over": (False,)}),
    ),
    restarted,
    ("**goes on** in its term", "releases, and listens"),
)
