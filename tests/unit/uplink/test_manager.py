"""Two managers with scripted traces: which results raise an alarm, move the role, or fail a proof."""

from __future__ import annotations

import json
from dataclasses import replace
from ipaddress import ip_interface
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.heartbeat.topology import LeasedPort
from flask_hsmx_cluster.core.linux.injection import CannotInject
from flask_hsmx_cluster.core.node.peer import NOT_UNDERSTOOD
from flask_hsmx_cluster.core.rpc.dispatch import UnknownRequest
from flask_hsmx_cluster.core.settings.networks import Network
from flask_hsmx_cluster.core.values import write
from flask_hsmx_cluster.errors import RequestRefused
from flask_hsmx_cluster.uplink import manager
from flask_hsmx_cluster.uplink.manager import UplinkManager
from flask_hsmx_cluster.uplink.model import Step, UplinkTestResult
from flask_hsmx_cluster.uplink.peer_api import ExchangeUplinkReports
from tests.unit.settings.test_rules import GOOD

SETTINGS = replace(GOOD, virtual_ips=GOOD.virtual_ips[:1])
WORKING = (Step.CARRIER, Step.ROUTER, Step.ROUTE, Step.FORWARD, Step.NAT, Step.REPLY, Step.TCP)
NO_UPLINK = UplinkTestResult({Step.ROUTE: False})
PORTAL = UplinkTestResult({Step.CARRIER: True, Step.ROUTER: True, Step.ROUTE: True}, "wan0", portal=True)


def build_failing_trace(*steps: Step) -> UplinkTestResult:
    return UplinkTestResult({step: step not in steps for step in WORKING}, "wan0")


class Gateway:
    """An uplink manager with a fake cluster, kernel and peer."""

    def __init__(self, role, settings=SETTINGS):
        self.role = role
        self.settings = settings
        self.result = build_failing_trace()
        self.dead_ports = set()
        self.is_ill = False
        self.peer = None
        self.has_services = False
        self.leased_port = None
        self.restart()

    def restart(self):
        heartbeat = SimpleNamespace(
            report_health=lambda _cause, bad: setattr(self, "is_ill", bad),
            peer_revision=lambda: 1,
        )
        cluster = SimpleNamespace(
            role=lambda: self.role,
            revision_state=lambda: SimpleNamespace(applied=SimpleNamespace(settings=self.settings, number=1)),
            node_id="",
            leased_port=self.leased_port,
        )
        store = SimpleNamespace(record=lambda *event: None)
        self.manager = UplinkManager(
            cluster, store, heartbeat, self, self, lambda: self.has_services, lambda _job: None
        )

    def send(self, request):
        received = type(request).from_json(json.loads(json.dumps(request.to_json())))
        reply = self.peer.manager.exchange_uplink_reports(received)
        return request.read_reply(json.loads(json.dumps(write(reply))))

    def trace(self, _path, _active, known_portal):
        if isinstance(self.result, Exception):
            raise self.result
        return self.result

    def has_carrier(self, port):
        return port not in self.dead_ports

    def alarms(self):
        return " ".join(alarm.text for alarm in self.manager.alarms())

    def proof(self, key="uplink"):
        return next(proof for proof in self.manager.proofs() if proof.key == key)


class Pair:
    def __init__(self):
        self.a = Gateway("active")
        self.b = Gateway("passive")
        self.a.peer = self.b
        self.b.peer = self.a
        self.now = 1000.0
        self.was_ill = False

    def run(self, rounds=8):
        for _ in range(rounds):
            self.now += 2
            for gateway in (self.a, self.b):
                gateway.manager.check()
                self.was_ill |= gateway.is_ill

    def declare_services(self, declared=True):
        self.a.has_services = self.b.has_services = declared

    def fail_over(self):
        self.a.role, self.b.role = self.b.role, self.a.role


@pytest.fixture
def pair(monkeypatch):
    pair = Pair()
    monkeypatch.setattr(manager, "boot_time_s", lambda: pair.now)
    return pair


@pytest.mark.parametrize("step", WORKING)
def test_fault_only_on_the_active_gateway_is_reported_as_unhealthy(pair, step):
    pair.run(1)
    pair.a.result = build_failing_trace(step)
    pair.run()
    assert pair.a.is_ill
    assert pair.a.alarms().startswith("Guests on lan0 are not served")
    assert not pair.b.alarms()


def test_three_failed_uplink_tests_in_a_row_are_below_the_fault_threshold(pair):
    for pair.a.result in (build_failing_trace(), build_failing_trace(Step.REPLY)) * 3:
        pair.run(3)
        assert not pair.a.alarms()
    assert not pair.was_ill


