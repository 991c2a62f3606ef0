"""The kinds of hotel: their uplinks, portals and guest networks."""

from dataclasses import dataclass
from typing import Literal

from sample_app.lab import Lab

#: All guest networks, and that of the rooms on lan1.
GUESTS = "10.0.0.0/11"
ROOMS = "10.5.0.0/16"
SECOND_PROVIDER = "192.0.2.1"
#: Under a default drop, the addresses that have paid.
_PAID = "{ 10.0.0.60-10.0.0.69, 10.5.0.60-10.5.0.69 }"

_TRANSLATIONS = {
    "own": 'oifname "wan0" masquerade',
    "shared": 'oifname { "wan0", "wan1" } masquerade',
    "dhcp": 'oifname "vm-wan0" masquerade',
    "pppoe": 'oifname "ppp*" masquerade',
}
_DEFAULT_DROP = f"""
    set paid {{ type ipv4_addr; flags interval; elements = {_PAID}; }}
    chain capture {{
        type nat hook prerouting priority dstnat;
        ip saddr @paid accept
        ip saddr {GUESTS} tcp dport 80 fib daddr type != local redirect
    }}
    chain through {{
        type filter hook forward priority filter; policy drop;
        ct state established,related accept
        ip saddr @paid accept
    }}"""


@dataclass(frozen=True)
class Layout:
    """A kind of hotel.

    :param portal: none, the sample firmware's, or a firewall that drops by default.
    :param ports: how many guest ports it has.
    :param extras: what else it has: ``shaping``, ``two_providers``, ``arbiter``, ``ipv6``, ``clocks``, ``direct``.
        A ``crowd`` has resolvers, UDP and slow buyers. With ``idle_port``, nobody is served on the last port.
        The ``table``'s site has a portal check and no backup cable. The ``season``'s has visitors and many servers.
    :param own_s: see :class:`..schedule.Site`.
    """

    name: str
    uplink: Literal["own", "shared", "dhcp", "pppoe"]
    portal: Literal["none", "sample", "default_drop"] = "none"
    ports: int = 2
    extras: tuple[str, ...] = ()
    own_s: float = 0.0

    def has(self, feature: str) -> bool:
        """Return whether this is its uplink, its portal or an extra. Own and shared uplinks are ``static``."""
        static = "static" if self.uplink in ("own", "shared") else ""
        return feature in (self.uplink, self.portal, static, *self.extras)

    @property
    def routers(self) -> dict[str, str]:
        """The guests' router on each port."""
        return {"lan0": Lab.virtual_ip} | {f"lan{number}": f"10.{4 + number}.0.1" for number in range(1, self.ports)}

    @property
    def firewall(self) -> str:
        """The script that loads or reloads the firmware's rules."""
        translation = _TRANSLATIONS[self.uplink].replace("wan1", self.second_uplink)
        return f"""
add table ip firmware
delete table ip firmware
table ip firmware {{
    chain postrouting {{ type nat hook postrouting priority srcnat; {translation}; }}
    {_DEFAULT_DROP if self.has("default_drop") else ""}
}}
"""

    @property
    def second_uplink(self) -> str:
        """The port of a second provider: the lab's next spare one."""
        return f"lan{self.ports}"


LAYOUTS = {
    layout.name: layout
    for layout in (
        Layout("own", "own", extras=("clocks", "ipv6")),
        Layout("shared", "shared", extras=("direct",)),
        Layout("sample", "shared", "sample"),
        Layout("default_drop", "shared", "default_drop"),
        Layout("dhcp", "dhcp"),
        Layout("pppoe", "pppoe", own_s=10.0),
        Layout("shaping", "own", extras=("shaping",)),
        Layout("two_providers", "shared", extras=("two_providers",)),
        Layout("twelve_ports", "shared", ports=12),
        Layout("arbiter", "own", extras=("arbiter",), own_s=6.0),
    )
}
TABLE_LAYOUT = Layout("table", "shared", ports=3, extras=("direct", "table", "crowd", "idle_port"))
SEASON_LAYOUT = Layout("season", "own", "default_drop", ports=4, extras=("ipv6", "season", "crowd", "idle_port"))
