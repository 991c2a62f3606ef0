"""Which ping and routing results count as a reachability fault."""

from __future__ import annotations

from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.decision.model import Cause, CauseKind, Heartbeat, MessageType, PortReport, Role, Term
from flask_hsmx_cluster.core.heartbeat import reachability
from flask_hsmx_cluster.core.heartbeat.reachability import Pinger, Reachability
from flask_hsmx_cluster.core.linux.address_lease import SharedAddress, SharedRoute
from flask_hsmx_cluster.core.linux.netlink import KernelAddress, KernelRoute
from tests.unit.heartbeat.test_runtime import PEER_MAC, core_at, runtime_of

SHARED = SharedAddress(ip_interface("10.0.0.100/32"), "lan0", 2, network=ip_interface("10.0.0.100/24").network)


class Gateway:
    """A runtime with a fake network and a fake kernel."""

    def __init__(self):
        self.runtime = runtime = runtime_of(core_at(0.0))
        self.core = runtime.core
        self.port = runtime.watched["lan0"]
        self.core.ports["lan0"].carrier = True
        runtime.lease.addresses = runtime.lease.networks = [SHARED]
        runtime.lease.routes = []
        runtime.reconciler.own = [KernelAddress(2, "10.0.0.1", 24, None)]
        runtime.requests.look_up_route = lambda to, source=b"": self.route(to) if to[0] == 10 else self.default
        self.default = KernelRoute(9)
        self.diverted = False
        runtime.dispatch = lambda report: self.core.health.report(report.cause, report.bad, 0.0)
        self.route = lambda guest: KernelRoute(2)
        self.answering = True
        self.forwards = True
        self.asked = []
        wire = SimpleNamespace(
            ask=lambda question, insist: not self.asked.append(question),
            answers=lambda: {SHARED.interface.ip.packed} if self.answering else set(),
        )
        self.reachability = Reachability(Pinger(lambda: wire))
        self.set_role(Role.PASSIVE, holds=True)

    def set_role(self, role, **fields):
        core = self.core
        core.role = role
        core.renewed_at = 0.0
        core.peer_at = 0.0
        ports = (PortReport(PEER_MAC, **fields),)
        core.peer = Heartbeat(MessageType.BEAT, Role.PASSIVE, Term(1, "b"), revision=core.plan.revision, ports=ports)

    def tick(self, seconds):
        for _ in range(seconds):
            self.reachability.tick(self.runtime)
        return " ".join(alarm.text for alarm in self.reachability.alarms)


@pytest.fixture
def gateway(monkeypatch):
    gateway = Gateway()
    monkeypatch.setattr(reachability, "forwards", lambda port, version: gateway.forwards)
    monkeypatch.setattr(reachability, "may_divert", lambda *question: gateway.diverted)
    return gateway


def test_address_is_unreachable_after_five_lost_pings_until_it_answers(gateway):
    history = []
    for gateway.answering, seconds in ((True, 2), (False, 4), (False, 1), (True, 1)):
        gateway.tick(seconds)
        history.append((gateway.port.replies, gateway.port.mute))
    assert history == [(True, False), (False, False), (False, True), (True, False)]


@pytest.mark.parametrize(("calm_s", "misses"), [(1, 10), (reachability.LOSSY_TICKS, 5)])
def test_single_lost_ping_temporarily_doubles_the_lost_pings_needed_for_a_fault(gateway, calm_s, misses):
    """With 20 % loss, five pings in a row are lost every few hours."""
    for gateway.answering, seconds in ((True, 2), (False, 1), (True, calm_s), (False, misses - 1)):
        gateway.tick(seconds)
    assert not gateway.port.mute
    gateway.tick(1)
    assert gateway.port.mute


def test_address_that_never_answered_is_no_fault_and_is_pinged_rarely(gateway):
    gateway.answering = False
    gateway.tick(60)
    assert not gateway.port.mute
    assert len(gateway.asked) == 4


