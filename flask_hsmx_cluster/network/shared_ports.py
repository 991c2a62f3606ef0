"""The ports that carry shared addresses, as the settings describe them."""

from dataclasses import dataclass

from ..core.heartbeat import topology
from ..core.linux.virtual_mac import device_name, virtual_mac
from ..core.settings.model import Settings
from ..core.values import Interface


@dataclass(frozen=True)
class SharedPort:
    """A port with its shared addresses.

    :param virtual_mac: the port's virtual MAC address; empty if it has none.
    :param virtual_addresses: the addresses that are on the virtual MAC's device.
    :param advertises: whether the port sends IPv6 router advertisements.
    """

    name: str
    addresses: tuple[Interface, ...]
    virtual_mac: str = ""
    virtual_addresses: tuple[Interface, ...] = ()
    advertises: bool = False

    @property
    def devices(self) -> tuple[str, ...]:
        """The port, and the device of its virtual MAC if it has one."""
        return (self.name, device_name(self.name)) if self.virtual_mac else (self.name,)


def list_shared_ports(settings: Settings) -> list[SharedPort]:
    """Return every port with a shared address."""
    advertised = topology.build_advertisements(settings)
    return [
        SharedPort(
            name,
            tuple(planned.address for planned in shared),
            topology.virtual_mac_of(settings, name),
            tuple(planned.address for planned in shared if planned.virtual_mac),
            name in advertised,
        )
        for name, shared in topology.group_shared_addresses_by_port(settings).items()
    ]


def describe_leased_port(settings: Settings, name: str) -> SharedPort:
    """Return the port of a DHCP uplink. Its address is left out, because the provider may change it."""
    return SharedPort(name, (), virtual_mac(settings.cluster_id, name))
