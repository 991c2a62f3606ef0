"""The socket at which the process of services asks for a step of a change of role. It is closed when that is done."""

from __future__ import annotations

import logging
import socket
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

log = logging.getLogger(__name__)
Steps = Mapping[bytes, Callable[[], None]]


def offer(path: Path, steps: Steps) -> None:
    """Carry out steps by their names from now on.

    :param path: in a directory that only the agent's user may enter.
    """
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    try:
        path.unlink(missing_ok=True)
        listener.bind(str(path))
        listener.listen()
    except OSError as error:
        listener.close()
        log.warning("A hand-over will not wait for files: %s cannot be made (%s)", path, error)
    else:
        threading.Thread(target=_serve, args=(listener, steps), name="steps", daemon=True).start()


def _serve(listener: socket.socket, steps: Steps) -> None:
    while True:
        line, _ = listener.accept()
        with line, suppress(OSError):
            if step := steps.get(line.recv(64)):
                step()
