"""What frames say, told from their bytes alone."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster.core.linux.frames import FrameRequest, build_frames
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim, OtherFrame, parse_frame
from flask_hsmx_cluster.core.linux.packets import ARP_REPLY, ARP_REQUEST, build_arp, build_frame, pack_mac

MAC = "02:00:00:00:00:01"


@pytest.mark.parametrize("address", ["10.0.0.100", "fd00::100"])
def test_announcements_parse_as_address_claims_and_probes_do_not(address: str) -> None:
    frames = build_frames([FrameRequest(address, MAC)])[0]
    mac = bytes.fromhex(MAC.replace(":", ""))
    for frame in frames.announcements:
        assert parse_frame(frame) == AddressClaim(mac, address)
    assert parse_frame(frames.probe) == OtherFrame(mac)


@pytest.mark.parametrize("source", [bytes(4), bytes((10, 0, 0, 7))])
@pytest.mark.parametrize("operation", [ARP_REQUEST, ARP_REPLY])
def test_arp_frame_tells_a_reply_and_a_probe(operation: int, source: bytes) -> None:
    sender, target = b"\2\0\0\0\0\7", pack_mac(MAC)
    frame = parse_frame(build_frame(target, sender, build_arp(operation, sender, source, target, bytes(4))))
    if any(source):
        assert frame.replies_to == (target if operation == ARP_REPLY else b"")
    else:
        assert frame.is_arp_probe == (operation == ARP_REQUEST)


def test_neighbour_advertisement_routed_from_another_network_is_no_address_claim() -> None:
    """A routed advertisement has the router's MAC, which may be the peer's (RFC 4861: hop limit 255)."""
    frame = bytearray(build_frames([FrameRequest("fd00::100", MAC)])[0].announcements[0])
    frame[21] = 254
    assert not isinstance(parse_frame(bytes(frame)), AddressClaim)
