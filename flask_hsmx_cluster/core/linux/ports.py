"""The machine's network interfaces, their addresses and their sysctls."""

import os
import socket
import struct
from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network
from pathlib import Path

from ...errors import NetworkError, cause_of
from ..i18n.sentence import Sentence, replace_unprintable
from ..values import Interface, read
from .netlink import RequestSocket

_IFF_NOARP = 0x80
_SIOCGIFFLAGS = 0x8913
_SIOCSIFFLAGS = 0x8914
_SIOCGIFHWADDR = 0x8927
_ARPHRD_ETHER = 1
#: ``struct ifreq``: a name, and the flags or the hardware type.
_IFREQ = struct.Struct("=16sH22x")


@dataclass(frozen=True)
class PortAddress:
    """An address in the kernel. ``valid_s`` is its remaining lifetime; None if permanent."""

    interface: Interface
    valid_s: int | None


@dataclass(frozen=True)
class Port:
    """A network interface. ``carrier`` means that it is up and has a link."""

    name: str
    index: int
    mac: str
    kind: str
    mtu: int
    carrier: bool
    addresses: tuple[PortAddress, ...]

    @cached_property
    def own_networks(self) -> frozenset[IPv4Network | IPv6Network]:
        """The networks of the port's permanent addresses."""
        return frozenset(address.interface.network for address in self.addresses if address.valid_s is None)


def read_ports(requests: RequestSocket) -> list[Port]:
    """Return all ports but loopback.

    :raises NetworkError: the kernel did not answer.
    """
    addresses: dict[int, list[PortAddress]] = {}
    for message in requests.addresses():
        addresses.setdefault(message.device, []).append(
            PortAddress(read(Interface, f"{message.address}/{message.prefixlen}"), message.valid_s)
        )
    return [
        Port(
            # Linux allows almost any bytes in a name. An altered name is invalid in settings.
            name=replace_unprintable(link.name, "\N{REPLACEMENT CHARACTER}"),
            index=link.device,
            mac=link.mac.hex(":"),
            kind=link.kind,
            mtu=link.mtu,
            carrier=link.carrier,
            addresses=tuple(addresses.get(link.device, ())),
        )
        for link in requests.links()
        if link.kind != "loopback"
    ]


#: Sysctls of a port that carries a shared address.
PORT_SYSCTLS = (
    ("arp_ignore", "1"),  # never answer for a port without carrier through another port (hard case ``kernel``)
    ("arp_announce", "2"),
    ("arp_filter", "0"),  # with the filter on, only the device that has the route to a guest would answer ARP
    ("promote_secondaries", "1"),  # an expiring lease must not remove the port's own addresses (hard case ``expiry``)
)


def prepare_port(name: str) -> None:
    """Set :data:`PORT_SYSCTLS` on a port.

    :raises NetworkError: the kernel refused.
    """
    for key, value in PORT_SYSCTLS:
        write_sysctl(Path("ipv4/conf") / name / key, value)


def ignore_router_advertisements(name: str) -> None:
    """Ignore router advertisements on a port: they come from this gateway or its peer.

    :raises NetworkError: the kernel refused.
    """
    write_sysctl(Path("ipv6/conf") / name / "accept_ra", "0")


def restore_arp(name: str) -> bool:
    """Undo ``ip link set arp off`` on an Ethernet port. Return whether ARP was off.

    :raises NetworkError: the kernel refused.
    """
    import fcntl  # Windows lacks it, and the command line loads this module

    request = _IFREQ.pack(name.encode(), 0)
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
            _name, flags = _IFREQ.unpack(fcntl.ioctl(control, _SIOCGIFFLAGS, request))
            if not flags & _IFF_NOARP:
                return False
            _name, hardware = _IFREQ.unpack(fcntl.ioctl(control, _SIOCGIFHWADDR, request))
            if hardware != _ARPHRD_ETHER:  # a tunnel never has ARP
                return False
            fcntl.ioctl(control, _SIOCSIFFLAGS, _IFREQ.pack(name.encode(), flags & ~_IFF_NOARP))
    except OSError as error:
        raise NetworkError(
            Sentence("ARP cannot be switched on for %(port)s: %(why)s", port=name, why=cause_of(error)),
            Sentence("Check that the agent has CAP_NET_ADMIN and that the interface exists."),
        ) from error
    return True


def exists(name: str) -> bool:
    """Return whether this machine has the port."""
    return os.path.exists(f"/proc/sys/net/ipv4/conf/{name}")


def count_carrier_returns(name: str) -> int:
    """Return how often a port has gained its carrier; 0 if the port does not exist. Polling this misses no flap."""
    try:
        return int(Path("/sys/class/net", name, "carrier_up_count").read_bytes())
    except OSError:
        return 0


def read_sysctl(path: str) -> str | None:
    """Return a sysctl below ``/proc/sys/net``; None if it does not exist. It is polled, so it avoids file objects."""
    try:
        descriptor = os.open(f"/proc/sys/net/{path}", os.O_RDONLY)
        try:
            return os.read(descriptor, 32).decode().strip()
        finally:
            os.close(descriptor)
    except OSError:
        return None


def write_sysctl(path: Path | str, value: str) -> None:
    """Set a sysctl below ``/proc/sys/net`` unless it already has the value.

    :raises NetworkError: the kernel refused.
    """
    whole = Path("/proc/sys/net") / path
    try:
        if whole.read_text().strip() != value:
            whole.write_text(value)
    except OSError as error:
        raise NetworkError(
            Sentence(
                "The kernel setting %(path)s cannot be set to %(value)s: %(why)s",
                path=path,
                value=value,
                why=cause_of(error),
            ),
            Sentence("Check that the agent has CAP_NET_ADMIN and that the interface exists."),
        ) from error


def forwards(name: str, version: int) -> bool | None:
    """Return whether the port forwards this IP version; None if the port does not exist."""
    setting = read_sysctl(f"ipv{version}/conf/{name}/forwarding")
    return None if setting is None else setting != "0"
