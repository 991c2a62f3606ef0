"""The lab of network namespaces, behind the lab page."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from flask_hsmx_cluster.testing.lab_page.rig import Client

from ...lab import LabError, form
from ...machines import Machines
from .client import LiveClient


class RealRig:
    """A ``Rig`` of the lab's machines. Its client pings until ``close``."""

    simulated = False
    error: type[Exception] = LabError

    def __init__(self, machines: Machines) -> None:
        self._machines = machines
        self._lab = machines.lab
        self._gateways = {gateway.name: gateway for gateway in self._lab.gateways}
        self._probes = LiveClient(machines)
        self.client: Client | None = self._probes
        self.virtual_ip = self._lab.virtual_ip
        self.cables: Collection[str] = tuple(self._lab.cables)

    def close(self) -> None:
        self._probes.close()

    def form(self) -> None:
        # A pair has two virtual IPs at most.
        form(self._lab, ipv6=not self._lab.wan, uplink=self._machines.internet is not None)

    def call(self, name: str, verb: str, **arguments: object) -> dict[str, Any]:
        return self._gateways[name].call(verb, **arguments)

    def holds(self, name: str, address: str) -> bool:
        return self._probes.holds(self._gateways[name].namespace.name, address)

    def pull(self, name: str, *cables: str) -> None:
        for cable in cables:
            self._lab.faults.pull(self._gateways[name], cable)

    def plug(self, name: str, cable: str) -> None:
        self._lab.faults.plug(self._gateways[name], cable)

    def power_off(self, name: str) -> None:
        self._lab.faults.power_off(self._gateways[name])

    def power_on(self, name: str) -> None:
        self._machines.power_on(self._gateways[name])

    def reboot(self, name: str) -> None:
        self._machines.reboot(self._gateways[name])

    def has_agent(self, name: str) -> bool:
        agent = self._gateways[name].agent
        return agent is not None and agent.poll() is None

    def start_agent(self, name: str) -> None:
        self._gateways[name].start_agent()

    def kill_agent(self, name: str) -> None:
        self._lab.faults.kill_agent(self._gateways[name])

    def freeze_agent(self, name: str) -> None:
        self._lab.faults.freeze_agent(self._gateways[name])

    def thaw_agent(self, name: str) -> None:
        self._lab.faults.thaw_agent(self._gateways[name])
