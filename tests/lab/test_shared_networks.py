"""Subscriber networks, aliases and routes on a running pair: they live where the role is, and nowhere else."""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager

import pytest

from flask_hsmx_cluster.errors import ChecksFailed
from sample_app.lab import AddressWatch, Gateway, Lab, LabError, Pinger, Sweeper, form, wait_for_roles

from ..support.waiting import wait_until, within

GUESTS = "10.5.0.1"
GUESTS6 = "fd00:0:0:5::1"
ALIAS = "10.0.0.7"
ALIAS6 = "fd00:0:0:1::7"
ALL = (GUESTS, GUESTS6, ALIAS, ALIAS6)
SHARED = {
    "networks": [
        {"address": f"{GUESTS}/16", "port": "lan1", "name": "guests"},
        {"address": f"{GUESTS6}/64", "port": "lan1", "name": "guests"},
    ],
    "aliases": [{"address": f"{ALIAS}/32", "port": "lan0"}, {"address": f"{ALIAS6}/128", "port": "lan0"}],
    "routes": [
        {"destination": "10.77.0.0/16", "via": "10.5.255.50"},
        {"destination": "fd00:0:0:77::/64", "via": "fd00:0:0:5::50", "port": "lan1"},
    ],
}


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch", lans=2) as lab:
        lab.client.ip("addr add fd00:0:0:5::50/64 dev lan1 nodad")
        lab.start()
        form(lab)
        propose(lab, **SHARED)
        wait_for_roles(lab, lab.a)
        yield lab


@contextmanager
def watching(lab: Lab) -> Iterator[Callable[[float], None]]:
    """A client of both families; gives what waits until each address has answered after a time."""
    with ExitStack() as stack:
        sweepers = [stack.enter_context(Sweeper(lab.client, family)) for family in ((GUESTS, ALIAS), (GUESTS6, ALIAS6))]

        def wait(after: float) -> None:
            for sweeper in sweepers:
                sweeper.wait_for_replies(after)

        wait(0)
        yield wait


def propose(lab: Lab, **changes: object) -> dict[str, object]:
    current = lab.a.call("settings")
    return lab.a.call("propose", settings={**current["settings"], **changes}, base_revision=current["revision"])


def held(gateway: Gateway) -> list[str]:
    return [address for address in ALL if gateway.holds(address)]


def routes(gateway: Gateway) -> tuple[bool, bool]:
    """Return whether a gateway's kernel would use the IPv4 and the IPv6 route."""

    def used(address: str, router: str) -> bool:
        try:
            return f"via {router} " in gateway.namespace.run("ip", "route", "get", address)
        except LabError:  # there is no other one
            return False

    return used("10.77.0.1", "10.5.255.50"), used("fd00:0:0:77::1", "fd00:0:0:5::50")


def test_shared_networks_answer_on_the_active_gateway_only(lab: Lab) -> None:
    active = wait_for_roles(lab)
    assert within(5, lambda: held(active) == list(ALL) and routes(active) == (True, True))
    assert not held(lab.other(active))
    assert routes(lab.other(active)) == (False, False)
    with watching(lab):
        pass


@pytest.mark.parametrize("how", [pytest.param("power-off", marks=pytest.mark.thorough), "request"])
def test_shared_networks_move_to_the_new_active_gateway_on_failover(lab: Lab, how: str) -> None:
    active = wait_for_roles(lab)
    other = lab.other(active)
    with watching(lab) as wait:
        if how == "power-off":
            at = lab.faults.power_off(active)
        else:
            at = time.monotonic()
            active.call("failover")
        wait(max(at + 2, time.monotonic()))  # during a slow request, the former gateway still answers
    assert held(other) == list(ALL)
    assert routes(other) == (True, True)
    if how == "power-off":
        lab.faults.power_on(active)
    assert wait_for_roles(lab) is other
    assert not held(active)
    assert routes(active) == (False, False)


