"""The contract of the simulated pair, on a real one."""

from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection

import pytest

from sample_app.lab import Lab, form
from tests.support.contract import Contract, Site
from tests.support.waiting import within

from .hotel import needs_postgres

pytestmark = needs_postgres


class LabSite(Site):
    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self.gateways = (lab.a, lab.b)

    def request(self, gateway, method, path):
        with gateway.namespace.entered(), closing(HTTPConnection("127.0.0.1", timeout=60)) as connection:
            connection.request(method, path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def wait_until(self, condition):
        assert within(12, condition)

    def set_power(self, gateway, on):
        self._lab.faults.power_on(gateway) if on else self._lab.faults.power_off(gateway)

    def set_agent(self, gateway, on):
        gateway.start_agent() if on else self._lab.faults.stop_agent(gateway)

    def set_split(self, on):
        faults = self._lab.faults
        faults.isolate(on)
        faults.pull(self._lab.a, "sync") if on else faults.plug(self._lab.a, "sync")


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(backup=None, app="tests.support.contract_app:create_app", postgres=True) as lab:
        lab.start()
        for gateway in lab.gateways:
            assert LabSite(lab).request(gateway, "POST", "/tables")[0] == 200
        form(lab, ipv6=False)
        yield lab


@pytest.fixture
def site(lab: Lab) -> Site:
    return LabSite(lab)


class TestLab(Contract):
    pass