def test_fault_on_both_gateways_raises_an_alarm_but_causes_no_failover(pair):
    pair.run(1)
    pair.a.result = pair.b.result = build_failing_trace(Step.ROUTER)
    pair.run()
    assert "does not answer" in pair.a.alarms()
    pair.b.result = build_failing_trace()
    pair.run(1)
    pair.a.result = build_failing_trace()
    pair.run()
    assert not pair.was_ill
    assert not pair.a.alarms()


def test_fault_on_the_passive_gateway_fails_readiness_until_it_is_repaired(pair):
    pair.run(1)
    pair.b.result = build_failing_trace(Step.NAT)
    pair.run()
    assert not pair.b.proof().holds
    assert "without NAT" in pair.b.alarms()
    pair.b.result = build_failing_trace()
    pair.run(1)
    assert pair.b.proof().holds


@pytest.mark.parametrize(("result", "text"), [(NO_UPLINK, "No uplink was seen"), (PORTAL, "was not seen")])
def test_network_that_blocks_uplink_test_packets_raises_no_alarm(pair, result, text):
    pair.a.result = pair.b.result = result
    pair.run()
    assert not pair.a.alarms() + pair.b.alarms()
    assert pair.b.proof().holds
    assert text in pair.b.proof().text


def test_captive_portal_enabled_later_does_not_count_as_a_fault(pair):
    pair.run()
    # The passive gateway has no address, so its portal captures no web request.
    pair.a.result = PORTAL
    pair.b.result = build_failing_trace(Step.FORWARD)
    pair.run()
    pair.run()
    assert not pair.a.alarms() + pair.b.alarms()
    assert not pair.was_ill


def test_web_proxy_enabled_later_neither_causes_nor_hides_a_fault(pair):
    pair.run()
    pair.a.result = replace(build_failing_trace(), captures_web=True)
    pair.b.result = build_failing_trace(Step.TCP)
    del pair.a.result.results[Step.TCP]
    pair.run()
    assert not pair.a.alarms() + pair.b.alarms()
    assert not pair.was_ill
    pair.b.result = build_failing_trace(Step.FORWARD)
    pair.run()
    assert not pair.b.proof().holds


def test_firewall_rules_may_differ_between_active_and_passive_if_the_firmware_has_hooks(pair):
    pair.declare_services()
    for _ in range(3):
        for gateway in (pair.a, pair.b):
            gateway.result = build_failing_trace() if gateway.role == "active" else build_failing_trace(Step.FORWARD)
        pair.run()
        assert not pair.a.alarms() + pair.b.alarms()
        pair.fail_over()


def test_rebooted_gateway_detects_its_uplink_fault_by_comparing_with_the_peers_test_results(pair):
    pair.run()
    pair.b.restart()
    pair.b.result = build_failing_trace(Step.REPLY)
    pair.run()
    assert "does not get through" in pair.b.alarms()


def test_failure_on_both_gateways_is_accepted_as_normal_after_both_restart(pair):
    pair.run()
    pair.a.result = pair.b.result = build_failing_trace(Step.NAT)
    for gateway in (pair.a, pair.b):
        pair.run()
        assert gateway.alarms()
        gateway.restart()
    pair.run()
    assert not pair.a.alarms() + pair.b.alarms()


def test_uplink_fault_that_affects_whichever_gateway_is_active_causes_only_one_failover(pair):
    pair.run()
    pair.a.result = build_failing_trace(Step.FORWARD)
    pair.run()
    pair.fail_over()
    pair.a.result = build_failing_trace()
    pair.b.result = build_failing_trace(Step.FORWARD)
    pair.run(1)
    pair.was_ill = False
    pair.run(1000)
    assert pair.b.alarms()
    assert not pair.was_ill


def test_peer_without_an_uplink_does_not_count_as_healthier(pair):
    pair.declare_services()
    pair.b.result = NO_UPLINK
    pair.run()
    pair.a.result = build_failing_trace(Step.CARRIER)
    pair.run()
    assert not pair.was_ill


def test_peer_without_uplink_tests_causes_neither_a_readiness_failure_nor_a_failover(pair):
    def refuse(_request):
        raise UnknownRequest(NOT_UNDERSTOOD)

    pair.a.send = pair.b.send = refuse
    pair.run()
    pair.a.result = build_failing_trace(Step.CARRIER)
    pair.run()
    assert pair.b.proof().holds
    assert pair.a.alarms()
    assert not pair.was_ill


def test_uplink_readiness_is_unknown_after_a_role_change_until_the_next_test(pair):
    pair.run()
    pair.fail_over()
    assert pair.a.proof().observed_at is None
    pair.run(1)
    assert pair.a.proof().observed_at == pair.now


def test_each_port_has_its_own_readiness_check_result(pair):
    networks = tuple(Network(ip_interface(f"10.{number}.0.1/16"), f"lan{number}") for number in range(1, 12))
    pair.b.settings = replace(SETTINGS, networks=networks)
    pair.b.dead_ports = {"lan11"}
    pair.run(1)
    assert [pair.b.proof(f"port_lan{number}").holds for number in range(12)] == [True] * 11 + [False]


