"""Removes replicated NAT entries whose public address is gone, or stayed with the other gateway.

A guest who keeps sending keeps such an entry alive, and never gets an answer. Without the entry, the guest's next
packet is translated to this gateway's address. The kernel does this by itself only for entries that it has masqueraded.
"""

from __future__ import annotations

import re
import socket
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import closing
from ipaddress import ip_address

from ..core.linux.netlink import (
    NLM_F_DUMP,
    NLMSG_DONE,
    NLMSG_ERROR,
    RequestSocket,
    pack_attribute,
    pack_request,
    parse_attributes,
    report_silent_kernel,
    split_messages,
)
from ..core.linux.routes import list_default_routes
from ..core.values import Address

#: How long guests wait for a PPPoE session or a lease to bring the same address, if another uplink works, in seconds.
SAME_ADDRESS_TIMEOUT_S = 10.0
#: The addresses are read at this interval while none is missing, in seconds.
_READ_INTERVAL_S = 2.0
_KERNEL_TIMEOUT_S = 5.0
_RECEIVE_BYTES = 1 << 15
# These are from linux/netfilter/nfnetlink_conntrack.h.
_NETLINK_NETFILTER = 12
_CT_GET = 0x101
_CT_DELETE = 0x102
_CTA_TUPLE_ORIG = 1
_CTA_TUPLE_REPLY = 2
_CTA_ZONE = 18
_CTA_TUPLE_IP = 1
_CTA_IP_V4_DST = 2
_CTA_IP_V6_DST = 4
_NESTED = 0x8000
_HEADER_BYTES = 4


def read_local_addresses() -> dict[Address, str]:
    """Return this machine's addresses with their ports. Loopback and link-local addresses are left out."""
    ports = dict(socket.if_nameindex())
    with closing(RequestSocket()) as requests:
        local = {ip_address(entry.address): ports.get(entry.device, "") for entry in requests.addresses()}
    return {address: port for address, port in local.items() if not (address.is_loopback or address.is_link_local)}


def has_default_route() -> bool:
    with closing(RequestSocket()) as requests:
        return any(not route.is_dead for route in list_default_routes(requests))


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


def delete_connections_answered_at(addresses: Collection[Address]) -> None:
    """Delete the kernel's tracked connections whose replies go to one of these addresses.

    :raises NetworkError: the kernel did not answer.
    """
    attributes = (
        pack_attribute(_CTA_IP_V4_DST if address.version == 4 else _CTA_IP_V6_DST, address.packed)
        for address in addresses
    )
    # A search in the raw bytes spares parsing the hundreds of thousands of entries that stay.
    destination = re.compile(b"|".join(map(re.escape, attributes)))
    with report_silent_kernel(), _open_socket() as reader, _open_socket() as writer:
        for datagram in _dump_connections(reader):
            if destination.search(datagram) and (deletions := b"".join(_build_deletions(datagram, destination))):
                writer.send(deletions)


def _open_socket() -> socket.socket:
    netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_NETFILTER)
    netlink.settimeout(_KERNEL_TIMEOUT_S)
    return netlink


def _dump_connections(netlink: socket.socket) -> Iterator[bytes]:
    netlink.send(pack_request(_CT_GET, NLM_F_DUMP, bytes(_HEADER_BYTES)))
    while True:
        datagram = netlink.recv(_RECEIVE_BYTES)
        *_, (kind, _sequence, body) = split_messages(datagram)
        if kind == NLMSG_ERROR:
            raise OSError(-int.from_bytes(body[:4], sys.byteorder, signed=True), "the dump was refused")
        yield datagram
        if kind == NLMSG_DONE:
            return


def _build_deletions(datagram: bytes, destination: re.Pattern[bytes]) -> Iterator[bytearray]:
    for kind, _sequence, body in split_messages(datagram):
        if kind == NLMSG_DONE:
            return
        entry = parse_attributes(body[_HEADER_BYTES:])
        if destination.search(parse_attributes(memoryview(entry[_CTA_TUPLE_REPLY]))[_CTA_TUPLE_IP]):
            original = pack_attribute(_CTA_TUPLE_ORIG | _NESTED, entry[_CTA_TUPLE_ORIG])
            zone = pack_attribute(_CTA_ZONE, entry[_CTA_ZONE]) if _CTA_ZONE in entry else b""
            yield pack_request(_CT_DELETE, 0, bytes(body[:_HEADER_BYTES]) + original + zone)
