"""The running pair, broken in every way that a cable, a process or a neighbour can break it.

Figures of milliseconds are the benchmark's; here count who is active, who holds the address, and for how long two do.
"""

import hmac
import random
import re
import socket
import struct
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.linux.frames import FrameRequest, build_frames
from flask_hsmx_cluster.core.linux.packet_socket import PortSocket
from flask_hsmx_cluster.core.rpc import user
from sample_app.lab import AddressWatch, ArpWatch, Gateway, Lab, Pinger, neighbour, roles, wait_for_roles
from sample_app.lab.namespace import TIMEOUT_S, Namespace

from ..fuzz.targets.frame import arp
from ..support.waiting import wait_until, within
from .patience import a_lease_of
from .queries import alarm_keys, events_since, last_event, users

#: A lease, the kernel's delay and the probes (the bound that is stated).
LEASE_S = 2.0
MARGIN_S = 1.25


@pytest.fixture
def lab(lab: Lab) -> Lab:
    """The pair, healed: both agents up, all cables in, gateway a active."""
    heal(lab)
    return lab


@pytest.fixture
def watch(lab: Lab) -> Iterator[AddressWatch]:
    with AddressWatch(lab.a.namespace, lab.b.namespace) as watch:
        yield watch


def heal(lab: Lab) -> None:
    faults = lab.faults
    faults.loss(0)
    faults.end_busy()
    faults.isolate(False)
    for gateway in lab.gateways:
        for cable in lab.cables:
            faults.plug(gateway, cable)
            faults.mend(gateway, cable)
        faults.wrong_vlan(gateway, False)
        faults.spanning_tree(gateway, False)
        faults.ipv6(gateway, True)
        if gateway.agent is None or gateway.agent.poll() is not None:
            gateway.start_agent()
        if gateway.web is None:
            gateway.start_web()
        gateway.wait_until_ready()
    if wait_for_roles(lab) is lab.b:
        lab.b.call("failover")
        wait_for_roles(lab, lab.a)


def holders(lab: Lab, address: str = "") -> list[str]:
    return [gateway.name for gateway in lab.gateways if gateway.holds(address or lab.virtual_ip)]


# One gateway dies ------------------------------------------------------------------------------------------


def test_powering_off_the_active_gateway_causes_a_failover_and_no_failback(lab: Lab) -> None:
    with Pinger(lab.client, lab.virtual_ip) as pinger:
        pinger.wait_for_reply(0)
        at = lab.faults.power_off(lab.a)
        assert within(2, lambda: lab.b.role() == "active"), lab.b.log("agent")
        pinger.wait_for_reply(at + 0.5)
    mac = re.search(r"[0-9a-f:]{17}", lab.b.namespace.run("ip", "-br", "link", "show", "lan0"))
    assert mac and neighbour(lab.client, lab.virtual_ip) == mac[0], "the announcement moved the client's cache"
    lab.faults.power_on(lab.a)
    assert wait_for_roles(lab) is lab.b
    time.sleep(3)
    assert roles(lab) == {"a": "passive", "b": "active"}, "a returning gateway does not take over again"
    assert holders(lab) == ["b"]


@pytest.mark.thorough
def test_an_ipv6_virtual_ip_fails_over(lab: Lab) -> None:
    with Pinger(lab.client, lab.virtual_ip6) as pinger:
        pinger.wait_for_reply(0)
        at = lab.faults.power_off(lab.a)
        pinger.wait_for_reply(at + 0.5)
    lab.faults.power_on(lab.a)


def test_a_killed_agent_causes_a_failover(lab: Lab, watch: AddressWatch) -> None:
    at = lab.faults.kill_agent(lab.a)
    with ArpWatch(lab.client, lab.virtual_ip) as arp:
        assert within(LEASE_S + MARGIN_S, lambda: lab.b.role() == "active"), lab.b.log("agent")
        time.sleep(0.3)
        assert holders(lab) == ["b"]
        assert arp.two_macs_ms() == 0
    assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0
    lab.a.start_agent()
    lab.a.wait_until_ready()
    assert wait_for_roles(lab) is lab.b, "the restarted one yields"


