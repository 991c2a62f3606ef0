"""What one gateway's agent does to the kernel for its own addresses."""

import json
import os
from ipaddress import ip_interface
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.node.own_addresses import FILE, OwnAddresses
from flask_hsmx_cluster.errors import ConfigError, NetworkError
from tests.unit.gateways import FakeAddressSetter, FakeHeartbeat, port


class Machine:
    """A fake machine with one port, and the component that maintains its own addresses."""

    def __init__(self, directory: Path, *addresses: str, by_host: bool = False) -> None:
        self.directory = directory
        self.by_host = by_host
        self.events: list[tuple[str, list[str]]] = []
        heartbeat = FakeHeartbeat(1)
        heartbeat.own_ports = [port("wan0", "", *addresses)]
        self.setter = FakeAddressSetter(heartbeat)
        self.start()

    def start(self) -> None:
        def record(kind: str, _severity: str, _text: str, evidence: list[str]) -> None:
            self.events.append((kind, evidence))

        self.own = OwnAddresses(str(self.directory), record, self.by_host, self.setter)

    @property
    def addresses(self) -> list[str]:
        return self.setter.ports[0]["addresses"]  # type: ignore[no-any-return]

    def change(self, *addresses: str) -> None:
        with self.own.change(wanted_on_wan(*addresses)):
            pass


def wanted_on_wan(*addresses: str) -> dict[str, tuple[Any, ...]]:
    return {"wan0": tuple(map(ip_interface, addresses))} if addresses else {}


