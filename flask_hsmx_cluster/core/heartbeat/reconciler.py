"""Compares the kernel's addresses with those that the role requires, and repairs the difference."""

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network

from ..i18n.sentence import Sentence
from ..linux.address_lease import AddressLease, Key, SharedAddress
from ..linux.netlink import KernelAddress, RequestSocket
from ..store.background_writer import StoreWriter

#: Seconds between checks of the kernel's addresses.
#: Polling is needed, because an active gateway is not notified of added addresses that have a lifetime.
INTERVAL_S = 30.0
#: Minimum intervals between events about the same repair, and about any repair, in seconds.
SAME_EVENT_INTERVAL_S = 600.0
EVENT_INTERVAL_S = 10.0
#: A stray address that returns this many times within this many seconds is being restored by another program.
MAX_REAPPEARANCES = 3
REAPPEARANCE_WINDOW_S = 30.0


def find_stray_addresses(
    shared: Sequence[SharedAddress], in_kernel: Sequence[KernelAddress], active: bool
) -> list[KernelAddress]:
    """Return each copy of a shared address that this gateway must not have, whatever its port and prefix length."""
    lengths = {address.key: address.interface.network.prefixlen for address in shared}
    # Link-local addresses may exist on every link.
    unique = {text for _device, text in lengths if not text.startswith("fe80:")}

    def is_stray(copy: KernelAddress) -> bool:
        if (length := lengths.get((copy.device, copy.address))) is not None:
            return not active or copy.prefixlen != length or bool(copy.peer)
        return copy.address in unique and not copy.peer  # PPPoE and tunnels may borrow an address

    return [copy for copy in in_kernel if is_stray(copy)]


def find_misordered_addresses(
    shared: Sequence[SharedAddress], in_kernel: Sequence[KernelAddress]
) -> list[KernelAddress]:
    """Return the IPv4 addresses that the kernel lists before the intended source address of their network.

    ``masquerade`` takes a port's first address in the router's network, or else its very first one. The kernel puts a
    new address last, so the others have to be added again.

    :param shared: the shared addresses, in the order of the settings.
    """
    places = {(copy.device, copy.address): place for place, copy in enumerate(in_kernel) if "." in copy.address}
    with_network = {copy.device for copy in in_kernel if "." in copy.address and copy.prefixlen < 32}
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
    return [in_kernel[place] for key, place in places.items() if key in ahead]


class Reconciler:
    """Keeps the shared addresses on the active gateway in the right order, and removes stray copies."""

    def __init__(self, requests: RequestSocket, lease: AddressLease, writer: StoreWriter) -> None:
        self._requests = requests
        self._lease = lease
        self._writer = writer
        self.shared = frozenset(text for _device, text in lease.keys)
        #: The machine's other addresses at the last comparison.
        self.own: list[KernelAddress] = []
        self.due_at = float("-inf")
        self.repairs = 0
        self._recorded_at = float("-inf")
        self._recorded = ""
        self._strays = deque[tuple[float, str]](maxlen=8 * MAX_REAPPEARANCES)
        #: The last address order that could not be improved.
        self._settled: list[Key] = []

    def run(self, active: bool, now: float) -> bool:
        """Repair the kernel's addresses. Return whether an address was restored and must be announced.

        :raises NetworkError: the kernel refused.
        """
        lease = self._lease
        self.due_at = now + INTERVAL_S
        in_kernel = self._requests.addresses()
        self.own = [copy for copy in in_kernel if copy.address not in self.shared]
        if strays := find_stray_addresses(lease.addresses, in_kernel, active):
            in_kernel = self._remove_addresses(strays, active, now)
        if not active:
            return False
        # Refused addresses do not count as missing, because each renewal retries them.
        if missing := lease.keys - set(_list_address_keys(in_kernel)) - lease.refused.keys():
            lease.hold()
            in_kernel = self._requests.addresses()
        # Each order is repaired only once, because some orders cannot be fixed and each attempt triggers a new check.
        if _list_address_keys(in_kernel) != self._settled and (
            ahead := find_misordered_addresses(lease.addresses, in_kernel)
        ):
            lease.remove(ahead)
            lease.hold()
            in_kernel = self._requests.addresses()
        self._settled = _list_address_keys(in_kernel)
        if back := missing.intersection(self._settled):
            self._log_repair(
                Sentence("A shared address was missing from its interface and has been restored"),
                (key[1] for key in back),
                now,
            )
        return bool(back)

    def persistent_stray(self, now: float) -> str:
        """Return a stray address that keeps returning or cannot be removed; "" if there is none."""
        if not self._strays:  # the usual case, checked every second
            return ""
        times = Counter(stray for at, stray in self._strays if now - at < REAPPEARANCE_WINDOW_S)
        return next((stray for stray, count in times.items() if count >= MAX_REAPPEARANCES), "")

    def _remove_addresses(self, strays: list[KernelAddress], active: bool, now: float) -> list[KernelAddress]:
        """Remove stray addresses, and return the kernel's remaining addresses."""
        self.due_at = now
        self._strays.append((now, str(strays[0])))
        if not active:
            self._lease.release()  # this also removes the routes and virtual MACs
        self._lease.remove(strays)
        in_kernel = self._requests.addresses()
        if gone := set(strays) - set(in_kernel):
            text = (
                Sentence("A duplicate of a shared address was removed")
                if active
                else Sentence("A shared address was found on the passive gateway and has been removed")
            )
            self._log_repair(text, map(str, gone), now)
        return in_kernel

    def _log_repair(self, text: str, addresses: Iterable[str], now: float) -> None:
        self.repairs += 1
        evidence = tuple(sorted(addresses))
        summary = f"{text} {evidence}"
        if now - self._recorded_at > (SAME_EVENT_INTERVAL_S if summary == self._recorded else EVENT_INTERVAL_S):
            self._recorded_at = now
            self._recorded = summary
            self._writer.record("mended", "warning", text, evidence)


def _list_address_keys(in_kernel: list[KernelAddress]) -> list[Key]:
    return [(copy.device, copy.address) for copy in in_kernel]