def test_an_agent_restarted_within_its_lease_stays_active(lab: Lab, watch: AddressWatch) -> None:
    with a_lease_of(lab, 30):
        term = lab.a.call("status")["node"]["term"]
        at = lab.faults.kill_agent(lab.a)
        lab.a.start_agent()
        lab.a.wait_until_ready()
        assert within(20, lambda: lab.a.role() == "active"), lab.a.log("agent")[-1000:]
        status = lab.a.call("status")["node"]
        assert (status["term"], lab.b.role()) == (term, "passive"), "it goes on with the same term"
        assert "restarted" in status["why"]
        assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0
        assert len(watch.held(lab.a.namespace, lab.virtual_ip)) <= 1, "it was never let go"


def test_frozen_active_agent_becomes_passive_when_it_resumes(lab: Lab, watch: AddressWatch) -> None:
    at = lab.faults.freeze_agent(lab.a)
    with ArpWatch(lab.client, lab.virtual_ip) as arp:
        assert within(LEASE_S + MARGIN_S, lambda: lab.b.role() == "active"), lab.b.log("agent")
        time.sleep(1.5)
        lab.faults.thaw_agent(lab.a)
        assert within(1, lambda: lab.a.role() == "passive")
        time.sleep(0.5)
        assert arp.two_macs_ms() == 0
    assert roles(lab) == {"a": "passive", "b": "active"}
    assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0


def test_briefly_frozen_agent_causes_no_failover(lab: Lab) -> None:
    with a_lease_of(lab, 30):
        lab.faults.freeze_agent(lab.a)
        time.sleep(0.8)
        lab.faults.thaw_agent(lab.a)
        time.sleep(1)
        assert roles(lab) == {"a": "active", "b": "passive"}


# One gateway hands over ------------------------------------------------------------------------------------


def test_a_failover_can_be_requested_on_either_gateway(lab: Lab, watch: AddressWatch) -> None:
    at = time.monotonic()
    assert lab.a.cli("failover")["to"] == "gateway-b"
    assert roles(lab) == {"a": "passive", "b": "active"}
    lab.a.call("failover")  # asked on the passive: it is relayed to the active
    assert within(1, lambda: roles(lab) == {"a": "active", "b": "passive"})
    assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0


def test_both_gateways_record_which_user_requested_the_failover(lab: Lab) -> None:
    active = wait_for_roles(lab)
    passive = lab.other(active)
    with user.act_as("anna"):
        passive.call("failover")
    assert within(3, lambda: users(active, "passive")[:1] == users(passive, "active")[:1] == ["anna"])


def test_ipv6_that_is_disabled_on_both_gateways_causes_one_trial_and_its_return(lab: Lab, watch: AddressWatch) -> None:
    with Pinger(lab.client, lab.virtual_ip) as pinger, Pinger(lab.client, lab.virtual_ip6) as pinger6:
        pinger.wait_for_reply(time.monotonic())
        pinger6.wait_for_reply(time.monotonic())
        at = lab.faults.ipv6(lab.a, False)
        assert within(2, lambda: lab.b.role() == "active"), lab.a.log("agent")[-2000:]
        pinger6.wait_for_reply(at + 1)
        lab.faults.ipv6(lab.b, False)
        assert within(10, lambda: lab.a.role() == "active" and "refused" in alarm_keys(lab.a))
        assert within(5, lambda: "takeover_failed" in alarm_keys(lab.b))
        time.sleep(3)
        assert roles(lab) == {"a": "active", "b": "passive"} and holders(lab) == ["a"]
        assert [vip["reading"] for vip in lab.a.call("status")["virtual_ips"]] == ["held", "refused"]
        pinger.wait_for_reply(time.monotonic())
        lab.faults.ipv6(lab.a, True)
        pinger6.wait_for_reply(time.monotonic())
        assert within(10, lambda: "refused" not in alarm_keys(lab.a))
    assert watch.moves(lab.virtual_ip, at, lab.a.namespace, lab.b.namespace) == 2


