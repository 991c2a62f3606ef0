"""Spreads power-offs evenly over the heartbeat interval.

The moment of the fault decides up to a whole interval of the outage. With random moments, the medians of two equal
contenders differ by a tenth even after 18 runs.
"""

import itertools
import socket
import struct
import time

from sample_app.lab import Gateway, LabError

_IPV4 = 0x0800
_VRRP = 112
_HEARTBEAT_PORT = 5555
_HEADERS = struct.Struct("!9xB12xH")  # the protocol, and UDP's destination port
_TIMEOUT_S = 10


class Phases:
    """Gives 1/2, 1/4, 3/4, 1/8 and so on of an interval (van der Corput's sequence), so any number of runs is even."""

    def __init__(self, heartbeat_ms: int = 100) -> None:
        self._heartbeat_ms = heartbeat_ms
        self._runs = itertools.count(1)

    def wait(self, passive: Gateway) -> None:
        """Wait until the active gateway's last heartbeat has the next of these ages."""
        bits = f"{next(self._runs):b}"
        share = int(bits[::-1], 2) / 2 ** len(bits)
        interval_s = self._heartbeat_ms / 1000
        time.sleep((_hear_heartbeat(passive) + share * interval_s - time.monotonic()) % interval_s)


def _hear_heartbeat(passive: Gateway) -> float:
    """Return when the next heartbeat or VRRP advertisement arrives on the sync cable."""
    deadline = time.monotonic() + _TIMEOUT_S
    with passive.namespace.socket(socket.AF_PACKET, socket.SOCK_DGRAM) as cable:
        cable.bind(("sync0", _IPV4))
        cable.settimeout(_TIMEOUT_S)
        while time.monotonic() < deadline:
            protocol, port = _HEADERS.unpack(cable.recv(_HEADERS.size))
            if protocol == _VRRP or (protocol, port) == (socket.IPPROTO_UDP, _HEARTBEAT_PORT):
                return time.monotonic()
    raise LabError(f"{passive.node_name} hears no heartbeat on the sync cable")
