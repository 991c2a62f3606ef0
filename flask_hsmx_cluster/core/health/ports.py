"""A network interface, as the control socket, the REST API and the peer's messages carry it."""

from __future__ import annotations

from typing import NotRequired, TypedDict

from ..values import named


@named("Port")
class PortJson(TypedDict):
    """A network port as JSON. ``addresses`` has only own addresses; ``leased`` has those from DHCP or SLAAC."""

    name: str
    mac: str
    carrier: bool
    addresses: list[str]
    leased: NotRequired[list[str]]
    kind: str
    mtu: int
