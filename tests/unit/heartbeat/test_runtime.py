"""The runtime between the core and the kernel, without sockets: kernel events, references and probes."""

import struct
from dataclasses import replace
from ipaddress import ip_address, ip_interface
from types import SimpleNamespace
from typing import Any

import pytest
from pyroute2.netlink.rtnl import RTM_DELADDR, RTM_DELLINK, RTM_NEWADDR, RTM_NEWLINK

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, Phase, Role
from flask_hsmx_cluster.core.heartbeat import announcements, transport
from flask_hsmx_cluster.core.heartbeat.announcements import FrameCache, PortFrames
from flask_hsmx_cluster.core.heartbeat.datagram import ChallengeGenerator, Codec, path_identifier_byte
from flask_hsmx_cluster.core.heartbeat.runtime import REFERENCE_TIMEOUT_S, NodeRuntime, WatchedPort, create_udp_paths
from flask_hsmx_cluster.core.heartbeat.topology import UdpPlan
from flask_hsmx_cluster.core.heartbeat.transport import EthernetPath, UdpEndpoints
from flask_hsmx_cluster.core.linux.frames import Frames
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim
from flask_hsmx_cluster.core.linux.ports import Port, PortAddress
from flask_hsmx_cluster.core.settings.model import Advanced
from tests.unit.settings.examples import GOOD

from .runtimes import PEER_MAC, core_at, make_link_message, runtime_of

NO_REFERENCE = Cause(CauseKind.NO_REFERENCE)


class Clock:
    now = 1000.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr("flask_hsmx_cluster.core.heartbeat.runtime.boot_time_s", clock)
    monkeypatch.setattr(transport, "boot_time_s", clock)
    return clock


def make_frames(references: int = 0) -> dict[str, PortFrames]:
    return {"lan0": PortFrames([Frames((b"announcement",), b"probe")], [b"probe"], [b"reference"] * references)}


def tick(runtime: NodeRuntime, clock: Clock, seconds: int) -> None:
    for _ in range(seconds):
        clock.now += 1
        runtime.run_once_a_second_tasks(clock.now)


def test_settings_change_does_not_mark_an_answering_reference_as_failed(clock: Clock) -> None:
    """A new runtime has not heard any reference address yet, so it must probe before it reports a fault."""
    core = core_at(clock.now)
    clock.now += 100
    runtime = runtime_of(core, frozenset({"10.0.0.254"}))
    runtime.install_prebuilt_frames(make_frames(1))
    tick(runtime, clock, int(REFERENCE_TIMEOUT_S) - 1)
    assert NO_REFERENCE not in core.health.causes
    tick(runtime, clock, 3)
    assert NO_REFERENCE in core.health.causes, "twelve seconds without an answer are"


def test_reference_address_removed_from_the_settings_is_no_longer_a_fault(clock: Clock) -> None:
    core = core_at(clock.now)
    core.health.report(NO_REFERENCE, True, clock.now)
    runtime = runtime_of(core)
    runtime.install_prebuilt_frames(make_frames())
    tick(runtime, clock, 8)
    assert NO_REFERENCE not in core.health.causes


WAN = b"\2\0\0\0\0\3"
ROUTER = "203.0.113.254"


def test_reference_address_is_probed_on_a_port_without_shared_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    """The port to the upstream router has only the gateway's own address, possibly from DHCP."""
    built = Frames((), b"probe")
    monkeypatch.setattr(announcements, "build_frames", lambda requests: [built for _ in requests])
    settings = replace(GOOD, advanced=Advanced(references=(ip_address(ROUTER),)))
    membership: Any = SimpleNamespace(settings=settings, leased_port=None)
    ports = {
        name: Port(name, 2, WAN.hex(":"), "ethernet", 1500, True, (PortAddress(ip_interface(address), 3600),))
        for name, address in {"lan0": "10.0.0.1/24", "sync0": "10.9.0.1/24", "wan0": "203.0.113.1/24"}.items()
    }
    by_port = FrameCache().build(membership, ports)
    assert {name: len(port_frames.references) for name, port_frames in by_port.items()} == {"lan0": 0, "wan0": 1}
    assert not by_port["wan0"].addresses
    assert not by_port["wan0"].probes


def test_dead_upstream_router_is_a_health_fault(clock: Clock) -> None:
    core = core_at(clock.now)
    answers = [[AddressClaim(WAN, ROUTER)]]
    probes = []
    runtime = runtime_of(core, frozenset({ROUTER}))
    wire: Any = SimpleNamespace(
        receive=lambda: answers.pop() if answers else [], send=lambda frame: probes.append(frame) is None
    )
    runtime.reference_ports = {"wan0": WatchedPort("wan0", WAN, wire, frozenset())}
    runtime.install_prebuilt_frames({**make_frames(), "wan0": PortFrames(references=[b"who has it?"])})
    for _ in range(20):
        answers.append([AddressClaim(WAN, ROUTER)])
        tick(runtime, clock, 1)
    assert NO_REFERENCE not in core.health.causes
    assert len(probes) == 20
    tick(runtime, clock, int(REFERENCE_TIMEOUT_S) + 1)
    assert NO_REFERENCE in core.health.causes


