"""A provider's lease, and the rules for using it."""

from dataclasses import dataclass
from ipaddress import ip_interface
from typing import Annotated

from ..core.i18n.sentence import Sentence
from ..core.settings.addressing import find_address_fault, networks_overlap
from ..core.settings.model import Settings
from ..core.values import Address, Interface, between, max_length

MAX_DNS_SERVERS = 4
#: A lease is given up this many seconds early, or a quarter of its time if that is less.
#: The kernel keeps an address for a while if the agent dies or reloads.
EXPIRY_MARGIN_S = 30


@dataclass(frozen=True)
class Lease:
    """What the provider has granted, and for how many seconds."""

    address: Interface
    router: Address | None
    dns: Annotated[tuple[Address, ...], max_length(MAX_DNS_SERVERS)]
    seconds: Annotated[int, between(0, 2**32 - 1)]


@dataclass(frozen=True)
class Answer:
    """The provider's latest answer to either gateway.

    :param lease: None if the provider has refused the former address.
    :param at: when it came, in seconds on this gateway's boot clock.
    """

    lease: Lease | None
    at: float

    def compute_left_s(self, now: float) -> float:
        """Return for how many more seconds the lease may be used."""
        seconds = self.lease.seconds if self.lease else 0
        return max(0.0, self.at + seconds - min(EXPIRY_MARGIN_S, seconds / 4) - now)


def find_lease_fault(lease: Lease, settings: Settings) -> str:
    """Return why a lease must not be used; "" if it may."""
    address = lease.address
    router = lease.router
    is_router_invalid = router is not None and (
        router.version != 4 or router == address.ip or find_address_fault(ip_interface(router))
    )
    if address.version != 4 or find_address_fault(address) or is_router_invalid:
        return Sentence("The provider's address %(address)s or its router is invalid.", address=address)
    taken = [
        *(vip.address for vip in settings.virtual_ips),
        *(network.address for network in settings.networks),
        *(end.address for link in settings.links for end in link.ends.values()),
    ]
    for other in taken:
        if networks_overlap(address, other):
            return Sentence(
                "The provider's address %(address)s overlaps the cluster's network %(network)s.",
                address=address,
                network=other.network,
            )
    return ""
