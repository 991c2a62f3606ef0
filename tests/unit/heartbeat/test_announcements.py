"""Address announcements: their order, their batches, and the process that builds their frames."""

import os
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from flask_hsmx_cluster.core.decision.model import NEVER
from flask_hsmx_cluster.core.heartbeat.announcements import (
    BATCH_SIZE,
    QUEUE_FULL_RETRY_S,
    REPEAT_BATCH_INTERVAL_S,
    Announcer,
    FrameCache,
    PortFrames,
)
from flask_hsmx_cluster.core.heartbeat.topology import Membership
from flask_hsmx_cluster.core.linux.frames import FrameRequest, Frames, build_frames
from flask_hsmx_cluster.core.linux.ports import Port
from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.errors import NetworkError
from tests.unit.gateways import make_single_node_settings

MAC = "02:00:00:00:00:01"
ASKER = "02:00:00:00:00:02"
NEIGHBOUR = b"\2\0\0\0\0\x09"


class Wire:
    def __init__(self) -> None:
        self.sent: list[tuple[str, bytes]] = []
        self.room = 10**6

    def send(self, port: str, frame: bytes) -> bool:
        if self.room == 0:
            return False
        self.room -= 1
        self.sent.append((port, frame))
        return True

    def close(self) -> None: ...


def make_frames(name: str) -> Frames:
    return Frames((f"{name} request".encode(), f"{name} reply".encode()), b"probe")