def test_address_that_answered_pings_before_a_failover_is_a_fault_if_silent_after_it(gateway):
    gateway.answering = False
    gateway.set_role(Role.ACTIVE, replies=True)
    gateway.tick(1)
    gateway.set_role(Role.PASSIVE, holds=True)
    gateway.tick(6)
    assert gateway.port.mute


@pytest.mark.parametrize("lacks", ["own address", "ARP", "carrier"])
def test_unsent_pings_report_no_fault(gateway, lacks):
    gateway.tick(2)
    gateway.answering = False
    evidence = gateway.core.ports["lan0"]
    evidence.carrier = lacks != "carrier"
    evidence.unanswered = 3 * (lacks == "ARP")
    if lacks == "own address":
        gateway.runtime.reconciler.own = []
    gateway.tick(20)
    assert not gateway.port.mute


@pytest.mark.parametrize(
    ("route", "said"),
    [
        (lambda guest: KernelRoute(0), "discards them"),
        (lambda guest: KernelRoute(7), "sends them to another interface"),
        # A part of the network is routed over another port.
        (lambda guest: KernelRoute(7 if guest[-1] < 128 else 2), ""),
    ],
)
def test_wrong_route_counts_as_a_fault_only_after_two_checks_found_it(gateway, route, said):
    gateway.set_role(Role.ACTIVE)
    gateway.route = route
    assert not gateway.tick(1)
    assert said in gateway.tick(1)
    assert gateway.core.health.causes == ({Cause(CauseKind.UNREACHABLE)} if said else set())


@pytest.mark.parametrize("cause_was_seen", [True, False])
def test_a_passive_gateway_forgets_a_wrong_route_once_its_cause_is_gone(gateway, cause_was_seen):
    gateway.set_role(Role.ACTIVE)
    gateway.route = lambda guest: KernelRoute(7)
    gateway.diverted = cause_was_seen
    gateway.tick(2)
    gateway.set_role(Role.PASSIVE, holds=True)
    assert "Found while this gateway was active" in gateway.tick(2)
    assert ("routing_lan0" in [alarm.key for alarm in gateway.reachability.alarms]) == cause_was_seen
    gateway.diverted = False
    assert bool(gateway.tick(2)) != cause_was_seen


def test_second_port_in_the_same_network_causes_no_failover(gateway):
    gateway.set_role(Role.ACTIVE)
    gateway.runtime.reconciler.own.append(KernelAddress(3, "10.0.0.9", 24, None))
    gateway.route = lambda guest: KernelRoute(3)
    assert "another interface" in gateway.tick(2)
    assert not gateway.core.health.causes


def test_routing_fault_is_shown_until_the_gateway_serves_again(gateway):
    gateway.set_role(Role.ACTIVE, mute=True)
    assert gateway.tick(1).startswith("A shared address on lan0 answers ARP, but")
    gateway.set_role(Role.PASSIVE, holds=True)
    assert gateway.tick(60).startswith("Found while this gateway was active: A shared")
    assert gateway.core.health.is_recovering(Cause(CauseKind.UNREACHABLE)), "or it could never be tried"
    gateway.set_role(Role.ACTIVE)
    assert not gateway.tick(1)


def test_disabled_forwarding_is_a_fault_only_if_forwarding_was_enabled_earlier(gateway):
    gateway.set_role(Role.ACTIVE)
    history = []
    for gateway.forwards in (False, True, False, True):
        history.append("does not forward" in gateway.tick(2))
    assert history == [False, False, True, False]


def test_passive_gateway_warns_if_only_the_peer_forwards(gateway):
    gateway.forwards = False
    gateway.core.peer = replace(gateway.core.peer, forwards=True)
    assert "does not forward" in gateway.tick(2)
    assert not gateway.core.health.causes