def test_a_frozen_agent_loses_shared_addresses_and_keeps_its_own(lab: Lab) -> None:
    active = wait_for_roles(lab)
    lab.faults.freeze_agent(active)
    try:
        wait_until(lambda: not held(active) and routes(active) == (False, False))
        assert active.holds(active.address("lan0").split("/")[0])
        assert "default via 10.0.0.254" in active.namespace.run("ip", "route")
        other = lab.other(active)
        assert within(2, lambda: held(other) == list(ALL) and routes(other) == (True, True))
    finally:
        lab.faults.thaw_agent(active)
    assert wait_for_roles(lab) is lab.other(active)
    assert not held(active)


def test_deleted_shared_addresses_and_routes_are_restored(lab: Lab) -> None:
    active = wait_for_roles(lab)
    # ip gives up after ten rounds if the agent restores the addresses as fast as they go.
    try:
        active.namespace.ip("addr flush dev lan1")
    except LabError as error:
        if "Flush remains incomplete" not in str(error):
            raise
    active.namespace.ip(f"addr del {ALIAS}/32 dev lan0")
    assert within(2, lambda: held(active) == list(ALL) and routes(active) == (True, True))
    active.namespace.ip("route del 10.77.0.0/16 proto 72", "route del fd00:0:0:77::/64 proto 72")
    assert within(2, lambda: routes(active) == (True, True)), "with the next renewal"


def test_a_shared_address_added_on_the_passive_gateway_is_removed(lab: Lab) -> None:
    passive = lab.other(wait_for_roles(lab))
    passive.namespace.ip(f"addr add {ALIAS}/32 dev lan0", f"addr add {GUESTS}/24 dev lan1")
    wait_until(lambda: not held(passive))


def test_a_permanent_duplicate_address_on_the_active_gateway_is_removed(lab: Lab) -> None:
    active = wait_for_roles(lab)
    active.namespace.ip(f"addr add {GUESTS}/24 dev lan1")
    wait_until(lambda: f"{GUESTS}/24" not in active.namespace.run("ip", "addr"))
    assert held(active) == list(ALL)


DROP = (
    "add table inet fault; add chain inet fault in {{ type filter hook input priority 0; }}; "
    "add rule inet fault in {} drop"
)
UNDROP = "nft delete table inet fault"


def alarm_keys(gateway: Gateway) -> set[str]:
    return {alarm["key"] for alarm in gateway.call("status")["alarms"]}


@pytest.mark.thorough
def test_a_guest_port_that_is_put_into_a_bridge_moves_the_role(lab: Lab) -> None:
    active = wait_for_roles(lab)
    with watching(lab) as wait:
        active.namespace.ip("link add br0 type bridge", "link set lan1 master br0")
        try:
            wait_until(lambda: lab.other(active).role() == "active")
            wait(time.monotonic())
            wait_until(lambda: "enslaved_lan1" in alarm_keys(active))
        finally:
            active.namespace.ip("link del br0")
    assert wait_for_roles(lab) is lab.other(active)


@pytest.mark.thorough
@pytest.mark.parametrize("fault", ["rule add to 10.5.0.0/16 blackhole", "route replace 10.5.0.0/16 via 203.0.113.1"])
def test_replies_that_miss_the_guests_move_the_role(fault: str) -> None:
    with Lab(lans=2, wan=True, own_wan=True) as lab:
        lab.start()
        form(lab, ipv6=False)
        propose(lab, networks=SHARED["networks"][:1])
        lab.client.ip(f"route replace default via {GUESTS}")
        with Pinger(lab.client, lab.outside, 0.2) as guest:
            guest.wait_for_reply(0)
            wait_for_roles(lab, lab.a)
            lab.a.namespace.ip(fault)
            guest.wait_for_reply(time.monotonic())
        assert lab.b.role() == "active"


