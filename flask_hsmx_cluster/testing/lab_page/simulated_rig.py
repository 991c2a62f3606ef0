"""A simulated pair, behind the lab page."""

from __future__ import annotations

from collections.abc import Collection

from ...core.values import Json
from ..pair import SimulatedPair
from ..site import NETWORKS, Link, build_settings
from .rig import GATEWAYS, Client

_LINKS: dict[str, Link] = {link: link for link in NETWORKS}


class SimulatedRig:
    """A :class:`.rig.Rig` of a simulated pair."""

    simulated = True
    error: type[Exception] = TimeoutError
    cables: Collection[str] = tuple(_LINKS)
    client: Client | None = None

    def __init__(self, pair: SimulatedPair) -> None:
        self._pair = pair
        self._gateways = dict(zip(GATEWAYS, pair.gateways, strict=True))
        self.virtual_ip: str = build_settings()["virtual_ips"][0]["address"].partition("/")[0]

    def form(self) -> None:
        self._pair.form()

    def call(self, name: str, verb: str, **arguments: object) -> Json:
        return self._gateways[name].call(verb, **arguments)

    def holds(self, name: str, address: str) -> bool:
        return any(held.startswith(f"{address}/") for each in self._gateways[name].addresses.values() for held in each)

    def pull(self, name: str, *cables: str) -> None:
        self._gateways[name].cut(*(_LINKS[cable] for cable in cables))

    def plug(self, name: str, cable: str) -> None:
        self._gateways[name].restore(_LINKS[cable])

    def power_off(self, name: str) -> None:
        self._gateways[name].power_off()

    def power_on(self, name: str) -> None:
        self._gateways[name].power_on()

    def reboot(self, name: str) -> None:
        self._gateways[name].stop_agent()
        self.power_off(name)
        self.power_on(name)

    def has_agent(self, name: str) -> bool:
        return self._gateways[name].agent_runs

    def start_agent(self, name: str) -> None:
        self._gateways[name].start_agent()

    def kill_agent(self, name: str) -> None:
        self._gateways[name].kill_agent()

    def freeze_agent(self, name: str) -> None:
        self._gateways[name].freeze_agent()

    def thaw_agent(self, name: str) -> None:
        self._gateways[name].thaw_agent()
