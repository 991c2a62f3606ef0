"""Against a real kernel, without agents: copies of shared addresses, their order, their routes, and who answers."""

import json
from collections.abc import Iterator
from contextlib import closing
from ipaddress import ip_address, ip_interface
from types import SimpleNamespace

import pytest

from flask_hsmx_cluster.core.heartbeat.devices import ports_now
from flask_hsmx_cluster.core.heartbeat.reconciler import Reconciler
from flask_hsmx_cluster.core.linux.address_lease import AddressLease, build_shared_address_for_port
from flask_hsmx_cluster.core.linux.netlink import RequestSocket
from flask_hsmx_cluster.core.linux.ports import prepare_port
from flask_hsmx_cluster.core.linux.routes import KernelRoute, look_up_route
from sample_app.lab import Lab


class Machine:
    """Two fresh ports, ``guests`` and ``other``, in a gateway's namespace."""

    def __init__(self, namespace, requests):
        self.ip = namespace.ip
        self.run = namespace.run
        self.requests = requests
        self.events = []
        self.ip("link add guests type veth peer name other", "link set guests up", "link set other up")
        prepare_port("guests")

    def share(self, address, *aliases):
        self.port = next(port for port in ports_now() if port.name == "guests")
        shared = [
            build_shared_address_for_port(ip_interface(text), self.port, alias=text != address)
            for text in (address, *aliases)
        ]
        self.lease = AddressLease(self.requests, shared, 600)
        writer = SimpleNamespace(record=lambda *event: self.events.append(event))
        self.reconciler = Reconciler(self.requests, self.lease, writer)

    def addresses(self, port="guests"):
        (link,) = json.loads(self.run("ip", "-j", "addr", "show", port))
        return [f"{entry['local']}/{entry['prefixlen']}" for entry in link["addr_info"] if entry["scope"] == "global"]

    def look_up_route(self, address):
        return look_up_route(self.requests, ip_address(address).packed)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab() as lab:
        yield lab


@pytest.fixture
def machine(lab: Lab) -> Iterator[Machine]:
    with lab.a.namespace.entered(), closing(RequestSocket()) as requests:
        yield Machine(lab.a.namespace, requests)
    lab.a.namespace.ip("link del guests")


@pytest.mark.parametrize("active", [False, True])
@pytest.mark.parametrize(
    ("shared", "copy"),
    [
        ("192.0.2.1/24", "192.0.2.1/16 dev guests"),
        ("192.0.2.1/24", "192.0.2.1/32 dev guests label guests:0"),
        ("192.0.2.1/24", "192.0.2.1 peer 192.0.2.9 dev guests"),
        ("192.0.2.1/24", "192.0.2.1/24 dev other valid_lft 600 preferred_lft 600"),
        ("2001:db8::1/64", "2001:db8::1/48 dev guests nodad"),
        ("2001:db8::1/64", "2001:db8::1/64 dev other nodad"),
    ],
)
def test_a_duplicate_shared_address_is_removed(machine: Machine, shared: str, copy: str, active: bool) -> None:
    machine.share(shared)
    machine.ip(f"addr add {copy}", "addr add 192.0.2.77/24 dev other")
    if active:
        machine.lease.hold()
    machine.reconciler.run(active, 0.0)
    assert machine.addresses() == [shared] * active
    assert machine.addresses("other") == ["192.0.2.77/24"], "nothing else goes with it"
    assert "removed" in machine.events[0][2]


def test_shared_address_on_a_point_to_point_device_is_not_removed_as_a_duplicate(machine: Machine) -> None:
    machine.share("192.0.2.1/24")
    machine.ip("addr add 192.0.2.1 peer 198.51.100.1 dev other")
    machine.reconciler.run(True, 0.0)
    assert machine.addresses("other") == ["192.0.2.1/32"]


def test_a_duplicate_address_that_keeps_returning_raises_an_alarm(machine: Machine) -> None:
    machine.share("192.0.2.1/24")
    for now in range(3):
        assert not machine.reconciler.persistent_stray(now)
        machine.ip("addr add 192.0.2.1/16 dev guests")
        machine.reconciler.run(False, now)
    assert (machine.reconciler.persistent_stray(3), machine.reconciler.persistent_stray(60)) == ("192.0.2.1/16", "")


@pytest.mark.parametrize(("length", "alias_length"), [(24, 24), (32, 32), (24, 28), (28, 24)])
def test_a_restored_address_becomes_the_primary_one_again(machine: Machine, length: int, alias_length: int) -> None:
    shared = [f"192.0.2.2/{length}", f"192.0.2.10/{alias_length}", f"192.0.2.11/{alias_length}"]
    machine.share(*shared)
    machine.lease.hold()
    machine.ip(f"addr del {shared[0]} dev guests")
    assert machine.reconciler.run(True, 0.0)
    assert machine.addresses() == shared


def test_address_reordering_that_cannot_succeed_is_attempted_only_once(machine: Machine) -> None:
    machine.share("192.0.2.2/24", "192.0.2.20/28")
    machine.ip("addr add 192.0.2.78/24 dev guests")
    machine.reconciler.run(True, 0.0)
    machine.lease.remove = pytest.fail
    assert not machine.reconciler.run(True, 1.0)
    assert len(machine.addresses()) == 3


@pytest.mark.parametrize(("network", "length"), [("192.0.2.", 24), ("2001:db8::", 64)])
def test_route_to_the_guests_exists_even_without_the_gateways_own_address(
    machine: Machine, network: str, length: int
) -> None:
    own = f"{network}2/{length} dev guests"
    guest = f"{network}50"
    machine.ip(f"addr add {own}")
    machine.share(f"{network}1/{length}")
    machine.lease.hold()
    machine.ip(f"addr del {own}")
    assert machine.look_up_route(guest).device == machine.port.index
    machine.ip(f"route del {network}0/{length}")
    machine.lease.renew()
    assert machine.look_up_route(guest).device == machine.port.index
    machine.lease.release()
    assert machine.look_up_route(guest).device != machine.port.index


def test_blackhole_routes_and_bridge_ports_are_detected(machine: Machine) -> None:
    machine.ip("route add blackhole 198.51.100.0/24", "link add br0 type bridge", "link set guests master br0")
    assert machine.look_up_route("198.51.100.1") == KernelRoute(0)
    assert machine.look_up_route("10.0.0.1").local
    links = machine.requests.carriers()
    assert [links[name].part_of for name in ("guests", "other", "br0")] == ["bridge", "", ""]
