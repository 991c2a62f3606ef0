"""Detects other programs that configure the ports: systemd-networkd, NetworkManager, netplan.

It reads world-readable files and uses no D-Bus. The files may be hostile or outdated, so unreadable and malformed
content is skipped.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import islice
from pathlib import Path
from types import MappingProxyType

from ..core.heartbeat import topology
from ..core.i18n.sentence import Sentence
from ..core.linux.netlink import RequestSocket
from ..core.linux.ports import forwards
from ..core.settings.model import Settings
from ..errors import Finding

#: Limits of the search: bytes per file, files per directory, and processes.
MAX_BYTES = 64 * 1024
MAX_FILES = 256
MAX_PROCESSES = 8192
#: Maximum number of characters of one program's files that are searched for addresses.
MAX_SEARCHED = 1024 * 1024
#: Daemons, by their process name in the kernel (15 characters).
_DAEMONS = {"systemd-network": "systemd-networkd", "NetworkManager": "NetworkManager"}
#: States of a port that networkd does not manage, or not yet.
_NOT_MANAGED = {"", "unmanaged", "pending", "initialized", "linger"}
_NETWORKD_DIRECTORIES = ("etc/systemd", "run/systemd", "usr/local/lib/systemd", "usr/lib/systemd", "lib/systemd")
#: Files that list addresses of ports, by program.
_ADDRESS_FILES = {
    "netplan": ("etc/netplan/*.yaml", "run/netplan/*.yaml", "lib/netplan/*.yaml"),
    "ifupdown": ("etc/network/interfaces", "etc/network/interfaces.d/*"),
    "systemd-networkd": ("etc/systemd/network/*.network", "run/systemd/network/*.network"),
}
_ADDRESS = re.compile(r"[0-9A-Fa-f:.]{3,45}")
_TRUE = {"1", "yes", "y", "true", "t", "on"}
_FALSE = {"0", "no", "n", "false", "f", "off"}
_UNMANAGE = Sentence("On both gateways, configure that program to leave the interface's other addresses alone.")
_REMEDIES = {
    "systemd-networkd": Sentence(
        "On both gateways, put KeepConfiguration=yes into [Network] of the interface's .network file. If there are "
        "routes, also put ManageForeignRoutes=no into [Network] of networkd.conf."
    ),
    "NetworkManager": Sentence(
        "On both gateways, put unmanaged-devices=interface-name:NAME into [keyfile] of a file in "
        "/etc/NetworkManager/conf.d, and run `nmcli general reload`."
    ),
}
_IGNORE_CARRIER = Sentence("On both gateways, configure that program not to wait for a carrier on this interface.")
_CARRIER_REMEDIES = {
    "systemd-networkd": Sentence(
        "On both gateways, put ConfigureWithoutCarrier=yes and IgnoreCarrierLoss=yes into [Network] of the "
        "interface's .network file, and RequiredForOnline=no into [Link]."
    ),
    "NetworkManager": Sentence(
        "On both gateways, put ignore-carrier=yes into a [device] section of its configuration."
    ),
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
    lists = {
        name: _find_addresses_in_config_files(root, patterns, addresses) for name, patterns in _ADDRESS_FILES.items()
    }
    running = _find_running_daemons(root)
    init_ports = _list_ports_in_pid1_namespace(root)
    ports = {name: index for name, index in ports.items() if name in init_ports}
    links = {name: index for name, index in links.items() if name in init_ports}
    managers = []
    if "systemd-networkd" in running:
        managed = {
            name: file for name, index in ports.items() if (file := _find_networkd_file(root, index)) is not None
        }
        removes = tuple(name for name, file in managed.items() if not _keeps_foreign_addresses(root, file))
        routes = (
            _read_option(_read_networkd_file_and_drop_ins(root, "networkd.conf"), "Network", "ManageForeignRoutes")
            not in _FALSE
        )
        managers.append(
            OtherNetworkManager(
                "systemd-networkd",
                tuple(managed),
                removes,
                bool(removes) and routes,
                lists.pop("systemd-networkd"),
                tuple(name for name, index in links.items() if _networkd_needs_carrier(root, index, ends)),
            )
        )
    if "NetworkManager" in running:
        managed_here = tuple(name for name, index in ports.items() if _is_managed_by_network_manager(root, index))
        waits = (
            ()
            if _network_manager_ignores_carrier(root)
            else tuple(name for name, index in links.items() if _is_managed_by_network_manager(root, index))
        )
        managers.append(
            OtherNetworkManager("NetworkManager", managed_here, managed_here, bool(managed_here), needs_carrier=waits)
        )
    installed = {name for name, patterns in _ADDRESS_FILES.items() if any(True for _ in _find_files(root, patterns))}
    managers += [
        OtherNetworkManager(name, lists=listed)
        for name, listed in lists.items()
        if name in installed and (listed or name == "netplan")
    ]
    return managers


def _find_running_daemons(root: Path) -> set[str]:
    """Return the running network daemons. They are found by process, or by control group if /proc hides processes."""
    entries = islice(_list_directory(root / "proc"), MAX_PROCESSES)
    processes = {_read_text(f"{entry.path}/comm").strip() for entry in entries if entry.name.isdecimal()}
    return {
        daemon
        for process, daemon in _DAEMONS.items()
        if process in processes
        or _read_text(root / f"sys/fs/cgroup/system.slice/{daemon}.service/cgroup.procs").strip()
    }


def _list_ports_in_pid1_namespace(root: Path) -> set[str]:
    """Return the ports in the network namespace of PID 1. Network daemons manage only that namespace."""
    lines = _read_text(root / "proc/1/net/dev").splitlines()
    return {line.partition(":")[0].strip() for line in lines if ":" in line}


def _find_networkd_file(root: Path, index: int) -> str | None:
    """Return the file with which systemd-networkd manages a port; None if the port is unmanaged."""
    link_state = dict(_parse_assignments(_read_text(root / f"run/systemd/netif/links/{index}")))
    return None if link_state.get("ADMIN_STATE", "") in _NOT_MANAGED else link_state.get("NETWORK_FILE", "")


def _keeps_foreign_addresses(root: Path, file: str) -> bool:
    """Return whether a .network file tells networkd to keep addresses that other programs have added."""
    return _read_option(_read_network_file(root, file), "Network", "KeepConfiguration") in _TRUE


def _read_network_file(root: Path, file: str) -> list[str]:
    """Return a .network file and its drop-ins; nothing, if the path is that of another kind of file."""
    path = Path(file)
    if path.parent.name != "network" or path.parent.parent.name != "systemd" or path.suffix != ".network":
        return []
    main = "" if ".." in path.parts else _read_text(root / file.lstrip("/"))
    return [main, *_read_networkd_file_and_drop_ins(root, f"network/{path.name}")[1:]]


def _networkd_needs_carrier(root: Path, index: int, ends: Collection[str]) -> bool:
    """Return whether networkd waits for a carrier before it sets a link's address or lets the boot continue."""
    texts = _read_network_file(root, _find_networkd_file(root, index) or "")
    if not any(_find_addresses_in_text("\n".join(texts), {ip_address(end): end for end in ends})):
        return False
    early = _read_option(texts, "Network", "ConfigureWithoutCarrier") in _TRUE
    keeps = _read_option(texts, "Network", "IgnoreCarrierLoss") not in _FALSE
    return not (early and keeps and _read_option(texts, "Link", "RequiredForOnline") in {*_FALSE, "no-carrier"})


