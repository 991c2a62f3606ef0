"""A network interface, as the control socket, the REST API and the peer's messages carry it."""

from typing import NotRequired, TypedDict

from ..values import named


@named("Port")
class PortJson(TypedDict):
    """A network port as JSON.

    ``addresses`` lists the gateway's own addresses, and ``leased`` those from DHCP or SLAAC.
    """

    name: str
    mac: str
    carrier: bool
    addresses: list[str]
    leased: NotRequired[list[str]]
    kind: str
    mtu: int
