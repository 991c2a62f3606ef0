"""Which changes can lock somebody out, and confirming those that cannot."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from typing import Any

import pytest

from flask_hsmx_cluster.core.settings.model import Advanced, can_lock_out
from flask_hsmx_cluster.core.settings.networks import Alias, Network, Route
from flask_hsmx_cluster.core.settings.notify import Target
from tests.unit.gateways import World

from .examples import GOOD
from .saving import save

ALIAS = Alias(ip_interface("10.0.0.7/32"), "lan0")
NETWORK = Network(ip_interface("10.77.0.1/16"), "lan0")
BEFORE = replace(GOOD, aliases=(ALIAS,), networks=(NETWORK,))


@pytest.mark.parametrize(
    ("changes", "risky"),
    [
        ({"notify": (Target("log", "syslog", "udp://192.0.2.7"),)}, False),
        ({"advanced": Advanced(heartbeat_ms=200)}, False),
        ({"aliases": (replace(ALIAS, note="printer"),)}, False),
        ({"networks": (replace(NETWORK, name="guests"),)}, False),
        ({"links": GOOD.links[::-1]}, False),
        ({"links": GOOD.links[1:]}, True),
        ({"aliases": ()}, True),
        ({"networks": (replace(NETWORK, port="lan1"),)}, True),
        ({"routes": (Route(ip_network("192.0.2.0/24"), ip_address("10.77.0.2")),)}, True),
        ({"virtual_ips": (replace(GOOD.virtual_ips[0], virtual_mac=True),)}, True),
    ],
)
def test_only_address_route_and_link_changes_count_as_lockout_risks(changes: dict[str, Any], risky: bool) -> None:
    assert can_lock_out(BEFORE, replace(BEFORE, **changes)) is risky


def test_confirming_settings_that_were_saved_permanently_succeeds(world: World) -> None:
    revision = save(world.a)["revision"]
    assert world.b.service.confirm_settings() == {"revision": revision, "delivered": True}


def test_settings_confirmation_is_not_delivered_if_the_peer_has_a_different_revision(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    world.cut = True
    revision = save(world.a, confirm_within_s=60)["revision"]
    monkeypatch.setattr(world.b.heartbeat, "peer_revision", lambda: revision)
    assert world.b.service.confirm_settings() == {"revision": revision - 1, "delivered": False}