@pytest.mark.thorough
def test_a_firewall_that_drops_a_guests_packets_to_the_virtual_ip_moves_the_role() -> None:
    with Lab(wan=True, own_wan=True) as lab:
        lab.start()
        form(lab, ipv6=False)
        with Pinger(lab.client, lab.virtual_ip, 0.2) as guest:
            guest.wait_for_reply(0)
            wait_for_roles(lab, lab.a)
            lab.a.namespace.run("nft", DROP.format(f"ip daddr {lab.virtual_ip}"))
            guest.wait_for_reply(time.monotonic())
        assert lab.b.role() == "active"


@pytest.mark.thorough
def test_neither_dropped_pings_nor_a_firewall_on_the_probing_gateway_cause_a_failover(lab: Lab) -> None:
    active = wait_for_roles(lab)
    active.namespace.run("nft", DROP.format("icmp type echo-request"))
    active.namespace.run("nft", DROP.format("icmpv6 type echo-request"))
    lab.other(active).namespace.run("nft", DROP.format("iifname lan0"))
    active.namespace.ip("neigh flush dev lan0")
    try:
        time.sleep(15)
        assert active.role() == "active"
    finally:
        for gateway in lab.gateways:
            gateway.namespace.run(*UNDROP.split())


def test_changing_shared_addresses_does_not_interrupt_the_others(lab: Lab) -> None:
    active = wait_for_roles(lab)
    with Sweeper(lab.client, [lab.virtual_ip, GUESTS]) as sweeper, AddressWatch(active.namespace) as watch:
        sweeper.wait_for_replies(0)
        propose(lab, aliases=[{"address": f"{ALIAS6}/128", "port": "lan0"}, {"address": "10.0.0.8/24", "port": "lan0"}])
        assert within(5, lambda: active.holds("10.0.0.8") and not active.holds(ALIAS))
        sweeper.wait_for_replies(time.monotonic())
        assert [len(watch.held(active.namespace, kept)) for kept in sweeper.addresses] == [1, 1], "never let go"
    propose(lab, **SHARED)
    assert within(5, lambda: held(active) == list(ALL) and not active.holds("10.0.0.8"))


def test_addresses_in_use_by_a_client_are_refused_on_their_form_rows(lab: Lab) -> None:
    wait_for_roles(lab)
    free = "10.0.0.9"
    used = "10.0.0.50"
    used6 = "fd00:0:0:1::50"
    rows = [{"address": address, "port": "lan0"} for address in (f"{free}/32", f"{used}/32", f"{used6}/128")]
    with pytest.raises(ChecksFailed) as failed:
        propose(lab, aliases=[*SHARED["aliases"], *rows])
    assert [(finding.key, finding.field) for finding in failed.value.findings] == [
        ("address_in_use", "aliases.3.address"),
        ("address_in_use", "aliases.4.address"),
    ]


def test_a_missing_port_raises_an_alarm_and_gets_its_network_when_it_appears(lab: Lab) -> None:
    wait_for_roles(lab)
    vlan = {"address": "10.66.0.1/24", "port": "lan0.100", "name": "staff"}

    def alarms() -> list[str]:
        return [alarm["key"] for alarm in lab.b.call("status")["alarms"]]

    lab.a.namespace.ip("link add lan0.100 type veth peer name far0", "link set far0 up", "link set lan0.100 up")
    propose(lab, networks=[*SHARED["networks"], vlan])
    assert within(5, lambda: "missing_lan0.100" in alarms())
    assert lab.a.role() in ("active", "passive") and within(12, lambda: lab.a.holds("10.66.0.1")), "the whole one leads"
    lab.b.namespace.ip("link add lan0.100 type veth peer name far0", "link set far0 up", "link set lan0.100 up")
    assert within(10, lambda: "missing_lan0.100" not in alarms())
    propose(lab, **SHARED)
    assert within(5, lambda: not lab.a.holds("10.66.0.1"))
