"""What the guest checks ask, against real servers: from the machine that has them, and through the wire."""

import contextlib
import json
import shutil
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.services import guest_checks
from sample_app.lab import Lab, Namespace
from sample_app.lab.internet import Internet
from tests.support.waiting import wait_until

pytestmark = pytest.mark.skipif(not shutil.which("dnsmasq"), reason="not installed: dnsmasq (Debian: dnsmasq-base)")
DNSMASQ = ("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts")


@pytest.fixture(scope="module")
def wires() -> Iterator[Lab]:
    with Lab(wan=True) as lab:
        yield lab


@contextlib.contextmanager
def running(where: Namespace, *argv: str) -> Iterator[None]:
    with where.popen(*argv) as server:
        try:
            yield
        finally:
            server.kill()


def finds(words: str, where: Namespace, probe: Callable[..., None], *arguments: Any) -> None:
    def found() -> str:
        try:
            with where.entered():
                probe(*arguments, 0.3)
        except guest_checks.GuestProbeFailed as error:
            return f"{error} [{'upstream' if error.upstream else 'here'}]"
        return "served"

    wait_until(lambda: words in found(), found)


@pytest.mark.parametrize("server", ["dnsmasq", "kea-dhcp4"])
def test_the_dhcp_probe_detects_a_working_and_a_dead_server(wires: Lab, server: str, tmp_path: Path) -> None:
    if not shutil.which(server):
        pytest.skip(f"not installed: {server}")
    (tmp_path / "kea.json").write_text(
        json.dumps(
            {
                "Dhcp4": {
                    "interfaces-config": {"interfaces": ["lan0"]},
                    "lease-database": {"type": "memfile", "persist": False},
                    "subnet4": [
                        {
                            "id": 1,
                            "subnet": "10.0.0.0/24",
                            "pools": [{"pool": "10.0.0.200-10.0.0.201"}],
                            "option-data": [{"name": "routers", "data": "10.0.0.1"}],
                        }
                    ],
                }
            }
        )
    )
    kea = ("env", f"KEA_PIDFILE_DIR={tmp_path}", "KEA_LOCKFILE_DIR=none", server, "-c", str(tmp_path / "kea.json"))
    dnsmasq = (*DNSMASQ, "--no-ping", "--leasefile-ro", "--dhcp-range=10.0.0.200,10.0.0.201")
    finds("offers no address. [here]", wires.a.namespace, guest_checks.probe_dhcp, "lan0", "10.0.0.1")
    with running(wires.a.namespace, *(dnsmasq if server == "dnsmasq" else kea)):
        for gateway in wires.gateways:
            finds("served", gateway.namespace, guest_checks.probe_dhcp, "lan0", "10.0.0.1")
        finds("does not name 10.0.0.100", wires.b.namespace, guest_checks.probe_dhcp, "lan0", "10.0.0.100")
    finds("does not exist", wires.a.namespace, guest_checks.probe_dhcp, "lan9", "10.0.0.1")


@pytest.mark.parametrize("address", ["10.0.0.1", "fd00:0:0:1::1"])
def test_dns_probe_distinguishes_a_dead_server_from_a_dead_upstream_server(wires: Lab, address: str) -> None:
    a = wires.a.namespace
    b = wires.b.namespace
    with a.socket(socket.AF_INET6, socket.SOCK_DGRAM) as hanging:
        hanging.bind(("::", 53))
        finds("timed out. [here]", b, guest_checks.probe_dns, address, "a.example")
    with running(a, *DNSMASQ, f"--address=/a.example/{address}", "--address=/no.example/", "--server=10.0.0.254"):
        finds("served", b, guest_checks.probe_dns, address, "a.example")
        finds("NXDOMAIN. [upstream]", b, guest_checks.probe_dns, address, "no.example")
        finds("servers. [upstream]", b, guest_checks.probe_dns, address, "far.example")


def test_uplink_probe_passes_through_the_same_nat_as_guest_traffic(wires: Lab) -> None:
    a = wires.a.namespace
    question = ("lan0", "10.0.0.1", [(wires.outside, 81), (wires.outside, 80)])
    with contextlib.closing(Internet(wires)):
        finds("[upstream]", a, guest_checks.probe_uplink, *question)
        a.ip(f"addr add {wires.wan_ip}/24 dev wan0", f"route add default via {wires.wan_router}")
        finds("served", a, guest_checks.probe_uplink, *question)
        finds("served", a, guest_checks.probe_portal, wires.outside, 80, "/100000")
        finds("refused", a, guest_checks.probe_portal, wires.outside, 81, "/")
        a.run("nft", "flush ruleset")
        finds("NAT or a route is wrong. [here]", a, guest_checks.probe_uplink, *question)
        a.sysctl({"net/ipv4/ip_forward": 0})
        finds("does not forward", a, guest_checks.probe_uplink, *question)


def test_only_a_neighbour_probes_over_the_network(wires: Lab) -> None:
    wires.b.namespace.ip("route add 10.5.0.0/16 via 10.0.0.1")
    with wires.b.namespace.entered():
        results = [
            guest_checks.find_own_address_in_network(address, "lan0")
            for address in ("10.0.0.9", "fd00:0:0:1::9", "10.5.0.1", "fd05::1")
        ]
        assert guest_checks.answers_ping("10.0.0.1", 60)
        assert guest_checks.answers_ping("fd00:0:0:1::1", 60)
        assert not guest_checks.answers_ping("10.0.0.9", 0.1)
    assert results == ["10.0.0.2", "fd00:0:0:1::2", "", ""]
