"""The whole firmware on the lab's gateways: its network settings are really applied, by a process without root."""

import contextlib
import json
import os
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from sample_app.demo.forward import Forwarder, Target
from sample_app.firmware.network import REQUESTED_FILE, Port, ports_from_ip, save_settings
from sample_app.lab import Gateway, Lab
from sample_app.lab.privileges import AGENT_UID, GROUP, WEB_UID
from sample_app.machines import APP, NETWORK_UID, Machines
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def machines() -> Iterator[Machines]:
    with Lab(app=APP) as lab, contextlib.closing(Machines(lab)) as machines:
        machines.start()
        yield machines


def ports(gateway: Gateway) -> dict[str, Port]:
    result = gateway.namespace.run("ip", "-json", "-details", "address", "show")
    return {port.name: port for port in ports_from_ip(json.loads(result))}


def own(gateway: Gateway, port: str) -> set[str]:
    return set(ports(gateway)[port].own)


def save(gateway: Gateway, **changed: tuple[str, ...]) -> int:
    """Save network settings as the web app does, and return their revision."""
    state = Path(gateway.environment["FIRMWARE_STATE_DIR"])
    state.mkdir(exist_ok=True)
    os.chown(state, WEB_UID, GROUP)
    wanted = {name: port.own for name, port in ports(gateway).items()} | changed
    return save_settings(state, wanted).revision


def test_saved_addresses_replace_old_ones_and_leased_addresses_stay(machines: Machines) -> None:
    gateway = machines.lab.a
    # The agent's kind of address: it has an end. And somebody else's, which the firmware never set.
    gateway.namespace.ip(
        "addr add 10.0.0.100/32 dev lan0 valid_lft 60 preferred_lft 60", "addr add 10.77.0.1/24 dev backup0"
    )
    save(gateway, sync0=("10.99.0.9/24", "fd00:99::9/64"), backup0=("10.98.0.1/24",))
    wait_until(lambda: own(gateway, "sync0") == {"10.99.0.9/24", "fd00:99::9/64"})
    assert ports(gateway)["lan0"].leased == ("10.0.0.100/32",)
    assert own(gateway, "backup0") == {"10.98.0.1/24", "10.77.0.1/24"}
    assert "default via" in gateway.namespace.run("ip", "route", "show")


@pytest.mark.thorough
def test_saved_addresses_survive_a_loss_of_power(machines: Machines) -> None:
    gateway = machines.lab.b
    save(gateway, sync0=("10.99.0.8/24",), lan0=("10.0.0.7/24",))
    wait_until(lambda: own(gateway, "sync0") == {"10.99.0.8/24"})
    machines.lab.faults.power_off(gateway)
    machines.power_on(gateway)
    wait_until(lambda: own(gateway, "sync0") == {"10.99.0.8/24"} and own(gateway, "lan0") == {"10.0.0.7/24"})
    assert "default via" in gateway.namespace.run("ip", "route", "show")
    gateway.wait_until_ready()


def test_the_firmware_sets_the_addresses_that_the_agent_requests(machines: Machines) -> None:
    gateway = machines.lab.b
    save(gateway, backup0=("10.98.0.2/24",))
    requested_file = gateway.state / REQUESTED_FILE
    requested_file.write_text(json.dumps({"in_cluster": True, "ports": {"backup0": ["10.98.0.9/24"]}, "replaced": {}}))
    os.chown(requested_file, AGENT_UID, GROUP)
    requested_file.chmod(0o640)
    wait_until(lambda: own(gateway, "backup0") == {"10.98.0.9/24"})
    assert own(gateway, "sync0"), "other ports keep theirs"
    requested_file.unlink()
    wait_until(lambda: own(gateway, "backup0") == {"10.98.0.2/24"})


def test_firmware_reports_a_missing_network_port(machines: Machines) -> None:
    gateway = machines.lab.b
    revision = save(gateway, eth9=("10.55.0.1/24",))
    result = Path(gateway.environment["FIRMWARE_NETWORK_RESULT"])
    wait_until(lambda: result.exists() and json.loads(result.read_text())["revision"] == revision)
    assert json.loads(result.read_text())["errors"] == ["eth9: there is no such port."]


def test_firmware_network_daemon_runs_as_non_root_with_one_capability(machines: Machines) -> None:
    for pid, line in machines.lab.a.namespace.processes().items():
        if "network_daemon" in line:
            status = dict(entry.split(":\t", 1) for entry in Path(f"/proc/{pid}/status").read_text().splitlines())
            assert status["Uid"].split()[0] == str(NETWORK_UID)
            assert int(status["CapEff"], 16) == int(status["CapBnd"], 16) == 1 << 12  # CAP_NET_ADMIN
            return
    pytest.fail("no daemon runs")


def test_firmware_web_pages_are_reachable_from_the_client_network(machines: Machines) -> None:
    address = machines.lab.a.address("lan0").split("/")[0]
    forwarder = Forwarder(machines.lab.client, {18099: Target("A", address), 18098: Target("Nobody", "10.0.0.199")})
    forwarder.start()
    with contextlib.closing(forwarder):
        with urllib.request.urlopen("http://127.0.0.1:18099/login", timeout=60) as answer:
            assert b"Gateway A" in answer.read()
        with pytest.raises(urllib.error.HTTPError, match="502") as refused:
            urllib.request.urlopen("http://127.0.0.1:18098/", timeout=60)
        with refused.value as answer:
            assert b"Nobody does not answer" in answer.read()
