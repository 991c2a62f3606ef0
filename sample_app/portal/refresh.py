"""Asks the gate to let a new login pass. The cluster asks the same way at a takeover."""

import contextlib
import socket

TIMEOUT_S = 5.0


def refresh(path: str) -> None:
    """Wait until the gate has caught up. If it is away, it finds the login when it is back."""
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as line:
        line.settimeout(TIMEOUT_S)
        line.connect(path)
        line.recv(100)
