"""Tells on which links the other gateway's conntrackd is heard."""

import socket
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress

from .conntrackd_config import UDP_PORT, LinkCounters
from .worker_api import DirectLink

#: A link counts as silent after this many polls without a packet. One poll may miss the test packets.
_MAX_SILENT_POLLS = 2


class LinkTrafficTracker:
    """Tracks on which links packets from the peer's conntrackd arrive.

    It counts polls, not seconds, so a stall of this process is not mistaken for a silent link.

    conntrackd sends a message every second, but only on the link in use. The other links get a *probe*: an empty
    datagram, which the peer's conntrackd counts as a packet and otherwise ignores.
    """

    def __init__(self) -> None:
        self._before: Mapping[str, LinkCounters] = {}
        self._without_message = 0
        self._without_packet: Counter[str] = Counter()

    def reset_counters(self) -> None:
        """Reset the packet counters to zero. A silent link stays silent until a packet arrives."""
        self._before = {}

    def record_counters(self, current: Mapping[str, LinkCounters]) -> None:
        """Record the counters of one poll, by port."""
        self._without_message += bool(current)
        for port, counters in current.items():
            before = self._before.get(port, LinkCounters())
            self._without_packet[port] = 0 if counters.packets != before.packets else self._without_packet[port] + 1
            if counters.size != before.size:
                self._without_message = 0
        self._before = current

    @property
    def has_new_messages(self) -> bool:
        """Whether messages have arrived between the last two polls, on any link."""
        return not self._without_message

    def list_silent_ports(self) -> list[str]:
        """Return the ports on which neither messages nor probes arrive."""
        return [port for port, polls in list(self._without_packet.items()) if polls >= _MAX_SILENT_POLLS]

    def find_working_link_port(self) -> str | None:
        """Return another network port for conntrackd to use, if the current one gets no messages.

        The other port qualifies if a test packet from the peer has just arrived on it.
        """
        if self._without_message < _MAX_SILENT_POLLS:
            return None
        return next(
            (port for port, counters in self._before.items() if not (counters.used or self._without_packet[port])), None
        )


def send_probes(links: Sequence[DirectLink]) -> None:
    """Send an empty datagram on each link, so that the peer can report the links that are blocked."""
    for link in links:
        family = socket.AF_INET if link.own.version == 4 else socket.AF_INET6
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
            sender.bind((str(link.own), 0))
            sender.sendto(b"", (str(link.peer), UDP_PORT))
