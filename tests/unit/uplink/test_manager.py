"""Two gateways with scripted traces and traffic: what the decision core, the alarms and the proofs are told."""

from dataclasses import replace
from ipaddress import ip_interface, ip_network
from unittest.mock import Mock

import pytest

from flask_hsmx_cluster.core.decision.model import CheckResult, Traffic
from flask_hsmx_cluster.core.heartbeat.topology import LeasedPort
from flask_hsmx_cluster.core.linux.injection import CannotInject
from flask_hsmx_cluster.core.node.peer import NOT_UNDERSTOOD
from flask_hsmx_cluster.core.rpc.dispatch import UnknownRequest
from flask_hsmx_cluster.core.settings.networks import Network, Route
from flask_hsmx_cluster.errors import PeerUnavailable, RequestRefused
from flask_hsmx_cluster.uplink import manager, traffic_manager
from flask_hsmx_cluster.uplink.model import Step, UplinkTestResult, list_guest_paths
from flask_hsmx_cluster.uplink.peer_api import MAX_SAMPLE, ExchangeUplinkReports, ShareServedGuests
from flask_hsmx_cluster.uplink.traffic import ANSWER_MEMORY_S

from .pair import GATEWAY, NO_UPLINK, NOTHING, OWN_RESOLVER, PORTAL, SETTINGS, SITES, TWELVE, WORKING, failing

# -- real traffic ---------------------------------------------------------------------------------------------------


def test_a_network_is_served_or_unknown(pair):
    assert pair.a.state() == "unknown"
    pair.run(1, served=[1])
    assert (pair.a.state(), pair.a.observed.networks) == ("served", (Traffic("lan0", served=True, guests=1),))
    pair.run(ANSWER_MEMORY_S)
    assert (pair.a.state(), pair.a.observed.networks) == ("unknown", (NOTHING,))
    assert pair.b.traffic.get_status() == []


def test_a_dead_line_is_critical_after_ten_seconds_until_a_guest_is_served(pair):
    pair.run(1, served=[1, 2, 3])
    pair.run(10, left=[1, 2, 3])
    assert not pair.alarms()
    pair.run(1, left=[1, 2, 3])
    assert pair.a.observed.networks == (Traffic("lan0", trying=3, unanswered=3, is_offline=True),)
    assert pair.alarms().startswith("critical: The provider's line seems to be down. Guests on lan0 get no answer")
    assert pair.a.state() == "not_served"
    pair.run(1, left=[1, 2, 3], served=[4])
    assert (pair.alarms(), pair.a.observed.networks) == ("", (Traffic("lan0", served=True, guests=1),))


@pytest.mark.slow
def test_one_served_guest_outweighs_any_number_of_unanswered_ones(pair):
    for _ in range(10):
        pair.run(1, left=range(100), served=[200])
        pair.run(4, left=range(100))
    assert not pair.reports


def test_phones_that_are_not_logged_in_are_trying_but_not_unanswered(pair):
    pair.run(stopped=range(9))
    assert pair.a.observed.networks == (Traffic("lan0", trying=9),)
    assert (pair.alarms(), pair.a.state()) == ("", "unknown")


def test_guests_who_try_once_and_leave_are_no_bad_news(pair):
    pair.run(1, left=range(9))
    pair.run()
    assert not pair.reports


def test_guests_who_were_served_stay_unanswered_while_they_keep_trying(pair):
    pair.run(1, served=[1, 2, 3])
    pair.run(3 * ANSWER_MEMORY_S, stopped=[1, 2, 3])
    assert pair.a.observed.networks[0].unanswered == 3


@pytest.mark.parametrize(("served", "broken", "is_bad_news"), [(0, 1, False), (1, 0, True)])
def test_ipv4_makes_up_for_ipv6_but_not_the_reverse(pair, served, broken, is_bad_news):
    pair.settings = replace(SETTINGS, networks=(Network(ip_interface("fd00::1/64"), "lan0"),))
    for _ in range(20):
        pair.a.table.note("served", 0, served, SITES[0])
        pair.run(1, broken, left=[1, 2, 3])
    assert bool(pair.reports) is is_bad_news


