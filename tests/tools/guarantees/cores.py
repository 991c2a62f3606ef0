"""Decision cores in a known state, as inputs for the decision tables."""

from collections.abc import Iterable
from typing import Any

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import (
    Cause,
    CauseKind,
    Heartbeat,
    MessageType,
    Path,
    Phase,
    Plan,
    PortReport,
    Role,
    Start,
    Term,
    Timing,
)

NOW = 1000.0
A = "a" * 32
B = "b" * 32
MAC = b"\2\0\0\0\0\2"
STRANGE_MAC = b"\xee" * 6
ADDRESS = "10.0.0.100"
TIMING = Timing()
YES_NO = {"yes": (True,), "no": (False,)}
NO_CARRIER = Cause(CauseKind.NO_CARRIER)
CHECK = Cause(CauseKind.SERVICE)
DATABASE = Cause(CauseKind.DATABASE)


def make_plan(peer: bool = True, data: bool = False, ports: int = 1) -> Plan:
    return Plan(
        node=A,
        peer=B if peer else "",
        peer_name="the other one",
        paths=(Path("sync", "sync", "sync0"),),
        ports=tuple(f"lan{number}" for number in range(ports)),
        addresses=(ADDRESS,) * ports,
        timing=TIMING,
        peer_macs=(MAC,) * ports,
        data=data,
    )


def make_heartbeat(role: Role = Role.ACTIVE, kind: MessageType = MessageType.BEAT, **changes: Any) -> Heartbeat:
    return Heartbeat(
        kind=kind, role=role, term=Term(1, B), lease_left_ms=1900, ports=(PortReport(MAC, True),), **changes
    )


def create_passive_core(ports: int = 1, peer: bool = True, data: bool = False) -> Core:
    """Return a passive core after its start-up delay, with carriers on all ports."""
    core = Core(make_plan(peer, data, ports), Start(hold_s=0.0), NOW)
    for name in core.plan.ports:
        core.handle(events.Carrier(name, True), NOW)
    core.phase = Phase.FOLLOWING
    return core


def create_active_core(hears_passive: bool = True) -> Core:
    """Return an active gateway with its addresses, a second after its claim."""
    core = Core(make_plan(), Start(hold_s=0.0), NOW)
    core.handle(events.Carrier("lan0", True), NOW)
    core.health.causes.clear()
    core.claim("", ())
    core.handle(events.AddressLeaseRenewed(NOW + 1), NOW + 1)
    if hears_passive:
        core.handle(events.HeartbeatReceived("sync", make_heartbeat(Role.PASSIVE)), NOW + 1)
    core.wake(NOW + 1)
    return core


def list_effect_types(effects: Iterable[events.Effect]) -> set[type]:
    return {type(effect) for effect in effects}


def list_sent_messages(effects: Iterable[events.Effect]) -> set[MessageType]:
    return {effect.kind for effect in effects if isinstance(effect, events.Send)}
