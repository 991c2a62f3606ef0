"""Notifications to systemd (sd_notify(3)): the agent is ready, alive or stopping."""

import logging
import os
import socket

log = logging.getLogger(__name__)

READY = b"READY=1"
ALIVE = b"WATCHDOG=1"
#: This also switches the watchdog off, so that the unit's stop timeout applies.
STOPPING = b"STOPPING=1\nWATCHDOG_USEC=0"


def notify(text: bytes) -> None:
    """Send a notification, if systemd has asked for them."""
    if address := os.environ.get("NOTIFY_SOCKET", ""):
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
            try:
                connection.sendto(text, address.replace("@", "\0", 1))
            except OSError:
                log.debug("systemd did not accept the notification")
