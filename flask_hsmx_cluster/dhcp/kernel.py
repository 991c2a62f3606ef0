"""What the DHCP uplink asks of the kernel. The heartbeat loop sets and renews the address."""

from collections.abc import Collection
from contextlib import closing
from ipaddress import ip_address

from ..core.linux.address_lease import AddressLease
from ..core.linux.netlink import RequestSocket
from ..core.linux.routes import look_up_route
from ..core.linux.virtual_mac import device_name
from ..core.values import Address


def has_address(address: Address) -> bool:
    """Return whether this machine has an address."""
    with closing(RequestSocket()) as requests:
        return look_up_route(requests, address.packed).local


def is_port_usable(port: str) -> bool:
    """Return whether a port has a carrier and the device of its virtual MAC."""
    with closing(RequestSocket()) as requests:
        links = requests.carriers()
    return port in links and links[port].carrier and device_name(port) in links


def remove_former_addresses(port: str, keep: Collection[Address]) -> None:
    """Remove the IPv4 addresses that an earlier agent has left on a port's virtual MAC."""
    with closing(RequestSocket()) as requests:
        if device := requests.carriers().get(device_name(port)):
            on_device = [copy for copy in requests.addresses() if copy.device == device.device and "." in copy.address]
            AddressLease(requests, (), 0).remove([copy for copy in on_device if ip_address(copy.address) not in keep])