def test_active_agent_hands_over_to_the_peer_before_exiting_on_sigterm(lab: Lab, watch: AddressWatch) -> None:
    at = lab.faults.stop_agent(lab.a)
    assert within(0.5, lambda: lab.b.role() == "active")
    assert holders(lab) == ["b"]
    assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0


def test_gateway_in_maintenance_hands_over_and_does_not_take_over_again(lab: Lab) -> None:
    lab.a.cli("maintenance", "on")
    assert within(1, lambda: roles(lab) == {"a": "passive", "b": "active"})
    try:
        lab.b.call("failover")
    except Exception as error:
        assert "maintenance" in str(error)
    else:
        pytest.fail("the role was handed to a gateway in maintenance")
    lab.a.cli("maintenance", "off")
    assert within(2, lambda: lab.b.call("status")["readiness"]["ready"])


# Cables ----------------------------------------------------------------------------------------------------


def test_a_pulled_lan_cable_causes_a_failover(lab: Lab, watch: AddressWatch) -> None:
    at = lab.faults.pull(lab.a, "lan")
    assert within(1, lambda: lab.b.role() == "active")
    assert "had a fault (no cable or carrier on lan0" in lab.b.call("status")["node"]["why"]
    time.sleep(0.2)
    assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0
    lab.faults.plug(lab.a, "lan")
    time.sleep(7)
    assert lab.b.role() == "active", "equal health never moves the role"


def test_pulling_the_sync_and_backup_cables_causes_no_failover(lab: Lab) -> None:
    before = last_event(lab.b)
    for cable in ("sync", "backup"):
        lab.faults.pull(lab.a, cable)
        assert within(4, lambda cable=cable: f"path_{cable}" in alarm_keys(lab.a)), "an alarm says what is cut"  # type: ignore[misc]
        assert within(4, lambda cable=cable: f"path_{cable}" in alarm_keys(lab.b))  # type: ignore[misc]
    time.sleep(3)
    assert roles(lab) == {"a": "active", "b": "passive"}
    assert not [event for event in events_since(lab.b, before) if event["kind"] in ("active", "hold")]


@pytest.mark.thorough
def test_a_full_partition_causes_split_brain_and_heals(lab: Lab) -> None:
    for cable in ("sync", "backup"):
        lab.faults.pull(lab.a, cable)
    lab.faults.isolate()
    assert within(8, lambda: roles(lab) == {"a": "active", "b": "active"})
    lab.faults.isolate(False)
    assert within(2, lambda: sorted(roles(lab).values()) == ["active", "passive"]), roles(lab)
    assert within(1, lambda: len(holders(lab)) == 1)


@pytest.mark.thorough
@pytest.mark.parametrize("others", [False, True])
def test_a_dead_lan_with_carrier_causes_a_failover(lab: Lab, others: bool) -> None:
    """Rule 1: the active's port is moved to another network; heartbeats over sync are fine.

    :param others: somebody is heard in that network, too.
    """
    time.sleep(1)
    lab.client.run("ping", "-c1", lab.virtual_ip)
    with lab.switch.entered():
        other = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        other.bind(("br-wrong", 0))

    def moved() -> bool:
        if others:
            other.send(arp(b"\2\0\0\0\0\x77", "192.168.7.77", 1))
        return lab.b.role() == "active"

    lab.faults.wrong_vlan(lab.a)
    with other, Pinger(lab.client, "10.0.0.2") as pinger:
        pinger.wait_for_reply(0)
        assert within(8, moved), lab.b.log("agent")[-1500:]
    assert holders(lab) == ["b"]


