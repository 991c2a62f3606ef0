"""Notifications to systemd (sd_notify(3)): the agent is ready, alive or stopping."""

from __future__ import annotations

import logging
import os
import socket

log = logging.getLogger(__name__)


class Watchdog:
    """Tells systemd that the loop is alive, if systemd asked for it."""

    def __init__(self) -> None:
        _notify_systemd(b"READY=1")

    def ping(self) -> None:
        _notify_systemd(b"WATCHDOG=1")


def notify_stopping() -> None:
    """Tell systemd that the agent is stopping, and switch its watchdog off. The unit's stop timeout applies."""
    _notify_systemd(b"STOPPING=1\nWATCHDOG_USEC=0")


def _notify_systemd(text: bytes) -> None:
    if address := os.environ.get("NOTIFY_SOCKET", ""):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
            try:
                connection.sendto(text, address.replace("@", "\0", 1))
            except OSError:
                log.debug("systemd did not accept the notification")
