"""The simulated hotel: two machines, their cables, and the settings of their cluster."""

from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Literal, NamedTuple

from ..core.values import Json
from .machine.machine import Machine
from .machine.network import NetworkStack, Route, Segment
from .machine.scheduler import Scheduler

Link = Literal["lan", "wan", "sync", "backup"]


class Network(NamedTuple):
    """A network. Gateway A is host 1 in it, gateway B host 2, and on a switch the router is host 254."""

    port: str
    address: str
    is_cable: bool


NETWORKS: dict[Link, Network] = {
    "lan": Network("lan0", "10.0.0.{}/24", False),
    "wan": Network("wan0", "203.0.113.{}/24", False),
    "sync": Network("sync0", "192.168.254.{}/30", True),
    "backup": Network("back0", "172.31.0.{}/30", True),
}
NAMES = ("gateway-a", "gateway-b")
_ROUTER = 254


class Site:
    def __init__(self, directory: Path, scheduler: Scheduler) -> None:
        self.segments = {link: Segment(network.is_cable) for link, network in NETWORKS.items()}
        self.machines: list[Machine] = []
        for host, name in enumerate(NAMES, 1):
            machine = Machine(name, directory / name, scheduler, self.machines)
            self.machines.append(machine)
            stack = machine.stack
            self._connect(stack, host)
            stack.add_interface("spare0", bytes((2, 0, 0, 0, 9, host)), Segment()).is_plugged = False
            uplink = self.segments["wan"].interfaces[-1]
            stack.routes.append(Route(ip_network("0.0.0.0/0"), uplink, ip_address(f"203.0.113.{_ROUTER}").packed))
            machine.write("/etc/machine-id", f"{host:032}\n")
            for interface in ("all", *(interface.name for interface in stack.interfaces.values())):
                machine.create_sysctls(interface)
        self._connect(NetworkStack(scheduler, is_router=True, is_on=True), _ROUTER)

    def _connect(self, stack: NetworkStack, host: int) -> None:
        for number, (link, network) in enumerate(NETWORKS.items()):
            if not (stack.is_router and network.is_cable):
                interface = stack.add_interface(network.port, bytes((2, 0, 0, 0, number, host)), self.segments[link])
                stack.configure(interface, network.address.format(host))


def describe_end(link: Link, host: int) -> Json:
    return {"port": NETWORKS[link].port, "address": NETWORKS[link].address.format(host)}


def build_settings(backup_link: bool = False) -> Json:
    """Return the settings with which gateway A creates the cluster."""
    links: tuple[Link, ...] = ("sync", "backup") if backup_link else ("sync",)
    return {
        "cluster_id": "",
        "nodes": [{"node_id": "self", "name": ""}],
        "virtual_ips": [describe_end("lan", 100), describe_end("wan", 100)],
        "links": [{"kind": link, "ends": {"self": describe_end(link, 1)}} for link in links],
        "advanced": {},
    }


def check_links(links: tuple[Link, ...]) -> tuple[Link, ...]:
    """Return the links, or all links if none is named.

    :raises ValueError: a link is unknown.
    """
    if unknown := [link for link in links if link not in NETWORKS]:
        raise ValueError(f"There is no link {unknown[0]!r}. Choose from {', '.join(NETWORKS)}.")
    return links or tuple(NETWORKS)
