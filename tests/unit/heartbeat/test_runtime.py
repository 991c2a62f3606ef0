"""A session between the core and the kernel: what the kernel says, references, probes; without sockets."""

from __future__ import annotations

import struct
from dataclasses import replace
from ipaddress import ip_address, ip_interface
from types import SimpleNamespace
from typing import Any

import pytest

from flask_hsmx_cluster.decision import events
from flask_hsmx_cluster.decision.core import Core
from flask_hsmx_cluster.decision.model import Cause, CauseKind, Path, Phase, Plan, Role, Start, Timing
from flask_hsmx_cluster.heartbeat import announcements, transport
from flask_hsmx_cluster.heartbeat.announcements import Announcer, FrameBook, PortFrames
from flask_hsmx_cluster.heartbeat.datagram import Challenges, Codec, path_tag
from flask_hsmx_cluster.heartbeat.runtime import REFERENCE_FRESH_S, NodeRuntime, WatchedPort, udp_paths
from flask_hsmx_cluster.heartbeat.topology import UdpPlan
from flask_hsmx_cluster.heartbeat.transport import EthernetPath, UdpEnds
from flask_hsmx_cluster.heartbeat.worker_clients import DatabaseClient, ServicesClient
from flask_hsmx_cluster.linux.frame_builder import Frames
from flask_hsmx_cluster.linux.netlink import RTM_DELADDR, RTM_DELLINK, RTM_NEWADDR, RTM_NEWLINK
from flask_hsmx_cluster.linux.packet_socket import AddressClaim
from flask_hsmx_cluster.linux.ports import HeldAddress, Port
from flask_hsmx_cluster.settings.model import Advanced
from tests.unit.settings.test_rules import GOOD

MAC = b"\2\0\0\0\0\1"
PEER_MAC = b"\2\0\0\0\0\2"
NO_REFERENCE = Cause(CauseKind.NO_REFERENCE)


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr("flask_hsmx_cluster.heartbeat.runtime.boot_time_s", clock)
    monkeypatch.setattr(transport, "boot_time_s", clock)
    return clock


def core_at(now: float) -> Core:
    return Core(
        Plan(
            node="a" * 32,
            peer="b" * 32,
            peer_name="gw-b",
            paths=(Path("sync", "sync", "sync0", True),),
            ports=("lan0",),
            addresses=("10.0.0.100",),
            timing=Timing(),
            peer_macs=(PEER_MAC,),
        ),
        Start(hold_s=1.0),
        now,
    )


def runtime_of(core: Core, references: frozenset[str] = frozenset()) -> NodeRuntime:
    anything: Any = SimpleNamespace(
        send=lambda *frame: True,
        hold=lambda: None,
        renew=lambda: None,
        keys=frozenset(),
        refused={},
        release=lambda: None,
        record=lambda *words: None,
        do=lambda job: None,
        keep=lambda *words: None,
        reserved=0,
        addresses=[],
        encode=lambda *words: b"",
        remember=lambda term: None,
        forget=lambda: None,
        settings=SimpleNamespace(cluster_id="cluster"),
    )
    lan = WatchedPort("lan0", 2, MAC, anything, frozenset({"10.0.0.100"}))
    return NodeRuntime(
        membership=anything,
        core=core,
        codec=anything,
        requests=anything,
        writer=anything,
        term_memory=anything,
        lease=anything,
        udp={},
        ethernet={},
        watched={"lan0": lan},
        link_index={"lan0": 2},
        references=references,
        on_handover_ended=lambda result: None,
        database=DatabaseClient(None),
        services=ServicesClient(None, anything.record),
        announcer=Announcer(anything),
        hear_additions=lambda on: None,
    )


def frames(references: int = 0) -> dict[str, PortFrames]:
    return {"lan0": PortFrames([Frames((b"announcement",), b"probe")], [b"probe"], [b"reference"] * references)}


def tick(runtime: NodeRuntime, clock: Clock, seconds: int) -> None:
    for _ in range(seconds):
        clock.now += 1
        runtime.slow_tick(clock.now)


