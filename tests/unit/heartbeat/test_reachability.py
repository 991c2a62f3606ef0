"""What a gateway knows of its guests' ports in either role."""

from dataclasses import replace
from ipaddress import ip_interface

import pytest

from flask_hsmx_cluster.core.decision.model import NOT_FORWARDING, Cause, CauseKind, Heartbeat, MessageType, Role
from flask_hsmx_cluster.core.heartbeat.reachability import Reachability
from flask_hsmx_cluster.core.linux.address_lease import SharedAddress
from flask_hsmx_cluster.core.linux.netlink import KernelAddress
from tests.unit.heartbeat.runtimes import core_at, runtime_of

SHARED = SharedAddress(ip_interface("10.0.0.100/32"), "lan0", 2, network=ip_interface("10.0.0.100/24").network)


class Gateway:
    """A runtime with a fake kernel."""

    def __init__(self):
        self.runtime = runtime = runtime_of(core_at(0.0))
        self.core = core = runtime.core
        runtime.lease.addresses = runtime.lease.networks = [SHARED]
        runtime.reconciler.own = [KernelAddress(2, "10.0.0.1", 24, None)]
        runtime.dispatch = lambda report: core.health.report(report.cause, report.bad, core.now)
        self.forwards = True
        self.reachability = Reachability(lambda _port, _version: self.forwards)

    def set_role(self, role):
        self.core.role = role
        self.core.since = self.core.renewed_at = self.core.now

    def tick(self, seconds):
        for _ in range(seconds):
            self.core.now += 1
            self.reachability.tick(self.runtime)
        return " ".join(alarm.text for alarm in self.reachability.alarms)

    def has_fault(self, forwards, seconds):
        self.forwards = forwards
        shown = "does not forward" in self.tick(seconds)
        assert shown == (NOT_FORWARDING in self.core.health.causes)
        return shown


@pytest.fixture
def gateway():
    return Gateway()


@pytest.mark.parametrize("hooks", [False, True])
@pytest.mark.parametrize(("role", "key"), [(Role.ACTIVE, "unreachable_lan0"), (Role.PASSIVE, "routing_lan0")])
def test_forwarding_that_is_switched_off_is_a_fault_at_once_unless_it_was_never_on(gateway, role, key, hooks):
    gateway.runtime.services.firmware_follows = hooks
    gateway.set_role(role)
    assert not gateway.has_fault(False, 60)
    assert not gateway.has_fault(True, 1)
    assert gateway.has_fault(False, 1)
    assert [alarm.key for alarm in gateway.reachability.alarms] == [key]
    assert not gateway.has_fault(True, 10)


@pytest.mark.parametrize("hooks", [False, True])
def test_the_passive_gateway_must_forward_like_its_peer_unless_a_hook_may_switch_that_on(gateway, hooks):
    gateway.runtime.services.firmware_follows = hooks
    gateway.core.peer = Heartbeat(MessageType.BEAT, Role.ACTIVE, forwards=True)
    assert gateway.has_fault(False, 60) != hooks


def test_hooks_may_forward_only_in_the_active_role(gateway):
    gateway.runtime.services.firmware_follows = True
    for _ in range(2):
        gateway.set_role(Role.ACTIVE)
        assert not gateway.has_fault(False, 3)
        assert not gateway.has_fault(True, 60)
        gateway.set_role(Role.PASSIVE)
        assert not gateway.has_fault(True, 3)
        assert not gateway.has_fault(False, 60)


def test_a_hook_that_does_not_switch_forwarding_on_leaves_a_fault_that_outlasts_the_role(gateway):
    gateway.runtime.services.firmware_follows = True
    gateway.core.peer = Heartbeat(MessageType.BEAT, Role.ACTIVE, forwards=True)
    gateway.set_role(Role.ACTIVE)
    assert gateway.has_fault(False, 10)
    gateway.set_role(Role.PASSIVE)
    assert gateway.has_fault(False, 60)
    assert not gateway.has_fault(True, 10)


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
    assert not gateway.core.health.causes