def test_a_host_shows_whose_port_is_silent(lab: Lab) -> None:
    """A real kernel answers the question. The guest only announces itself, and opens no connection."""

    def silence(gateway: Gateway) -> None:
        lab.client.ip("neigh flush dev lan0")
        lab.client.run("ping", "-c1", lab.virtual_ip)
        time.sleep(1)  # a heartbeat must follow the guest's broadcast
        lab.faults.spanning_tree(gateway)

    term = lab.a.call("status")["node"]["term"]
    silence(lab.b)
    time.sleep(7)  # the guess would have moved the role by now
    assert (holders(lab), lab.a.call("status")["node"]["term"]) == (["a"], term)
    heal(lab)
    silence(lab.a)
    wait_until(lambda: lab.b.role() == "active")
    assert "a device on lan0 answered it, and none answered" in lab.b.call("status")["node"]["why"]


def test_gateway_whose_port_receives_nothing_does_not_take_over(lab: Lab) -> None:
    """Rule 2: the passive's port bounces behind a blocking spanning tree while all other wires are cut."""
    lab.faults.pull(lab.b, "lan")
    time.sleep(0.5)
    lab.faults.cut(lab.b, "lan", "in")
    lab.faults.cut(lab.b, "lan", "out")
    lab.faults.plug(lab.b, "lan")
    for cable in ("sync", "backup"):
        lab.faults.pull(lab.b, cable)
    time.sleep(2)
    assert lab.b.role() == "passive"
    assert lab.b.call("status")["virtual_ips"][0]["reading"] in ("blind", "no_carrier")


# Neighbours ------------------------------------------------------------------------------------------------


def test_guest_that_claims_the_virtual_ip_does_not_delay_a_failover(lab: Lab) -> None:
    """Rule 3: frames with the virtual IP from a MAC of neither gateway are a conflict, never a reason to hold."""
    guest_mac = "02:ee:ee:ee:ee:ee"
    frame = build_frames([FrameRequest(lab.virtual_ip, guest_mac)])[0].announcements[1]
    with lab.client.entered():
        guest = PortSocket("lan0", socket.if_nametoindex("lan0"), bytes.fromhex(guest_mac.replace(":", "")))
    stop = threading.Event()

    def claim() -> None:
        while not stop.wait(0.005):
            guest.send(frame)

    thread = threading.Thread(target=claim)
    thread.start()  # before the power goes: a fail-over takes less time than a busy machine to switch it off
    try:
        lab.faults.power_off(lab.a)
        assert within(1, lambda: lab.b.role() == "active")
        assert within(2, lambda: "conflict_lan0" in alarm_keys(lab.b))
    finally:
        stop.set()
        thread.join()
        guest.close()
        lab.faults.power_on(lab.a)


def test_a_deleted_virtual_ip_is_restored(lab: Lab) -> None:
    for address in (f"{lab.virtual_ip}/32", f"{lab.virtual_ip6}/128"):
        lab.a.namespace.run("ip", "addr", "del", address, "dev", "lan0")
    assert within(1, lambda: lab.a.holds(lab.virtual_ip) and lab.a.holds(lab.virtual_ip6))
    assert lab.a.call("status")["counters"]["mended"] > 0


def test_a_virtual_ip_added_on_the_passive_gateway_is_removed(lab: Lab) -> None:
    lab.b.namespace.run("ip", "addr", "add", f"{lab.virtual_ip}/32", "dev", "lan0")
    assert within(1, lambda: not lab.b.holds(lab.virtual_ip))
    assert roles(lab) == {"a": "active", "b": "passive"}


# Heartbeats ------------------------------------------------------------------------------------------------


