"""Notices that the modem may have been restarted or replaced, so that the client asks for its lease again."""

import socket
from contextlib import suppress

from ..core.linux.packet_socket import AddressClaim, parse_frame
from ..core.linux.packets import ETH_ARP, build_neighbour_request_frame
from ..core.linux.ports import count_carrier_returns
from ..core.linux.virtual_mac import device_name
from ..core.values import Address
from .lease import Lease

#: The router is silent after this many unanswered ARP requests, one for each poll.
MAX_MISSES = 3
#: A router that answers is asked at this interval, in seconds.
ARP_INTERVAL_S = 2.5
_MAX_FRAMES = 1000


class ArpRequest:
    """Asks for the MAC of a lease's router, from the lease's address.

    :raises OSError: the device is missing or down.
    """

    def __init__(self, device: str, lease: Lease) -> None:
        assert lease.router is not None
        self._router = str(lease.router)
        self._wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        try:
            self._wire.bind((device, ETH_ARP))
            mac = self._wire.getsockname()[4]
            self._wire.send(build_neighbour_request_frame(lease.address.ip.packed, mac, lease.router.packed))
        except OSError:
            self._wire.close()
            raise

    def finish(self) -> set[bytes]:
        """Return the MACs that have answered."""
        macs = set()
        with self._wire, suppress(OSError):
            for _ in range(_MAX_FRAMES):
                frame = parse_frame(self._wire.recv(128))
                if isinstance(frame, AddressClaim) and frame.address == self._router:
                    macs.add(frame.mac)
        return macs


class ModemWatch:
    """Watches the uplink's carrier and, for a modem behind a switch, the lease's router."""

    def __init__(self, port: str) -> None:
        self._port = port
        self._router: Address | None = None
        self._carrier_returns = count_carrier_returns(port)
        self._request: ArpRequest | None = None
        self._request_at = 0.0
        self._macs: set[bytes] = set()
        self._misses = 0

    @property
    def is_router_silent(self) -> bool:
        return self._misses >= MAX_MISSES

    def poll(self, lease: Lease | None, now: float) -> bool:
        """Return whether the carrier has returned, or the router has fallen silent, returned or shown a new MAC.

        The first MAC is new too: the modem may have changed since the client asked.

        :param lease: the lease that this gateway holds. Without one, nothing is sent.
        """
        request, self._request = self._request, None
        macs = request.finish() if request else set()
        router = lease.router if lease else None
        if router != self._router:
            self._router = router
            self._macs = macs = set()
            self._misses = 0
            request = None
        before = (self._carrier_returns, self.is_router_silent)
        is_replaced = not macs <= self._macs
        self._carrier_returns = count_carrier_returns(self._port)
        if macs:
            self._macs = macs
            self._misses = 0
        elif request:
            self._misses += 1
        if lease and router and (self._misses or now >= self._request_at):
            self._request_at = now + ARP_INTERVAL_S
            with suppress(OSError):
                self._request = ArpRequest(device_name(self._port), lease)
        return is_replaced or before != (self._carrier_returns, self.is_router_silent)