def test_changed_settings_do_not_make_an_answering_reference_ill_health(clock: Clock) -> None:
    """A session that is installed later than the core began has heard no reference yet: it asks first."""
    core = core_at(clock.now)
    clock.now += 100
    runtime = runtime_of(core, frozenset({"10.0.0.254"}))
    runtime.set_frames(frames(1))
    tick(runtime, clock, int(REFERENCE_FRESH_S) - 1)
    assert NO_REFERENCE not in core.health.causes
    tick(runtime, clock, 3)
    assert NO_REFERENCE in core.health.causes, "twelve seconds without an answer are"


def test_a_reference_that_was_taken_out_of_the_settings_is_missed_no_more(clock: Clock) -> None:
    core = core_at(clock.now)
    core.health.report(NO_REFERENCE, True, clock.now)
    runtime = runtime_of(core)
    runtime.set_frames(frames())
    tick(runtime, clock, 8)
    assert NO_REFERENCE not in core.health.causes


WAN = b"\2\0\0\0\0\3"
ROUTER = "203.0.113.254"


def test_a_reference_on_a_port_without_shared_addresses_is_asked_for_there(monkeypatch: pytest.MonkeyPatch) -> None:
    """The upstream router: towards it a gateway has its own address only, be it from DHCP."""
    built = Frames((), b"probe")
    monkeypatch.setattr(announcements, "build_frames", lambda requests: [built for _ in requests])
    settings = replace(GOOD, advanced=Advanced(references=(ip_address(ROUTER),)))
    membership: Any = SimpleNamespace(settings=settings)
    ports = {
        name: Port(name, 2, WAN.hex(":"), "ethernet", 1500, True, (HeldAddress(ip_interface(address), 3600),))
        for name, address in {"lan0": "10.0.0.1/24", "sync0": "10.9.0.1/24", "wan0": "203.0.113.1/24"}.items()
    }
    found = FrameBook().build(membership, ports)
    assert {name: len(one.references) for name, one in found.items()} == {"lan0": 0, "wan0": 1}
    assert not found["wan0"].addresses
    assert not found["wan0"].probes


def test_a_dead_upstream_router_is_ill_health(clock: Clock) -> None:
    core = core_at(clock.now)
    answers = [[AddressClaim(WAN, ROUTER)]]
    asked = []
    runtime = runtime_of(core, frozenset({ROUTER}))
    wire: Any = SimpleNamespace(
        receive=lambda: answers.pop() if answers else [], send=lambda frame: asked.append(frame) is None
    )
    runtime.asking = {"wan0": WatchedPort("wan0", 3, WAN, wire, frozenset())}
    runtime.set_frames({**frames(), "wan0": PortFrames(references=[b"who has it?"])})
    for _ in range(20):
        answers.append([AddressClaim(WAN, ROUTER)])
        tick(runtime, clock, 1)
    assert NO_REFERENCE not in core.health.causes
    assert len(asked) == 20
    tick(runtime, clock, int(REFERENCE_FRESH_S) + 1)
    assert NO_REFERENCE in core.health.causes


def test_a_gateway_without_an_address_beside_any_reference_is_in_ill_health(clock: Clock) -> None:
    core = core_at(clock.now)
    runtime = runtime_of(core, frozenset({ROUTER}))
    tick(runtime, clock, 20)
    assert NO_REFERENCE not in core.health.causes and not runtime.unasked, "the questions are not built yet"
    runtime.set_frames(frames())
    tick(runtime, clock, 1)
    assert NO_REFERENCE in core.health.causes
    assert runtime.unasked


def link(index: int, flags: int, family: int = 0) -> memoryview:
    return memoryview(struct.pack("=BxHiII", family, 1, index, flags, 0))


def test_a_port_that_leaves_a_bridge_has_not_lost_its_carrier(clock: Clock) -> None:
    core = core_at(clock.now)
    runtime = runtime_of(core)
    runtime.netlink([(RTM_NEWLINK, 1, link(2, 0x10001))])
    assert core.ports["lan0"].carrier
    runtime.netlink([(RTM_DELLINK, 2, link(2, 0x10001, family=7))])
    assert core.ports["lan0"].carrier
    assert not runtime.stale
    runtime.netlink([(RTM_DELLINK, 3, link(2, 0))])
    assert not core.ports["lan0"].carrier
    assert runtime.stale