def test_reference_address_outside_all_own_networks_is_a_health_fault(clock: Clock) -> None:
    core = core_at(clock.now)
    runtime = runtime_of(core, frozenset({ROUTER}))
    tick(runtime, clock, 20)
    assert NO_REFERENCE not in core.health.causes, "the questions are not built yet"
    assert not runtime.references_unprobed, "the questions are not built yet"
    runtime.install_prebuilt_frames(make_frames())
    tick(runtime, clock, 1)
    assert NO_REFERENCE in core.health.causes
    assert runtime.references_unprobed


def test_a_port_that_leaves_a_bridge_has_not_lost_its_carrier(clock: Clock) -> None:
    core = core_at(clock.now)
    runtime = runtime_of(core)
    runtime.handle_netlink([(RTM_NEWLINK, 1, make_link_message(2, 0x10001))])
    assert core.ports["lan0"].carrier
    runtime.handle_netlink([(RTM_DELLINK, 2, make_link_message(2, 0x10001, family=7))])
    assert core.ports["lan0"].carrier
    assert not runtime.stale
    runtime.handle_netlink([(RTM_DELLINK, 3, make_link_message(2, 0))])
    assert not core.ports["lan0"].carrier
    assert runtime.stale


def test_peer_silence_causes_no_takeover_before_the_probe_frames_are_built(clock: Clock) -> None:
    """The probe frames are built after the runtime starts. Until then no probe was sent."""
    core = core_at(clock.now)
    runtime = runtime_of(core)
    runtime.dispatch(events.Carrier("lan0", True))
    for _ in range(200):
        clock.now += 0.01
        runtime.dispatch(events.OtherHostSeen("lan0", b"\2\0\0\0\0\7"))
        runtime.perform(core.wake(clock.now))
    assert core.role is Role.PASSIVE
    assert core.phase is Phase.WAITING
    runtime.install_prebuilt_frames(make_frames())
    for _ in range(100):
        clock.now += 0.01
        runtime.perform(core.wake(clock.now))
    assert core.role is Role.ACTIVE


class Wire:
    """A LAN with two cloned agents, each of which receives the other's multicast frames."""

    def __init__(self) -> None:
        self.sent: list[tuple[bytes, bytes | None]] = []

    def send_heartbeat(self, data: bytes, to: bytes | None) -> bool:
        self.sent.append((data, to))
        return True


def create_clone(clock: Clock, incarnation: int) -> tuple[NodeRuntime, Wire]:
    core = core_at(clock.now)
    runtime = runtime_of(core)
    wire = Wire()
    runtime.codec = Codec(
        b"c" * 8, b"\xaa" * 16, b"\xbb" * 16, {1: b"k" * 32}, 1, bytes([incarnation] * 8), ChallengeGenerator()
    )
    stand_in: Any = wire
    path = EthernetPath("lan0 (Ethernet)", path_identifier_byte("ethernet"), stand_in)
    path.peer_mac = PEER_MAC
    runtime.ethernet = {"lan0": path}
    return runtime, wire


def deliver_multicast_frames(runtime: NodeRuntime, wire: Wire) -> None:
    """Deliver a wire's multicast frames to a runtime. Unicast frames to the peer are not delivered."""
    path = runtime.ethernet["lan0"]
    for data, to in wire.sent:
        if to is None:
            runtime._accept_datagram(path.name, path.tag, data)
    wire.sent.clear()


def test_clones_detect_each_other_while_they_unicast_to_the_peer(clock: Clock) -> None:
    (first, from_one) = create_clone(clock, 1)
    (copy, from_copy) = create_clone(clock, 2)
    for _ in range(50):
        clock.now += 0.1
        for runtime, wire in ((first, from_copy), (copy, from_one)):
            runtime.perform(runtime.core.wake(clock.now))
            deliver_multicast_frames(runtime, wire)
    assert first.core.is_clone_alive()
    assert copy.core.is_clone_alive()
    assert first.core.role is Role.PASSIVE
    assert copy.core.role is Role.PASSIVE


def test_replayed_heartbeat_gets_rate_limited_answers_and_blocks_no_failover(clock: Clock) -> None:
    runtime, wire = create_clone(clock, 1)
    earlier, recorded = create_clone(clock, 2)
    earlier.perform(earlier.core.wake(clock.now))
    data, _ = recorded.sent[0]
    wire.sent.clear()
    for _ in range(1000):
        clock.now += 0.001
        runtime._accept_datagram("lan0 (Ethernet)", path_identifier_byte("ethernet"), data)
    assert 4 <= len(wire.sent) <= 6
    assert runtime.clone_at == clock.now
    assert not runtime.core.is_clone_alive()


