"""What frames say, told from their bytes alone."""

import pytest

from flask_hsmx_cluster.core.linux.frames import FrameRequest, build_frames
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim, OtherFrame, parse_frame
from flask_hsmx_cluster.core.linux.packets import ARP_REPLY, ARP_REQUEST, build_arp, build_frame, pack_mac

MAC = "02:00:00:00:00:01"


@pytest.mark.slow
@pytest.mark.parametrize("address", ["10.0.0.100", "fd00::100"])
def test_announcements_parse_as_address_claims_and_probes_do_not(address: str) -> None:
    frames = build_frames([FrameRequest(address, MAC)])[0]
    mac = bytes.fromhex(MAC.replace(":", ""))
    for frame in frames.announcements:
        assert parse_frame(frame) == AddressClaim(mac, address)
        assert parse_frame(frame).is_unasked
    assert parse_frame(frames.probe) == OtherFrame(mac)


@pytest.mark.slow
def test_advertisement_without_a_flow_label_is_the_kernels_answer() -> None:
    frame = build_frames([FrameRequest("fd00::100", MAC)])[0].announcements[0]
    assert not parse_frame(frame[:15] + bytes(3) + frame[18:]).is_unasked


@pytest.mark.parametrize("source", [bytes(4), bytes((10, 0, 0, 7))])
@pytest.mark.parametrize("operation", [ARP_REQUEST, ARP_REPLY])
def test_arp_frame_tells_a_reply_and_a_probe(operation: int, source: bytes) -> None:
    sender, target = b"\2\0\0\0\0\7", pack_mac(MAC)
    frame = parse_frame(build_frame(target, sender, build_arp(operation, sender, source, target, bytes(4))))
    if any(source):
        assert frame.replies_to == (target if operation == ARP_REPLY else b"")
        assert frame.is_unasked == (operation == ARP_REQUEST)
    else:
        assert frame.is_arp_probe == (operation == ARP_REQUEST)


@pytest.mark.parametrize("operation", [ARP_REQUEST, ARP_REPLY])
@pytest.mark.parametrize(
    ("named", "counts"),
    [
        ("00:00:5e:00:01:01", True),
        ("00:00:5e:00:01:ff", True),
        ("00:00:5e:00:02:01", False),  # VRRP for IPv6
        ("00:00:5e:00:53:01", False),
        ("01:00:5e:00:01:01", False),
        ("02:00:00:00:00:02", False),
    ],
)
def test_only_a_redundant_router_may_name_another_mac_than_it_sends_from(
    operation: int, named: str, counts: bool
) -> None:
    physical, target = b"\2\0\0\0\0\7", pack_mac(MAC)
    packet = build_arp(operation, pack_mac(named), bytes((10, 0, 0, 1)), target, bytes(4))
    expected = AddressClaim(pack_mac(named), "10.0.0.1") if counts else OtherFrame(physical)
    assert parse_frame(build_frame(target, physical, packet)) == expected


@pytest.mark.slow
def test_redundant_ipv6_router_is_heard_from_its_physical_mac() -> None:
    physical = b"\2\0\0\0\0\7"
    frame = build_frames([FrameRequest("fd00::1", "00:00:5e:00:02:07")])[0].announcements[0]
    assert parse_frame(frame[:6] + physical + frame[12:]) == AddressClaim(physical, "fd00::1")


@pytest.mark.slow
def test_neighbour_advertisement_routed_from_another_network_is_no_address_claim() -> None:
    """A routed advertisement has the router's MAC, which may be the peer's (RFC 4861: hop limit 255)."""
    frame = bytearray(build_frames([FrameRequest("fd00::100", MAC)])[0].announcements[0])
    frame[21] = 254
    assert not isinstance(parse_frame(bytes(frame)), AddressClaim)
