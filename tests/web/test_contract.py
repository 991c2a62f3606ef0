"""The contract, on a simulated pair."""

from collections.abc import Iterator

import pytest
from flask import Flask

from flask_hsmx_cluster.testing import GATEWAY_KEY, SimulatedPair
from tests.support.contract import Contract, Site
from tests.support.contract_app import create_app


class SimulatedSite(Site):
    def __init__(self, app: Flask, pair: SimulatedPair) -> None:
        self._client = app.test_client()
        self._pair = pair
        self.gateways = pair.gateways

    def request(self, gateway, method, path):
        response = self._client.open(path, method=method, environ_base={GATEWAY_KEY: gateway})
        return response.status_code, response.text

    def wait_until(self, condition):
        self._pair.wait_until(condition)

    def set_power(self, gateway, on):
        gateway.power_on() if on else gateway.power_off()

    def set_agent(self, gateway, on):
        gateway.start_agent() if on else gateway.stop_agent()

    def set_split(self, on):
        self._pair.cut() if on else self._pair.restore()


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    app = create_app()
    app.test_client().post("/tables")
    with SimulatedPair(app, call_peer_hooks=True) as pair:
        yield SimulatedSite(app, pair)
    with app.app_context():
        app.extensions["sqlalchemy"].engine.dispose()


class TestSimulatedPair(Contract):
    pass