def test_a_missing_table_means_unknown(pair):
    pair.run(1, served=[1, 2, 3])
    pair.run(30, left=[1, 2, 3])
    pair.a.table.exists = False
    pair.run(1)
    assert pair.a.observed.networks == (NOTHING,)


def test_guests_behind_a_router_belong_to_its_network():
    route = Route(ip_network("10.9.0.0/16"), ip_interface("10.0.0.9").ip)
    (path,) = list_guest_paths(replace(SETTINGS, routes=(route,)), "", "")
    assert list(map(str, path.networks)) == ["10.0.0.0/24", "10.9.0.0/16"]


# -- before and after a failover ------------------------------------------------------------------------------------


def test_guests_whom_the_peer_served_are_counted_after_a_failover(pair):
    pair.run(1, served=[1])
    pair.fail_over()
    pair.run(6, stopped=[1, 2])
    assert pair.b.observed.networks == (Traffic("lan0", trying=2, unanswered=1, formerly_served=1),)


@pytest.mark.parametrize("pause_s", [0, 20])
def test_guests_who_got_nothing_before_the_failover_are_not_formerly_served(pair, pause_s):
    pair.run(served=[1])
    pair.run(2, stopped=[1])
    pair.run(pause_s)
    pair.fail_over()
    pair.run(stopped=[1])
    assert pair.b.observed.networks == (Traffic("lan0", trying=1),)


@pytest.mark.parametrize(("before_s", "formerly_served"), [(0, 1), (3, 0)])
def test_a_served_guest_whose_dns_fails_only_since_the_failover_is_counted(pair, before_s, formerly_served):
    pair.run(1, served=[1])
    pair.run(6, to=[OWN_RESOLVER], relayed=[1])
    pair.run(before_s, to=[OWN_RESOLVER], stopped=[1])
    pair.fail_over()
    pair.run(6, to=[OWN_RESOLVER], stopped=[1])
    assert pair.b.observed.networks[0].formerly_served == formerly_served


@pytest.mark.slow
@pytest.mark.parametrize("result", [failing(Step.FORWARD), PORTAL])
def test_an_outage_outlasts_its_failover_until_a_guest_is_served(pair, result):
    pair.run(1, served=[1, 2, 3])
    pair.a.result = NO_UPLINK
    pair.b.result = result
    pair.run(4, stopped=[1, 2, 3])
    pair.fail_over()
    pair.run(100, stopped=[1, 2, 3])
    assert pair.b.state() == "not_served"
    pair.run(1, served=[9])
    assert pair.b.state() == "served"


def test_a_sample_counts_for_one_term_only(pair):
    pair.run(1, served=[1])
    for _ in range(3):
        pair.fail_over()
    pair.run(stopped=[1])
    assert pair.b.observed.networks == (Traffic("lan0", trying=1),)


@pytest.mark.slow
def test_the_sample_is_bounded_and_covers_every_network(pair):
    pair.settings = TWELVE
    for network in range(12):
        pair.run(1, network, served=range(256 * network, 256 * network + 128))
    sample = [request for request in pair.a.sent if isinstance(request, ShareServedGuests)][-1].connecting
    assert len(sample) <= MAX_SAMPLE
    assert len({address[2] for address in sample}) == 12


def test_an_idle_pair_exchanges_nothing_even_if_the_test_always_fails(pair):
    pair.a.result = PORTAL
    pair.b.result = failing(Step.FORWARD)
    pair.run()
    pair.a.sent = pair.b.sent = []
    pair.run(200)
    assert not pair.a.sent


