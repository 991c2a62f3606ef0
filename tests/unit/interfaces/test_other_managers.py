"""What else configures the network, told from trees of files; whatever stands in them."""

import os
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from flask_hsmx_cluster.core.settings.model import from_dict
from flask_hsmx_cluster.interfaces import checks
from flask_hsmx_cluster.interfaces.checks import check_forwarding, check_other_network_managers
from flask_hsmx_cluster.interfaces.other_managers.config_files import MAX_BYTES, MAX_SEARCHED
from flask_hsmx_cluster.interfaces.other_managers.detection import OtherNetworkManager, find_other_network_managers
from tests.unit.gateways import make_single_node_settings

PORTS = {"lan0": 3, "lan1": 4}
ADDRESSES = ["10.0.0.100", "fd00::100"]
_DEV = "Inter-| Receive\n face |bytes\n    lo: 1 2\n  lan0: 3 4\n  lan1: 5 6\n"


def write_files(root: Path, **files: str) -> Path:
    """Make files; ``__`` in a name stands for a slash."""
    for name, text in {"proc__1__net__dev": _DEV, **files}.items():
        path = root / name.replace("__", "/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    return root


def networkd(root: Path, network: str, state: str = "configured") -> Path:
    return write_files(
        root,
        **{
            "proc__77__comm": "systemd-network\n",
            "run__systemd__netif__links__3": f"# private\nADMIN_STATE={state}\n"
            "NETWORK_FILE=/etc/systemd/network/20-lan.network\n",
            "run__systemd__netif__links__4": "ADMIN_STATE=unmanaged\n",
            "etc__systemd__network__20-lan.network": network,
        },
    )


def test_no_network_manager_is_found_on_a_bare_system(tmp_path: Path) -> None:
    assert find_other_network_managers(PORTS, ADDRESSES, write_files(tmp_path)) == []
    assert find_other_network_managers(PORTS, ADDRESSES, tmp_path / "nowhere") == []


def test_networkd_removes_foreign_addresses_unless_told_to_keep_them(tmp_path: Path) -> None:
    root = networkd(tmp_path, "[Match]\nName=lan0\n[Network]\nAddress=10.0.0.1/24\n")
    assert find_other_network_managers(PORTS, ADDRESSES, root) == [
        OtherNetworkManager("systemd-networkd", ("lan0",), ("lan0",), True)
    ]
    for word, removes in (("yes", ()), ("static", ("lan0",)), ("no", ("lan0",)), ("true", ())):
        networkd(tmp_path, f"[Network]\nKeepConfiguration = {word}\n")
        (result,) = find_other_network_managers(PORTS, ADDRESSES, root)
        assert result.removes == removes, word


def test_last_networkd_drop_in_file_overrides_earlier_ones(tmp_path: Path) -> None:
    root = networkd(tmp_path, "[Network]\nKeepConfiguration=no\n")
    write_files(root, **{"run__systemd__network__20-lan.network.d__50.conf": "[Network]\nKeepConfiguration=yes\n"})
    assert find_other_network_managers(PORTS, ADDRESSES, root)[0].removes == ()
    write_files(root, **{"etc__systemd__network__20-lan.network.d__60.conf": "[Network]\nKeepConfiguration=no\n"})
    assert find_other_network_managers(PORTS, ADDRESSES, root)[0].removes == ("lan0",)
    write_files(root, **{"etc__systemd__networkd.conf.d__cluster.conf": "[Network]\nManageForeignRoutes=no\n"})
    assert not find_other_network_managers(PORTS, ADDRESSES, root)[0].removes_routes


@pytest.mark.parametrize("state", ["unmanaged", "pending", "initialized", "linger", ""])
def test_port_unmanaged_by_networkd_is_not_reported(tmp_path: Path, state: str) -> None:
    root = networkd(tmp_path, "[Network]\n", state)
    assert find_other_network_managers(PORTS, ADDRESSES, root) == [OtherNetworkManager("systemd-networkd")]


def test_state_files_of_a_stopped_daemon_are_ignored(tmp_path: Path) -> None:
    root = networkd(tmp_path, "[Network]\n")
    (root / "proc/77/comm").write_text("cat\n")
    assert find_other_network_managers(PORTS, ADDRESSES, root) == []
    write_files(root, **{"sys__fs__cgroup__system.slice__systemd-networkd.service__cgroup.procs": "77\n"})
    assert find_other_network_managers(PORTS, ADDRESSES, root)[0].managed == ("lan0",), "/proc may hide it"


def test_ports_in_another_network_namespace_are_not_reported(tmp_path: Path) -> None:
    root = networkd(tmp_path, "[Network]\n")
    (root / "proc/1/net/dev").write_text("head\n  eth0: 1\n")
    assert find_other_network_managers(PORTS, ADDRESSES, root)[0].managed == ()


def test_ports_managed_by_network_manager_are_reported(tmp_path: Path) -> None:
    root = write_files(
        tmp_path,
        **{
            "proc__9__comm": "NetworkManager\n",
            "run__NetworkManager__devices__3": "[device]\nmanaged=true\nconnection-uuid=1\n",
            "run__NetworkManager__devices__4": "[device]\nmanaged=false\n",
        },
    )
    (result,) = find_other_network_managers(PORTS, ADDRESSES, root)
    assert (result.managed, result.removes) == (("lan0",), ("lan0",))


def test_link_address_that_is_configured_only_while_the_port_has_a_carrier_is_reported(tmp_path: Path) -> None:
    early = "[Link]\nRequiredForOnline=no\n[Network]\nAddress=192.168.254.1/30\nConfigureWithoutCarrier=yes\n"
    for text, ports in (
        (early, ()),
        (early.replace("ForOnline=no", "ForOnline=no-carrier"), ()),
        (early.replace("ForOnline=no", "ForOnline=yes"), ("lan0",)),
        (early.replace("Carrier=yes", "Carrier=no"), ("lan0",)),
        (early + "IgnoreCarrierLoss=no\n", ("lan0",)),
        ("[Network]\nAddress=192.168.254.1/30\n", ("lan0",)),
        ("[Network]\nDHCP=yes\n", ()),  # another link's address is on this port
    ):
        root = networkd(tmp_path, text)
        (result,) = find_other_network_managers({}, (), root, {"lan0": 3}, ["192.168.254.1", "192.168.254.2"])
        assert result.needs_carrier == ports, text
        assert [finding.key for finding in check_other_network_managers([result], False)] == [
            "link_needs_carrier"
        ] * len(ports)


def test_link_that_network_manager_drops_without_a_carrier_is_reported(tmp_path: Path) -> None:
    managed = "[device]\nmanaged=true\n"
    root = write_files(tmp_path, proc__9__comm="NetworkManager\n", run__NetworkManager__devices__3=managed)
    assert find_other_network_managers({}, (), root, {"lan0": 3})[0].needs_carrier == ("lan0",)
    write_files(root, **{"etc__NetworkManager__conf.d__a.conf": "[device-x]\nignore-carrier=yes\n"})
    assert find_other_network_managers({}, (), root, {"lan0": 3})[0].needs_carrier == ()


def test_shared_addresses_in_other_programs_files_are_reported(tmp_path: Path) -> None:
    root = write_files(
        tmp_path,
        **{
            "etc__netplan__01.yaml": (
                "network:\n  ethernets:\n    lan0: {addresses: [10.0.0.100/24, 'fd00:0:0::100/64']}\n"
            ),
            "etc__network__interfaces": "iface lan0 inet static\n  # address 10.0.0.100\n  address 10.0.0.10\n",
        },
    )
    (result,) = find_other_network_managers(PORTS, ADDRESSES, root)
    assert result == OtherNetworkManager("netplan", lists=("10.0.0.100", "fd00::100"))
    (root / "etc/netplan/01.yaml").write_text("network: {renderer: networkd}\n")
    assert find_other_network_managers(PORTS, ADDRESSES, root) == [OtherNetworkManager("netplan")]


def test_scanning_network_config_does_not_hang_on_pipes_symlinks_or_long_files(tmp_path: Path) -> None:
    root = networkd(tmp_path, "[Network]\n")
    for name in ("run/systemd/netif/links/3", "etc/netplan/a.yaml", "proc/77/comm"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).unlink(missing_ok=True)
        os.mkfifo(root / name)
    (root / "etc/netplan/b.yaml").symlink_to("b.yaml")
    (root / "etc/netplan/c.yaml").write_text("x" * MAX_BYTES + " 10.0.0.100")
    (root / "etc/netplan/d.yaml").mkdir()
    assert find_other_network_managers(PORTS, ADDRESSES, root) == [OtherNetworkManager("netplan")]


@pytest.mark.slow
@given(st.binary(max_size=300), st.sampled_from(["NETWORK_FILE=", "ADMIN_STATE=configured\nNETWORK_FILE=/etc/", ""]))
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_malicious_content_in_network_config_files_raises_no_error(tmp_path: Path, content: bytes, head: str) -> None:
    root = networkd(tmp_path, "[Network]\n")
    write_files(root, proc__9__comm="NetworkManager", etc__netplan__a="")
    for name in (
        "run/systemd/netif/links/3",
        "run/NetworkManager/devices/3",
        "etc/netplan/a.yaml",
        "etc/systemd/network/20-lan.network",
        "etc/systemd/networkd.conf",
    ):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(head.encode() + content)
    names = {manager.name for manager in find_other_network_managers(PORTS, ADDRESSES, root)}
    assert names == {"systemd-networkd", "NetworkManager", "netplan"}


def test_only_a_limited_amount_of_config_file_text_is_searched_for_addresses(tmp_path: Path) -> None:
    files = {f"etc__netplan__{at:02}.yaml": "x" * MAX_BYTES for at in range(MAX_SEARCHED // MAX_BYTES)}
    root = write_files(tmp_path, **files, **{"etc__netplan__98.yaml": "fd00::100"})
    assert find_other_network_managers(PORTS, ADDRESSES, root) == [OtherNetworkManager("netplan")]
    (tmp_path / "etc/netplan/00.yaml").write_text("10.0.0.100")
    assert find_other_network_managers(PORTS, ADDRESSES, root) == [
        OtherNetworkManager("netplan", lists=("10.0.0.100", "fd00::100"))
    ]


def test_file_with_an_invalid_name_is_skipped(tmp_path: Path) -> None:
    root = networkd(tmp_path, "")
    links = tmp_path / "run/systemd/netif/links/3"
    links.write_text("ADMIN_STATE=configured\nNETWORK_FILE=/run/systemd/network/\0x.network\n")
    assert find_other_network_managers(PORTS, ADDRESSES, root) == [
        OtherNetworkManager("systemd-networkd", ("lan0",), ("lan0",), True)
    ]


def test_findings_about_other_network_managers_are_warnings_with_a_remedy() -> None:
    result = list(
        check_other_network_managers(
            [
                OtherNetworkManager("systemd-networkd", ("lan0",), ("lan0",), True),
                OtherNetworkManager("netplan", lists=("10.0.0.100",)),
                OtherNetworkManager("NetworkManager"),
            ],
            routes=True,
        )
    )
    assert [(finding.key, finding.blocking) for finding in result] == [
        ("port_managed", False),
        ("address_listed", False),
    ]
    assert "addresses and routes" in result[0].text
    assert "KeepConfiguration=yes" in result[0].remedy


def test_port_that_sends_router_advertisements_without_ip_forwarding_is_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    forwards = {"lan0": False, "lan1": True, "lan2": None}
    monkeypatch.setattr(checks, "forwards", lambda name, version: forwards[name])
    rows = [{"address": f"fd00:0:0:{at}::1/64", "port": f"lan{at}", "advertise": "slaac"} for at in range(3)]
    findings = list(check_forwarding(from_dict(make_single_node_settings(networks=rows))))
    assert [(finding.key, finding.text.split()[0], finding.blocking) for finding in findings] == [
        ("not_forwarding", "lan0", False)
    ]