def _network_manager_ignores_carrier(root: Path) -> bool:
    """Return whether NetworkManager is configured to keep addresses without a carrier."""
    patterns = (f"{folder}/NetworkManager/conf.d/*.conf" for folder in ("usr/lib", "run", "etc"))
    texts = [
        _read_text(root / "etc/NetworkManager/NetworkManager.conf"),
        *map(_read_text, _find_files(root, [*patterns])),
    ]
    return any(re.search(r"^\s*ignore-carrier\s*=\s*(?!no|false|0)\S", text, re.MULTILINE) for text in texts)


def _read_networkd_file_and_drop_ins(root: Path, name: str) -> list[str]:
    """Return a networkd file and its drop-ins in the order applied. For equal names the first directory wins."""
    main = next((text for folder in _NETWORKD_DIRECTORIES if (text := _read_text(root / folder / name))), "")
    parts: dict[str, Path] = {}
    for folder in reversed(_NETWORKD_DIRECTORIES):
        parts |= {path.name: path for path in _find_files(root, (f"{folder}/{name}.d/*.conf",))}
    return [main, *(_read_text(parts[key]) for key in sorted(parts))]


def _read_option(texts: Sequence[str], section: str, key: str) -> str:
    """Return an option's value in lower case. If the option is set several times, the last value is used."""
    value = ""
    within = ""
    for line in map(str.strip, "\n".join(texts).splitlines()):
        if line.startswith("["):
            within = line.strip("[]")
        elif within == section and line.partition("=")[0].strip() == key:
            value = line.partition("=")[2].strip().lower()
    return value


def _is_managed_by_network_manager(root: Path, index: int) -> bool:
    return _read_option([_read_text(root / f"run/NetworkManager/devices/{index}")], "device", "managed") in _TRUE