@pytest.mark.parametrize("gets_route", [True, False])
def test_no_bad_news_is_reported_while_dialling_which_is_bounded(pair, monkeypatch, gets_route):
    monkeypatch.setattr(traffic_manager, "has_negotiated_route", lambda _port: False)
    pair.b.cluster.leased_port = LeasedPort("wan0")
    pair.run(served=[1])
    pair.fail_over()
    pair.run(40, stopped=[1])
    assert pair.b.observed.dialling
    assert not pair.reports
    monkeypatch.setattr(traffic_manager, "has_negotiated_route", lambda _port: gets_route)
    pair.run(7 if gets_route else 27, stopped=[1])
    assert not pair.b.observed.dialling
    assert pair.b.observed.networks[0].formerly_served == 1


# -- the test packets on the active gateway -------------------------------------------------------------------------


@pytest.mark.parametrize("step", WORKING)
def test_a_failure_that_the_peer_lacks_comes_with_the_first_bad_news(pair, step):
    pair.run(1, served=[1])
    pair.run(ANSWER_MEMORY_S)
    pair.a.result = failing(step)
    pair.run(3, stopped=[1])
    assert pair.verdicts() == {CheckResult.PASSES_ON_PEER}
    assert pair.alarms().startswith("critical: Guests on lan0 are not served")


@pytest.mark.parametrize("settings", [SETTINGS, TWELVE], ids=["one network", "twelve"])
def test_an_outage_of_both_gateways_is_reported_as_such_from_its_beginning_to_its_end(pair, settings):
    pair.settings = settings
    pair.run(served=[1, 2, 3])
    pair.a.result = pair.b.result = failing(Step.ROUTER)
    pair.run(60, left=[1, 2, 3])
    assert "router on the uplink wan0 does not answer" in pair.a.alarms()
    pair.a.result = pair.b.result = failing()
    while pair.a.observed.networks[0].trying:
        pair.run(1, left=[1, 2, 3])
    pair.run(3, left=[1, 2, 3])
    assert pair.verdicts() == {CheckResult.FAILS_ON_BOTH}
    assert not pair.alarms()


@pytest.mark.parametrize("step", WORKING)
def test_a_failure_while_guests_are_served_says_nothing_even_after_they_have_left(pair, step):
    pair.a.result = failing(step)
    for _ in range(30):
        pair.run(1, served=[1])
        assert not pair.alarms()
    pair.run(100)
    pair.run(stopped=[2])
    assert (pair.verdicts(), pair.alarms()) == ({CheckResult.PASSES}, "")


def test_a_guest_whom_the_gateway_itself_ignores_counts_only_with_a_failed_test(pair):
    pair.run(1, served=[1, 2, 3])
    pair.fail_over()
    pair.run(to=[GATEWAY], stopped=[1, 2, 3])
    assert (pair.b.observed.networks, pair.alarms()) == ((Traffic("lan0", trying=3),), "")
    pair.a.result = UplinkTestResult({Step.LOCAL_ROUTE: True})
    pair.b.result = failing(Step.LOCAL_ROUTE)
    pair.run(to=[GATEWAY], stopped=[1])
    assert pair.b.verdict is CheckResult.PASSES_ON_PEER


def test_a_harmless_failure_counts_again_once_the_step_has_passed(pair):
    pair.a.result = failing(Step.FORWARD)
    pair.run(30, served=[1])
    pair.a.result = failing()
    pair.run()
    pair.a.result = failing(Step.FORWARD)
    pair.run(stopped=[1])
    assert pair.verdicts() == {CheckResult.PASSES_ON_PEER}


def test_a_failure_without_guests_is_only_a_warning(pair):
    pair.a.result = failing(Step.NAT)
    pair.run()
    assert pair.alarms().startswith("warning: Guests on lan0 may not be served")
    assert pair.a.verdict is CheckResult.PASSES


@pytest.mark.parametrize("on_passive", [failing(Step.FORWARD), UplinkTestResult()], ids=["fails", "untested"])
def test_a_site_that_stops_the_test_and_a_phone_on_purpose_is_calm(pair, on_passive):
    pair.a.result = failing(Step.FORWARD)
    pair.b.result = on_passive
    pair.run(stopped=[1])
    assert (pair.verdicts(), pair.alarms()) == ({CheckResult.PASSES}, "")


