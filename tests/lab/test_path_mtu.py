"""MTU black holes on a real kernel: they are named, and whatever goes between the gateways arrives all the same."""

import os
import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from flask_hsmx_cluster.core.heartbeat.datagram import DropReason
from sample_app.lab import Gateway, Lab, form, wait_for_roles
from sample_app.lab.forming import ends
from sample_app.lab.sshd import PROGRAM
from sample_app.machines import APP
from tests.bench.connections import pair_with_wan, service_status, wait_for_conntrack_sync
from tests.support.waiting import wait_until

from .hotel import alarms, connect, needs_postgres, put, sell, tree, vouchers, wait_for_ready_pair

BOTH_WAYS = ("sync-a", "sync-b")


def jumbo(lab: Lab) -> None:
    """Give the sync link an MTU of 9000. TCP's segments cross it one by one, as on a cable."""
    lab.switch.ip(*(f"link set {port} mtu 9000" for port in ("br-sync", *BOTH_WAYS)))
    for gateway in lab.gateways:
        gateway.namespace.ip("link set sync0 mtu 9000 gso_max_segs 1")


@contextmanager
def dropping(lab: Lab, what: str, *ports: str) -> Iterator[None]:
    """Let the switch drop packets that come in at some of its ports."""
    table = f"netdev hole-{ports[0]}"
    hook = f"type filter hook ingress devices = {{ {', '.join(ports)} }} priority 5"
    lab.switch.run("nft", "-f", "-", stdin=f"table {table} {{\nchain c {{\n{hook}\n{what} drop\n}}\n}}\n")
    try:
        yield
    finally:
        lab.switch.run("nft", f"delete table {table}")


def holes(gateway: Gateway) -> dict[str, str]:
    alarms = gateway.call("status")["alarms"]
    return {alarm["key"].removeprefix("mtu_"): alarm["text"] for alarm in alarms if alarm["key"].startswith("mtu_")}


def wait_for_holes(lab: Lab, *names: str) -> dict[str, str]:
    def named() -> bool:
        for gateway in lab.gateways:
            gateway.call("preflight")  # it measures at once
        return all(set(holes(gateway)) == set(names) for gateway in lab.gateways)

    wait_until(named, lambda: str([holes(gateway) for gateway in lab.gateways]))
    return holes(lab.a)


def edit(gateway: Gateway) -> bool:
    """Change the settings; return whether the other gateway has them at once."""
    current = gateway.call("settings")
    current["settings"]["advanced"]["boot_hold_s"] += 1
    return bool(gateway.call("propose", settings=current["settings"], base_revision=current["revision"])["delivered"])


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    """A pair that was formed through a black hole. Its backup link has IPv6, and lan0 is no link."""
    with Lab(sync="switch", backup="switch", more={"backup0": ["fd00:98::{}/64"]}) as lab:
        jumbo(lab)
        lab.a.web_address = lab.b.web_address = "[::]:80"
        lab.start()
        a, b = (
            [*ends(lab, gateway)[:2], "--backup", f"fd00:98::{n}/64@backup0"]
            for n, gateway in enumerate(lab.gateways, 1)
        )
        with dropping(lab, "meta length > 1000", *BOTH_WAYS):
            code = lab.a.cli("create", "--virtual-ip", f"{lab.virtual_ip}/24@lan0", *a)["code"]
            lab.b.cli("join", "10.99.0.1", code, *b)
        wait_for_roles(lab, active=lab.a)
        yield lab