def _find_addresses_in_config_files(root: Path, patterns: Sequence[str], addresses: Collection[str]) -> tuple[str, ...]:
    """Return the addresses that occur in the files, in any notation."""
    wanted = {ip_address(address): address for address in addresses}
    listed: dict[str, None] = {}
    budget = MAX_SEARCHED
    for path in _find_files(root, patterns):
        text = _read_text(path)[:budget]
        budget -= len(text)
        listed |= dict.fromkeys(_find_addresses_in_text(text, wanted))
    return tuple(listed)


def _find_addresses_in_text(text: str, wanted: Mapping[IPv4Address | IPv6Address, str]) -> Iterator[str]:
    """Yield the addresses that occur in a text, in the notation of ``wanted``."""
    for line in text.splitlines():
        for word in _ADDRESS.findall(line.partition("#")[0]):
            with suppress(ValueError, KeyError):
                yield wanted[ip_address(word.rstrip(".:") if word.count(":") < 2 else word)]


def _parse_assignments(text: str) -> Iterator[tuple[str, str]]:
    for line in text.splitlines():
        key, _, value = line.partition("=")
        yield key.strip(), value.strip()


def _find_files(root: Path, patterns: Sequence[str]) -> Iterator[Path]:
    for pattern in patterns:
        folder, _, name = pattern.rpartition("/")
        entries = sorted(map(Path, islice(_list_directory(root / folder), MAX_FILES)))
        yield from (path for path in entries if path.match(name))


def _list_directory(folder: Path) -> Iterator[os.DirEntry[str]]:
    with suppress(OSError, ValueError), os.scandir(folder) as entries:  # ValueError: the path contains a NUL
        yield from entries


def _read_text(path: Path | str) -> str:
    """Return the beginning of a regular file. Pipes and devices give an empty string, because reading could block."""
    with suppress(OSError, ValueError):
        descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC)
        try:
            if stat.S_ISREG(os.fstat(descriptor).st_mode):
                return os.read(descriptor, MAX_BYTES).decode(errors="replace")
        finally:
            os.close(descriptor)
    return ""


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


def check_other_network_managers(managers: Sequence[OtherNetworkManager], routes: bool) -> Iterator[Finding]:
    """Warn of other programs that remove or add shared addresses.

    :param routes: whether the settings contain shared routes.
    """
    for manager in managers:
        if manager.removes:
            named = {"name": manager.name, "ports": _format_shortened_list(manager.removes)}
            text = (
                Sentence("%(name)s manages %(ports)s and removes addresses and routes that it has not set.", **named)
                if routes and manager.removes_routes
                else Sentence("%(name)s manages %(ports)s and removes addresses that it has not set.", **named)
            )
            yield Finding(
                "port_managed", text, _REMEDIES.get(manager.name, _UNMANAGE), "virtual_ips.0.port", blocking=False
            )
        if manager.needs_carrier:
            yield Finding(
                "link_needs_carrier",
                Sentence(
                    "%(name)s waits for a carrier on %(needs_carrier)s. If the other gateway is off, "
                    "this gateway takes minutes to boot.",
                    name=manager.name,
                    needs_carrier=_format_shortened_list(manager.needs_carrier),
                ),
                _CARRIER_REMEDIES.get(manager.name, _IGNORE_CARRIER),
                blocking=False,
            )
        if manager.lists:
            yield Finding(
                "address_listed",
                Sentence(
                    "The files of %(name)s list %(lists)s. After a boot, both gateways would have that address.",
                    name=manager.name,
                    lists=_format_shortened_list(manager.lists),
                ),
                Sentence("Remove it from these files on both gateways. The cluster sets it on the active gateway."),
                "virtual_ips.0.address",
                blocking=False,
            )


def check_forwarding(settings: Settings) -> Iterator[Finding]:
    """Warn of a port that sends router advertisements but does not forward packets."""
    for name in topology.build_advertisements(settings):
        if forwards(name, 6) is False:
            yield Finding(
                "not_forwarding",
                Sentence(
                    "%(name)s does not forward IPv6, so this gateway does not advertise itself as a router there.",
                    name=name,
                ),
                Sentence("Let the firmware set net.ipv6.conf.all.forwarding to 1 on this gateway."),
                blocking=False,
            )


def describe_manager(manager: OtherNetworkManager) -> str:
    """Return what a program does with the shared ports."""
    if manager.removes:
        return f"{manager.name} manages {_format_shortened_list(manager.removes)}, and takes foreign addresses away"
    if manager.lists:
        return f"{manager.name} lists {_format_shortened_list(manager.lists)}"
    if manager.managed:
        return f"{manager.name} manages {_format_shortened_list(manager.managed)}, and leaves foreign addresses"
    return f"{manager.name} leaves the shared ports alone"


def _format_shortened_list(names: Sequence[str]) -> str:
    first = ", ".join(names[:3])
    return Sentence("%(names)s and %(n)s more", names=first, n=len(names) - 3) if len(names) > 3 else first
