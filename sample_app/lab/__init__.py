"""The lab: two gateways, a client and a router as network namespaces of one machine, and their faults.

Everything in it is real (kernel addresses, ARP, processes with their own users); only the cables are virtual::

    with Lab(sync="switch") as lab:
        lab.start()
        form(lab, heartbeat_ms=100)
        with Pinger(lab.client, lab.virtual_ip) as pinger:
            at = lab.faults.power_off(lab.a)
            ...
        print(pinger.outage_ms(at))
"""

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .conversation import Conversation
    from .faults import Faults
    from .forming import form, join, roles, wait_for_roles
    from .gateway import CommandFailed, Gateway
    from .measure import AddressWatch, ArpWatch, Call, Pinger, Seller, Sweeper, neighbour
    from .namespace import LabError, Namespace
    from .topology import Lab

__all__ = [
    "AddressWatch",
    "ArpWatch",
    "Call",
    "CommandFailed",
    "Conversation",
    "Faults",
    "Gateway",
    "Lab",
    "LabError",
    "Namespace",
    "Pinger",
    "Seller",
    "Sweeper",
    "form",
    "join",
    "neighbour",
    "roles",
    "wait_for_roles",
]


_MODULES = ("namespace", "measure", "gateway", "faults", "topology", "forming", "conversation")


def __getattr__(name: str) -> object:
    """Load a name when it is first used. Otherwise each probe would need half a second to start."""
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    modules = (import_module(f".{module}", __name__) for module in _MODULES)
    return next(getattr(module, name) for module in modules if hasattr(module, name))
