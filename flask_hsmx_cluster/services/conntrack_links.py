"""What arrives from the other gateway's conntrackd, on each link.

conntrackd sends a message every second, also in an idle network, but only on the link that it uses. Its other links get
a *probe*: an empty datagram, which the conntrackd there counts as a packet without bytes and otherwise ignores.
"""

from __future__ import annotations

import socket
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress

from .conntrackd_text import UDP_PORT, Link, Received

#: A link is silent after so many looks without a packet. One is too few: a probe may come just before and just after.
_SILENT_LOOKS = 2


class Reception:
    """Compares conntrackd's counters from look to look. It counts looks, not seconds: a pause here is no silence."""

    def __init__(self) -> None:
        self._before: Mapping[str, Received] = {}
        self._without_message = 0
        self._without_packet: Counter[str] = Counter()

    def restarted(self) -> None:
        """Take note that the counters begin at zero. A silence lasts until something arrives."""
        self._before = {}

    def looked(self, now: Mapping[str, Received]) -> None:
        """Take the counters, by port."""
        self._without_message += bool(now)
        for port, one in now.items():
            before = self._before.get(port, Received())
            self._without_packet[port] = 0 if one.packets != before.packets else self._without_packet[port] + 1
            if one.size != before.size:
                self._without_message = 0
        self._before = now

    @property
    def hears(self) -> bool:
        """Whether messages have arrived between the last two looks, on any link."""
        return not self._without_message

    def silent(self) -> list[str]:
        """Return the ports on which neither messages nor probes arrive."""
        return [port for port, looks in list(self._without_packet.items()) if looks >= _SILENT_LOOKS]

    def better_port(self) -> str | None:
        """Return the port to change to: no messages arrive, and a probe has just come there."""
        if self._without_message < _SILENT_LOOKS:
            return None
        return next((port for port, one in self._before.items() if not (one.used or self._without_packet[port])), None)


def probe(links: Sequence[Link]) -> None:
    """Send a probe on each link. The other gateway reports those that do not arrive."""
    for link in links:
        family = socket.AF_INET if link.own.version == 4 else socket.AF_INET6
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
            sender.bind((str(link.own), 0))
            sender.sendto(b"", (str(link.peer), UDP_PORT))
