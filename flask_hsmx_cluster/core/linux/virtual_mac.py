"""A virtual MAC for shared addresses: a macvlan on the port, up on the active only, with one MAC on both gateways.

For networks whose equipment ignores, suppresses or punishes announcements: a failover then changes no neighbour's
cache, only the switches' tables, which every frame updates (RFC 5798, section 7.3, does the same).
"""

import hashlib

from .ports import Port

_MAX_NAME = 15
_PREFIX = "vm-"
#: Further sysctls of the macvlan, as IP version, name and value.
DEVICE_SYSCTLS = (
    (4, "rp_filter", "2"),  # replies leave through the parent port, so strict filtering would drop incoming packets
    (6, "addr_gen_mode", "1"),  # an automatic link-local address would send from the shared MAC
)


def virtual_mac(cluster_id: str, port: str) -> str:
    """Derive a port's locally administered MAC, which is the same on both gateways."""
    digest = hashlib.sha256(f"{cluster_id} {port}".encode()).digest()
    return bytes([0x02, *digest[:5]]).hex(":")


def device_name(port: str) -> str:
    """Return the name of a port's macvlan."""
    name = f"{_PREFIX}{port}"
    if len(name) <= _MAX_NAME:
        return name
    return f"{_PREFIX}{hashlib.sha256(port.encode()).hexdigest()[: _MAX_NAME - len(_PREFIX)]}"


def is_virtual_mac_device(port: Port) -> bool:
    """Return whether an interface is a macvlan that this package created. Users cannot select such interfaces."""
    return port.kind == "macvlan" and port.name.startswith(_PREFIX)
