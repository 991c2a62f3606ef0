"""The machine's network interfaces, their addresses and their sysctls."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from ipaddress import IPv4Network, IPv6Network, ip_interface
from pathlib import Path
from typing import Any

from ..errors import NetworkError, cause_of
from ..sentence import Sentence, printable_only
from ..values import Interface
from .netlink import RequestSocket, carrier_of

_IFF_LOOPBACK = 0x8


@dataclass(frozen=True)
class HeldAddress:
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
    addresses: tuple[HeldAddress, ...]

    @cached_property
    def own_networks(self) -> frozenset[IPv4Network | IPv6Network]:
        """The networks of its permanent addresses."""
        return frozenset(held.interface.network for held in self.addresses if held.valid_s is None)

    def as_dict(self, shared: frozenset[str] = frozenset()) -> dict[str, Any]:
        """Serialise for the control verb ``ports``, omitting ``shared`` addresses.

        ``leased`` lists the addresses that come from DHCP or SLAAC and may expire.
        """
        own = [
            str(held.interface)
            for held in self.addresses
            if str(held.interface.ip) not in shared and not held.interface.is_link_local
        ]
        ends = {str(held.interface) for held in self.addresses if held.valid_s is not None}
        return {
            "name": self.name,
            "mac": self.mac,
            "carrier": self.carrier,
            "addresses": own,
            "leased": [address for address in own if address in ends],
            "kind": self.kind,
            "mtu": self.mtu,
        }


def read_ports(requests: RequestSocket) -> list[Port]:
    """Return all ports but loopback.

    :raises NetworkError: the kernel did not answer.
    """
    addresses: dict[int, list[HeldAddress]] = {}
    for message in requests.addresses():
        addresses.setdefault(message.device, []).append(
            HeldAddress(ip_interface((message.address, message.prefixlen)), message.valid_s)
        )
    found = []
    for link in requests.links():
        if link["flags"] & _IFF_LOOPBACK:
            continue
        info = link.get_attr("IFLA_LINKINFO")
        kind = (info.get_attr("IFLA_INFO_KIND") if info else None) or "ethernet"
        found.append(
            Port(
                name=_printable(link.get_attr("IFLA_IFNAME")),
                index=link["index"],
                mac=link.get_attr("IFLA_ADDRESS") or "",
                kind=kind,
                mtu=link.get_attr("IFLA_MTU") or 0,
                carrier=carrier_of(link["flags"]),
                addresses=tuple(addresses.get(link["index"], ())),
            )
        )
    return found


def _printable(name: str | bytes) -> str:
    """Make an interface name printable; Linux allows almost any bytes. An altered name is invalid in settings."""
    text = name.decode(errors="replace") if isinstance(name, bytes) else name
    return printable_only(text, "\N{REPLACEMENT CHARACTER}")


#: Sysctls of a port that carries a shared address.
PORT_SYSCTLS = (
    ("arp_ignore", "1"),  # never answer for a port without carrier through another port (hard case ``kernel``)
    ("arp_announce", "2"),
    ("promote_secondaries", "1"),  # an expiring lease must not remove the port's own addresses (hard case ``expiry``)
)


def prepare_port(name: str) -> None:
    """Set :data:`PORT_SYSCTLS` on a port.

    :raises NetworkError: the kernel refused.
    """
    for key, value in PORT_SYSCTLS:
        write_sysctl(Path("ipv4/conf") / name / key, value)


def ignore_routers(name: str) -> None:
    """Ignore router advertisements on a port: they come from this gateway or its peer.

    :raises NetworkError: the kernel refused.
    """
    write_sysctl(Path("ipv6/conf") / name / "accept_ra", "0")


def write_sysctl(path: Path, value: str) -> None:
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
    try:
        with open(f"/proc/sys/net/ipv{version}/conf/{name}/forwarding", "rb", buffering=0) as setting:
            return setting.read(1) != b"0"
    except OSError:
        return None
