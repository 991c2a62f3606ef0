"""Keeps proxy ARP and proxy NDP from answering for shared addresses, and from answering on the passive gateway.

An ARP request that must not be proxied gets a mark, and a routing rule ends its lookup after the table of local
addresses. So a gateway always answers for the addresses that it has, and a takeover changes nothing here. Proxying for
other addresses needs a permit that expires, like the lease of an address.
"""

import json
from collections.abc import Callable, Collection, Sequence
from contextlib import closing, suppress

from pyroute2.netlink import NLM_F_DUMP
from pyroute2.netlink.rtnl import RTM_GETNEIGH
from pyroute2.netlink.rtnl.ndmsg import NTF_PROXY, ndmsg

from ..core.i18n.sentence import Sentence
from ..core.linux import nftables
from ..core.linux.netlink import RequestSocket, encode
from ..core.linux.nftables import ToolFailed
from ..core.linux.ports import read_sysctl
from ..firewall.managed_table import ManagedTable, format_name_set
from ..firewall.named_ports import PROXY_MARK
from .shared_ports import SharedPort

TABLE = "hsmx_proxy"
#: Seconds after which the active gateway's permission to answer as an ARP or NDP proxy expires.
PERMIT_TIMEOUT_S = 10
_FAMILIES = ("arp", "ip6")
_PERMITS = "type ifname; flags timeout;"
#: The nftables expression for the target address of an IPv6 neighbour advertisement.
#: An advertisement from a proxy has no override flag, but includes a MAC address.
_TARGET = "@th,64,128"
_PROXIED = "@th,32,8 & 0x20 == 0 ip6 length > 24"


class ProxyGuard:
    """Restricts proxy ARP and proxy NDP. Its tables and routing rules exist only while proxying is enabled."""

    def __init__(self) -> None:
        self._tables = {family: ManagedTable(family, TABLE) for family in _FAMILIES}
        self._bodies: dict[str, str] = {}
        self._ports: Sequence[SharedPort] = ()
        self._shared_devices: list[str] = []
        self._devices: list[str] = []
        self._ruled: set[str] | None = None  # None means unknown: an earlier agent may have left routing rules
        self.needed = False

    def configure(self, ports: Sequence[SharedPort], links: Collection[str]) -> None:
        """Set the shared ports and the links that the guard covers.

        :param links: the ports of the links between the gateways, which may be in the guests' network too.
        """
        self._ports = ports
        self._shared_devices = [device for port in ports for device in port.devices]
        self._devices = sorted({*self._shared_devices, *links}) if ports else []
        self._bodies = {}

    def apply(self, active: bool) -> bool:
        """Install or remove the proxy restrictions, and renew the active gateway's permission to proxy.

        Return whether another program had removed some of the restrictions.

        :raises ToolFailed: the restrictions cannot be installed.
        """
        self.needed = bool(self._devices) and _is_proxy_arp_enabled(self._devices)
        if not self.needed:
            self._remove()
            return False
        self._bodies = self._bodies or {"arp": self._build_arp_table(), "ip6": self._build_ndp_table()}
        restored = [table.apply(self._bodies[family]) for family, table in self._tables.items()]
        self._allow_proxying_if_active(active)
        return self._set_routing_rules(set(self._devices)) or any(restored)

    def _remove(self) -> None:
        for table in self._tables.values():
            table.apply("")
        if self._ruled != set():
            with suppress(ToolFailed):  # a leftover routing rule is harmless without the tables
                self._set_routing_rules(set())
            self._ruled = set()

    def _list_shared_addresses(self, version: int) -> list[int]:
        return [int(address.ip) for port in self._ports for address in port.addresses if address.version == version]

    def _build_arp_table(self) -> str:
        mark = f"meta mark set {PROXY_MARK:#x}"
        rules = [f"iifname {format_name_set(self._shared_devices)} iifname != @permitted {mark}"]
        if shared := self._list_shared_addresses(4):
            rules.append(f"arp daddr ip {_format_nft_number_set(shared)} {mark}")
        return _build_chain("input", [f"arp operation request {rule}" for rule in rules])

    def _build_ndp_table(self) -> str:
        rules = [f"oifname {format_name_set(self._shared_devices)} oifname != @permitted {_PROXIED} drop"]
        if shared := self._list_shared_addresses(6):
            # A real owner sends its advertisement from the advertised address. A proxy uses another source.
            rules.append(
                f"{_TARGET} {_format_nft_number_set(shared)} @nh,64,128 != {_format_nft_number_set(shared)} drop"
            )
        return _build_chain("output", [f"icmpv6 type nd-neighbor-advert {rule}" for rule in rules])

    def _allow_proxying_if_active(self, active: bool) -> None:
        permits = [f'"{device}" timeout {PERMIT_TIMEOUT_S}s' for device in self._shared_devices] if active else []
        commands = []
        for family in _FAMILIES:
            commands.append(f"flush set {family} {TABLE} permitted")
            commands.append(nftables.build_add_elements_script(family, TABLE, "permitted", _PERMITS, permits))
        nftables.run("nft", "-f", "-", stdin="\n".join(commands))

    def _set_routing_rules(self, devices: set[str]) -> bool:
        present = set_routing_rules(devices, nftables.run)
        restored = devices == self._ruled and not devices <= present
        self._ruled = devices
        return restored


def set_routing_rules(devices: set[str], run: Callable[..., str]) -> set[str]:
    """Maintain one routing rule per device, and return the devices that had one.

    A single rule for all devices would also affect reverse-path filtering.

    :raises ToolFailed: the rules cannot be read or changed.
    """
    try:
        rules = json.loads(run("ip", "-json", "rule", "show") or "[]", strict=False)
    except ValueError:
        raise ToolFailed(Sentence("The routing rules printed by `ip` cannot be parsed.")) from None
    present = {rule.get("iif", "") for rule in rules if rule.get("fwmark") == f"{PROXY_MARK:#x}"}
    priority = 1 + max((rule["priority"] for rule in rules if rule.get("table") == "local"), default=0)
    for device in present - devices:
        run("ip", "rule", "del", "fwmark", str(PROXY_MARK), "iif", device)
    for device in devices - present:
        run("ip", "rule", "add", "priority", str(priority), "fwmark", str(PROXY_MARK), "iif", device, "blackhole")
    return present


def _is_proxy_arp_enabled(devices: Sequence[str]) -> bool:
    """Return whether proxy ARP is enabled, so that the kernel may answer for addresses that it does not have."""
    paths = (f"ipv4/conf/{name}/{key}" for name in ("all", *devices) for key in ("proxy_arp", "proxy_arp_pvlan"))
    return any(read_sysctl(path) not in ("0", None) for path in paths) or has_neighbour_proxy_entries()


def has_neighbour_proxy_entries() -> bool:
    """Return whether ``ip neigh show proxy`` lists anything, for IPv4 or IPv6."""
    with closing(RequestSocket()) as requests:
        return bool(requests.query(encode(ndmsg, RTM_GETNEIGH, NLM_F_DUMP, {}, flags=NTF_PROXY)))


def _format_nft_number_set(numbers: Sequence[int]) -> str:
    return "{ " + ", ".join(f"{number:#x}" for number in sorted(set(numbers))) + " }"


def _build_chain(hook: str, rules: Sequence[str]) -> str:
    permits = f"set permitted {{ {_PERMITS} }}"
    return "\n".join((permits, f"chain {hook} {{", f"type filter hook {hook} priority 300;", *rules, "}"))
