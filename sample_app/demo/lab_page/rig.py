"""What the lab page needs from the pair behind it, whether that is the real lab or a simulation."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Protocol

from .client import LiveClient

GATEWAYS = ("a", "b")
#: These run from one gateway to the other. ``lan`` and ``wan`` run from each gateway to a switch.
DIRECT_CABLES = ("sync", "backup")


class Rig(Protocol):
    """Two gateways, named as in :data:`GATEWAYS`, and their cables."""

    simulated: bool
    virtual_ip: str
    cables: Collection[str]
    #: Measures outages. A simulation has none.
    client: LiveClient | None

    def form(self) -> None: ...

    def call(self, name: str, verb: str) -> dict[str, Any]: ...

    def holds_virtual_ip(self, name: str) -> bool: ...

    def pull(self, name: str, cable: str) -> None: ...

    def plug(self, name: str, cable: str) -> None: ...

    def power_off(self, name: str) -> None: ...

    def power_on(self, name: str) -> None: ...

    def reboot(self, name: str) -> None: ...

    def has_agent(self, name: str) -> bool: ...

    def start_agent(self, name: str) -> None: ...

    def kill_agent(self, name: str) -> None: ...

    def freeze_agent(self, name: str) -> None: ...

    def thaw_agent(self, name: str) -> None: ...
