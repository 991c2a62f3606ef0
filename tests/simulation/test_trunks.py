"""Traffic of other VLANs on a trunk is no evidence about the port's own network."""

import pytest

from flask_hsmx_cluster.core.linux.packet_socket import _FILTER

from .faults import Fault, inject
from .kernel import add_vlan_tag, received
from .lan import ELSEWHERE_MAC, build_arp_probe
from .scenarios import DEAD_LAN_S
from .world import World


@pytest.mark.parametrize(("broken", "serves", "terms"), [("a", "b", 2), ("b", "a", 1)])
def test_the_gateway_that_still_has_the_native_vlan_serves(world: World, broken: str, serves: str, terms: int) -> None:
    world.lan.enable_trunk()
    world.run(5)
    inject(world, Fault(0, "native_vlan_dead", broken, 30))
    world.run(40)
    assert world.serving() == [serves], world.log
    assert len(world.terms) == terms, world.log
    assert world.none_longest <= DEAD_LAN_S
    assert world.both == 0


def test_vlan_port_receives_its_own_vlan_but_no_nested_one() -> None:
    frame = build_arp_probe(ELSEWHERE_MAC)
    assert received(_FILTER, frame, former_tag=100) == frame
    assert not received(_FILTER, add_vlan_tag(frame, 7), former_tag=100)
