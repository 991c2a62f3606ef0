"""Gives the links between the gateways their addresses, with ifupdown. It never removes or changes an address."""

import json
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from ipaddress import ip_interface
from pathlib import Path

from ..core.health.ports import PortJson
from ..core.linux.nftables import ToolFailed
from ..core.settings.json_form import LinkEndJson
from ..core.values import Address, Interface
from ..errors import Finding, RequestRefused
from ..interfaces.other_managers.detection import find_other_network_managers
from .unit import read_file, write_file

#: The root of the file system.
ROOT = Path("/")
_MAIN_FILE = "etc/network/interfaces"
_DIRECTORY = "etc/network/interfaces.d"
_IFUP_TIMEOUT_S = 30.0
#: By IP version. No site has a larger network, so a shorter prefix is a slip.
_SHORTEST_PREFIX = {4: 8, 6: 32}
_CHOOSE_ANOTHER = "Choose the interface of the direct cable. `ip -brief address` lists the interfaces."

Run = Callable[..., str]


@dataclass(frozen=True)
class Device:
    """A network interface.

    :param master: the bond or bridge that it belongs to, or empty.
    :param parent: the interface under a VLAN or macvlan, or empty.
    """

    name: str
    index: int
    up: bool
    master: str
    parent: str
    addresses: tuple[Interface, ...]

    def as_port(self) -> PortJson:
        """Return the interface as the rules of the settings read it. They look only at its name and addresses."""
        addresses = [str(address) for address in self.addresses]
        return {"name": self.name, "mac": "", "carrier": self.up, "addresses": addresses, "kind": "", "mtu": 0}


@dataclass(frozen=True)
class LinkPlan:
    """What an interface needs to be the end of a link.

    :param device: the interface as it is now.
    :param needs_file: whether its file for ifupdown is still to be written.
    """

    device: Device
    address: Interface
    needs_file: bool

    @property
    def file(self) -> Path:
        return _locate_file(self.device.name)

    def describe(self) -> str:
        name = self.device.name
        if self.address not in self.device.addresses:
            return f"Give {name} the address {self.address}, now and at each boot ({self.file})."
        if not self.device.up:
            return f"Bring {name} up. It has the address {self.address} already."
        if self.file.exists():
            return f"Keep the address {self.address} on {name}."
        return f"Keep the address {self.address} on {name}. Your own network settings must set it at each boot."

    def apply(self, run: Run) -> None:
        """Write the file before the address is set, so that an interruption leaves no address that a boot loses.

        :raises ClusterError: the file cannot be written, or a program failed.
        """
        name = self.device.name
        if self.needs_file:
            write_file(self.file, _render(name, self.address))
        if self.address not in self.device.addresses:
            run("ifup", "--force", name, timeout_s=_IFUP_TIMEOUT_S)  # ifupdown may believe that it is up
        elif not self.device.up:
            run("ip", "link", "set", "dev", name, "up")


def read_devices(run: Run) -> list[Device]:
    """Return the network interfaces, without their link-local addresses. It needs no agent."""
    return [
        Device(
            name=entry["ifname"],
            index=entry["ifindex"],
            up="UP" in entry["flags"],
            master=entry.get("master", ""),
            parent="" if entry.get("linkinfo", {}).get("info_kind") == "veth" else entry.get("link") or "",
            addresses=tuple(
                ip_interface((address["local"], address["prefixlen"]))
                for address in entry.get("addr_info", ())
                if address["scope"] != "link"
            ),
        )
        for entry in json.loads(run("ip", "-json", "-details", "address", "show"))
    ]


def plan_links(
    ends: Sequence[LinkEndJson], devices: Sequence[Device], shared_ports: Collection[str]
) -> tuple[list[LinkPlan], list[Device]]:
    """Return the plan of each link's end, and the interfaces as they will be afterwards.

    :param shared_ports: the interfaces that get a virtual IP.
    :raises RequestRefused: an interface or an address is in use.
    """
    future = {device.name: device for device in devices}
    plans: list[LinkPlan] = []
    for end in ends:
        name = end["port"]
        if name not in future:
            raise RequestRefused(f"This gateway has no interface {name}.", f"It has: {', '.join(future)}.")
        if any(plan.device.name == name for plan in plans):
            raise RequestRefused(f"The sync link and the backup link are both on {name}.", _CHOOSE_ANOTHER)
        plan = _plan_link(future[name], ip_interface(end["address"]), list(future.values()), shared_ports)
        future[name] = replace(plan.device, addresses=tuple(dict.fromkeys((*plan.device.addresses, plan.address))))
        plans.append(plan)
    return plans, list(future.values())


def _plan_link(device: Device, address: Interface, devices: Sequence[Device], shared: Collection[str]) -> LinkPlan:
    if device.master:
        raise RequestRefused(f"{device.name} belongs to the bond or bridge {device.master}.", _CHOOSE_ANOTHER)
    if address in device.addresses:
        return LinkPlan(device, address, needs_file=False)
    # The file of an earlier run proves nothing: the interface may have been put to another use since.
    _require_unused(device, devices, shared)
    require_plausible_prefix(address)
    if address.network.num_addresses == 1:  # setup adds no route
        raise RequestRefused(
            f"The subnet of {address} has no room for the other gateway.",
            "Write a shorter prefix, such as /30. For a routed link, first set address and route yourself.",
        )
    _require_free_subnet(address, devices)
    _require_ifupdown(device, address)
    file = _locate_file(device.name)
    is_written = read_file(file) == _render(device.name, address)
    _require_unconfigured(device.name, address, ignored=file if is_written else None)
    return LinkPlan(device, address, needs_file=not is_written)