@pytest.mark.parametrize("step", [Step.ROUTER, Step.SESSION])
def test_a_silent_modem_counts_against_the_gateway_once_the_client_has_had_its_time(pair, monkeypatch, step):
    monkeypatch.setattr(traffic_manager, "has_negotiated_route", lambda _port: True)
    pair.b.cluster.leased_port = LeasedPort("wan0")
    pair.a.result = UplinkTestResult({Step.CARRIER: True})
    pair.fail_over()
    pair.b.result = failing(step)
    pair.run(12, left=[1, 2, 3])
    assert pair.verdicts() == {CheckResult.FAILS_ON_BOTH}
    pair.run(5, left=[1, 2, 3])
    assert pair.b.verdict is CheckResult.FAILS_HERE


def test_a_failure_that_the_peer_refuses_to_repeat_counts_with_an_unanswered_guest(pair):
    def refuse(_request):
        raise UnknownRequest(NOT_UNDERSTOOD)

    pair.a.send = pair.b.send = refuse
    pair.fail_over()
    pair.run(served=[1])
    pair.b.result = failing(Step.NAT)
    pair.run(left=[1])
    assert pair.verdicts() == {CheckResult.FAILS_HERE}


def lose_requests(pair, monkeypatch):
    for gateway in (pair.a, pair.b):
        monkeypatch.setattr(gateway, "send", Mock(side_effect=PeerUnavailable("The cable is out.")))


def test_a_test_that_the_peer_passed_before_it_went_out_of_reach_is_no_evidence(pair, monkeypatch):
    pair.run(served=[1])
    lose_requests(pair, monkeypatch)
    pair.a.result = pair.b.result = failing(Step.ROUTER)
    pair.run(left=[1])
    assert CheckResult.PASSES_ON_PEER not in pair.verdicts()
    assert (pair.a.verdict, pair.b.proof().state) == (CheckResult.FAILS_HERE, "untested")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("on_peer", "verdict"), [(failing(), CheckResult.PASSES_ON_PEER), (failing(Step.ROUTER), CheckResult.FAILS_ON_BOTH)]
)
def test_a_comparison_outlasts_one_lost_request_but_not_a_lost_link(pair, monkeypatch, on_peer, verdict):
    pair.settings = TWELVE
    pair.run(served=[1])
    pair.a.result, pair.b.result = failing(Step.ROUTER), on_peer
    pair.run(40, left=[1])
    with monkeypatch.context() as briefly:
        lose_requests(pair, briefly)
        pair.a.tests.check()
    pair.run(left=[1])
    assert pair.verdicts() == {verdict}
    with monkeypatch.context() as for_long:
        lose_requests(pair, for_long)
        pair.run(30, left=[1])
    assert pair.a.verdict is CheckResult.FAILS_HERE
    pair.run(30, left=[1])
    assert pair.a.verdict is verdict


# -- the test packets on the passive gateway ------------------------------------------------------------------------


@pytest.mark.parametrize("step", WORKING[1:])
def test_what_only_the_passive_gateway_fails_bars_a_failover_until_it_is_repaired(pair, step):
    pair.b.result = failing(step)
    pair.run()
    assert pair.b.proof().state == "failed"
    assert pair.alarms().startswith("warning: This gateway could not serve guests on lan0")
    pair.b.result = failing()
    pair.run(10)
    assert (pair.b.proof().state, pair.alarms()) == ("proven", "")


