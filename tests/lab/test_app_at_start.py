"""The agent starts, and guests are served, whatever the firmware's app does as it starts."""

import signal
from collections.abc import Iterator

import pytest

from flask_hsmx_cluster.errors import AgentUnavailable
from sample_app.lab import Gateway, Lab, form, wait_for_roles

from ..support.waiting import within
from .hotel import needs_postgres, wait_for_ready_pair

APP = "tests.lab.unreliable_firmware:create_app"
WRITE = """
import os, sqlalchemy as sa
from flask_hsmx_cluster import may_write
with sa.create_engine(os.environ["SQLALCHEMY_DATABASE_URI"]).begin() as connection:
    if {condition}:
        connection.exec_driver_sql("UPDATE voucher SET note = 'started'")
"""


def at_start(gateway: Gateway, source: str) -> None:
    (gateway.directory / "at_start.py").write_text(source)


def app_alarms(gateway: Gateway) -> dict[str, str]:
    alarms = gateway.call("status")["alarms"]
    return {alarm["key"]: alarm["text"] for alarm in alarms if alarm["key"].startswith("app_")}


def firmware(gateway: Gateway) -> str:
    try:
        return str(gateway.call("status")["node"]["firmware"])
    except AgentUnavailable:
        return ""


def new_version(version: str) -> str:
    return f"object.__setattr__(app.extensions['hsmx_cluster'].config, 'firmware_version', {version!r})"


def restart_agent(gateway: Gateway) -> None:
    gateway.signal_agent(signal.SIGTERM)
    gateway.start_agent()
    gateway.wait_until_ready(120)


def test_an_agent_starts_without_its_app_and_loads_it_later() -> None:
    with Lab(app=APP) as lab:
        gateway = lab.a
        gateway.start_agent()
        gateway.wait_until_ready()
        at_start(gateway, "raise KeyError('licence')")
        restart_agent(gateway)
        assert within(2, lambda: "KeyError: 'licence'" in app_alarms(gateway)["app_not_loaded"])
        assert firmware(gateway) == "5.2.03"

        at_start(gateway, new_version("6.0"))
        assert within(10, lambda: firmware(gateway) == "6.0")
        assert not app_alarms(gateway)


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with Lab(sync="switch", backup="switch", app=APP, postgres=True) as lab:
        lab.start()
        for gateway in lab.gateways:
            gateway.open_page()
        form(lab)
        yield lab


@needs_postgres
@pytest.mark.thorough
def test_a_slow_app_is_loaded_without_a_failover(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    term = active.call("status")["node"]["term"]
    at_start(active, f"import time; time.sleep(25); {new_version('5.2.04')}")
    active.call("restart", within_s=60)
    assert active.agent is not None
    active.agent.wait(60)
    active.start_agent()
    active.wait_until_ready(60)
    assert "has not finished loading" in app_alarms(active)["app_not_loaded"]

    assert within(30, lambda: firmware(active) == "5.2.04")
    assert not app_alarms(active)
    assert wait_for_roles(lab).call("status")["node"]["term"] == term


@needs_postgres
@pytest.mark.thorough
def test_app_that_writes_at_startup_survives_a_power_cut_and_loads_once_the_write_is_guarded(lab: Lab) -> None:
    active = wait_for_ready_pair(lab)
    for gateway in (lab.other(active), active):
        at_start(gateway, WRITE.format(condition="True"))
        lab.faults.power_off(gateway)
    for gateway in lab.gateways:
        lab.faults.power_on(gateway, start=False)
        gateway.postgres_in_place().start()
        gateway.start_agent()
    assert within(30, lambda: {gateway.role() for gateway in lab.gateways} == {"active", "passive"})
    active = next(gateway for gateway in lab.gateways if gateway.role() == "active")
    passive = lab.other(active)
    assert within(10, lambda: firmware(active) == "5.2.03" and not app_alarms(active))
    assert within(10, lambda: "app_writes_at_start" in app_alarms(passive))
    assert passive.cli("status")["node"]["role"] == "passive"

    for gateway in lab.gateways:
        at_start(gateway, WRITE.format(condition="may_write(connection)"))
        gateway.start_web()
    assert within(40, lambda: not app_alarms(passive))
    assert wait_for_ready_pair(lab).holds(lab.virtual_ip)
