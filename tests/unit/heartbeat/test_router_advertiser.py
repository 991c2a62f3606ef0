"""Router advertisements: their encoding, their timing, and when the router is withdrawn."""

from dataclasses import replace
from ipaddress import IPv6Address, IPv6Network, ip_address, ip_interface
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scapy.layers.inet6 import (
    ICMPv6ND_RA,
    ICMPv6NDOptPrefixInfo,
    ICMPv6NDOptRDNSS,
    ICMPv6NDOptSrcLLAddr,
)

from flask_hsmx_cluster.core.decision.model import NEVER
from flask_hsmx_cluster.core.heartbeat import router_advertiser, topology
from flask_hsmx_cluster.core.heartbeat.router_advertiser import (
    INITIAL_COUNT,
    INITIAL_INTERVAL_S,
    MAX_ANSWER_DELAY_S,
    MAX_INTERVAL_S,
    MAX_OTHER_ROUTERS,
    MIN_GAP_S,
    MIN_INTERVAL_S,
    PORTS_PER_TURN,
    AdvertisedPort,
    Advertiser,
)
from flask_hsmx_cluster.core.linux.router_advertisement import (
    PREFERRED_LIFETIME_S,
    ROUTER_LIFETIME_S,
    VALID_LIFETIME_S,
    Advertisement,
    OtherRouter,
    Prefix,
    Solicitation,
    derive_link_local,
    encode,
    parse,
)
from flask_hsmx_cluster.core.settings.networks import Network
from tests.unit.heartbeat.runtimes import core_at, runtime_of
from tests.unit.settings.examples import GOOD

MAC = bytes.fromhex("020000000001")
GUESTS = IPv6Network("2001:db8:5::/64")
STAFF = IPv6Network("2001:db8:6::/64")
ADVERTISEMENT = Advertisement((Prefix(GUESTS, True),), dns=(IPv6Address("2001:db8:5::1"),))
SOURCE = IPv6Address("fe80::5")


class Wire:
    """A fake socket that records the port index, router lifetime and prefix lifetimes of each advertisement."""

    def __init__(self) -> None:
        self.sent: list[tuple[int, int, dict[str, int]]] = []
        self.heard: list[Solicitation | OtherRouter] = []
        self.listens: list[int] = []
        self.problem = ""

    def fileno(self) -> int:
        return -1

    def close(self) -> None: ...

    def listen(self, index: int) -> None:
        self.listens.append(index)

    def solicit(self, index: int) -> None:
        assert index in self.listens, "the answer is to be heard"

    def send(self, message: bytes, source: IPv6Address, index: int) -> str:
        assert source == SOURCE
        if not self.problem:
            packet = ICMPv6ND_RA(message)
            prefixes = {}
            option = packet.payload
            while option:
                if isinstance(option, ICMPv6NDOptPrefixInfo):
                    prefixes[option.prefix] = option.preferredlifetime
                option = option.payload
            self.sent.append((index, packet.routerlifetime, prefixes))
        return self.problem

    def receive(self) -> list[Solicitation | OtherRouter]:
        heard = self.heard
        self.heard = []
        return heard


def make_port(index: int = 2, advertisement: Advertisement = ADVERTISEMENT) -> AdvertisedPort:
    return AdvertisedPort(advertisement, SOURCE, index, f"lan{index}", index, MAC)