@pytest.mark.parametrize(
    ("on_active", "on_passive", "text"),
    [
        (NO_UPLINK, NO_UPLINK, "No uplink was seen"),
        (PORTAL, PORTAL, "captive portal"),
        (PORTAL, UplinkTestResult({Step.ROUTE: True, Step.FORWARD: False}), "forwarding was not seen"),
        (failing(Step.ROUTER), failing(Step.ROUTER), "does not answer"),
    ],
)
def test_what_the_active_gateway_does_not_pass_either_is_untested(pair, on_active, on_passive, text):
    pair.b.result = on_passive
    pair.run()
    pair.a.result = on_active
    pair.run()
    assert (pair.b.proof().state, pair.alarms()) == ("untested", "")
    assert text in pair.b.proof().text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("result", "names"),
    [(failing(), "ab"), (failing(Step.FORWARD), "ab"), (failing(Step.NAT), "b"), (CannotInject("No packets."), "ab")],
)
def test_many_networks_are_tested_in_short_runs_with_no_pause_until_each_has_a_result(pair, result, names):
    networks = tuple(Network(ip_interface(f"172.20.{n}.1/24"), f"lan{n}") for n in range(1, 251))
    pair.settings = replace(SETTINGS, networks=networks)
    for gateway in (getattr(pair, name) for name in names):
        gateway.result = result
        watches = gateway.tests.get_site().watches
        counts = [sum(watch.is_traced for watch in watches)]
        while gateway.due_at.pop(manager.UPLINK_JOB, None) is not None and len(counts) < 20:
            gateway.tests.check()
            counts.append(sum(watch.is_traced for watch in watches))
        assert counts == [*range(1, 251, 32), 251]


@pytest.mark.slow
@pytest.mark.parametrize("step", [Step.SESSION, Step.ROUTE, Step.NAT])
def test_only_the_active_gateway_pauses_after_a_fault_because_it_may_still_be_dialling(pair, step):
    networks = tuple(Network(ip_interface(f"172.20.{n}.1/24"), f"lan{n}") for n in range(1, 251))
    pair.settings = replace(SETTINGS, networks=networks)
    for gateway in (pair.a, pair.b):
        gateway.result = failing(step)
        gateway.tests.get_site()
        gateway.due_at.clear()
        gateway.tests.check()
    assert (list(pair.a.due_at), list(pair.b.due_at)) == ([], [manager.UPLINK_JOB])
    assert pair.a.tests.periodic_jobs()[manager.UPLINK_JOB][0]() == manager.RETRACE_INTERVAL_S


@pytest.mark.slow
def test_routine_tests_are_not_repeated_in_each_of_those_runs(pair):
    networks = tuple(Network(ip_interface(f"172.20.{n}.1/24"), f"lan{n}") for n in range(1, 251))
    pair.settings = replace(SETTINGS, networks=networks)
    pair.b.trace = Mock(wraps=pair.b.trace)
    while not all(watch.is_traced for watch in pair.b.tests.get_site().watches) and pair.b.trace.call_count < 999:
        pair.b.tests.check()
    assert pair.b.trace.call_count == 250 + 2 * manager.MAX_DUE  # those in turn, and those without heartbeats


def test_a_test_that_raises_is_not_repeated_without_a_pause(pair):
    pair.settings = TWELVE
    pair.b.result = OSError("Too many open files")
    pair.b.tests.get_site()
    pair.b.due_at.clear()
    with pytest.raises(OSError, match="open files"):
        pair.b.tests.check()
    assert not pair.b.due_at
    assert pair.b.tests.periodic_jobs()[manager.UPLINK_JOB][0]() == manager.RETRACE_INTERVAL_S


@pytest.mark.parametrize("declared", ["services", "hooks"])
def test_one_missing_nat_rule_is_named_among_many_networks_whatever_the_firmware_declares(pair, declared):
    setattr(pair.firmware, declared, ("any",))
    pair.settings = TWELVE
    pair.b.results_by_port = {"lan10": failing(Step.NAT)}
    pair.run()
    assert pair.b.proof().state == "failed"
    assert "10.10.0.0/16 leaves through wan0 without NAT" in pair.b.alarms()


@pytest.mark.parametrize(
    ("declared", "step", "state"),
    [("hooks", Step.NAT, "untested"), ("services", Step.NAT, "failed"), ("services", Step.ROUTE, "untested")],
)
def test_what_the_firmware_may_bring_at_a_takeover_is_untested(pair, declared, step, state):
    setattr(pair.firmware, declared, ("any",))
    pair.b.result = failing(step)
    pair.run()
    assert pair.b.proof().state == state
    assert bool(pair.alarms()) is (state == "failed")


