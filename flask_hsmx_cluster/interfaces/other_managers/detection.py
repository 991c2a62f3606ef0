"""Finds the other programs, and the ports that they manage. It reads world-readable files, and uses no D-Bus."""

from collections.abc import Collection, Mapping
from contextlib import closing
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from types import MappingProxyType

from ...core.heartbeat import topology
from ...core.linux.netlink import RequestSocket
from ...core.settings.model import Settings
from . import network_manager, networkd
from .config_files import find_addresses_in_files, find_files, list_directory, read_text

#: Maximum number of processes that are searched for a daemon.
MAX_PROCESSES = 8192
#: Daemons, by their process name in the kernel (15 characters).
_DAEMONS = {"systemd-network": "systemd-networkd", "NetworkManager": "NetworkManager"}
#: Files that list addresses of ports, by program.
_ADDRESS_FILES = {
    "netplan": ("etc/netplan/*.yaml", "run/netplan/*.yaml", "lib/netplan/*.yaml"),
    "ifupdown": ("etc/network/interfaces", "etc/network/interfaces.d/*"),
    "systemd-networkd": ("etc/systemd/network/*.network", "run/systemd/network/*.network"),
}


@dataclass(frozen=True)
class OtherNetworkManager:
    """A program that configures ports of this machine.

    :param name: the program's display name.
    :param managed: the examined ports that it manages.
    :param removes: the managed ports from which the program removes addresses that it has not set.
    :param removes_routes: whether the program removes routes that it has not set.
    :param lists: the searched addresses that occur in the program's configuration files.
    :param needs_carrier: the link ports on which the program waits for a carrier, either before it sets the address or
        before it lets the boot continue.
    """

    name: str
    managed: tuple[str, ...] = ()
    removes: tuple[str, ...] = ()
    removes_routes: bool = False
    lists: tuple[str, ...] = ()
    needs_carrier: tuple[str, ...] = ()


def find_managers_for_settings(settings: Settings) -> list[OtherNetworkManager]:
    """Return the programs that configure the shared ports or the links, or that list shared addresses."""
    wanted = topology.group_shared_addresses_by_port(settings)
    ends = {
        str(end.address.ip): end.port for link in settings.links if link.kind != "service" for end in link.ends.values()
    }
    with closing(RequestSocket()) as requests:
        indices = {name: link.device for name, link in requests.carriers().items()}
    shared = {name: index for name, index in indices.items() if name in wanted}
    links = {name: index for name, index in indices.items() if name in ends.values()}
    return find_other_network_managers(
        shared, {str(planned.address.ip) for planned in topology.planned_addresses(settings)}, links=links, ends=[*ends]
    )


def find_other_network_managers(
    ports: Mapping[str, int],
    addresses: Collection[str],
    root: Path = Path("/"),
    links: Mapping[str, int] = MappingProxyType({}),
    ends: Collection[str] = (),
) -> list[OtherNetworkManager]:
    """Return the other programs that configure the network.

    :param ports: the ports to examine, by name, with their indices.
    :param addresses: the addresses to search for, without prefix length.
    :param root: the root directory of the file system.
    :param links: ports of links between the gateways, by name, with their indices.
    :param ends: the addresses of the links. A link's port is examined only if its files list such an address.
    """
    lists = {name: find_addresses_in_files(root, patterns, addresses) for name, patterns in _ADDRESS_FILES.items()}
    running = _find_running_daemons(root)
    init_ports = _list_ports_in_pid1_namespace(root)
    ports = {name: index for name, index in ports.items() if name in init_ports}
    links = {name: index for name, index in links.items() if name in init_ports}
    managers = []
    if "systemd-networkd" in running:
        managed = {
            name: file for name, index in ports.items() if (file := networkd.find_network_file(root, index)) is not None
        }
        removes = tuple(name for name, file in managed.items() if not networkd.keeps_foreign_addresses(root, file))
        managers.append(
            OtherNetworkManager(
                "systemd-networkd",
                tuple(managed),
                removes,
                bool(removes) and not networkd.keeps_foreign_routes(root),
                lists.pop("systemd-networkd"),
                tuple(name for name, index in links.items() if networkd.needs_carrier(root, index, ends)),
            )
        )
    if "NetworkManager" in running:
        managed_here = tuple(name for name, index in ports.items() if network_manager.is_managed(root, index))
        waits = (
            ()
            if network_manager.ignores_carrier(root)
            else tuple(name for name, index in links.items() if network_manager.is_managed(root, index))
        )
        managers.append(
            OtherNetworkManager("NetworkManager", managed_here, managed_here, bool(managed_here), needs_carrier=waits)
        )
    installed = {name for name, patterns in _ADDRESS_FILES.items() if any(True for _ in find_files(root, patterns))}
    managers += [
        OtherNetworkManager(name, lists=listed)
        for name, listed in lists.items()
        if name in installed and (listed or name == "netplan")
    ]
    return managers


def _find_running_daemons(root: Path) -> set[str]:
    """Return the running network daemons. They are found by process, or by control group if /proc hides processes."""
    entries = islice(list_directory(root / "proc"), MAX_PROCESSES)
    processes = {read_text(f"{entry.path}/comm").strip() for entry in entries if entry.name.isdecimal()}
    return {
        daemon
        for process, daemon in _DAEMONS.items()
        if process in processes or read_text(root / f"sys/fs/cgroup/system.slice/{daemon}.service/cgroup.procs").strip()
    }


def _list_ports_in_pid1_namespace(root: Path) -> set[str]:
    """Return the ports in the network namespace of PID 1. Network daemons manage only that namespace."""
    lines = read_text(root / "proc/1/net/dev").splitlines()
    return {line.partition(":")[0].strip() for line in lines if ":" in line}
