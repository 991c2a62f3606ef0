"""A simulated pair, behind the lab page."""

from collections.abc import Collection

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
        self.gateways = dict(zip(GATEWAYS, pair.gateways, strict=True))
        self.virtual_ip: str = build_settings()["virtual_ips"][0]["address"].partition("/")[0]

    def form(self) -> None:
        self._pair.form()

    def holds(self, name: str, address: str) -> bool:
        return any(held.startswith(f"{address}/") for each in self.gateways[name].addresses.values() for held in each)

    def pull(self, name: str, *cables: str) -> None:
        self.gateways[name].cut(*(_LINKS[cable] for cable in cables))

    def plug(self, name: str, cable: str) -> None:
        self.gateways[name].restore(_LINKS[cable])

    def reboot(self, name: str) -> None:
        self.gateways[name].stop_agent()
        self.gateways[name].power_off()
        self.gateways[name].power_on()
