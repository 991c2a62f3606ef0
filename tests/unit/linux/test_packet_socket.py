"""What frames say, told from their bytes alone."""

from __future__ import annotations

import pytest

from flask_hsmx_cluster.core.linux.frames import FrameRequest, build_frames
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim, OtherFrame, parse_frame

MAC = "02:00:00:00:00:01"


@pytest.mark.parametrize("address", ["10.0.0.100", "fd00::100"])
def test_announcements_parse_as_address_claims_and_probes_do_not(address: str) -> None:
    frames = build_frames([FrameRequest(address, MAC)])[0]
    mac = bytes.fromhex(MAC.replace(":", ""))
    for frame in frames.announcements:
        assert parse_frame(frame) == AddressClaim(mac, address)
    assert parse_frame(frames.probe) == OtherFrame(mac)


def test_neighbour_advertisement_routed_from_another_network_is_no_address_claim() -> None:
    """A routed advertisement has the router's MAC, which may be the peer's (RFC 4861: hop limit 255)."""
    frame = bytearray(build_frames([FrameRequest("fd00::100", MAC)])[0].announcements[0])
    frame[21] = 254
    assert not isinstance(parse_frame(bytes(frame)), AddressClaim)
