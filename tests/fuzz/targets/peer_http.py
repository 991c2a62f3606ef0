"""The HTTP around an answer of the other gateway: whoever is on the way can write it, and no seal is checked yet."""

from contextlib import nullcontext
from itertools import repeat
from unittest import mock

from flask_hsmx_cluster.core.rpc import http_client
from flask_hsmx_cluster.core.rpc.client import MAX_MESSAGE
from flask_hsmx_cluster.errors import PeerUnavailable

from ..target import InvariantViolated, Target
from .server import Connection, patch_connections


class FuzzTarget(Target):
    name = "peer_http"
    longest = 16 * 1024
    words = (
        b"HTTP/1.1 200 OK\r\n",
        b"HTTP/1.1 100 Continue\r\n\r\n",
        b"Content-Length: ",
        b"Transfer-Encoding: chunked\r\n",
        b"Connection: close\r\n",
        b"\r\n\r\n",
        b"-1\r\n",
    )

    def seeds(self) -> list[bytes]:
        return [
            b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsealed",
            b"HTTP/1.0 200 OK\r\n\r\nsealed",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n6\r\nsealed\r\n0\r\n\r\n",
            b"HTTP/1.1 409 Conflict\r\nContent-Length: 0\r\n\r\n",
        ]

    def take(self, data: bytes) -> bool:
        routes = [http_client.PeerRoute("10.9.0.1", "10.9.0.2"), http_client.PeerRoute("", "10.0.0.2")]
        # What ends a wait needs a real socket, and a thread for each question.
        with (
            patch_connections(Connection(repeat(data))),
            mock.patch.object(http_client, "limit_time", lambda *_: nullcontext()),
        ):
            try:
                body = http_client.post(routes, 80, "/peer", b"", 5.0)
            except PeerUnavailable as error:
                if len(error.message) > 1000:
                    raise InvariantViolated("an operator is shown an answer of any length") from None
                return False
        if len(body) > MAX_MESSAGE:
            raise InvariantViolated("an answer is longer than it may be")
        return True