def test_silence_is_no_proof_before_the_probes_are_built(clock: Clock) -> None:
    """The frames come a little after the session: until then nobody has been asked for the address."""
    core = core_at(clock.now)
    runtime = runtime_of(core)
    runtime.tell(events.Carrier("lan0", True))
    for _ in range(200):
        clock.now += 0.01
        runtime.tell(events.StrangerSeen("lan0", b"\2\0\0\0\0\7"))
        runtime.perform(core.wake(clock.now))
    assert core.role is Role.PASSIVE
    assert core.phase is Phase.WAITING
    runtime.set_frames(frames())
    for _ in range(100):
        clock.now += 0.01
        runtime.perform(core.wake(clock.now))
    assert core.role is Role.ACTIVE


class Wire:
    """A LAN with two agents of one identity: what one sends to the group, the other hears."""

    def __init__(self) -> None:
        self.sent: list[tuple[bytes, bytes | None]] = []

    def send_heartbeat(self, data: bytes, to: bytes | None) -> bool:
        self.sent.append((data, to))
        return True


def twin(clock: Clock, incarnation: int) -> tuple[NodeRuntime, Wire]:
    core = core_at(clock.now)
    runtime = runtime_of(core)
    wire = Wire()
    runtime.codec = Codec(
        b"c" * 8, b"\xaa" * 16, b"\xbb" * 16, {1: b"k" * 32}, 1, bytes([incarnation] * 8), Challenges()
    )
    path = EthernetPath("lan0 (Ethernet)", path_tag("ethernet"), "lan0")
    stand_in: Any = wire
    path.wire = stand_in
    path.peer_mac = PEER_MAC
    runtime.ethernet = {"lan0": path}
    return runtime, wire


def hear(runtime: NodeRuntime, wire: Wire) -> None:
    """Take everything that a wire has brought to the group; what goes to the peer's MAC does not get here."""
    path = runtime.ethernet["lan0"]
    for data, to in wire.sent:
        if to is None:
            runtime._message(path.name, path.tag, data)
    wire.sent.clear()


def test_two_agents_of_one_identity_find_each_other_although_they_talk_to_the_peer(clock: Clock) -> None:
    (one, from_one) = twin(clock, 1)
    (copy, from_copy) = twin(clock, 2)
    for _ in range(50):
        clock.now += 0.1
        for runtime, wire in ((one, from_copy), (copy, from_one)):
            runtime.perform(runtime.core.wake(clock.now))
            hear(runtime, wire)
    assert one.core.clone_near()
    assert copy.core.clone_near()
    assert one.core.role is Role.PASSIVE
    assert copy.core.role is Role.PASSIVE


def test_a_recording_is_answered_now_and_then_and_stops_no_failover(clock: Clock) -> None:
    runtime, wire = twin(clock, 1)
    earlier, recorded = twin(clock, 2)
    earlier.perform(earlier.core.wake(clock.now))
    data, _ = recorded.sent[0]
    wire.sent.clear()
    for _ in range(1000):
        clock.now += 0.001
        runtime._message("lan0 (Ethernet)", path_tag("ethernet"), data)
    assert 4 <= len(wire.sent) <= 6
    assert runtime.clone_at == clock.now
    assert not runtime.core.clone_near()


def seen(runtime: NodeRuntime, frame: AddressClaim) -> list[events.Event]:
    """Hand a session one frame, and return what the core is told of it."""
    told: list[events.Event] = []
    runtime.tell = told.append  # type: ignore[method-assign]
    runtime.watched["lan0"].wire = SimpleNamespace(receive=lambda: [frame])  # type: ignore[assignment]
    runtime.receive_frames(runtime.watched["lan0"])
    return told


