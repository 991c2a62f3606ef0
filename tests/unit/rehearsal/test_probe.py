"""Which addresses are asked, and how. The lab shows the packets."""

from ipaddress import ip_interface

import pytest

from flask_hsmx_cluster.core.linux.ports import Port, PortAddress
from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.rehearsal.probe import find_targets

from ..gateways import make_single_node_settings

SETTINGS = from_dict(
    make_single_node_settings(
        virtual_ips=[
            {"address": "10.0.0.100/24", "port": "lan0"},
            {"address": "fd00::100/64", "port": "lan0"},
        ]
    )
)
PEER = {"lan0": "02:00:00:00:00:02"}


@pytest.mark.parametrize(
    ("own", "peer", "unpinged", "methods"),
    [
        (["10.0.0.1/24", "fd00::1/64"], PEER, [], ["ping", "ping"]),
        (["10.0.0.1/24", "fd00::1/64"], PEER, ["10.0.0.100", "fd00::100"], ["neighbour", "neighbour"]),
        (["10.0.0.100/24", "192.0.2.1/24", "fe80::1/64"], PEER, [], ["neighbour", "ping"]),
        (["fd00::100/64"], PEER, [], ["neighbour", None]),
        (["10.0.0.1/24", "fd00::1/64"], {}, [], [None, None]),
    ],
)
def test_a_ping_probe_needs_a_local_address_but_an_arp_probe_does_not(own, peer, unpinged, methods):
    addresses = tuple(PortAddress(ip_interface(address), None) for address in own)
    port = Port("lan0", 2, "02:00:00:00:00:01", "ethernet", 1500, True, addresses)
    assert [target.record.method for target in find_targets(SETTINGS, [port], peer, unpinged)] == methods