def test_new_address_is_added_before_the_old_one_is_removed(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")
    with machine.own.change(wanted_on_wan("203.0.113.3/29")):
        assert machine.addresses == ["203.0.113.9/29", "203.0.113.3/29"], "what binds to either works meanwhile"
    assert machine.addresses == ["203.0.113.3/29"]
    assert machine.events == [("own_addresses", ["wan0: 203.0.113.3/29"])]


def test_failed_address_change_is_rolled_back(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")
    with pytest.raises(KeyError), machine.own.change(wanted_on_wan("203.0.113.3/29")):
        raise KeyError
    assert machine.addresses == ["203.0.113.9/29"]
    assert not (tmp_path / FILE).exists()
    machine.setter.refuse = "203.0.113.4/29"
    with pytest.raises(NetworkError), machine.own.change(wanted_on_wan("203.0.113.3/29", "203.0.113.4/29")):
        pytest.fail("nothing is put in force")
    assert machine.addresses == ["203.0.113.9/29"]
    assert machine.events == []


def test_rollback_restores_an_ipv6_prefix_length(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29", "2001:db8:9::2/64")
    with pytest.raises(KeyError), machine.own.change(wanted_on_wan("2001:db8:9::2/56")):
        assert machine.addresses == ["203.0.113.9/29", "2001:db8:9::2/56"], "the kernel has only one of the two"
        raise KeyError
    machine.setter.refuse = "203.0.113.4/29"
    with pytest.raises(NetworkError):
        machine.change("2001:db8:9::2/56", "203.0.113.4/29")
    assert sorted(machine.addresses) == ["2001:db8:9::2/64", "203.0.113.9/29"]


def test_existing_address_that_the_settings_cannot_represent_is_left_on_the_port(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29", "240.0.0.1/24")
    machine.change("203.0.113.3/29")
    assert machine.addresses == ["240.0.0.1/24", "203.0.113.3/29"]


def test_port_addresses_are_managed_again_after_joining_another_cluster(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")
    machine.change("203.0.113.3/29")
    machine.own.leave()
    machine.addresses.append("203.0.113.9/29")
    machine.addresses.append("203.0.113.5/29")
    machine.change("203.0.113.4/29")
    assert machine.addresses == ["203.0.113.4/29"]


def test_after_a_reboot_the_configured_address_is_set_and_the_old_address_is_removed(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")
    machine.change("203.0.113.3/29")
    machine.change("203.0.113.4/29")
    for back in ("203.0.113.9/29", "203.0.113.3/29"):
        machine.addresses[:] = [back]
        machine.start()
        assert machine.own.restore(wanted_on_wan("203.0.113.4/29")) == "set again"
        assert machine.addresses == ["203.0.113.4/29"]
    assert machine.own.restore(wanted_on_wan("203.0.113.4/29")) == "in place"


def test_unrelated_addresses_are_left_alone(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")
    machine.change("203.0.113.3/29")
    machine.addresses.append("198.51.100.1/24")
    machine.change("203.0.113.4/29")
    assert machine.own.restore(wanted_on_wan("203.0.113.4/29")) == "in place"
    assert machine.addresses == ["198.51.100.1/24", "203.0.113.4/29"]


def test_port_keeps_its_addresses_when_the_cluster_stops_managing_it(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")
    machine.change("203.0.113.3/29")
    machine.change()
    machine.addresses.append("203.0.113.9/29")
    machine.start()
    assert machine.own.restore({}) == "nothing to do"
    assert machine.addresses == ["203.0.113.3/29", "203.0.113.9/29"]
    assert machine.events[-1] == ("own_addresses", ["wan0: managed by this gateway's Network settings again"])


def test_address_change_interrupted_by_a_crash_is_finished_at_the_next_start(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")
    machine.change("203.0.113.3/29")
    machine.addresses.append("203.0.113.4/29")  # the address was set and stored just before a power failure
    machine.start()
    machine.own.restore(wanted_on_wan("203.0.113.4/29"))
    assert machine.addresses == ["203.0.113.4/29"]


def test_addresses_are_applied_despite_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(tmp_path, "203.0.113.9/29")

    def refuse(*_arguments: object) -> None:
        raise ConfigError("The own addresses cannot be written.")

    monkeypatch.setattr("flask_hsmx_cluster.core.node.own_addresses._write_file", refuse)
    machine.change("203.0.113.3/29")
    assert "203.0.113.3/29" in machine.addresses
    assert machine.events[0][0] == "own_addresses_failed"
    assert machine.own.restore(wanted_on_wan("203.0.113.3/29")) == "set again"
    assert machine.addresses == ["203.0.113.3/29"]


def test_port_that_appears_later_gets_its_address(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    machine.change("203.0.113.3/29")
    ports = [machine.setter.ports.pop()]
    assert machine.own.restore(wanted_on_wan("203.0.113.3/29")).startswith("waits: This gateway has no interface wan0")
    machine.own.restore(wanted_on_wan("203.0.113.3/29"))
    assert [kind for kind, _evidence in machine.events] == ["own_addresses", "own_addresses_failed"], "reported once"
    ports[0]["addresses"].clear()
    machine.setter.ports += ports
    assert machine.own.restore(wanted_on_wan("203.0.113.3/29")) == "set again"
    assert machine.addresses == ["203.0.113.3/29"]


def test_firmware_that_sets_addresses_itself_can_read_them_from_the_address_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flask_hsmx_cluster.core.node.own_addresses.HOST_TIMEOUT_S", 0)
    machine = Machine(tmp_path, "203.0.113.9/29", by_host=True)
    machine.change("203.0.113.3/29")

    def read() -> Any:
        return json.loads((tmp_path / FILE).read_text())

    assert read()["ports"] == {"wan0": ["203.0.113.3/29"]}
    assert read()["in_cluster"] is True
    assert machine.setter.acts == []
    assert machine.addresses == ["203.0.113.9/29"]
    with pytest.raises(KeyError), machine.own.change(wanted_on_wan("203.0.113.4/29")):
        assert read()["ports"] == {"wan0": ["203.0.113.4/29"]}
        raise KeyError
    assert read()["ports"] == {"wan0": ["203.0.113.3/29"]}
    machine.own.leave()
    assert read()["in_cluster"] is False
    assert read()["ports"] == {"wan0": ["203.0.113.3/29"]}
    machine.change()
    assert read()["ports"] == {"wan0": ["203.0.113.3/29"]}, "another cluster that says nothing of it takes nothing back"


@pytest.mark.parametrize(
    "content",
    ["", "{", "[]", "[" * 100_000, "9" * 5000, '{"in_cluster": true, "ports": {"wan0": ["x"]}, "replaced": {}}'],
)
def test_damaged_address_file_is_tolerated(tmp_path: Path, content: str) -> None:
    (tmp_path / FILE).write_text(content)
    machine = Machine(tmp_path, "203.0.113.9/29")
    machine.own.restore(wanted_on_wan("203.0.113.3/29"))
    assert machine.addresses == ["203.0.113.3/29"]


def test_pipe_in_place_of_the_address_file_does_not_block(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / FILE)
    machine = Machine(tmp_path, "203.0.113.9/29")
    machine.own.restore(wanted_on_wan("203.0.113.3/29"))
    assert machine.addresses == ["203.0.113.3/29"]
