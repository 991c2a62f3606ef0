"""Asks the files worker for a step of a role change: to stop copying, or to wait until the peer has the last writes.

The agent and :mod:`.participant` call this. The steps have their own socket, so that no slow request delays a failover.
"""

import socket
from contextlib import suppress


def request_step(path: str, step: bytes, timeout_s: float) -> None:
    """Wait until the step is done. Errors are ignored, because a dead or hanging worker raises its own alarm."""
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as connection:
        connection.settimeout(timeout_s)
        connection.connect(path)
        connection.send(step)
        connection.recv(1)
