"""Guest networks, IP aliases and their routes. Like the virtual IPs, they are on the active gateway only.

They are part of the settings (:class:`..settings.model.Settings`), not of the replicated database: the agent must bring
them up while the database is down.
"""

from dataclasses import dataclass
from typing import Annotated

from ..values import OMIT_DEFAULT, Address, AnyNetwork, Constraint, Interface, Text, one_of

MAX_NETWORKS = 256
MAX_ALIASES = 2000
#: Maximum number of IPv6 aliases. Linux scans all addresses to add or renew one: a thousand take 0.3 s (measured).
MAX_ALIASES6 = 200
MAX_ROUTES = 64
#: Maximum length of a network's name or an alias's note, in characters.
MAX_LABEL_LENGTH = 64
#: Modes of IPv6 router advertisements. The empty string switches advertisements off.
#: With *slaac* and *stateless-dhcp*, guests generate their addresses. With *dhcp*, DHCPv6 also assigns addresses.
ADVERTISE = ("", "slaac", "stateless-dhcp", "dhcp")
#: Maximum number of advertised networks per port: they must fit into one router advertisement.
MAX_ADVERTISED = 16
#: The keys under which the settings store networks, aliases and routes.
KEYS = ("networks", "aliases", "routes")
#: The kernel refuses a route whose address has an IPv6 zone, such as ``fe80::1%lan0``.
_NO_ZONE = Constraint(lambda text: "%" not in text, "an address without a zone (%interface)")


@dataclass(frozen=True)
class Network:
    """A guest network.

    :param address: the gateway's address in it, with the network's prefix length.
    :param port: name of the network port on both gateways; ``lan0.100`` for a VLAN.
    :param name: the display name.
    :param advertise: the mode of IPv6 router advertisements, one of :data:`ADVERTISE`.
    :param dns: the advertised DNS server, if any.
    """

    address: Interface
    port: Text
    name: Text = ""
    advertise: Annotated[str, one_of(*ADVERTISE), OMIT_DEFAULT] = ""
    dns: Annotated[Annotated[Address, _NO_ZONE] | None, OMIT_DEFAULT] = None

    @property
    def autonomous(self) -> bool:
        """Whether guests configure their own IPv6 addresses (SLAAC)."""
        return self.advertise in ("slaac", "stateless-dhcp")


@dataclass(frozen=True)
class Alias:
    """An additional IP address of the active gateway.

    :param note: the operator's note on what the address is for.
    """

    address: Interface
    port: Text
    note: Text = ""


@dataclass(frozen=True)
class Route:
    """A route through a router next to a shared address. It exists only while the gateway has that address.

    :param via: the IP address of the router.
    :param port: the outgoing port; None selects the port of the shared address that reaches the router.
    """

    destination: Annotated[AnyNetwork, _NO_ZONE]
    via: Annotated[Address, _NO_ZONE]
    port: Text | None = None
