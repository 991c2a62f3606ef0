"""Creates, switches and removes the device of a virtual MAC."""

import errno

from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL
from pyroute2.netlink.rtnl import RTM_DELLINK, RTM_NEWLINK
from pyroute2.netlink.rtnl.ifinfmsg import IFF_UP, ifinfmsg

from ...errors import NetworkError
from ..i18n.sentence import Sentence
from .netlink import RequestSocket, encode
from .ports import Port, prepare_port, read_ports, read_sysctl, write_sysctl
from .virtual_mac import DEVICE_SYSCTLS, device_name, is_virtual_mac_device


def ensure_device(requests: RequestSocket, parent: Port, mac: str) -> Port:
    """Return a port's macvlan. If it is missing or has another MAC, create it in the down state.

    :raises NetworkError: the kernel refused.
    """
    name = device_name(parent.name)
    device = _find_device(requests, name)
    if device is not None and device.mac != mac:
        remove_device(requests, device)
        device = None
    if device is None:
        macvlan = [("IFLA_INFO_KIND", "macvlan"), ("IFLA_INFO_DATA", {"attrs": [("IFLA_MACVLAN_MODE", "bridge")]})]
        attributes = {
            "IFLA_IFNAME": name,
            "IFLA_LINK": parent.index,
            "IFLA_ADDRESS": mac,
            "IFLA_LINKINFO": {"attrs": macvlan},
        }
        requests.transact(
            [encode(ifinfmsg, RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL, attributes)], frozenset({errno.EEXIST})
        )
        device = _find_device(requests, name)
    if device is None:
        raise NetworkError(
            Sentence("The kernel did not create the device for the virtual MAC on %(name)s.", name=parent.name),
            Sentence("Check that the kernel supports macvlan."),
        )
    prepare_port(name)
    for version, key, value in DEVICE_SYSCTLS:
        path = f"ipv{version}/conf/{name}/{key}"
        if read_sysctl(path) is not None:  # the kernel may lack IPv6
            write_sysctl(path, value)
    return device


def remove_device(requests: RequestSocket, device: Port) -> None:
    """Remove a device created by :func:`ensure_device`, if it still exists.

    :raises NetworkError: the kernel refused, or the device is not ours.
    """
    if not is_virtual_mac_device(device):
        raise NetworkError(Sentence("%(name)s is not a virtual MAC device.", name=device.name))
    requests.transact([encode(ifinfmsg, RTM_DELLINK, 0, {}, index=device.index)], frozenset({errno.ENODEV}))


def build_up_down_message(index: int, up: bool) -> bytearray:
    """Return the prebuilt message that brings a device up or down."""
    return encode(ifinfmsg, RTM_NEWLINK, 0, {}, index=index, flags=IFF_UP if up else 0, change=IFF_UP)


def _find_device(requests: RequestSocket, name: str) -> Port | None:
    return next((port for port in read_ports(requests) if port.name == name), None)
