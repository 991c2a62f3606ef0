"""A single address with a router outside it in the form and by REST, and the DHCP uplink in the status."""

import pytest
from flask import Flask
from flask.testing import FlaskClient

from .calls import HEADERS
from .conftest import PREFIX
from .networks import add
from .real_agent import RealAgent

SINGLE_ADDRESSES = [("198.51.100.2/32", "0.0.0.0/0", "192.0.2.1"), ("2001:db8:9::2/128", "::/0", "fe80::1")]


@pytest.mark.slow
@pytest.mark.parametrize(("address", "destination", "via"), SINGLE_ADDRESSES)
def test_the_form_accepts_a_router_outside_a_single_address(
    client: FlaskClient, editable: RealAgent, address: str, destination: str, via: str
) -> None:
    assert add(client, "alias", address=address, port="lan0").status_code == 303
    assert "name its interface" in add(client, "route", destination=destination, via=via).text
    assert add(client, "route", destination=destination, via=via, port="lan0").status_code == 303
    assert editable.settings["routes"] == [{"destination": destination, "via": via, "port": "lan0"}]


@pytest.mark.slow
@pytest.mark.parametrize(("address", "destination", "via"), SINGLE_ADDRESSES)
def test_rest_accepts_a_router_outside_a_single_address(
    client: FlaskClient, editable: RealAgent, address: str, destination: str, via: str
) -> None:
    routes = [{"destination": destination, "via": via, "port": "lan0"}]
    settings = {**editable.settings, "aliases": [{"address": address, "port": "lan0"}], "routes": routes}
    answer = client.post(
        f"{PREFIX}/api/settings", json={"settings": settings, "base_revision": editable.revision}, headers=HEADERS
    )
    assert answer.status_code == 200, answer.text
    assert editable.settings["routes"] == routes


def test_page_and_command_show_the_dhcp_lease(app: Flask, client: FlaskClient, paired: RealAgent) -> None:
    assert "DHCP uplink" not in client.get(f"{PREFIX}/").text
    paired.amend(
        "status",
        dhcp_uplink={
            "port": "wan0",
            "state": "held",
            "mac": "02:00:00:00:00:01",
            "address": "203.0.113.20/24",
            "router": "203.0.113.1",
            "dns": [],
            "left_s": 90,
        },
    )
    assert "203.0.113.20/24 is on wan0" in client.get(f"{PREFIX}/").text
    assert "203.0.113.20/24 is on wan0" in app.test_cli_runner().invoke(args=["cluster", "status"]).output
