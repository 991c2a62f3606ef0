"""The lease of many addresses: what is sent to the kernel when, without a kernel."""

import errno
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest

from flask_hsmx_cluster.core.heartbeat import topology
from flask_hsmx_cluster.core.linux import address_lease
from flask_hsmx_cluster.core.linux.address_lease import (
    ALIAS_GROUPS,
    AddressLease,
    KernelRefusal,
    SharedAddress,
    SharedRoute,
    build_shared_address_for_port,
)
from flask_hsmx_cluster.core.linux.netlink import parse_address
from flask_hsmx_cluster.core.linux.ports import Port, PortAddress
from flask_hsmx_cluster.core.linux.routes import KernelRoute
from flask_hsmx_cluster.core.settings.model import Settings, VirtualIP
from flask_hsmx_cluster.core.settings.networks import Alias, Network
from flask_hsmx_cluster.errors import NetworkError
from tests.unit.settings.examples import GOOD

UP = 16
NEW = 20
GONE = 21
NEW_ROUTE = 24
NO_ROUTE = 25
GET_ROUTE = 26
ROUTE = SharedRoute(ip_network("10.77.0.0/16"), ip_address("10.20.0.9"), ip_address("10.20.0.1"), 3)


class FakeKernel:
    """A fake netlink socket. ``refusals`` are errno values by kind of message, or by address."""

    def __init__(self) -> None:
        self.batches: list[list[tuple[int, str]]] = []
        self.refusals: dict[int | str, int] = {}
        self.lifetimes: list[int | None] = []  #: address lifetimes of the last batch, s

    def attempt(self, batch: list[bytearray]) -> dict[int, int]:
        new = [parse_address(memoryview(message)[16:]) for message in batch if message[4] == NEW]
        self.lifetimes = [address.valid_s for address in new if address] or self.lifetimes
        messages = [(message[4], _make_address(message)) for message in batch]
        self.batches.append(messages)
        refusals = [self.refusals.get(target, self.refusals.get(kind)) for kind, target in messages]
        return {place: number for place, number in enumerate(refusals) if number}

    def transact(self, batch: list[bytearray], tolerate: frozenset[int] = frozenset()) -> int:
        refusals = self.attempt(batch)
        if set(refusals.values()) - tolerate:
            raise NetworkError("The kernel refused an address")
        return len(refusals)

    def take(self) -> list[tuple[int, str]]:
        messages = [message for batch in self.batches for message in batch]
        self.batches = []
        return messages


def _make_address(message: bytearray) -> str:
    address = parse_address(memoryview(message)[16:]) if message[4] in (NEW, GONE) else None
    return address.address if address else ""


def make_lease(kernel: Any, aliases: int = 10, routes: tuple[SharedRoute, ...] = (ROUTE,)) -> AddressLease:
    many = [SharedAddress(ip_interface(f"10.50.0.{at + 1}/32"), "lan0", 2, alias=True) for at in range(aliases)]
    few = [SharedAddress(ip_interface(text), "lan0", 2) for text in ("10.0.0.100/24", "fd00::1/64")]
    return AddressLease(kernel, [*many, *few], 2, routes)


def test_taking_the_lease_adds_virtual_ips_then_aliases_then_routes() -> None:
    kernel = FakeKernel()
    make_lease(kernel).hold()
    messages = kernel.take()
    assert [address for _kind, address in messages[:3]] == ["10.0.0.100", "fd00::1", "10.50.0.1"]
    assert [kind for kind, _address in messages] == [NEW] * 12 + [NEW_ROUTE]
    assert len({address for kind, address in messages if kind == NEW}) == 12


@pytest.mark.parametrize(
    ("refusals", "timeout_s", "lookups"),
    [({}, 600, 3), ({}, 0, 1), ({"fe80::1": errno.EACCES}, 600, 0)],
    ids=["late", "too late", "refused"],
)
def test_macvlan_comes_up_once_its_link_local_address_works(monkeypatch, refusals, timeout_s, lookups) -> None:
    kernel = FakeKernel()
    kernel.refusals = refusals
    answers = iter([False, False, True])

    def look_up(_requests, address):
        kernel.batches.append([(GET_ROUTE, str(ip_address(address)))])
        return KernelRoute(1, local=next(answers))

    monkeypatch.setattr(address_lease, "look_up_route", look_up)
    monkeypatch.setattr(address_lease, "_LOCAL_TIMEOUT_S", timeout_s)
    shared = [SharedAddress(ip_interface(text), "wan0", 3, switched=True) for text in ("fd00::1/64", "fe80::1/64")]
    AddressLease(kernel, shared, 2).hold()
    waiting = [(GET_ROUTE, "fe80::1")] * lookups
    assert kernel.take() == [(NEW, "fe80::1"), *waiting, (UP, ""), (NEW, "fd00::1"), (NEW, "fe80::1")]


@pytest.mark.parametrize("off_subnet", [False, True])
@pytest.mark.parametrize("virtual_mac", [False, True])
def test_macvlan_that_forwards_ipv6_gets_a_link_local_address(off_subnet: bool, virtual_mac: bool) -> None:
    vip = VirtualIP(ip_interface("2001:db8::2/64"), "wan0", off_subnet=off_subnet, virtual_mac=virtual_mac)
    planned = topology.planned_addresses(replace(GOOD, virtual_ips=(vip,)))
    assert any(entry.address.is_link_local for entry in planned) == (off_subnet and virtual_mac)