def events_for_frame(runtime: NodeRuntime, frame: AddressClaim) -> list[events.Event]:
    """Pass one frame to a runtime, and return the events that the core receives."""
    handled: list[events.Event] = []
    runtime.dispatch = handled.append  # type: ignore[method-assign]
    runtime.watched["lan0"].wire = SimpleNamespace(receive=lambda: [frame])  # type: ignore[assignment]
    runtime.receive_frames(runtime.watched["lan0"])
    return handled


def test_aliases_do_not_prove_peer_liveness_but_their_conflicts_are_detected(clock: Clock) -> None:
    runtime = runtime_of(core_at(clock.now))
    port = runtime.watched["lan0"]
    port.shared = frozenset({"10.0.0.100", "10.0.0.7"})
    assert events_for_frame(runtime, AddressClaim(PEER_MAC, "10.0.0.100")) == [
        events.AddressSeen("lan0", PEER_MAC, "10.0.0.100")
    ]
    assert events_for_frame(runtime, AddressClaim(PEER_MAC, "10.0.0.7")) == []
    stranger = b"\2\0\0\0\0\x77"
    assert events_for_frame(runtime, AddressClaim(stranger, "10.0.0.7")) == [
        events.AddressSeen("lan0", stranger, "10.0.0.7")
    ]


def make_address_message(kind: int, text: str, index: int = 2) -> tuple[int, int, memoryview]:
    packed = bytes(int(part) for part in text.split("."))
    body = struct.pack("=BBBBI", 2, 24, 0, 0, index) + struct.pack("=HH", 8, 2) + packed
    return (kind, 0, memoryview(body))


@pytest.mark.parametrize(("active", "wrong"), [(True, RTM_DELADDR), (True, RTM_NEWADDR), (False, RTM_NEWADDR)])
def test_many_address_events_cause_one_reconciliation(clock: Clock, active: bool, wrong: int) -> None:
    core = core_at(clock.now)
    if active:
        core.role = Role.ACTIVE
        core.renewed_at = clock.now
    runtime = runtime_of(core)
    runtime.reconciler.shared = frozenset(f"10.50.0.{at}" for at in range(200))
    looks: list[int] = []
    runtime.reconcile = lambda: looks.append(1)  # type: ignore[method-assign]
    malformed = (wrong, 0, memoryview(bytes(8)))
    runtime.handle_netlink([make_address_message(wrong, "10.99.0.1"), malformed])
    assert looks == []
    runtime.handle_netlink([make_address_message(wrong, f"10.50.0.{at}") for at in range(200)])
    assert looks == [1]


def test_readdressed_heartbeat_link_uses_old_and_new_addresses_until_the_peer_switches(clock: Clock) -> None:
    before = UdpEndpoints("sync0", "10.9.0.1", "10.9.0.2", 5405)
    after = UdpEndpoints("sync0", "10.7.0.1", "10.7.0.2", 5405)
    runtime = runtime_of(core_at(clock.now))
    runtime.udp, runtime.former = create_udp_paths([UdpPlan("sync", 1, before)], None)
    assert runtime.former == {}
    runtime.udp, runtime.former = create_udp_paths([UdpPlan("sync", 1, after)], runtime)
    assert runtime.former["sync"].ends == before, "what the other gateway has may be a moment behind"
    heard: list[str] = []
    runtime._accept_datagram = lambda name, tag, data: heard.append(name) is None  # type: ignore[method-assign]
    for path in (runtime.former["sync"], runtime.udp["sync"]):
        assert not runtime.former["sync"].quiet
        path.receive = lambda: [b"datagram"]  # type: ignore[method-assign]
        runtime.receive_udp(path)
    assert heard == ["sync", "sync"]
    assert runtime.former["sync"].quiet
    runtime.receive_udp(runtime.former["sync"])
    assert not runtime.former["sync"].quiet, "it went back: its disk was full"
    runtime.receive_udp(runtime.udp["sync"])
    back, former = create_udp_paths([UdpPlan("sync", 1, before)], runtime)
    assert (back["sync"].ends, former["sync"].ends) == (before, after), "the one over which it is heard"
    assert create_udp_paths([UdpPlan("sync", 1, after)], runtime)[1] == {}


def test_former_link_addresses_come_from_the_peers_applied_settings(clock: Clock) -> None:
    here = UdpEndpoints("sync0", "10.7.0.1", "10.7.0.2", 5405)
    peer_ends = UdpEndpoints("sync0", "10.9.0.1", "10.9.0.2", 5405)
    _paths, former = create_udp_paths([UdpPlan("sync", 1, here, peer_ends)], None)
    assert former["sync"].ends == peer_ends
    assert former["sync"].name == "sync"
    assert former["sync"].tag == 1