@pytest.mark.parametrize(("named", "state"), [("vm-lan0", "untested"), ("vm-wan0", "untested"), ("lan0", "failed")])
def test_rules_that_name_only_a_virtual_macs_device_cannot_be_tested(pair, monkeypatch, named, state):
    monkeypatch.setattr(manager, "find_broken_references", lambda _references, old, _new: old == named)
    pair.b.result = failing(Step.FORWARD)
    pair.run()
    assert pair.b.proof().state == state


@pytest.mark.parametrize(("served", "state"), [([], "untested"), ([1], "failed")])
def test_a_missing_vlan_is_named_and_bars_a_failover_if_the_active_gateway_serves_it(pair, served, state):
    pair.settings = TWELVE
    pair.b.results_by_port = {"lan10": failing(Step.PEER)}
    pair.run(30, 10, served=served)
    assert pair.b.proof().state == state
    assert "does not answer on lan10" in pair.b.alarms()


@pytest.mark.parametrize(
    ("before", "after", "is_silent"),
    [([1], [], True), ([1], [1], False), ([], [], False)],
    ids=["cut", "apart", "idle"],
)
def test_a_port_without_heartbeats_is_silent_if_its_guests_vanish_with_the_peer(pair, before, after, is_silent):
    pair.settings = TWELVE
    pair.b.result = UplinkTestResult({Step.PEER: True})
    pair.run(30, 10, served=before)
    pair.b.results_by_port = {"lan10": failing(Step.PEER)}
    pair.run(17, 10, served=after)
    assert [network.port for network in pair.a.observed.networks if network.is_silent] == ["lan10"] * is_silent
    if is_silent:  # if the trial does not help, the doubt remains
        pair.a.results_by_port, pair.b.results_by_port = pair.b.results_by_port, {}
        pair.fail_over()
        pair.run(6)
        assert pair.b.observed.networks[10].is_silent


def test_uplink_readiness_is_unknown_after_a_role_change_until_the_next_test(pair):
    pair.a.role = "passive"
    assert pair.a.proof().state == "unknown"
    pair.run(1)
    assert pair.a.proof().state == "proven"


def test_each_port_has_its_own_proof(pair):
    pair.settings = TWELVE
    pair.b.dead_ports = {"lan11"}
    pair.run(10)
    assert [pair.b.proof(f"port_lan{number}").state for number in range(12)] == ["proven"] * 11 + ["failed"]


def test_a_port_without_a_carrier_spoils_only_its_own_proof(pair):
    pair.settings = TWELVE
    pair.run(30, 10, served=[1])
    pair.b.dead_ports = {"lan10"}
    pair.b.results_by_port = {"lan10": failing(Step.PEER)}
    pair.run(15)
    assert (pair.b.proof("port_lan10").state, pair.b.proof().state) == ("failed", "proven")


def test_a_kernel_that_cannot_inject_packets_leaves_the_path_untested(pair):
    pair.b.result = CannotInject("No filter.")
    pair.run()
    assert "cannot be tested" in pair.b.alarms()
    assert pair.b.proof().state == "untested"


def test_steps_that_the_peer_reports_as_both_passed_and_failed_do_not_count(pair):
    path = {"key": "lan0 10.0.0.0/24", "active": ["forward", "local_nat", "nat"], "failed": ["nat"], "portal": True}
    pair.b.send = lambda request: request.read_reply({"revision": 1, "paths": [path]})
    pair.b.result = failing(Step.FORWARD, Step.NAT)
    pair.run()
    assert not pair.alarms()


def test_malformed_uplink_report_from_the_peer_is_refused():
    with pytest.raises(RequestRefused):
        ExchangeUplinkReports.from_json({"report": {"revision": 1, "paths": [{"key": 7}]}})
