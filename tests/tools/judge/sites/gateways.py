"""A simulated pair whose gateways may have a second VLAN on their cable."""

import random
from dataclasses import replace
from ipaddress import ip_network

from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import Path, Plan
from flask_hsmx_cluster.core.heartbeat.datagram import Codec
from flask_hsmx_cluster.core.heartbeat.runtime import WatchedPort
from flask_hsmx_cluster.core.linux.packet_socket import AddressClaim
from tests.simulation.lan import SimulatedPort, build_port_frames
from tests.simulation.machine import MACS, Machine, _Reader
from tests.simulation.wires import Wire
from tests.simulation.world import ADDRESS, World

#: Each port's network without its last number, and its virtual IP.
PREFIXES = {"lan0": "10.0.0.", "lan1": "10.0.1."}
VIRTUAL_IPS = {"lan0": ADDRESS, "lan1": "10.0.1.100"}
_DIRECT_CABLE = Path("sync", "sync", "sync0", True)


class VlanMachine(Machine):
    """The second VLAN's virtual IP comes and goes with the first. A frame's address says which VLAN it is in."""

    def install(self, core: Core, codec: Codec) -> None:
        self.carrier["lan1"] = True
        super().install(core, codec)
        runtime, addresses = self.runtime, frozenset({VIRTUAL_IPS["lan1"]})
        self._second = SimulatedPort(self)
        self._second.path = self.paths["lan1 (Ethernet)"]
        network = ip_network(f"{PREFIXES['lan1']}0/24")
        runtime.watched["lan1"] = WatchedPort("lan1", self.mac, self._second, addresses, addresses, networks=(network,))
        self._second.path.reader = _Reader(runtime.receive_frames, runtime.watched["lan1"])
        runtime.install_prebuilt_frames({port: build_port_frames(self.mac, ip) for port, ip in VIRTUAL_IPS.items()})

    def holds_address(self, address: str = "") -> bool:
        return super().holds_address(ADDRESS if address == VIRTUAL_IPS["lan1"] else address)

    def receive_frame(self, frame: AddressClaim) -> None:
        if not frame.address.startswith(PREFIXES["lan1"]):
            super().receive_frame(frame)
        elif self.runtime:
            self._second.inbox.append(frame)
            self._wake(self._second.path.reader)


class SiteWorld(World):
    """Has the direct cable and the guests' ports as its only heartbeat links, because each link costs time."""

    def __init__(self, seed: int, has_second_vlan: bool) -> None:
        super().__init__(seed, strangers=False, services=True, hurries=True)
        self.habits = random.Random(seed)  #: the hosts' own dice, so that they behave alike beside any version
        self.ports = tuple(VIRTUAL_IPS) if has_second_vlan else ("lan0",)
        self._paths = (_DIRECT_CABLE, *(Path(f"{port} (Ethernet)", "ethernet", port) for port in self.ports))
        self.wires = {(path.name, name): Wire() for path in self._paths for name in MACS}
        if has_second_vlan:
            self.machines = {name: VlanMachine(name, self) for name in MACS}
            a, b = self.machines.values()
            a.peer, b.peer = b, a

    def plan(self, name: str) -> Plan:
        plan = super().plan(name)
        return replace(plan, paths=self._paths, ports=self.ports, peer_macs=plan.peer_macs * len(self.ports))

    def can_deliver(self, path: str, port: str, sender: str) -> bool:
        return super().can_deliver(path, "lan0" if port in self.ports else port, sender)

    def record_effects(self, *_arguments: object) -> None:
        """Save the time of a record that nobody reads here."""
