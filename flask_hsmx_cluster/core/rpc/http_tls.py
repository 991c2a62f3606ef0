"""Helpers for HTTP and TLS clients. Avoids importing :mod:`ssl`, which the agent's own code does not use."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException, HTTPResponse

from ...errors import ClusterError
from ..i18n.sentence import Sentence

#: OpenSSL reports these reasons when client and server have no TLS version in common.
OLD_TLS_VERSION = ("UNSUPPORTED_PROTOCOL", "TLSV1_ALERT_PROTOCOL_VERSION")


def read_body(response: HTTPResponse, most: int) -> bytes:
    """Read at most ``most`` bytes of a body. ``response.length`` is then the unread remainder.

    ``HTTPResponse.read`` accepts a chunk size of -1 and then reads without limit; ``readinto`` is bounded.

    :raises http.client.HTTPException: the body is malformed.
    """
    buffer = bytearray(most)
    return bytes(memoryview(buffer)[: response.readinto(buffer)])


@contextmanager
def limit_time(connection: socket.socket, seconds: float) -> Iterator[None]:
    """Limit the total time spent on a socket. Its own timeout applies per read, so it misses a trickling answer.

    :raises TimeoutError: it took longer.
    """
    late = threading.Event()

    def shut_down() -> None:
        late.set()
        with suppress(OSError):
            # Shutting down the underlying socket, below any TLS layer, wakes the blocked call.
            socket.socket.shutdown(connection, socket.SHUT_RDWR)

    timer = threading.Timer(seconds, shut_down)
    timer.daemon = True
    timer.start()
    try:
        yield
    except OSError, HTTPException, ClusterError:
        if not late.is_set():
            raise
    finally:
        timer.cancel()
    if late.is_set():
        raise TimeoutError


def describe_handshake_failure(error: OSError) -> str:
    """Explain a failed TLS handshake, as a phrase that follows the server's name."""
    reason = getattr(error, "reason", None) or error.strerror or Sentence("no answer")
    if reason in OLD_TLS_VERSION:
        return Sentence("supports only TLS versions below 1.2")
    if reason == "UNSAFE_LEGACY_RENEGOTIATION_DISABLED" or reason.endswith("_TOO_SMALL"):
        return Sentence("uses insecure TLS settings (%(reason)s)", reason=reason)
    if reason.startswith(("SSLV3_ALERT_", "TLSV1_", "TLSV13_")):  # only a TLS server sends alerts
        return Sentence("refuses the TLS handshake (%(reason)s)", reason=reason)
    return Sentence("does not answer with TLS (%(reason)s)", reason=reason)
