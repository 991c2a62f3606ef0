"""Which flows count as traffic, and what the alarm makes of them."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.uplink.flows import Destination, Kind
from flask_hsmx_cluster.uplink.kernel import Kernel
from flask_hsmx_cluster.uplink.model import Step
from flask_hsmx_cluster.uplink.peer_api import ShareServedGuests

from .pair import GATEWAY, OWN_RESOLVER, SITES, TWELVE, failing

SITE, MAKER = SITES[:2]
RESOLVER = Destination(bytes((192, 0, 2, 53)), Kind.LOOKUP, 53)
QUIC = Destination(bytes((192, 0, 2, 44)), Kind.DATAGRAM, 443)
BANK = Destination(bytes((192, 0, 2, 9)), Kind.CONNECTION, 443)
TILL = ("served", [9], 1, BANK)
GUESTS = [1, 2, 3]
TELEVISIONS = [11, 12, 13]
BROWSING = ("served", GUESTS, 0, SITE)
NAMES = ("served", GUESTS, 0, RESOLVER)
OWN_ANSWERS = ("relayed", GUESTS, 0, OWN_RESOLVER)
OWN_NAMES = [OWN_ANSWERS, ("served", [0], "resolver4", RESOLVER)]
NO_UPSTREAM = ("left", [0], "resolver4", RESOLVER)
PROXIED = ("relayed", GUESTS, 0, SITE)
#: By name: the traffic before and during an outage.
OUTAGES = {
    "by address": ([BROWSING], [("left", GUESTS, 0, SITE)]),
    "stopped on the gateway": ([BROWSING], [("stopped", GUESTS, 0, SITE)]),
    "names first": ([NAMES, BROWSING], [("left", GUESTS, 0, RESOLVER)]),
    "only names work": ([NAMES, BROWSING], [NAMES, ("left", GUESTS, 0, SITE)]),
    "only names fail": ([NAMES, BROWSING], [("left", GUESTS, 0, RESOLVER), ("served", [9], 0, SITE)]),
    "own resolver answers": ([*OWN_NAMES, BROWSING], [OWN_ANSWERS, NO_UPSTREAM]),
    "own resolver is silent": ([*OWN_NAMES, BROWSING], [("stopped", GUESTS, 0, OWN_RESOLVER)]),
    "only UDP": ([("served", GUESTS, 0, QUIC)], [("left", GUESTS, 0, QUIC)]),
    "only UDP works": ([BROWSING], [("served", GUESTS, 0, QUIC), *(("left", GUESTS, 0, one) for one in SITES)]),
    "proxy": ([PROXIED, ("served", [0], "proxy4", SITE)], [PROXIED, ("left", [0], "proxy4", SITE)]),
    "one network": ([BROWSING], [("left", GUESTS, 0, SITE), ("served", [9], 1, SITE), ("served", [9], 1, MAKER)]),
    "only the gateway gets out": ([BROWSING], [("left", GUESTS, 0, SITE), ("served", [0], "proxy4", MAKER)]),
}


@pytest.fixture(autouse=True)
def two_networks(pair):
    pair.settings = replace(TWELVE, networks=TWELVE.networks[:1])
    pair.run(1)


@pytest.mark.parametrize("outage", OUTAGES)
def test_an_outage_is_critical_through_a_trial_and_its_return_until_it_ends(pair, outage):
    before, during = OUTAGES[outage]
    pair.play(10, *before)
    pair.play(10 if outage == "only names fail" else 6, *during)  # a served network is only sampled
    for active, seconds in ((pair.a, 0), (pair.b, 8), (pair.a, 600 if outage == "names first" else 130)):
        if active.role != "active":
            pair.fail_over()
        for _ in range(seconds + 1):
            assert active.alarms().startswith("critical")
            pair.play(1, *during)
        traffic = active.observed.networks[0]
        assert (traffic.served, traffic.unanswered, traffic.formerly_served) == (False, 3, 0)
    pair.play(1, *before)
    assert (pair.alarms(), pair.a.state()) == ("", "served")


@pytest.mark.parametrize("outage", OUTAGES)
def test_guests_whom_a_failover_cuts_off_are_formerly_served(pair, outage):
    before, during = OUTAGES[outage]
    pair.play(10, *before)
    pair.fail_over()
    pair.play(6, *during)
    assert pair.b.observed.networks[0].formerly_served == 3


@pytest.mark.parametrize("network", [0, 1])
@pytest.mark.parametrize("pause_s", [0, 20])
@pytest.mark.parametrize("worked", [False, True])
def test_televisions_count_for_nothing_even_at_night_and_after_a_failover(pair, network, pause_s, worked):
    calling = ("left", TELEVISIONS, network, MAKER)
    pair.play(10, BROWSING, ("served", TELEVISIONS * worked, network, MAKER))
    for _ in range(15):
        pair.play(pause_s, calling)
        pair.play(1, calling, BROWSING)
    for _ in range(2):
        pair.play(100, calling)
        assert (pair.reports, pair.alarms()) == ([], "")
        pair.fail_over()


def test_a_server_that_dies_with_a_failover_returns_no_role(pair):
    pair.play(10, BROWSING, ("served", TELEVISIONS, 1, MAKER))
    pair.fail_over()
    pair.play(30, BROWSING, ("left", TELEVISIONS, 1, MAKER))
    assert (pair.reports, pair.alarms()) == ([], "")


@pytest.mark.parametrize("destination", [MAKER, QUIC, RESOLVER])
def test_a_destination_that_never_answered_counts_for_nothing(pair, destination):
    pair.run(to=[destination], left=GUESTS)
    assert (pair.reports, pair.alarms()) == ([], "")


@pytest.mark.parametrize("destination", [SITE, RESOLVER])
def test_the_first_guest_counts_if_only_this_gateway_fails_the_test(pair, destination):
    pair.a.result = failing(Step.ROUTER)
    pair.run(8, to=[destination], left=[1])
    assert pair.a.observed.networks[0].unanswered == 1


def test_the_gateways_own_flows_count_for_nothing(pair):
    for outcome in ("served", "left"):
        pair.play(20, (outcome, [0], "resolver4", RESOLVER), (outcome, [0], "proxy4", SITE))
        assert (pair.reports, pair.alarms(), pair.a.state()) == ([], "", "unknown")


def test_the_gateways_own_answers_serve_nobody(pair):
    pair.play(20, *OWN_NAMES, PROXIED, ("served", [0], "proxy4", MAKER))
    assert (pair.reports, pair.a.state()) == ([], "unknown")


def test_a_resolver_without_a_route_fails_its_guests(pair):
    pair.play(5, *OWN_NAMES, BROWSING)
    pair.a.result = pair.b.result = failing(Step.ROUTE)
    pair.play(30, OWN_ANSWERS)
    assert pair.a.alarms().startswith("critical")


def test_udp_is_no_good_news_on_a_port_that_may_not_send(pair):
    pair.a.snapshot["unreached_by_peer"] = ["lan0"]
    pair.run(to=[QUIC, RESOLVER], served=GUESTS)
    assert pair.a.state() == "unknown"


@pytest.mark.parametrize(("served", "unanswered"), [([1], [1]), ([], GUESTS)], ids=["one guest", "new guests"])
def test_less_evidence_is_a_warning_until_the_guests_have_left(pair, served, unanswered):
    pair.run(served=served)
    pair.run(left=unanswered)
    assert pair.alarms().startswith("warning: Guests on lan0 may not be served")
    pair.run(80)
    assert not pair.alarms()


def test_an_expired_login_raises_no_alarm(pair):
    pair.run(served=[1])
    pair.play(20, ("stopped", [1], 0, SITE), ("relayed", [1], 0, MAKER))
    assert not pair.alarms()


def test_a_gateway_on_trial_blames_the_provider_only_once_it_has_failed_too(pair):
    pair.run(1, served=GUESTS)
    pair.run(6, left=GUESTS)
    pair.fail_over()
    assert "provider" not in pair.b.alarms()
    pair.run(6, left=GUESTS)
    assert "provider" in pair.b.alarms()
    pair.fail_over()
    assert "provider" in pair.a.alarms()


def test_pings_to_the_former_gateway_leave_no_alarm_behind(pair):
    pair.run(1, served=[1])
    pair.a.result = failing(Step.ROUTE)
    pair.run(to=[GATEWAY], stopped=[1])
    pair.fail_over()
    assert not pair.b.alarms()


def test_a_router_that_fails_both_gateways_names_the_provider(pair):
    pair.run(served=[1])
    pair.a.result = pair.b.result = failing(Step.ROUTER)
    pair.run(left=[1])
    assert pair.a.alarms().startswith("critical")
    assert "provider" in pair.a.alarms()


@pytest.mark.parametrize("destination", [SITE, RESOLVER])
def test_the_sample_of_version_0_4_needs_no_destinations(pair, destination):
    pair.a.send(ShareServedGuests(connecting=(bytes((10, 0, 0, 1)),), pinging=()))
    pair.fail_over()
    pair.run(6, to=[destination], left=[1])
    assert pair.b.observed.networks[0].formerly_served == 1


@pytest.mark.parametrize("fails_over", [False, True])
@pytest.mark.parametrize("one_by_one", [False, True])
def test_another_network_excuses_only_a_few_lost_destinations(pair, fails_over, one_by_one):
    pair.play(10, TILL, *(("served", GUESTS, 0, one) for one in SITES))
    if fails_over:
        pair.fail_over()
    losses = [("left", GUESTS, 0, one) for one in SITES]
    for loss in losses[:3] * one_by_one:
        pair.play(4, TILL, loss)
    pair.play(8, TILL, *losses)
    assert (pair.reports[-1][1].unanswered, pair.reports[-1][1].formerly_served) == (3, 3 * fails_over)
    assert pair.alarms().startswith("critical")


def test_a_networks_own_answers_excuse_many_lost_destinations(pair):
    pair.run(10, served=TELEVISIONS)
    pair.play(15, ("served", GUESTS, 0, BANK), *(("left", TELEVISIONS, 0, one) for one in SITES))
    pair.run(60, left=TELEVISIONS)
    assert (pair.reports, pair.alarms()) == ([], "")


@pytest.mark.parametrize(("macs", "devices"), [("aaa", 1), ("abc", 3), ("aa", 2), ("", 3)])
def test_guests_who_are_cut_off_are_counted_by_device(pair, monkeypatch, macs, devices):
    known = {number: mac.encode() * 6 for number, mac in enumerate(macs, 1)}
    monkeypatch.setattr(Kernel, "get_link", lambda *_: SimpleNamespace(device=1))
    monkeypatch.setattr(Kernel, "get_neighbour_mac", lambda _self, address, _device: known.get(address[-1], b""))
    pair.run(5, served=GUESTS)
    pair.run(8, left=GUESTS)
    assert (pair.reports[-1][1].unanswered, pair.reports[-1][1].cut_off) == (3, devices)


@pytest.mark.parametrize(("port", "counts"), [(123, False), (3478, False), (443, True), (500, True), (51820, True)])
def test_background_udp_counts_for_nothing(pair, port, counts):
    pair.run(5, to=[QUIC._replace(port=port)], served=GUESTS)
    pair.run(to=[QUIC._replace(port=port)], left=GUESTS)
    assert bool(pair.reports) == bool(pair.alarms()) == counts


def test_the_provider_is_not_named_while_names_are_answered(pair):
    pair.play(5, BROWSING)
    pair.play(20, NAMES, ("left", GUESTS, 0, SITE))
    assert pair.alarms() == "critical: Guests on lan0 are not served: Their requests get no answer."


@pytest.mark.parametrize("served", [[], GUESTS])
def test_many_new_addresses_count_in_a_pause_only_for_served_guests(pair, served):
    pair.play(5, TILL, ("served", served, 0, BANK))
    pair.run(15, left=GUESTS)
    assert bool(pair.reports) == bool(served)


@pytest.mark.parametrize("guests", [[1], [1, 2]])
@pytest.mark.parametrize("others", [[], [TILL]])
def test_a_blocked_device_raises_no_alarm(pair, guests, others):
    pair.run(5, served=guests)
    for _ in range(100):
        pair.play(1, *others, ("stopped", guests, 0, SITE))
        assert not pair.alarms()


@pytest.mark.parametrize("failovers", [0, 1, 2])
def test_guests_who_give_up_leave_a_warning_until_any_is_answered(pair, failovers):
    pair.run(5, served=GUESTS)
    pair.run(10, left=GUESTS)
    pair.run(200)
    for _ in range(failovers):
        pair.fail_over()
        pair.run()
    assert pair.alarms().startswith("warning")
    pair.play(1, TILL)
    assert not pair.alarms()
    pair.fail_over()
    assert not pair.alarms()


def test_a_stopped_guest_and_a_failed_test_leave_a_warning_until_it_passes(pair):
    pair.run(5, served=[1])
    pair.a.result = pair.b.result = failing(Step.ROUTE)
    pair.run(stopped=[1])
    assert pair.alarms().startswith("critical")
    pair.run(100)
    assert pair.alarms().startswith("warning")
    pair.a.result = pair.b.result = failing()
    pair.run(30)
    assert not pair.alarms()


def test_the_first_guests_of_a_new_cluster_are_seen(pair, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(pair.a.cluster, "revision_state", lambda: None)
        pair.run(1)
    pair.play(3, BROWSING)
    pair.play(20, ("left", GUESTS, 0, SITE))
    assert pair.a.alarms().startswith("critical")
