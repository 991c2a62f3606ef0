"""Removes replicated NAT entries whose public address is gone, or stayed with the other gateway.

A guest who keeps sending keeps such an entry alive, and never gets an answer. Without the entry, the guest's next
packet is translated to this gateway's address. The kernel does this by itself only for entries that it has masqueraded.
"""

import socket
from collections.abc import Collection, Mapping
from contextlib import closing
from ipaddress import ip_address

from ..core.linux.netlink import RequestSocket
from ..core.linux.nftables import run
from ..core.values import Address
from .conntrack_table import delete_connections_answered_at

#: How long guests wait for a PPPoE session or a lease to bring the same address, if another uplink works, in seconds.
SAME_ADDRESS_TIMEOUT_S = 10.0
#: The addresses are read at this interval while none is missing, in seconds.
_READ_INTERVAL_S = 2.0


def read_local_addresses() -> dict[Address, str]:
    """Return this machine's addresses with their ports. Loopback and link-local addresses are left out."""
    ports = dict(socket.if_nameindex())
    with closing(RequestSocket()) as requests:
        local = {ip_address(entry.address): ports.get(entry.device, "") for entry in requests.addresses()}
    return {address: port for address, port in local.items() if not (address.is_loopback or address.is_link_local)}


def has_default_route() -> bool:
    """Return whether any table has a default route with a live next hop. ``core.linux.routes`` would load pyroute2."""
    hops = map(str.split, run("ip", "-4", "route", "show", "default", "table", "all", "type", "unicast").splitlines())
    return any("dev" in words and "dead" not in words for words in hops)


class StaleTranslations:
    """Follows the addresses that either gateway has had, and removes the entries of those that the active one lacks."""

    def __init__(self) -> None:
        self._ports: dict[Address, str] = {}
        self._missing_since: dict[Address, float] = {}
        self._next_read_s = 0.0

    def watch(self, peer_addresses: Mapping[Address, str]) -> None:
        """Add addresses of the other gateway, with their ports."""
        self._ports |= peer_addresses
        self._next_read_s = 0.0

    def has_dialled_address(self) -> bool:
        return any(port.startswith("ppp") for port in self._ports.values())

    def restart_waiting(self) -> None:
        """Give each address the full time to come to this gateway, which has just become active."""
        self._missing_since = {}
        self._next_read_s = 0.0

    def remove(self, now_s: float, shared: Collection[Address]) -> None:
        """Remove the entries of each missing address whose port has other addresses, or has had none for too long.

        Without another uplink, a removal would help nobody, so the entries outlast a slow provider.

        :param shared: the addresses that the settings move. They are missing only while the role changes.
        """
        if now_s < self._next_read_s:
            return
        local = read_local_addresses()
        self._ports |= local
        addressed = {(port, address.version) for address, port in local.items()}
        missing = self._ports.keys() - local.keys() - set(shared)
        self._missing_since = {address: self._missing_since.get(address, now_s) for address in missing}
        stale = {
            address
            for address, since_s in self._missing_since.items()
            if (self._ports[address], address.version) in addressed
            or (now_s - since_s >= SAME_ADDRESS_TIMEOUT_S and has_default_route())
        }
        if stale:
            delete_connections_answered_at(stale)
        for address in stale:
            del self._ports[address], self._missing_since[address]
        self._next_read_s = now_s if self._missing_since else now_s + _READ_INTERVAL_S