@pytest.mark.parametrize(("device", "counts"), [(2, True), (9, False), (0, False)], ids=["shared", "PPPoE", "none"])
def test_lost_default_route_is_a_fault_on_a_port_with_shared_addresses(gateway, device, counts):
    gateway.default = KernelRoute(device)
    gateway.tick(1)
    gateway.set_role(Role.ACTIVE)
    gateway.default = KernelRoute(0)
    assert ("default route over lan0 is missing" in gateway.tick(2)) == bool(gateway.core.health.causes) == counts


@pytest.mark.parametrize(
    ("found", "severities"),
    [(KernelRoute(2, via=bytes([10, 0, 0, 9])), []), (KernelRoute(9), ["warning"]), (KernelRoute(0), ["critical"])],
)
def test_shared_route_is_checked_against_the_kernels_route_lookup(gateway, found, severities):
    route = SharedRoute(ip_network("192.0.2.1/32"), ip_address("10.0.0.9"), SHARED.interface.ip, 2)
    gateway.runtime.lease.routes = [route]
    gateway.default = found
    gateway.set_role(Role.ACTIVE)
    gateway.tick(4)
    assert [alarm.severity for alarm in gateway.reachability.alarms] == severities


def test_unanswered_pings_on_an_uplink_port_are_not_a_fault(gateway):
    gateway.default = KernelRoute(2)
    gateway.set_role(Role.ACTIVE)
    gateway.tick(1)
    gateway.set_role(Role.ACTIVE, mute=True)
    assert not gateway.tick(5)


def test_lost_own_address_is_reported_until_it_is_restored(gateway):
    own = gateway.runtime.reconciler.own
    history = []
    for gateway.runtime.reconciler.own in (own, [], own):
        history.append("lost its own address in 10.0.0.0/24" in gateway.tick(3))
    assert history == [False, True, False]


def test_bridged_port_with_shared_addresses_is_a_fault_in_both_roles(gateway):
    gateway.runtime.enslaved = {"lan0": "bridge", "sync0": "bond"}
    assert gateway.tick(1) == "Interface lan0 is part of a bridge, so guests cannot reach its addresses."
    assert gateway.core.health.causes == {Cause(CauseKind.ENSLAVED)}


def test_unwatched_port_without_carrier_is_a_fault(gateway):
    gateway.core.plan = replace(gateway.core.plan, further_ports=("lan8", "lan9"))
    gateway.runtime.with_carrier = {"lan8"}
    assert gateway.tick(1) == "Interface lan9 has no carrier."
    assert gateway.core.health.causes == {Cause(CauseKind.NO_CARRIER, 2)}
    gateway.runtime.with_carrier.add("lan9")
    assert not gateway.tick(1)
    assert gateway.core.health.is_recovering(Cause(CauseKind.NO_CARRIER, 2))


def test_a_passive_gateway_sees_that_forwarding_is_on_again(gateway):
    gateway.set_role(Role.ACTIVE)
    gateway.tick(2)
    gateway.forwards = False
    gateway.tick(2)
    gateway.set_role(Role.PASSIVE, holds=True)
    assert "Found while this gateway was active" in gateway.tick(2)
    gateway.forwards = True
    assert not gateway.tick(2)


@pytest.mark.parametrize(("guest", "moves"), [("10.0.0.200", True), ("10.0.0.7", False)])
def test_overlapping_network_causes_a_failover_if_it_makes_guests_unreachable(gateway, guest, moves):
    gateway.set_role(Role.ACTIVE)
    gateway.tick(1)
    reconciler = gateway.runtime.reconciler
    before = gateway.runtime.reconciler.own
    gateway.runtime.requests.neighbours = lambda device, family: [ip_address(guest).packed]
    reconciler.own = [*before, KernelAddress(7, "10.0.0.193", 26, None)]
    assert "10.0.0.193/26" in gateway.tick(1)
    assert bool(gateway.core.health.causes) == moves
    reconciler.own = before
    assert not gateway.tick(1)
