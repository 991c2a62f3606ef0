"""What the firmware's network daemon adds and removes, and how it reads the kernel's ports."""

import json
import os
from pathlib import Path

import pytest

from sample_app.firmware import network
from sample_app.firmware.network import Port
from sample_app.firmware.network_daemon import Daemon, plan_address_changes

LAN = Port("lan0", "02:00:00:00:00:01", True, 1500, ("10.0.0.1/24", "10.0.0.9/24"), ("10.0.0.100/32",))


def test_firmware_removes_only_addresses_that_it_had_set_before() -> None:
    add, remove = plan_address_changes([("lan0", "10.0.0.2/24")], [LAN], managed=[("lan0", "10.0.0.1/24")])
    assert add == [("lan0", "10.0.0.2/24")]
    assert remove == [("lan0", "10.0.0.1/24")]


def test_the_firmware_leaves_leased_addresses_to_the_agent() -> None:
    add, remove = plan_address_changes([], [LAN], managed=[("lan0", "10.0.0.100/32")])
    assert (add, remove) == ([], [])


def test_correct_addresses_are_left_unchanged() -> None:
    assert plan_address_changes([("lan0", "10.0.0.1/24")], [LAN], managed=[("lan0", "10.0.0.1/24")]) == ([], [])


def test_ports_are_read_without_loopback_macvlan_and_link_local() -> None:
    def port(name: str, kind: str, *addresses: tuple[str, int, str, int]) -> dict[str, object]:
        return {
            "ifname": name,
            "link_type": "ether",
            "address": "02:00:00:00:00:01",
            "mtu": 1500,
            "flags": ["UP", "LOWER_UP"],
            "linkinfo": {"info_kind": kind},
            "addr_info": [
                {"local": local, "prefixlen": length, "scope": scope, "valid_life_time": life}
                for local, length, scope, life in addresses
            ],
        }

    forever = network.FOREVER
    ports = network.ports_from_ip(
        [
            {"ifname": "lo", "link_type": "loopback"},
            port("vip0", "macvlan", ("10.0.0.101", 32, "global", 2)),
            port(
                "lan0",
                "veth",
                ("10.0.0.1", 24, "global", forever),
                ("10.0.0.100", 32, "global", 2),
                ("fe80::1", 64, "link", forever),
            ),
        ]
    )
    assert ports == [Port("lan0", "02:00:00:00:00:01", True, 1500, ("10.0.0.1/24",), ("10.0.0.100/32",))]


def test_network_daemon_reports_a_damaged_file_once_and_remembers_the_factory_settings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(network, "read_ports", lambda: [LAN])
    daemon = Daemon(tmp_path, tmp_path / "result.json")
    assert not daemon.apply_if_changed()
    (tmp_path / network.SETTINGS_FILE).write_text("[]")
    assert daemon.apply_if_changed()
    assert not daemon.apply_if_changed()
    result = network.load_result(tmp_path / "result.json")
    assert result is not None
    assert "damaged" in result.errors[0]
    assert ("lan0", "10.0.0.1/24") in result.managed
    assert ("lan0", "10.0.0.100/32") not in result.managed


def test_network_daemon_does_not_follow_a_symlink_in_place_of_a_file(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text(json.dumps({"revision": 1, "ports": {}}))
    (tmp_path / network.SETTINGS_FILE).symlink_to(secret)
    with pytest.raises(network.NetworkSettingsError):
        network.load_settings(tmp_path)
    network.write_atomically(tmp_path / network.SETTINGS_FILE, {"revision": 2, "ports": {}})
    assert json.loads(secret.read_text())["revision"] == 1


def write_file_at(path: Path, written_s: float, **data: object) -> None:
    """Write a file with a given modification time."""
    path.write_text(json.dumps(data))
    os.utime(path, (written_s, written_s))


def run_daemon_once(daemon: Daemon, monkeypatch: pytest.MonkeyPatch) -> dict[str, tuple[str, ...]] | None:
    """Return the addresses that a turn of the daemon sets, by port."""
    applied_settings: list[network.Settings] = []
    monkeypatch.setattr(daemon, "apply", lambda settings: applied_settings.append(settings) or [])
    daemon.apply_if_changed()
    return dict(applied_settings[0].ports) if applied_settings else None


def test_addresses_from_the_cluster_settings_take_precedence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network, "read_ports", lambda: [LAN])
    daemon = Daemon(tmp_path, tmp_path / "result.json")
    requested_file = tmp_path / network.REQUESTED_FILE
    wan = {"wan0": ["203.0.113.3/29"]}
    assert run_daemon_once(daemon, monkeypatch) is None
    write_file_at(requested_file, 100, in_cluster=True, ports=wan, replaced={})
    assert run_daemon_once(daemon, monkeypatch) == {"lan0": LAN.own, "wan0": ("203.0.113.3/29",)}, (
        "the others keep theirs"
    )
    assert run_daemon_once(daemon, monkeypatch) is None, "once"
    own = {"lan0": ["10.0.0.2/24"], "wan0": ["198.51.100.1/24"]}
    write_file_at(tmp_path / network.SETTINGS_FILE, 200, revision=1, ports=own)
    assert run_daemon_once(daemon, monkeypatch) == {"lan0": ("10.0.0.2/24",), "wan0": ("203.0.113.3/29",)}
    write_file_at(requested_file, 300, in_cluster=False, ports=wan, replaced={})
    assert (run_daemon_once(daemon, monkeypatch) or {})["wan0"] == ("203.0.113.3/29",), "who leaves keeps them"
    write_file_at(tmp_path / network.SETTINGS_FILE, 400, revision=2, ports=own)
    assert (run_daemon_once(daemon, monkeypatch) or {})["wan0"] == ("198.51.100.1/24",), "until somebody saves others"
    for damage in ("", "[]", '{"in_cluster": true}', '{"in_cluster": true, "ports": {"wan0": ["junk"]}}'):
        requested_file.write_text(damage)
        assert (run_daemon_once(daemon, monkeypatch) or {})["wan0"] == ("198.51.100.1/24",)
