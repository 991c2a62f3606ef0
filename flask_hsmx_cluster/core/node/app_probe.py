"""An HTTP liveness probe for a gateway's web app, used by :mod:`.web_app` and :mod:`.election`.

The status code proves nothing, because the web server also answers for a dead app. Only a response with the app's own
header counts.
"""

import math
import select
import socket
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import Protocol

from .api import APP_HEADER

TIMEOUT_S = 2.0
#: At most this many unanswered probes keep their connections open, so that a slow app's late answer is seen.
MAX_PENDING = 12

#: The probes that await an answer, the oldest first.
Pending = list[HTTPConnection]


class Probe(Protocol):
    def __call__(self, address: str, port: int, path: str, pending: Pending | None = None, /) -> bool: ...


class ProbeQueue:
    """Measures how long the unanswered probes have waited, as of the last update."""

    def __init__(self) -> None:
        self.is_growing = False  #: the newest probe was neither answered nor refused
        self.longest_wait_s = 0.0
        self.delay_s = 0.0  #: the longest wait since the last prompt answer; an older probe shows only one stuck worker
        self._queued_at: dict[HTTPConnection, float] = {}
        self._prompt_at = math.inf

    def update(self, pending: Pending, answers: bool, now: float) -> None:
        self.is_growing = any(probe not in self._queued_at for probe in pending)
        if answers and not self.is_growing:
            self._prompt_at = now
        self._queued_at = {probe: self._queued_at.get(probe, now) for probe in pending}
        self.longest_wait_s = now - min(self._queued_at.values(), default=now)
        self.delay_s = now - min((at for at in self._queued_at.values() if at > self._prompt_at), default=now)


def probe_web_app(address: str, port: int, path: str, pending: Pending | None = None) -> bool:
    """Return whether the app answers.

    :param pending: keeps unanswered probes from one call to the next, so that a late answer counts too.
    """
    probes = [] if pending is None else pending
    connection = HTTPConnection(address, port, TIMEOUT_S)
    try:
        connection.request("HEAD", path)
    except OSError, HTTPException:
        connection.close()
    else:
        probes.append(connection)
        _await_response(connection, TIMEOUT_S)
    answers = False
    for probe in [probe for probe in probes if _await_response(probe, 0)]:
        probes.remove(probe)
        with closing(probe), suppress(OSError, HTTPException), probe.getresponse() as response:
            answers |= APP_HEADER in response.headers
    if len(probes) > (0 if pending is None else MAX_PENDING):
        probes.pop(0).close()
    return answers


def is_own_address(address: str) -> bool:
    """Return whether this machine has an address now. A network manager may remove it with the link's carrier."""
    with suppress(OSError), socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as unused:
        unused.bind((address, 0))
        return True
    return False


def _await_response(connection: HTTPConnection, timeout_s: float) -> bool:
    poller = select.poll()
    poller.register(connection.sock, select.POLLIN)
    return bool(poller.poll(1000 * timeout_s))