def test_an_mtu_black_hole_raises_an_alarm_until_it_is_fixed(lab: Lab) -> None:
    with (
        dropping(lab, "meta length > 1500", *BOTH_WAYS),
        dropping(lab, "meta length > 1499", "backup-a"),
        dropping(lab, "meta length > 1400", "lan-b"),
    ):
        holes_found = wait_for_holes(lab, "sync", "backup", "lan0 (Ethernet)")
        edit(lab.a)
        wait_until(lambda: lab.a.call("settings")["revision"] == lab.b.call("settings")["revision"])
    assert "packets of 9000 bytes do not" in holes_found["sync"]
    assert holes_found["backup"].endswith(
        "gateway-a to gateway-b, packets of 1492 bytes arrive, but packets of 1500 bytes do not."
    )
    assert "(Ethernet). From gateway-b to gateway-a, packets of 1400 bytes arrive" in holes_found["lan0 (Ethernet)"]
    wait_for_holes(lab)
    assert not lab.a.call("status")["counters"][DropReason.MALFORMED.value], "the heartbeat hears no probe"


@pytest.mark.thorough
def test_unequal_mtus_are_detected_automatically(lab: Lab) -> None:
    lab.b.namespace.ip("link set sync0 mtu 1400")
    wait_until(lambda: "From gateway-a to gateway-b, packets of 1400 bytes" in holes(lab.a).get("sync", ""))
    lab.a.namespace.ip("link set sync0 mtu 1400")
    wait_until(lambda: not holes(lab.a) and not holes(lab.b))
    jumbo(lab)


@pytest.mark.thorough
@pytest.mark.parametrize(("author", "lost"), [("a", "dport"), ("b", "sport")], ids=["request", "answer"])
def test_a_peer_request_uses_another_link_when_tcp_stalls(lab: Lab, author: str, lost: str) -> None:
    with dropping(lab, f"tcp {lost} 80 meta length > 100", "sync-a"):
        assert edit(getattr(lab, author))


@pytest.mark.thorough
def test_undelivered_settings_raise_an_alarm(lab: Lab) -> None:
    with dropping(lab, "tcp dport 80 meta length > 100", *BOTH_WAYS, "backup-a", "backup-b"):
        assert not edit(lab.a)
        wait_until(lambda: all("settings_undelivered" in alarms(gateway) for gateway in lab.gateways), timeout_s=180)
    wait_until(lambda: not any("settings_undelivered" in alarms(gateway) for gateway in lab.gateways))


@pytest.mark.thorough
@needs_postgres
@pytest.mark.skipif(not PROGRAM.exists() or not shutil.which("rsync"), reason="not installed: openssh-server, rsync")
def test_database_and_file_replication_avoid_a_link_that_drops_large_packets() -> None:
    def arrive(name: str) -> None:
        put(tree(lab.a) / name, os.urandom(100_000))
        with connect(lab.a) as connection, connection.transaction():
            sold = {sell(connection) for _ in range(300)}
        wait_until(lambda: sold <= vouchers(lab.b) and (tree(lab.b) / name).exists(), timeout_s=120)
        wait_for_ready_pair(lab)

    with Lab(sync="switch", backup="switch", app=APP, postgres=True) as lab:
        for gateway in lab.gateways:
            gateway.declare_files(portal=[])
        jumbo(lab)
        lab.start()
        for gateway in lab.gateways:
            gateway.open_page()
        with dropping(lab, "meta length > 1500", *BOTH_WAYS):
            form(lab)
            arrive("before forming")
        wait_until(lambda: "by 10.99.0.1" in {job["result"] for job in lab.b.call("status")["jobs"]})
        with dropping(lab, "meta length > 1500", "sync-a"):
            arrive("later")


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("conntrackd"), reason="not installed: conntrackd")
def test_sync_of_guest_connections_avoids_a_link_that_drops_large_packets() -> None:
    with pair_with_wan() as lab, lab.client.socket(socket.AF_INET, socket.SOCK_DGRAM) as guest:

        def known() -> bool:
            for port in range(20_000, 20_500):
                guest.sendto(b"hello", (lab.outside, port))
            return bool(service_status(lab.b, "conntrack")["entries"].get("peer", 0) >= 500)

        wait_for_conntrack_sync(lab)
        with dropping(lab, "meta length > 600", *BOTH_WAYS):
            wait_until(known, lambda: str(service_status(lab.b, "conntrack")))