def test_renewal_covers_virtual_ips_and_one_group_of_aliases() -> None:
    kernel = FakeKernel()
    lease = make_lease(kernel)
    lease.renew()
    assert len(kernel.take()) == 13, "the first one takes all: new addresses may be among them"
    turns = []
    for _ in range(ALIAS_GROUPS):
        lease.renew()
        messages = kernel.take()
        assert [address for _kind, address in messages[:2]] == ["10.0.0.100", "fd00::1"]
        assert messages[-1][0] == NEW_ROUTE
        turns.append({address for _kind, address in messages[2:-1]})
    assert len(set.union(*turns)) == sum(len(turn) for turn in turns) == 10


def test_release_removes_routes_then_addresses_in_reverse_order() -> None:
    kernel = FakeKernel()
    lease = make_lease(kernel)
    lease.hold()
    kernel.take()
    lease.release()
    messages = kernel.take()
    assert messages[0][0] == NO_ROUTE
    assert {kind for kind, _address in messages[1:]} == {GONE}
    assert messages[-1][1] == "10.0.0.100", "the others of its network are not moved up into its place one by one"
    lease.renew()
    assert len(kernel.take()) == 13


def test_first_renewal_with_another_lifetime_covers_all_addresses() -> None:
    kernel = FakeKernel()
    lease = make_lease(kernel, routes=())
    lease.hold()
    kernel.take()
    for lease_s in (60, 2):
        lease.resize(lease_s)
        lease.renew()
        assert kernel.lifetimes == [lease_s] * 12
        assert len(kernel.take()) == 12
    lease.resize(2)
    lease.renew()
    assert len(kernel.take()) < 12


@pytest.mark.parametrize("number", [errno.ENETUNREACH, errno.EINVAL])
def test_addresses_are_still_held_when_the_kernel_rejects_a_route(number: int) -> None:
    kernel = FakeKernel()
    lease = make_lease(kernel)
    kernel.refusals[NEW_ROUTE] = number
    lease.hold()
    assert lease.route_problem
    kernel.refusals.clear()
    lease.renew()
    assert not lease.route_problem


@pytest.mark.parametrize("number", [errno.EPERM, errno.ENODEV])
def test_a_kernel_that_refuses_every_address_is_an_error(number: int) -> None:
    kernel = FakeKernel()
    kernel.refusals[NEW] = number
    with pytest.raises(NetworkError, match="every address"):
        make_lease(kernel).hold()


def test_rejected_address_does_not_block_the_others() -> None:
    kernel = FakeKernel()
    lease = make_lease(kernel)
    kernel.refusals["fd00::1"] = kernel.refusals["10.50.0.2"] = errno.EACCES
    lease.hold()
    refusal = KernelRefusal("permission was denied")
    assert lease.refused == {(2, "fd00::1"): refusal, (2, "10.50.0.2"): refusal}
    del kernel.refusals["fd00::1"]
    for _ in range(ALIAS_GROUPS):
        lease.renew()
    assert lease.refused == {(2, "10.50.0.2"): KernelRefusal("permission was denied", 2)}, (
        "an alias is tried in its turn only"
    )
    kernel.refusals["10.50.0.2"] = errno.ENODEV
    for _ in range(ALIAS_GROUPS):
        lease.renew()
    assert not lease.refused, "that its port is gone is said of the port"


def test_addresses_of_a_device_that_stays_down_count_as_rejected() -> None:
    kernel = FakeKernel()
    shared = [SharedAddress(ip_interface(f"10.{at}.0.1/16"), f"lan{at}", at, switched=at == 2) for at in (1, 2)]
    lease = AddressLease(kernel, shared, 2)  # type: ignore[arg-type]
    kernel.refusals[UP] = errno.EADDRINUSE
    lease.hold()
    assert lease.refused.keys() == {(2, "10.2.0.1")}


def test_expiring_lease_does_not_remove_the_ports_own_network() -> None:
    own = PortAddress(ip_interface("10.0.0.1/24"), None)
    leased = PortAddress(ip_interface("10.20.0.1/16"), 2)
    lan = Port("lan0", 2, "02:00:00:00:00:01", "ethernet", 1500, True, (own, leased))
    assert str(build_shared_address_for_port(ip_interface("10.0.0.7/24"), lan).interface) == "10.0.0.7/32"
    assert str(build_shared_address_for_port(ip_interface("10.20.0.1/16"), lan).interface) == "10.20.0.1/16", (
        "what is leased is not own"
    )


# The addresses by which the gateways monitor each other


def list_watched_addresses(settings: Settings) -> dict[str, list[str]]:
    return {
        port: [str(planned.address.ip) for planned in shared]
        for port, shared in topology.list_watched_addresses(settings).items()
    }


def test_watched_addresses_prefer_virtual_ips_then_networks_then_aliases() -> None:
    settings = replace(
        GOOD,
        networks=(Network(ip_interface("10.20.0.1/16"), "lan1"), Network(ip_interface("10.21.0.1/16"), "lan0")),
        aliases=tuple(Alias(ip_interface(f"10.5{at % 3}.0.{at // 3 + 1}/32"), f"lan{at % 3}") for at in range(300)),
    )
    assert list_watched_addresses(settings) == {
        "lan0": ["10.0.0.100", "2001:db8::100"],
        "lan1": ["10.20.0.1"],
        "lan2": ["10.52.0.1"],
    }


def test_a_heartbeat_has_room_for_the_watched_ports() -> None:
    networks = tuple(Network(ip_interface(f"10.{at + 20}.0.1/16"), f"lan0.{at}") for at in range(100))
    ports = topology.watched_port_names(replace(GOOD, networks=networks))
    assert ports[0] == "lan0"
    assert len(ports) == 8
    assert len(topology.group_shared_addresses_by_port(replace(GOOD, networks=networks))) == 101, (
        "the others carry their addresses, too"
    )
