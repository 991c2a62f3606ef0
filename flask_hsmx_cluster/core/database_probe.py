"""Probes a PostgreSQL server without a driver or a login."""

import socket
import struct
from typing import Final

DEFAULT_PORT: Final = 5432
_SSL_REQUEST: Final = struct.pack("!II", 8, 80877103)


def request_tls(host: str, port: int, timeout_s: float, source: str = "") -> bytes:
    """Send an SSLRequest, and return the answer. PostgreSQL's is ``S`` if it offers TLS, and otherwise ``N``.

    :param source: the local address to connect from.
    :raises OSError: nothing answers.
    """
    is_unix = host.startswith("/")
    with (
        socket.socket(socket.AF_UNIX)
        if is_unix
        else socket.create_connection((host, port), timeout_s, (source, 0) if source else None)
    ) as connection:
        if is_unix:
            connection.settimeout(timeout_s)
            connection.connect(f"{host}/.s.PGSQL.{port}")
        connection.sendall(_SSL_REQUEST)
        return connection.recv(1)