@pytest.mark.thorough
def test_hostile_datagrams_change_nothing_and_cost_no_memory(lab: Lab) -> None:
    """100,000 from the peer's own address and port: nothing but signature and counter keeps them out.

    Random and truncated ones, genuine ones of this and of a former run of the peer's agent, the victim's own ones
    thrown back, and ones that are right in all but the key.
    """
    dice = random.Random(7)
    former = _capture(lab.a.namespace, "sync0", 10) + _capture(lab.a.namespace, "lan0", 10)
    lab.a.call("failover")  # so that the peer's agent can start anew, as the passive
    lab.faults.stop_agent(lab.a)
    lab.a.start_agent()
    lab.a.wait_until_ready()
    assert wait_for_roles(lab) is lab.b
    wires = {port: _raw(lab.a.namespace, port) for port in ("sync0", "lan0")}
    genuine = {port: _capture(lab.a.namespace, port, 20) for port in wires}
    reflected = _capture(lab.b.namespace, "sync0", 10) + _capture(lab.b.namespace, "lan0", 10)
    ammunition = {port: _hostile(dice, frames, former + reflected) for port, frames in genuine.items()}

    def volley(number: int) -> int:
        sent = 0
        for port, wire in wires.items():
            for payload in dice.choices(ammunition[port], k=number):
                sent += wire.send(_around(genuine[port][0], payload)) > 0
        return sent

    volley(1000)  # what is allocated once is no growth
    # An earlier test may have left a conflict, which ends by itself.
    wait_until(lambda: not any(key.startswith("conflict") for key in alarm_keys(lab.b)))
    time.sleep(1)
    genuine_before = lab.a.call("status")["counters"]["sent"]
    before = lab.b.call("status")
    memory = _rss_kb(lab.b)
    last = last_event(lab.b)
    sent = 0
    while sent < 100_000 or _refused(lab.b.call("status")) - _refused(before) < 50_000:  # a busy kernel drops some
        assert sent < 2_000_000, "they do not reach the agent"
        for _ in range(100):
            sent += volley(25)
            time.sleep(0.006)
    time.sleep(0.5)
    after = lab.b.call("status")
    grown_kb = _rss_kb(lab.b) - memory
    for wire in wires.values():
        wire.close()
    refused = {
        key: after["counters"][key] - before["counters"].get(key, 0)
        for key in after["counters"]
        if key.startswith("refused_")
    }
    print(f"{sent} hostile datagrams sent, refused {refused}, memory grew by {grown_kb} KB")
    accepted = after["counters"]["received"] - before["counters"]["received"]
    assert accepted <= lab.a.call("status")["counters"]["sent"] - genuine_before
    for reason in ("malformed", "other_cluster", "bad_signature", "stranger", "replay", "unproven"):
        assert refused[f"refused_{reason}"] > 100, (reason, refused)
    assert roles(lab) == {"a": "passive", "b": "active"}
    assert [after["node"][key] for key in ("term", "why")] == [before["node"][key] for key in ("term", "why")]
    assert not events_since(lab.b, last)
    assert grown_kb < 1024


def test_replayed_heartbeats_do_not_delay_a_failover(lab: Lab) -> None:
    """The dead active's last heartbeats, sent on by a guest of the network, prevent no take-over."""
    frames = _capture(lab.a.namespace, "lan0", 20)
    wire = _raw(lab.client, "lan0")
    lab.faults.power_off(lab.a)

    def took_over() -> bool:
        for frame in frames:
            wire.send(frame)
        return lab.b.role() == "active"

    with wire:
        assert within(1, took_over)
    lab.faults.power_on(lab.a)


def test_two_gateways_that_boot_together_elect_one_active(lab: Lab, watch: AddressWatch) -> None:
    for gateway in lab.gateways:
        lab.faults.power_off(gateway)
    at = time.monotonic()
    for gateway in lab.gateways:
        lab.faults.power_on(gateway)
    wait_for_roles(lab)
    assert watch.overlap_ms(lab.a.namespace, lab.b.namespace, lab.virtual_ip, since=at) == 0
    assert len(holders(lab)) == 1


@pytest.mark.thorough
def test_a_gateway_that_boots_alone_becomes_active(lab: Lab) -> None:
    for gateway in lab.gateways:
        lab.faults.power_off(gateway)
    lab.faults.power_on(lab.b)
    with Pinger(lab.client, "10.0.0.2"):
        assert within(15, lambda: lab.b.role() == "active"), lab.b.log("agent")[-1500:]
    lab.faults.power_on(lab.a)


def _refused(status: dict[str, Any]) -> int:
    return sum(count for key, count in status["counters"].items() if key.startswith("refused_"))