def make_alias_frames(count: int) -> dict[str, PortFrames]:
    return {
        port: PortFrames(
            [make_frames(f"{port} vip")], aliases=[make_frames(f"{port} {at}") for at in range(count // 2)]
        )
        for port in ("lan0", "lan1")
    }


def run_announcer(announcer: Announcer, now: float) -> float:
    """Run the announcer until nothing is due."""
    while (due := announcer.due) < NEVER:
        now = max(now, due)
        announcer.step(now)
    return now


def test_virtual_ips_are_announced_first_and_each_alias_once_before_any_is_repeated() -> None:
    wire = Wire()
    announcer = Announcer(wire)
    announcer.announce(make_alias_frames(1000), {}, again=False, now=5.0)
    assert len(wire.sent) <= 4 + BATCH_SIZE, "a turn of the loop sends one portion"
    assert [frame[5:8] for _port, frame in wire.sent[:4]] == [b"vip"] * 4
    run_announcer(announcer, 5.0)
    assert len(wire.sent) == 4 + 2000
    first = [frame for _port, frame in wire.sent[4:1004]]
    assert all(frame.endswith(b"request") for frame in first)
    assert len(set(first)) == 1000
    assert len({frame for _port, frame in wire.sent[1004:]}) == 1000


def test_full_send_queue_loses_no_announcement() -> None:
    wire = Wire()
    announcer = Announcer(wire)
    wire.room = 100
    announcer.announce(make_alias_frames(1000), {}, again=False, now=5.0)
    assert announcer.due == 5.0 + QUEUE_FULL_RETRY_S
    wire.room = 10**6
    run_announcer(announcer, 5.0)
    assert len(set(wire.sent)) == len(wire.sent) == 2004


def test_repeated_announcement_is_paced_and_also_sent_by_unicast() -> None:
    wire = Wire()
    announcer = Announcer(wire)
    announcer.announce(make_alias_frames(1000), {"lan0": [NEIGHBOUR]}, again=True, now=5.0)
    assert sum(frame.startswith(NEIGHBOUR) for _port, frame in wire.sent) == 1
    assert announcer.due == 5.0 + REPEAT_BATCH_INTERVAL_S
    assert run_announcer(announcer, 5.0) > 6.0


def test_repeated_announcement_does_not_slow_down_the_first_round() -> None:
    wire = Wire()
    announcer = Announcer(wire)
    announcer.announce(make_alias_frames(1000), {}, again=False, now=5.0)
    announcer.announce(make_alias_frames(1000), {}, again=True, now=5.001)
    assert run_announcer(announcer, 5.001) < 5.1
    assert len({frame for _port, frame in wire.sent}) == 2004


@pytest.mark.parametrize(
    "frames",
    [make_alias_frames(400), {f"vlan{at}": PortFrames([make_frames(f"vlan{at}")]) for at in range(100)}],
    ids=["aliases", "networks"],
)
@pytest.mark.parametrize("shares_cable", [False, True])
def test_every_address_passes_a_switch_that_drops_the_end_of_each_round(
    frames: dict[str, PortFrames], shares_cable: bool
) -> None:
    wire = Wire()
    announcer = Announcer(wire)
    passed = set()
    for second in range(0, 40, 5):
        announcer.announce(frames, {}, again=True, now=second)
        run_announcer(announcer, second)
        for cable in [frames] if shares_cable else [[port] for port in frames]:
            passed.update([frame for port, frame in wire.sent if port in cable][:70])
        wire.sent.clear()
    assert passed >= {built.announcements[0] for port in frames.values() for built in (*port.addresses, *port.aliases)}


@pytest.mark.slow
def test_ipv6_announcements_have_the_router_flag_although_forwarding_is_off() -> None:
    from scapy.layers.inet6 import ICMPv6ND_NA
    from scapy.layers.l2 import Ether

    settings = from_dict(make_single_node_settings(networks=[{"address": "fd00::1/64", "port": "lan0"}]))
    port = Port("lan0", 2, MAC, "ethernet", 1500, True, ())
    built = FrameCache().build(Membership(settings.nodes[0].node_id, settings, 1, ()), {"lan0": port})
    packets = [Ether(frames.announcements[0]) for frames in built["lan0"].addresses]
    assert {packet[ICMPv6ND_NA].R for packet in packets if ICMPv6ND_NA in packet} == {1}


def test_nothing_is_announced_after_the_addresses_are_released() -> None:
    wire = Wire()
    announcer = Announcer(wire)
    announcer.announce(make_alias_frames(1000), {}, again=False, now=5.0)
    announcer.stop()
    before = len(wire.sent)
    announcer.step(6.0)
    assert len(wire.sent) == before
    assert announcer.due == NEVER


@pytest.mark.slow
def test_frame_built_from_the_template_parses_in_scapy() -> None:
    """Scapy builds one template frame per port, and each address is inserted into it."""
    from scapy.layers.l2 import ARP, Ether

    addresses = ("10.0.0.7", "10.255.3.9")
    built = build_frames([FrameRequest(address, MAC, asker=ASKER) for address in addresses])
    for address, frames in zip(addresses, built, strict=True):
        request, reply = (Ether(frame)[ARP] for frame in frames.announcements)
        assert (request.op, reply.op) == (1, 2)
        for packet in (request, reply):
            assert (packet.psrc, packet.pdst, packet.hwsrc) == (address, address, MAC)
        probe = Ether(frames.probe)
        assert (probe.src, probe[ARP].psrc, probe[ARP].pdst, probe[ARP].hwsrc) == (ASKER, "0.0.0.0", address, ASKER)


@pytest.mark.slow
def test_thousand_frames_are_built_in_one_request() -> None:
    built = build_frames([FrameRequest(f"10.50.{at // 250}.{at % 250 + 1}", MAC) for at in range(1000)])
    assert len({frames.announcements for frames in built}) == 1000


@pytest.mark.slow
def test_scapy_process_is_reused_and_restarted_after_it_dies() -> None:
    wanted = [FrameRequest("10.0.0.7", MAC)]
    first = list_builder_processes(wanted)
    built = build_frames(wanted)
    assert len(first) == 1
    assert list_builder_processes(wanted) == first
    for pid in first:
        os.kill(pid, signal.SIGKILL)
    assert build_frames(wanted) == built
    assert len(list_builder_processes(wanted)) == 1
    assert list_builder_processes(wanted) != first


@pytest.mark.slow
def test_scapy_error_is_reported_and_the_next_request_works() -> None:
    with pytest.raises(NetworkError, match="ValueError"):
        build_frames([FrameRequest("no address", MAC)])
    assert len(build_frames([FrameRequest("10.0.0.7", MAC)])) == 1


def list_builder_processes(wanted: list[FrameRequest]) -> list[int]:
    """Return the child processes that build frames for this process."""
    build_frames(wanted)
    children = []
    for listing in Path("/proc/self/task").glob("*/children"):
        with suppress(OSError):  # another test's thread has ended
            children += map(int, listing.read_text().split())
    return [pid for pid in children if b"linux.frames" in Path("/proc", str(pid), "cmdline").read_bytes()]