@pytest.fixture
def forwarding(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    answer = SimpleNamespace(on=True)
    monkeypatch.setattr(router_advertiser, "forwards", lambda name, version: answer.on)
    return answer


def run_advertiser(advertiser: Advertiser, now: float, until: float) -> list[float]:
    """Step the advertiser whenever it is due, and return the times of the steps."""
    times = []
    while (due := advertiser.due) <= until:
        now = max(now, due)
        times.append(now)
        advertiser.step(now)
    return times


# Packet format


def test_advertisement_parses_in_scapy() -> None:
    advertisement = Advertisement(
        (Prefix(GUESTS, True), Prefix(IPv6Network("2001:db8:7::/56"), False), Prefix(STAFF, True, ended=True)),
        managed=True,
        other=True,
        dns=(IPv6Address("2001:db8:5::1"), IPv6Address("2001:db8:5::2")),
    )
    packet = ICMPv6ND_RA(encode(advertisement, MAC, ROUTER_LIFETIME_S))
    assert (packet.type, packet.code, packet.chlim, packet.M, packet.O) == (134, 0, 64, 1, 1)
    assert (packet.routerlifetime, packet.reachabletime, packet.retranstimer) == (ROUTER_LIFETIME_S, 0, 0)
    assert packet[ICMPv6NDOptSrcLLAddr].lladdr == MAC.hex(":")
    first = packet[ICMPv6NDOptPrefixInfo]
    second = first.payload
    third = second.payload
    assert [
        (option.prefix, option.prefixlen, option.L, option.A, option.validlifetime, option.preferredlifetime)
        for option in (first, second, third)
    ] == [
        ("2001:db8:5::", 64, 1, 1, VALID_LIFETIME_S, PREFERRED_LIFETIME_S),
        ("2001:db8:7::", 56, 1, 0, VALID_LIFETIME_S, PREFERRED_LIFETIME_S),
        ("2001:db8:6::", 64, 1, 1, VALID_LIFETIME_S, 0),
    ]
    servers = third.payload
    assert isinstance(servers, ICMPv6NDOptRDNSS)
    assert (servers.lifetime, servers.dns) == (ROUTER_LIFETIME_S, ["2001:db8:5::1", "2001:db8:5::2"])
    assert not servers.payload


def test_largest_advertisement_fits_into_one_packet() -> None:
    networks = [IPv6Network((at << 64, 64)) for at in range(32)]
    dns = tuple(IPv6Address(at) for at in range(1, 17))
    assert (
        len(encode(Advertisement(tuple(Prefix(network, True) for network in networks), dns=dns), MAC, 0)) <= 1500 - 40
    )


def test_link_local_address_is_unique_per_cluster_and_port() -> None:
    address = derive_link_local("cluster", "lan0")
    assert address == derive_link_local("cluster", "lan0")
    assert address.ip.is_link_local
    assert address.network.prefixlen == 64
    assert len({address, derive_link_local("cluster", "lan1"), derive_link_local("another", "lan0")}) == 3


@pytest.mark.slow
@given(st.binary(max_size=64))
def test_arbitrary_input_is_parsed_or_ignored(data: bytes) -> None:
    parse(data, "fe80::9", 2)
    parse(bytes((134, 0)) + data, "fe80::9", 2)


def test_advertisement_from_a_non_link_local_source_is_ignored() -> None:
    message = encode(ADVERTISEMENT, MAC, 600)
    assert parse(message, "fe80::9", 2) == OtherRouter(2, "fe80::9", 600)
    assert parse(message, "2001:db8::9", 2) is None
    assert parse(message[:15], "fe80::9", 2) is None
    assert parse(bytes((133, 0)) + bytes(6), "::", 2) == Solicitation(2)


# Advertisements built from the settings


def test_networks_of_a_port_share_one_advertisement() -> None:
    networks = (
        Network(ip_interface("2001:db8:5::1/64"), "lan0", advertise="slaac", dns=ip_address("2001:db8:5::1")),
        Network(ip_interface("2001:db8:6::1/64"), "lan0", advertise="dhcp", dns=ip_address("2001:db8:5::1")),
        Network(ip_interface("2001:db8:7::1/64"), "lan1", advertise="stateless-dhcp"),
        Network(ip_interface("2001:db8:8::1/64"), "lan2"),
        Network(ip_interface("10.20.0.1/16"), "lan3"),
    )
    settings = replace(GOOD, networks=networks)
    assert topology.build_advertisements(settings) == {
        "lan0": Advertisement(
            (Prefix(GUESTS, True), Prefix(STAFF, False)), managed=True, dns=(IPv6Address("2001:db8:5::1"),)
        ),
        "lan1": Advertisement((Prefix(IPv6Network("2001:db8:7::/64"), True),), other=True),
    }
    link_local = {
        planned.port: planned.address
        for planned in topology.planned_addresses(settings)
        if planned.address.is_link_local
    }
    assert link_local == {name: derive_link_local(GOOD.cluster_id, name) for name in ("lan0", "lan1", "lan2")}
    assert all(
        not address.address.is_link_local
        for some in topology.list_watched_addresses(settings).values()
        for address in some
    )


# Timing


def test_new_active_gateway_advertises_at_once_and_then_at_longer_intervals(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = Advertiser({"lan2": make_port()}, wire)
    assert wire.listens == [2]
    assert advertiser.due == NEVER
    advertiser.start(1000.0)
    times = run_advertiser(advertiser, 1000.0, 1000.0 + 10 * MAX_INTERVAL_S)
    assert times[:INITIAL_COUNT] == [1000.0 + at * INITIAL_INTERVAL_S for at in range(INITIAL_COUNT)]
    gaps = [later - earlier for earlier, later in zip(times[INITIAL_COUNT - 1 :], times[INITIAL_COUNT:], strict=False)]
    assert gaps
    assert all(MIN_INTERVAL_S <= gap <= MAX_INTERVAL_S for gap in gaps)
    assert wire.sent == [(2, ROUTER_LIFETIME_S, {"2001:db8:5::": PREFERRED_LIFETIME_S})] * len(times)
    assert ROUTER_LIFETIME_S >= 3 * MAX_INTERVAL_S, "two that are lost take no router away"


@pytest.mark.parametrize("after", [0.0, 1.0, 2.9, 100.0])
def test_solicitations_are_answered_soon_and_rate_limited(forwarding: SimpleNamespace, after: float) -> None:
    wire = Wire()
    advertiser = Advertiser({"lan2": make_port(), "lan3": make_port(3)}, wire)
    advertiser.start(1000.0)
    last = run_advertiser(advertiser, 1000.0, 1000.0 + INITIAL_COUNT * INITIAL_INTERVAL_S)[-1]
    wire.sent.clear()
    for at in range(50):  # many guests solicit at once
        wire.heard = [Solicitation(2), Solicitation(9)]
        advertiser.receive(last + after + at / 1000)
    (answered,) = run_advertiser(advertiser, last + after, last + after + MIN_INTERVAL_S / 2)
    assert [index for index, _lifetime, _networks in wire.sent] == [2]
    assert max(after, MIN_GAP_S) <= answered - last <= max(after + 0.05 + MAX_ANSWER_DELAY_S, MIN_GAP_S)


def test_passive_gateway_ignores_solicitations(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = Advertiser({"lan2": make_port()}, wire)
    wire.heard = [Solicitation(2)]
    advertiser.receive(1000.0)
    assert advertiser.due == NEVER
    advertiser.start(1000.0)
    advertiser.step(1000.0)
    wire.heard = [Solicitation(2)]
    advertiser.receive(1010.0)
    advertiser.stop()
    advertiser.step(2000.0)
    assert len(wire.sent) == 1
    assert advertiser.due == NEVER


def test_many_ports_are_served_over_several_loop_turns(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = Advertiser({f"lan{at}": make_port(at) for at in range(100)}, wire)
    advertiser.start(1000.0)
    advertiser.step(1000.0)
    assert len(wire.sent) == PORTS_PER_TURN
    assert advertiser.due == 1000.0
    run_advertiser(advertiser, 1000.0, 1001.0)
    assert [index for index, *_rest in wire.sent] == list(range(100))


def test_router_lifetime_is_zero_without_forwarding(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = Advertiser({"lan2": make_port()}, wire)
    forwarding.on = False
    advertiser.start(1000.0)
    advertiser.step(1000.0)
    forwarding.on = True
    advertiser.step(1000.0 + INITIAL_INTERVAL_S)
    assert [lifetime for _index, lifetime, _networks in wire.sent] == [0, ROUTER_LIFETIME_S]


def test_failed_send_is_retried_and_raises_an_alarm(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = Advertiser({"lan2": make_port()}, wire)
    wire.problem = "Network is down"
    advertiser.start(1000.0)
    advertiser.step(1000.0)
    assert advertiser.due == 1000.0 + MIN_GAP_S
    assert [alarm.key for alarm in advertiser.alarms(1001.0)] == ["advertise_lan2"]
    assert advertiser.status(1001.0)[0]["last_s"] is None
    wire.problem = ""
    advertiser.step(1000.0 + MIN_GAP_S)
    assert not list(advertiser.alarms(1004.0))
    (reported,) = advertiser.status(1005.0)
    assert (reported["since_s"], reported["last_s"], reported["networks"]) == (2.0, 2.0, ["2001:db8:5::/64"])


# Withdrawal


def start_advertiser(wire: Wire, *ports: AdvertisedPort) -> Advertiser:
    advertiser = Advertiser({name.device: name for name in ports}, wire)
    advertiser.start(1000.0)
    run_advertiser(advertiser, 1000.0, 1000.0 + INITIAL_COUNT * INITIAL_INTERVAL_S)
    wire.sent.clear()
    return advertiser


def test_handover_does_not_withdraw_the_advertised_ipv6_router(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = start_advertiser(wire, make_port())
    advertiser.stop()
    advertiser.withdraw_router()
    assert not wire.sent


def test_leaving_without_a_peer_withdraws_the_router_but_no_prefix(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = start_advertiser(wire, make_port(), make_port(3))
    advertiser.withdraw_router()
    assert wire.sent == [(2, 0, {}), (3, 0, {})]
    assert advertiser.due == NEVER


@pytest.mark.parametrize(("heard_s", "leaves"), [(None, True), (0.3, False), (30.0, True)])
def test_leaving_withdraws_the_router_only_if_the_peer_is_silent(
    forwarding: SimpleNamespace, monkeypatch: pytest.MonkeyPatch, heard_s: float | None, leaves: bool
) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.core.heartbeat.runtime.boot_time_s", lambda: 2000.0)
    wire = Wire()
    core = core_at(1000.0)
    runtime = runtime_of(core)
    runtime.advertiser = start_advertiser(wire, make_port())
    core.peer_at = None if heard_s is None else 2000.0 - heard_s
    runtime.withdraw_router_if_alone()
    assert bool(wire.sent) is leaves


def test_settings_change_withdraws_only_removed_prefixes(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    both = replace(ADVERTISEMENT, prefixes=(*ADVERTISEMENT.prefixes, Prefix(STAFF, True)))
    former = start_advertiser(wire, make_port(2), make_port(3), make_port(4, both))
    now = 1000.0 + INITIAL_COUNT * INITIAL_INTERVAL_S
    last_words = wire.sent
    wire = Wire()
    advertiser = Advertiser({"lan2": make_port(2), "lan4": make_port(4), "lan5": make_port(5)}, wire)
    advertiser.take_over_state_from(former, now)
    assert last_words == [(3, 0, {"2001:db8:5::": 0})], "at once, while the address is held"
    run_advertiser(advertiser, now, now + INITIAL_COUNT * INITIAL_INTERVAL_S)
    lan4 = (4, ROUTER_LIFETIME_S, {"2001:db8:5::": PREFERRED_LIFETIME_S, "2001:db8:6::": 0})
    lan5 = (5, ROUTER_LIFETIME_S, {"2001:db8:5::": PREFERRED_LIFETIME_S})
    assert sorted(wire.sent, key=str) == [lan4] * INITIAL_COUNT + [lan5] * INITIAL_COUNT, "lan2 goes on as it was"
    wire.sent.clear()
    run_advertiser(advertiser, now, now + 2 * MAX_INTERVAL_S)
    assert {str(networks) for index, _lifetime, networks in wire.sent if index == 4} == {str(lan5[2])}, "told"


def test_removing_the_last_network_withdraws_the_router(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    Advertiser({}, None).take_over_state_from(start_advertiser(wire, make_port()), 1100.0)
    assert wire.sent == [(2, 0, {"2001:db8:5::": 0})]


def test_settings_change_on_a_passive_gateway_sends_nothing(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = Advertiser({}, wire)
    advertiser.take_over_state_from(Advertiser({"lan2": make_port()}, wire), 1000.0)
    assert not wire.sent


# Other routers


def test_foreign_ipv6_router_raises_an_alarm_until_its_advertisement_expires(forwarding: SimpleNamespace) -> None:
    wire = Wire()
    advertiser = Advertiser({"lan2": make_port()}, wire)

    def hear(address: str, lifetime_s: int, now: float) -> None:
        wire.heard = [OtherRouter(2, address, lifetime_s), OtherRouter(9, address, lifetime_s)]
        advertiser.receive(now)

    def keys(now: float) -> list[str]:
        return [alarm.key for alarm in advertiser.alarms(now)]

    hear(str(SOURCE), 600, 1000.0)
    assert not keys(1000.0), "the other gateway"
    hear("fe80::9", 600, 1000.0)
    assert keys(1000.0) == ["other_router_lan2"]
    assert not keys(1601.0)
    hear("fe80::9", 9000, 2000.0)
    assert keys(3000.0), "however long it says"
    assert not keys(4000.0), "however long it says"
    hear("fe80::9", 600, 5000.0)
    hear("fe80::9", 0, 5001.0)
    assert not keys(5001.0)
    for at in range(1000):
        hear(f"fe80::1:{at:x}", 600, 6000.0)
    other_routers: Any = advertiser.status(6000.0)[0]["other_routers"]
    assert len(other_routers) == MAX_OTHER_ROUTERS
