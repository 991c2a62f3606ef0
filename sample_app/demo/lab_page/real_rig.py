"""The lab of network namespaces, behind the lab page."""

from collections.abc import Collection
from typing import Any

from flask_hsmx_cluster.testing.lab_page.rig import Client

from ...lab import Gateway, LabError, form
from ...machines import Machines
from .client import LiveClient


class RealGateway:
    """A ``RigGateway`` of the lab."""

    def __init__(self, machines: Machines, machine: Gateway) -> None:
        self.machine = machine
        self._machines = machines
        self._faults = machines.lab.faults

    @property
    def agent_runs(self) -> bool:
        agent = self.machine.agent
        return agent is not None and agent.poll() is None

    def call(self, verb: str, **arguments: object) -> dict[str, Any]:
        return self.machine.call(verb, **arguments)

    def power_off(self) -> None:
        self._faults.power_off(self.machine)

    def power_on(self) -> None:
        self._machines.power_on(self.machine)

    def start_agent(self) -> None:
        self.machine.start_agent()

    def kill_agent(self) -> None:
        self._faults.kill_agent(self.machine)

    def freeze_agent(self) -> None:
        self._faults.freeze_agent(self.machine)

    def thaw_agent(self) -> None:
        self._faults.thaw_agent(self.machine)


class RealRig:
    """A ``Rig`` of the lab's machines. Its client pings until ``close``."""

    simulated = False
    error: type[Exception] = LabError

    def __init__(self, machines: Machines) -> None:
        self._machines = machines
        self._lab = machines.lab
        if machines.internet:  # a cluster that is formed on the pages has no shared uplink
            machines.connect_each_gateway()
        self.gateways = {gateway.name: RealGateway(machines, gateway) for gateway in self._lab.gateways}
        self._probes = LiveClient(machines)
        self.client: Client | None = self._probes
        self.virtual_ip = self._lab.virtual_ip
        self.cables: Collection[str] = tuple(self._lab.cables)

    def close(self) -> None:
        self._probes.close()

    def form(self) -> None:
        # A pair has two virtual IPs at most.
        form(self._lab, ipv6=not self._lab.wan, uplink=self._machines.internet is not None)

    def holds(self, name: str, address: str) -> bool:
        return self._probes.holds(self.gateways[name].machine.namespace.name, address)

    def pull(self, name: str, *cables: str) -> None:
        for cable in cables:
            self._lab.faults.pull(self.gateways[name].machine, cable)

    def plug(self, name: str, cable: str) -> None:
        self._lab.faults.plug(self.gateways[name].machine, cable)

    def reboot(self, name: str) -> None:
        self._machines.reboot(self.gateways[name].machine)
