"""Reads the packets that wait on a non-blocking socket."""

import select
import socket

#: The maximum bytes read per packet; every message fits, and Python allocates buffers below 512 bytes faster.
_MAX_PACKET_SIZE = 448


class Inbox:
    """Reads pending packets from a socket. It polls before each further read, because a failing read is slow."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self._poll = select.poll()
        self._poll.register(connection, select.POLLIN)

    def take(self, limit: int) -> list[bytes]:
        """Return the pending packets, up to the given number."""
        packets: list[bytes] = []
        for _ in range(limit):
            try:
                packets.append(self._socket.recv(_MAX_PACKET_SIZE))
            except BlockingIOError:
                break
            except OSError:  # the read has consumed a queued error, such as ICMP's "port unreachable"
                continue
            if not self._poll.poll(0):
                break
        return packets
