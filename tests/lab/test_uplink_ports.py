"""Which ports count as uplinks, and when the decision core hears of their carriers; against the real kernel."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network

import pytest

from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.heartbeat import uplinks
from flask_hsmx_cluster.core.heartbeat.announcements import PortFrames
from flask_hsmx_cluster.core.heartbeat.handle import LoopHandle
from flask_hsmx_cluster.core.heartbeat.loop import HeartbeatLoop
from flask_hsmx_cluster.core.heartbeat.runtime import NodeRuntime
from flask_hsmx_cluster.core.heartbeat.startup import ActiveTermFile
from flask_hsmx_cluster.core.heartbeat.topology import LeasedPort, Membership
from flask_hsmx_cluster.core.settings.keys import Key
from flask_hsmx_cluster.core.settings.model import VirtualIP
from flask_hsmx_cluster.core.settings.networks import Route
from flask_hsmx_cluster.core.settings.pppoe import Connection
from flask_hsmx_cluster.core.store.background_writer import StoreWriter
from sample_app.lab import Lab
from tests.support.waiting import wait_until

from .stand_ins import SETTINGS, A, SlowStore

OWN = Membership(A, SETTINGS, 1, (Key(1, b"k" * 32),))
FIRST = "via 192.0.2.1 dev up0"
SECOND = "via 198.51.100.1 dev up1"


def with_shared_route(via: str, *addresses: tuple[str, str]) -> Membership:
    virtual_ips = (*SETTINGS.virtual_ips, *(VirtualIP(ip_interface(address), port) for address, port in addresses))
    routes = (Route(ip_network("0.0.0.0/0"), ip_address(via)),)
    return replace(OWN, settings=replace(SETTINGS, virtual_ips=virtual_ips, routes=routes))


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab() as lab:
        yield lab


@pytest.fixture
def site(lab, tmp_path, monkeypatch):
    """Give gateway A two more ports. The function returned runs its heartbeat loop, and tells what the core heard."""
    ip = lab.a.namespace.ip
    ip("route flush exact 0.0.0.0/0")
    for number, network in enumerate(("192.0.2", "198.51.100")):
        ip(f"link add up{number} type veth peer modem{number}", f"addr add {network}.2/24 dev up{number}")
        ip(f"link set up{number} up", f"link set modem{number} up")
    heard = {}
    dispatch = NodeRuntime.dispatch

    def listen(runtime, event):
        if isinstance(event, events.UplinksFound):
            heard["routers"] = event.routers
            heard["uplinks"] = event.ports
        elif isinstance(event, events.Carrier):
            heard[event.port] = event.up
        dispatch(runtime, event)

    @contextmanager
    def run(membership, routes):
        for route in routes:
            ip(f"route add default {route}")
        with lab.a.namespace.entered():
            loop = HeartbeatLoop(StoreWriter(SlowStore(lambda: None)), ActiveTermFile(tmp_path / "term"), 5555)
            loop._frame_cache.build = lambda _membership, ports: dict.fromkeys(ports, PortFrames())
            thread = threading.Thread(target=loop.run)
            thread.start()
            try:
                loop.apply(membership)
                wait_until(lambda: "uplinks" in heard)
                yield loop, heard
            finally:
                loop.call(loop._leave_cluster)
                loop.end()
                thread.join(5)
                loop.writer.close()

    monkeypatch.setattr(NodeRuntime, "dispatch", listen)
    monkeypatch.setattr("flask_hsmx_cluster.core.heartbeat.loop.SLOW_TICK_INTERVAL_S", 0.05)
    monkeypatch.setattr(uplinks, "INTERVAL_S", 3600.0)
    yield run
    ip("link del up0", "link del up1")


@pytest.mark.parametrize(
    ("membership", "routes", "ports"),
    [
        pytest.param(OWN, [], "", id="none"),
        pytest.param(OWN, [FIRST], "up0", id="own"),
        pytest.param(OWN, [f"{FIRST} table 1000"], "up0", id="policy"),
        pytest.param(OWN, [f"nexthop {FIRST} nexthop {SECOND}"], "up0 up1", id="multipath"),
        pytest.param(OWN, [FIRST, f"{SECOND} metric 900"], "up0", id="spare"),
        pytest.param(OWN, ["via 10.99.0.2", f"{FIRST} metric 900"], "up0", id="via the peer"),
        pytest.param(OWN, ["via 10.0.0.100"], "", id="via the virtual IP"),
        pytest.param(OWN, ["via 10.0.0.254"], "", id="one-armed"),
        pytest.param(with_shared_route("192.0.2.1", ("192.0.2.9/24", "up0")), [SECOND], "up0", id="shared"),
        pytest.param(with_shared_route("10.0.0.254"), [SECOND], "", id="shared one-armed"),
        pytest.param(
            with_shared_route("192.0.2.1", ("192.0.2.9/24", "up0"), ("10.7.0.1/24", "up0")), [], "", id="with guests"
        ),
        pytest.param(replace(OWN, leased_port=LeasedPort("up0")), [SECOND], "up0", id="DHCP"),
        pytest.param(
            replace(OWN, settings=replace(SETTINGS, pppoe=(Connection("dsl", "up0", "hotel"),))), [], "up0", id="PPPoE"
        ),
    ],
)
def test_the_uplinks_follow_from_the_settings_or_else_from_the_default_routes(site, membership, routes, ports):
    with site(membership, routes) as (_loop, heard):
        assert heard["uplinks"] == set(ports.split())
        assert all(heard[port] for port in ports.split())
        if ports.startswith("up0"):
            is_named_by_provider = membership.leased_port or membership.settings.pppoe
            assert ("192.0.2.1" in heard["routers"]) == (not is_named_by_provider)


@pytest.mark.parametrize(
    ("fault", "routes", "severity"),
    [
        ("modem0", [FIRST], "critical"),
        ("up0", [FIRST], "critical"),  # the route vanishes
        ("up0", [FIRST, f"{SECOND} table 100"], "warning"),
    ],
)
def test_an_uplink_that_goes_down_stays_one_and_has_an_alarm(lab, site, fault, routes, severity):
    def alarm():
        return [alarm["severity"] for alarm in LoopHandle(loop).alarms() if alarm["key"] == "carrier_up0"]

    with site(OWN, routes) as (loop, heard):
        lab.a.namespace.ip(f"link set {fault} down")
        wait_until(lambda: alarm() == [severity])
        assert "up0" in heard["uplinks"]
        assert not heard["up0"]
        lab.a.namespace.ip(f"link set {fault} up")
        wait_until(lambda: heard["up0"] and not alarm())


def test_a_port_that_a_hook_switches_off_for_the_passive_role_is_no_uplink_meanwhile(lab, site, monkeypatch):
    monkeypatch.setattr(uplinks, "SETTLE_DELAY_S", 3600.0)
    with site(OWN, [FIRST]) as (loop, heard):
        loop.services.firmware_follows = True
        lab.a.namespace.ip("link set up0 down")
        wait_until(lambda: not heard["uplinks"])
        lab.a.namespace.ip("link set up0 up", f"route add default {FIRST}", "link set modem0 down")
        wait_until(lambda: heard["uplinks"] == {"up0"} and not heard["up0"])
