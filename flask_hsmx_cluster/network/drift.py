"""How the kernel's addresses differ from the shared ones: copies that somebody else has set, and a wrong order."""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import IPv4Network

from .addresses import Key, SharedAddress
from .netlink import KernelAddress


def strays(shared: Sequence[SharedAddress], held: Sequence[KernelAddress], active: bool) -> list[KernelAddress]:
    """Return each copy of a shared address that this gateway must not have, whatever its port and prefix length."""
    lengths = {address.key: address.interface.network.prefixlen for address in shared}
    unique = {text for _device, text in lengths if not text.startswith("fe80:")}  # each link has its own of these

    def stray(copy: KernelAddress) -> bool:
        if (length := lengths.get((copy.device, copy.address))) is not None:
            return not active or copy.prefixlen != length or bool(copy.peer)
        return copy.address in unique and not copy.peer  # PPPoE and tunnels may borrow an address

    return [copy for copy in held if stray(copy)]


def out_of_order(shared: Sequence[SharedAddress], held: Sequence[KernelAddress]) -> list[KernelAddress]:
    """Return the IPv4 addresses that stand before the one that is to be the source in their network.

    ``masquerade`` takes a port's first address in the router's network, or else its very first one. The kernel puts a
    new address last, so the others have to be added anew.

    :param shared: in the order of the settings.
    """
    places = {(copy.device, copy.address): place for place, copy in enumerate(held) if "." in copy.address}
    with_network = {copy.device for copy in held if "." in copy.address and copy.prefixlen < 32}
    first: dict[tuple[int, IPv4Network | None], Key] = {}
    main: list[tuple[IPv4Network, Key]] = []
    ahead: set[Key] = set()
    for address in shared:
        network = address.interface.network
        if not isinstance(network, IPv4Network) or address.key not in places:
            continue
        if network.prefixlen == 32 and address.index in with_network:
            continue
        leader = first.setdefault((address.index, network if network.prefixlen < 32 else None), address.key)
        rivals = [leader, *(key for other, key in main if key[0] == address.index and other.overlaps(network))]
        if any(key in ahead or places[address.key] < places[key] for key in rivals):
            ahead.add(address.key)
        if leader == address.key and not address.alias:
            main.append((network, leader))
    return [held[place] for key, place in places.items() if key in ahead]