def test_failed_packet_injection_is_reported(pair):
    pair.b.result = CannotInject("No filter.")
    pair.run()
    assert "cannot be tested" in pair.b.alarms()
    assert not pair.was_ill


def test_malformed_uplink_report_from_the_peer_is_refused(pair):
    with pytest.raises(RequestRefused):
        ExchangeUplinkReports.from_json({"report": {"revision": 1, "paths": [{"key": 7}]}})


@pytest.mark.parametrize("step", [Step.NAT, Step.ROUTE])
def test_fault_in_the_active_gateways_firewall_rules_clears_after_a_failover(pair, step):
    pair.declare_services()
    pair.b.result = build_failing_trace(step)
    pair.run()
    pair.a.result = build_failing_trace(step)
    pair.run()
    assert pair.a.alarms()
    for _ in range(2):
        pair.fail_over()
        active, passive = (pair.a, pair.b) if pair.a.role == "active" else (pair.b, pair.a)
        active.result = build_failing_trace()
        passive.result = build_failing_trace(step)
        pair.run()
        assert passive.proof().holds
        assert not pair.a.alarms() + pair.b.alarms()


@pytest.mark.parametrize(("services", "passive_result"), [(("any",), build_failing_trace()), ((), PORTAL)])
def test_lasting_fault_is_still_reported_on_the_former_active_gateway(pair, services, passive_result):
    pair.declare_services(bool(services))
    pair.b.result = passive_result
    pair.run()
    pair.a.result = build_failing_trace(Step.REPLY)
    pair.run()
    pair.fail_over()
    pair.run()
    assert not pair.a.proof().holds
    assert "could not serve" in pair.a.alarms()


def test_passive_gateway_with_forwarding_off_is_not_ready_even_if_the_firmware_has_hooks(pair):
    pair.declare_services()
    pair.b.result = replace(NO_UPLINK, forwarding_is_off=True)
    pair.run(12)
    assert not pair.b.proof().holds
    assert "does not route" in pair.b.alarms()


def test_no_uplink_alarm_is_raised_if_neither_gateway_has_ever_forwarded_packets(pair):
    pair.a.result = pair.b.result = replace(NO_UPLINK, forwarding_is_off=True)
    pair.run()
    assert pair.b.proof().holds
    assert not pair.a.alarms() + pair.b.alarms()


@pytest.mark.parametrize(
    ("result", "text"), [(NO_UPLINK, "does not route"), (build_failing_trace(Step.NAT), "without NAT")]
)
def test_readiness_text_names_uplink_checks_that_only_the_active_gateway_has_passed(pair, result, text):
    pair.declare_services()
    pair.b.result = result
    pair.run()
    assert pair.b.proof().holds
    assert text in pair.b.proof().text
    assert "only a failover can test it" in pair.b.proof().text


@pytest.mark.parametrize(
    "result", [build_failing_trace(Step.FORWARD, Step.NAT, Step.REPLY), build_failing_trace(Step.REPLY), PORTAL]
)
def test_readiness_text_mentions_a_captive_portal_only_if_one_was_detected(pair, result):
    pair.a.result = pair.b.result = result
    pair.run()
    assert ("captive portal" in pair.b.proof().text) == result.portal


@pytest.mark.parametrize("named", ["vm-lan0", "lan0"])
def test_firewall_rules_matching_only_the_macvlan_cause_no_fault_on_the_passive_gateway(pair, monkeypatch, named):
    monkeypatch.setattr(manager, "read_references", lambda: [named])
    monkeypatch.setattr(
        manager, "find_broken_references", lambda names, old, _new: [name for name in names if name == old]
    )
    virtual_ips = (replace(SETTINGS.virtual_ips[0], virtual_mac=True),)
    pair.a.settings = pair.b.settings = replace(SETTINGS, virtual_ips=virtual_ips)
    pair.b.result = build_failing_trace(Step.FORWARD)
    pair.run()
    assert pair.b.proof().holds == (named == "vm-lan0")
    assert bool(pair.b.alarms()) == (named == "lan0")


@pytest.mark.parametrize(
    "steps, problem, moves",
    [((Step.ROUTER, Step.FORWARD), "does not answer", False), ((Step.NAT,), "without NAT", True)],
)
def test_with_a_dhcp_uplink_only_the_gateways_own_fault_moves_the_role(pair, steps, problem, moves):
    for gateway in (pair.a, pair.b):
        gateway.leased_port = LeasedPort("wan0")
        gateway.restart()
    pair.b.result = UplinkTestResult({Step.CARRIER: True}, "wan0")
    pair.run()
    pair.a.result = build_failing_trace(*steps)
    pair.run()
    assert problem in pair.a.alarms()
    assert pair.was_ill is moves
