"""DHCP servers, configured as the manual says: after a failover, no guest gets another guest's address."""

import json
import re
import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from scapy.layers.dhcp import BOOTP, DHCP
from scapy.layers.inet import IP, UDP
from scapy.layers.l2 import Ether

from sample_app.lab import Gateway, Lab, form
from sample_app.lab.privileges import REPOSITORY
from tests.bench.connections import wait_for_conntrack_sync
from tests.support.marks import first_and_thorough
from tests.support.waiting import wait_until

RECIPES = (REPOSITORY / "docs/reference/recipes.md").read_text()
MANUAL = RECIPES.partition("## DHCP leases")[2].partition("\n## ")[0].replace("eth0.5", "lan1")
#: With one address in the pool, a server that has lost the lease gives it away again.
POOL = "10.5.1.1"
GUEST = "02:00:00:00:77:01"
NEWCOMER = "02:00:00:00:77:02"
DISCOVER = 1
OFFER = 2
REQUEST = 3
ACK = 5
PROGRAMS = {"kea": "kea-dhcp4", "dnsmasq": "dnsmasq"}


def block(language: str) -> str:
    return re.findall(f"```{language}\n(.*?)```", MANUAL, re.DOTALL)[0]


def declare(gateway: Gateway, server: str, config: Path) -> None:
    """Declare the server and its leases, with the lab's paths."""
    leases = str(gateway.files / "leases")
    gateway.declare_files(leases=["*.pid"])
    if server == "kea":
        text = block("json").replace("/var/lib/kea", leases)
        run = [
            "/usr/bin/env",
            f"KEA_PIDFILE_DIR={leases}",
            "KEA_LOCKFILE_DIR=none",
            "/usr/sbin/kea-dhcp4",
            "-c",
            str(config),
        ]
    else:
        text = block("text").replace("/srv/firmware/leases", leases)
        run = ["/usr/sbin/dnsmasq", "--keep-in-foreground", "--pid-file=", f"--conf-file={config}"]
    config.write_text(text.replace("10.5.200.254", POOL))
    gateway.environment["HSMX_CLUSTER_SERVICES"] = json.dumps([{"name": "DHCP", "run": run}])


def ask(lab: Lab, mac: str, kind: int, *options: tuple[str, str]) -> tuple[int, str] | None:
    """Send a guest's message. Return the answer's type and address, or None after 4 s: dnsmasq pings for 3 s."""
    hardware = bytes.fromhex(mac.replace(":", ""))
    frame = (
        Ether(src=mac, dst="ff:ff:ff:ff:ff:ff")
        / IP(src="0.0.0.0", dst="255.255.255.255")
        / UDP(sport=68, dport=67)
        / BOOTP(chaddr=hardware, xid=kind, flags="B")
        / DHCP(options=[("message-type", kind), *options, "end"])
    )
    with lab.client.socket(socket.AF_PACKET, socket.SOCK_RAW) as wire, suppress(TimeoutError):
        with lab.client.entered():
            wire.bind(("lan1", 0x0800))
        wire.settimeout(4)
        wire.send(bytes(frame))
        for _ in range(100):
            answer = Ether(wire.recv(2048))
            if DHCP in answer and answer[BOOTP].xid == kind and answer[BOOTP].chaddr[:6] == hardware:
                return dict(option for option in answer[DHCP].options if len(option) == 2)["message-type"], answer[
                    BOOTP
                ].yiaddr
    return None


def leases_of(gateway: Gateway) -> str:
    with suppress(FileNotFoundError):  # rsync has renamed its temporary file
        return "".join(path.read_text() for path in (gateway.files / "leases").glob("[!.]*") if path.is_file())
    return ""


@contextmanager
def open_site(server: str, wan: bool = False) -> Iterator[Lab]:
    """Give a pair whose DHCP server has offered its only address to the guest."""
    if not shutil.which(PROGRAMS[server]):
        pytest.skip(f"not installed: {PROGRAMS[server]}")
    with Lab(sync="switch", backup="switch", lans=2, wan=wan) as lab:
        for gateway in lab.gateways:
            declare(gateway, server, lab.directory / f"dhcp-{gateway.name}.conf")
        lab.start()
        form(lab, ipv6=not wan)
        current = lab.a.call("settings")
        networks = [{"address": "10.5.0.1/16", "port": "lan1", "name": "guests"}]
        lab.a.call("propose", settings={**current["settings"], "networks": networks}, base_revision=current["revision"])
        wait_until(lambda: ask(lab, GUEST, DISCOVER) == (OFFER, POOL), lambda: lab.a.log("agent")[-2000:])
        yield lab


def assert_lease_is_kept(lab: Lab) -> None:
    wait_until(lambda: lab.b.role() == "active")
    wait_until(lambda: ask(lab, GUEST, DISCOVER) == (OFFER, POOL), lambda: lab.b.log("agent")[-2000:])
    assert GUEST in leases_of(lab.b)
    assert ask(lab, NEWCOMER, DISCOVER) is None


@pytest.mark.parametrize("server", first_and_thorough("dnsmasq", "kea"))
def test_a_dhcp_lease_survives_a_failover(server: str) -> None:
    with open_site(server) as lab:
        wait_until(lambda: ask(lab, GUEST, REQUEST, ("requested_addr", POOL), ("server_id", "10.5.0.1")) == (ACK, POOL))
        wait_until(lambda: GUEST in leases_of(lab.b), lambda: str(lab.b.call("status")["files"]))
        lab.faults.power_off(lab.a)
        assert_lease_is_kept(lab)


@pytest.mark.thorough
@pytest.mark.parametrize("server", PROGRAMS)
def test_the_last_lease_arrives_while_an_open_web_request_uses_up_the_handover(server: str) -> None:
    with open_site(server, wan=True) as lab, lab.client.socket(socket.AF_INET, socket.SOCK_STREAM) as browser:
        wait_for_conntrack_sync(lab)
        browser.settimeout(30)
        browser.connect((lab.virtual_ip, 80))
        assert ask(lab, GUEST, REQUEST, ("requested_addr", POOL), ("server_id", "10.5.0.1")) == (ACK, POOL)
        browser.sendall(b"GET / HTTP/1.1\r\n")  # it never ends
        lab.a.call("failover")
        assert_lease_is_kept(lab)
        assert {"reason": "request", "drained": True} in [each.get("facts") for each in lab.a.call("events")["events"]]
