"""What the lab page needs from the pair behind it, whether that is the real lab or a simulation."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Protocol

from ...core.values import Json

GATEWAYS = ("a", "b")
#: These run from one gateway to the other. ``lan`` and ``wan`` run from each gateway to a switch.
DIRECT_CABLES = ("sync", "backup")


@dataclass
class Outage:
    """The longest gap in the client's replies around one event.

    :param at: when it happened, monotonic seconds.
    :param longest_s: longest time between two answers since.
    :param until: when to stop looking; None while it goes on.
    """

    at: float
    longest_s: float = 0.0
    until: float | None = None


class Client(Protocol):
    """A machine on the LAN that measures outages of the virtual IP."""

    def check_in(self) -> str | None: ...

    def describe_guest(self) -> dict[str, int] | None: ...

    def watch(self) -> Outage: ...

    def list_reply_gaps(self, since: float) -> list[Outage]: ...

    def snapshot(self) -> Json: ...


class RigGateway(Protocol):
    """A gateway's power and its agent."""

    @property
    def agent_runs(self) -> bool: ...

    def call(self, verb: str, **arguments: object) -> Json: ...

    def power_off(self) -> None: ...

    def power_on(self) -> None: ...

    def start_agent(self) -> None: ...

    def kill_agent(self) -> None: ...

    def freeze_agent(self) -> None: ...

    def thaw_agent(self) -> None: ...


class Rig(Protocol):
    """Two gateways, named as in :data:`GATEWAYS`, and their cables."""

    simulated: bool
    #: What a failed action raises, besides a ``ClusterError``.
    error: type[Exception]
    #: The first virtual IP with which the pair is formed.
    virtual_ip: str
    cables: Collection[str]
    #: Measures outages. A simulation has none.
    client: Client | None

    @property
    def gateways(self) -> Mapping[str, RigGateway]: ...

    def form(self) -> None: ...

    def holds(self, name: str, address: str) -> bool: ...

    def pull(self, name: str, *cables: str) -> None: ...

    def plug(self, name: str, cable: str) -> None: ...

    def reboot(self, name: str) -> None: ...