def test_of_a_thousand_aliases_none_is_evidence_but_a_stranger_on_one_is_a_conflict(clock: Clock) -> None:
    runtime = runtime_of(core_at(clock.now))
    port = runtime.watched["lan0"]
    port.shared = frozenset({"10.0.0.100", "10.0.0.7"})
    assert seen(runtime, AddressClaim(PEER_MAC, "10.0.0.100")) == [events.AddressSeen("lan0", PEER_MAC, "10.0.0.100")]
    assert seen(runtime, AddressClaim(PEER_MAC, "10.0.0.7")) == []
    stranger = b"\2\0\0\0\0\x77"
    assert seen(runtime, AddressClaim(stranger, "10.0.0.7")) == [events.AddressSeen("lan0", stranger, "10.0.0.7")]


def address(kind: int, text: str, index: int = 2) -> tuple[int, int, memoryview]:
    packed = bytes(int(part) for part in text.split("."))
    body = struct.pack("=BBBBI", 2, 24, 0, 0, index) + struct.pack("=HH", 8, 2) + packed
    return (kind, 0, memoryview(body))


@pytest.mark.parametrize(("active", "wrong"), [(True, RTM_DELADDR), (True, RTM_NEWADDR), (False, RTM_NEWADDR)])
def test_however_many_addresses_change_the_kernel_is_looked_at_once(clock: Clock, active: bool, wrong: int) -> None:
    core = core_at(clock.now)
    if active:
        core.role = Role.ACTIVE
        core.renewed_at = clock.now
    runtime = runtime_of(core)
    runtime.reconciler.shared = frozenset(f"10.50.0.{at}" for at in range(200))
    looks: list[int] = []
    runtime.reconcile = lambda: looks.append(1)  # type: ignore[method-assign]
    malformed = (wrong, 0, memoryview(bytes(8)))
    runtime.netlink([address(wrong, "10.99.0.1"), malformed])
    assert looks == []
    runtime.netlink([address(wrong, f"10.50.0.{at}") for at in range(200)])
    assert looks == [1]


def test_a_path_whose_ends_change_goes_over_both_until_it_is_heard_over_the_new_ones(clock: Clock) -> None:
    before = UdpEnds("sync0", "10.9.0.1", "10.9.0.2", 5405)
    after = UdpEnds("sync0", "10.7.0.1", "10.7.0.2", 5405)
    runtime = runtime_of(core_at(clock.now))
    runtime.udp, runtime.former = udp_paths([UdpPlan("sync", 1, before)], None)
    assert runtime.former == {}
    runtime.udp, runtime.former = udp_paths([UdpPlan("sync", 1, after)], runtime)
    assert runtime.former["sync"].ends == before, "what the other gateway has may be a moment behind"
    heard: list[str] = []
    runtime._message = lambda name, tag, data: heard.append(name) is None  # type: ignore[method-assign]
    for path in (runtime.former["sync"], runtime.udp["sync"]):
        assert not runtime.former["sync"].quiet
        path.receive = lambda: [b"datagram"]  # type: ignore[method-assign]
        runtime.receive_udp(path)
    assert heard == ["sync", "sync"]
    assert runtime.former["sync"].quiet
    runtime.receive_udp(runtime.former["sync"])
    assert not runtime.former["sync"].quiet, "it went back: its disk was full"
    runtime.receive_udp(runtime.udp["sync"])
    back, former = udp_paths([UdpPlan("sync", 1, before)], runtime)
    assert (back["sync"].ends, former["sync"].ends) == (before, after), "the one over which it is heard"
    assert udp_paths([UdpPlan("sync", 1, after)], runtime)[1] == {}


def test_what_the_other_gateway_has_in_force_says_where_it_is(clock: Clock) -> None:
    here = UdpEnds("sync0", "10.7.0.1", "10.7.0.2", 5405)
    there = UdpEnds("sync0", "10.9.0.1", "10.9.0.2", 5405)
    _paths, former = udp_paths([UdpPlan("sync", 1, here, there)], None)
    assert former["sync"].ends == there
    assert former["sync"].name == "sync"
    assert former["sync"].tag == 1
