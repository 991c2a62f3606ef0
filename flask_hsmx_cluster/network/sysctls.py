"""Restores the kernel settings without which a shared address is not answered, or is answered on the wrong port."""

import os
from collections.abc import Collection, Iterator, Sequence

from ..core.i18n.sentence import Sentence
from ..core.linux.ports import PORT_SYSCTLS, exists, read_sysctl, restore_arp, write_sysctl
from ..core.linux.virtual_mac import DEVICE_SYSCTLS, device_name
from ..errors import NetworkError
from .shared_ports import SharedPort

#: With this ``arp_ignore``, the kernel answers no ARP request at all.
_IGNORE_ALL = "8"


class PortSysctls:
    """The sysctls of one port and its virtual MAC."""

    def __init__(self, port: SharedPort) -> None:
        self.port = port
        self._wanted = dict(_list_required_sysctls(port))
        self._ipv6_devices = {
            device_name(port.name) if address in port.virtual_addresses else port.name
            for address in port.addresses
            if address.version == 6
        }

    def restore(self) -> Iterator[str]:
        """Restore the sysctls that another program has changed, and yield each with the wrong value that it had.

        :raises NetworkError: the kernel refused, or IPv6 is disabled on the port. IPv6 is not enabled again here,
            because that would not restore the port's own addresses.
        """
        for path, wanted in self._wanted.items():
            if (value := read_sysctl(path)) not in (wanted, None):
                write_sysctl(path, wanted)
                yield f"net/{path}={value}"
        for device in self.port.devices:
            if exists(device) and restore_arp(device):
                yield f"{device} arp off"
        for device in sorted(self._ipv6_devices):
            path = f"ipv6/conf/{device}/disable_ipv6"
            if read_sysctl(path) != "0" and exists(device):
                raise NetworkError(
                    Sentence("IPv6 is disabled on %(port)s, so it cannot have shared IPv6 addresses.", port=device),
                    Sentence("Run `sysctl net/%(path)s=0`, and make the setting persistent.", path=path),
                )


class MachineSysctls:
    """The settings in ``conf/all`` that override those of the ports.

    :param links: the ports of the links between the gateways.
    """

    def __init__(self, ports: Sequence[SharedPort], links: Collection[str]) -> None:
        self._ours = {"all", *links, *(device for port in ports for device in port.devices)}
        # With ``arp_ignore=2``, the kernel answers only senders in a subnet of the same device.
        has_networks = all(
            not port.virtual_mac and all(address.network.num_addresses > 1 for address in port.addresses)
            for port in ports
        )
        self._harmless = {"arp_ignore": ("0", "1", "2") if has_networks else ("0", "1"), "arp_filter": ("0",)}

    def restore(self) -> Iterator[str]:
        """Reset the sysctls in ``conf/all`` that harm the cluster's ports, and yield each with its old value.

        The old value is copied to the ports that the cluster does not use, so their behaviour stays the same.

        :raises NetworkError: the kernel refused.
        """
        for key, harmless in self._harmless.items():
            path = f"ipv4/conf/all/{key}"
            value = read_sysctl(path)
            if value is None or value in harmless:
                continue
            if value != _IGNORE_ALL:  # this value stops all ARP replies, so copying it would cut off the uplink
                self._increase_sysctl_on_other_ports(key, value)
            write_sysctl(path, harmless[0])
            yield f"net/{path}={value}"

    def _increase_sysctl_on_other_ports(self, key: str, value: str) -> None:
        for name in set(os.listdir("/proc/sys/net/ipv4/conf")) - self._ours:
            path = f"ipv4/conf/{name}/{key}"
            if int(read_sysctl(path) or value) < int(value):
                write_sysctl(path, value)


def _list_required_sysctls(port: SharedPort) -> Iterator[tuple[str, str]]:
    for device in port.devices:
        for key, value in PORT_SYSCTLS:
            yield f"ipv4/conf/{device}/{key}", value
    if port.virtual_mac:
        for version, key, value in DEVICE_SYSCTLS:
            yield f"ipv{version}/conf/{device_name(port.name)}/{key}", value
    if port.advertises:
        yield f"ipv6/conf/{port.name}/accept_ra", "0"