def _rss_kb(gateway: Gateway) -> int:
    assert gateway.agent
    match = re.search(r"VmRSS:\s+(\d+)", Path(f"/proc/{gateway.agent.pid}/status").read_text())
    assert match
    return int(match[1])


def _raw(namespace: Namespace, port: str) -> socket.socket:
    """Open a socket that sends and hears whole frames on a port."""
    wire = namespace.socket(socket.AF_PACKET, socket.SOCK_RAW)
    with namespace.entered():
        wire.bind((port, 0))
    return wire


def _capture(namespace: Namespace, port: str, number: int) -> list[bytes]:
    """Return heartbeats as the wire carries them: whole frames that a gateway sends on a port."""
    wire = _raw(namespace, port)
    with namespace.entered():
        wire.bind((port, 3))  # every protocol
    wire.settimeout(TIMEOUT_S)
    frames: list[bytes] = []
    with wire:
        while len(frames) < number:
            data, (_port, _protocol, kind, *_rest) = wire.recvfrom(2048)
            if kind == socket.PACKET_OUTGOING and b"HX\x01" in (data[16:19], data[42:45]):
                frames.append(data)
    return frames


def _payload(frame: bytes) -> bytes:
    if frame[12:14] == b"\x08\x00":
        return frame[42:]
    return frame[16 : 16 + int.from_bytes(frame[14:16], "big")]


def _around(frame: bytes, payload: bytes) -> bytes:
    """Return a genuine frame with another payload: addresses and ports stay."""
    if frame[12:14] == b"\x88\xb5":
        return frame[:14] + len(payload).to_bytes(2, "big") + payload
    packet = bytearray(frame[:42])
    packet[16:18] = (28 + len(payload)).to_bytes(2, "big")
    packet[38:42] = (8 + len(payload)).to_bytes(2, "big") + b"\0\0"  # no checksum over the data
    packet[24:26] = b"\0\0"
    total = sum(struct.unpack("!10H", packet[14:34]))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    packet[24:26] = (~total & 0xFFFF).to_bytes(2, "big")
    return bytes(packet) + payload


def _hostile(dice: random.Random, frames: list[bytes], others: list[bytes]) -> list[bytes]:
    """Return payloads of every sort that must be refused, made from genuine frames of a port, and of elsewhere."""
    genuine = [_payload(frame) for frame in frames]
    payloads = [*genuine, *(_payload(frame) for frame in others)]
    for datagram in genuine * 5:
        unsigned = bytearray(datagram[:-32])
        unsigned[36:44] = dice.randrange(2**63, 2**64).to_bytes(8, "big")  # a counter of the future
        payloads += [
            bytes(unsigned) + hmac.digest(dice.randbytes(32), bytes(unsigned), "sha256"),
            bytes(unsigned) + datagram[-32:],
            datagram[: dice.randrange(1, len(datagram))],
            datagram[:4] + dice.randbytes(len(datagram) - 4),
            b"HX\x01" + dice.randbytes(dice.randrange(100, 260)),
            dice.randbytes(dice.randrange(1, 1400)),
        ]
    return payloads


def test_known_neighbours_get_unicast_announcements_of_the_virtual_ip(lab: Lab) -> None:
    """Rule 12: some wireless controllers drop broadcast ARP."""
    with lab.client.entered():
        listener = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(0x0806))
        listener.bind(("lan0", 0x0806))
    mac = listener.getsockname()[4]
    listener.setblocking(False)
    lab.client.run("ip", "neigh", "flush", "dev", "lan0")
    lab.client.run("ping", "-c1", "10.0.0.2")  # its ARP request makes it known to the passive
    lab.a.call("failover")

    def is_told() -> bool:
        with suppress(BlockingIOError):
            while frame := listener.recv(64):
                if frame[:6] == mac and frame[20:22] == b"\0\2" and frame[28:32] == socket.inet_aton(lab.virtual_ip):
                    return True
        return False

    with listener:
        assert within(2.5, is_told)