def _require_unused(device: Device, devices: Sequence[Device], shared: Collection[str]) -> None:
    name = device.name
    if name in shared:
        raise RequestRefused(f"{name} is also the interface of a virtual IP.", _CHOOSE_ANOTHER)
    if children := [other.name for other in devices if other.parent == name]:
        raise RequestRefused(f"{name} is in use: it carries {', '.join(children)}.", _CHOOSE_ANOTHER)
    if device.addresses:
        raise RequestRefused(
            f"{name} is in use: it has the address {device.addresses[0]}.",
            _describe_how_to_undo(name) or _CHOOSE_ANOTHER,
        )


def require_plausible_prefix(address: Interface) -> None:
    """Refuse a prefix that has lost a digit."""
    if address.network.prefixlen < _SHORTEST_PREFIX[address.version]:
        raise RequestRefused(f"The subnet of {address} covers much of the internet.", "Correct its prefix length.")


def check_peer(peer: Address, devices: Sequence[Device], run: Run) -> Iterator[Finding]:
    """Check that the address of ``--join`` can be another gateway's, and that a route leads there.

    :param devices: the interfaces with the addresses that they are going to have.
    """
    addresses = [address for device in devices for address in device.addresses]
    remedy = "Give --join the other gateway's address on the sync link, and --sync an address of the same subnet."
    if any(address.ip == peer for address in addresses):
        raise RequestRefused(f"{peer} is this gateway's own address.", remedy)
    networks = [address.network for address in addresses if peer in address.network]
    for network in networks:
        if network.num_addresses > 2 and peer in (network[0], network[-1 if peer.version == 4 else 0]):
            raise RequestRefused(f"{peer} is no host's address in {network}.", remedy)
    if networks:
        return
    try:
        [route] = json.loads(run("ip", "-json", "route", "get", "fibmatch", str(peer)))
    except ToolFailed:
        raise RequestRefused(f"This gateway has no route to {peer}.", remedy) from None
    if route.get("dst") == "default":
        text = f"{peer} is in no subnet of this gateway. Only the default route leads there."
        yield Finding("join_routed", text, remedy, blocking=False)


def _require_free_subnet(address: Interface, devices: Sequence[Device]) -> None:
    for other in devices:
        for present in other.addresses:
            if present.ip in address.network or address.ip in present.network:
                raise RequestRefused(
                    f"{address} overlaps {present} on {other.name}.",
                    _describe_how_to_undo(other.name) or "Give the link a subnet of its own.",
                )


def _require_ifupdown(device: Device, address: Interface) -> None:
    remedy = f"Give {device.name} the address {address} in your network settings, and run this command again."
    for manager in find_other_network_managers({device.name: device.index}, (), ROOT):
        if manager.managed:
            raise RequestRefused(f"{manager.name} manages {device.name}, and setup writes only for ifupdown.", remedy)
    included = r"^\s*source(-directory)?\s+(/etc/network/)?interfaces\.d(/\*?)?\s*$"
    if not re.search(included, read_file(ROOT / _MAIN_FILE), re.MULTILINE):
        raise RequestRefused(f"This machine does not read network settings from {ROOT / _DIRECTORY}.", remedy)


def _require_unconfigured(name: str, address: Interface, ignored: Path | None) -> None:
    """Refuse an interface or an address that a file of ifupdown names. That includes a VLAN or bond that is down."""
    for file in (ROOT / _MAIN_FILE, *sorted((ROOT / _DIRECTORY).glob("[!.]*"))):
        text = "" if file == ignored else re.sub(r"(?m)^\s*#.*", "", read_file(file))
        for word in (name, str(address.ip)):
            if re.search(rf"(?<!\S){re.escape(word)}(?![\w-])", text):
                raise RequestRefused(
                    f"{file} configures {word} already.",
                    f"Remove {word} from that file, or set the address {address} there and run: ifup {name}",
                )


def _describe_how_to_undo(name: str) -> str:
    """Return how to undo an earlier run on an interface, or nothing if there was none."""
    file = _locate_file(name)
    return f"If an earlier setup set it by mistake, undo that: ifdown {name}; rm {file}" if file.exists() else ""


def _locate_file(name: str) -> Path:
    return ROOT / _DIRECTORY / f"cluster-{name.replace('.', '_')}"  # `source-directory` skips names with a dot


def _render(name: str, address: Interface) -> str:
    lines = [
        "# Written by `flask cluster setup`: the link to the other gateway.",
        f"auto {name}",
        f"iface {name} {'inet' if address.version == 4 else 'inet6'} static",
        f"    address {address}",
    ]
    if address.version == 6:
        lines.append("    dad-attempts 0")  # the address must work without a carrier
    return "\n".join(lines) + "\n"
