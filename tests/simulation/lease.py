"""The agent's lease of its address, on the simulated kernel."""

from typing import TYPE_CHECKING

from flask_hsmx_cluster.core.linux.address_lease import KernelRefusal
from flask_hsmx_cluster.core.linux.netlink import KernelAddress
from flask_hsmx_cluster.errors import NetworkError

from .routes import DEVICE, adds_guest_route, place_virtual_ip

if TYPE_CHECKING:
    from .machine import Machine


class SimulatedLease:
    """The kernel's leased address, as the agent sees it."""

    def __init__(self, machine: Machine, address: str) -> None:
        self.machine = machine
        self.address = address
        self.keys = frozenset({(DEVICE, address)})
        self.addresses = self.networks = [place_virtual_ip(address, machine.own_address)]
        self.routes = ()
        self.brings_route = adds_guest_route(self.addresses[0])
        self.refused: dict[tuple[int, str], KernelRefusal] = {}
        self._held = False
        self._lease_s = machine.plan_lease_s

    def hold(self) -> None:
        self._extend()
        self._held = True

    def renew(self) -> None:
        self._extend() if self._held else self.hold()

    def resize(self, lease_s: float) -> None:
        self._lease_s = float(int(lease_s))

    def release(self) -> None:
        self._held = False
        self.refused.clear()
        machine = self.machine
        if machine.trap is not None:
            machine.trap()
        machine.drop_address()

    def remove(self, copies: list[KernelAddress]) -> None:
        self.machine.drop_address()

    def _extend(self) -> None:
        machine = self.machine
        if machine.trap is not None:
            machine.trap()
        times = max((refusal.times for refusal in self.refused.values()), default=0) + 1
        refused = machine.refuses or machine.refuses_one
        self.refused = dict.fromkeys(self.keys, KernelRefusal("Permission denied", times)) if refused else {}
        if machine.refuses:
            raise NetworkError("Permission denied")
        machine.prefixlen = self.addresses[0].interface.network.prefixlen
        machine.leased_route = self.brings_route
        machine.lease_address(self.address, self._lease_s)
