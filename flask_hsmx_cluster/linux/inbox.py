"""Reads the packets that wait on a non-blocking socket."""

from __future__ import annotations

import select
import socket

#: Bytes read of a packet. Every message fits, and Python allocates up to 512 bytes without the C library.
_LONGEST = 448


class Inbox:
    """Asks whether more packets wait, because a read that fails costs as much as checking a heartbeat."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._poll = select.poll()
        self._poll.register(connection, select.POLLIN)

    def take(self, most: int) -> list[bytes]:
        """Return at most that many packets."""
        found: list[bytes] = []
        for _ in range(most):
            try:
                found.append(self._socket.recv(_LONGEST))
            except BlockingIOError:
                break
            except OSError:  # the read has consumed a queued error, such as ICMP's "port unreachable"
                continue
            if not self._poll.poll(0):
                break
        return found
