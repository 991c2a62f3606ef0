"""Ports of this machine's loopback, forwarded to web servers inside the lab.

The listening socket is this machine's, the connecting one is the lab's: nothing is routed, and no rule of this
machine's network is touched.
"""

import contextlib
import socket
import threading
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection, HTTPException

from werkzeug import Request, Response
from werkzeug.http import is_hop_by_hop_header

from flask_hsmx_cluster.testing.links import rewrite_links
from flask_hsmx_cluster.testing.no_answer import build_no_answer_page

from ..lab import LabError, Namespace
from .serving import Server

#: Pages can name any address, and each gets a port. This many are opened at most.
MAX_PORTS = 64
#: How long a gateway may take to accept a connection, s; and to acknowledge what was sent, ms.
CONNECT_TIMEOUT_S = 2.0
ACK_TIMEOUT_MS = 3000
#: After this long without a byte a request is given up, s.
IDLE_TIMEOUT_S = 60.0


@dataclass(frozen=True)
class Target:
    """Where a forwarded port leads.

    :param what: what people call it.
    :param origin: the namespace from which connections are made; None for the client's.
    """

    what: str
    address: str
    port: int = 80
    origin: Namespace | None = None


class Forwarder:
    """Forwards requests between ``start`` and ``close``. Links to addresses of the lab are turned into its own ports.

    :param client: the namespace from which connections are made.
    :param targets: by port of 127.0.0.1.
    """

    def __init__(self, client: Namespace, targets: dict[int, Target]) -> None:
        self._client = client
        self._targets = targets
        self._servers: dict[Target, Server] = {}
        self._lock = threading.Lock()

    def start(self) -> None:
        """Listen on every port."""
        for port, target in self._targets.items():
            self._listen(target, port)

    def close(self) -> None:
        """Stop listening."""
        with self._lock:
            for server in self._servers.values():
                server.close()

    def locate(self, address: str) -> str:
        """Return the URL that leads to an address of the lab. A new address gets a new port."""
        with self._lock:
            for target, server in self._servers.items():
                if target.address == address:
                    return server.url
            if len(self._servers) >= MAX_PORTS:
                return ""  # the link stays on its page's port
            return self._listen(Target(address, address), 0).url

    def _listen(self, target: Target, port: int) -> Server:
        self._servers[target] = Server(Request.application(partial(self._forward, target)), port)
        return self._servers[target]

    def _forward(self, target: Target, request: Request) -> Response:
        try:
            response = self._fetch(target, request)
        except OSError, HTTPException, LabError:
            return build_no_answer_page(target.what)
        return rewrite_links(response, self.locate)

    def _fetch(self, target: Target, request: Request) -> Response:
        family = socket.AF_INET6 if ":" in target.address else socket.AF_INET
        with (target.origin or self._client).socket(family, socket.SOCK_STREAM) as line:
            line.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, ACK_TIMEOUT_MS)
            line.settimeout(CONNECT_TIMEOUT_S)
            line.connect((target.address, target.port))
            line.settimeout(IDLE_TIMEOUT_S)
            connection = HTTPConnection(target.address, target.port)
            connection.sock = line
            headers = {name: value for name, value in request.headers if not is_hop_by_hop_header(name)}
            connection.request(request.method, request.environ["RAW_URI"], request.get_data() or None, headers)
            with connection.getresponse() as answer:
                passed_on = [(name, value) for name, value in answer.getheaders() if _is_passed_on(name)]
                return Response(answer.read(), answer.status, passed_on)


def _is_passed_on(header: str) -> bool:
    return not is_hop_by_hop_header(header) and header.lower() not in ("date", "server")  # Werkzeug adds these two


def find_free_ports(first: int) -> int:
    """Return the first of four free ports in a row, at or after ``first``."""
    for start in range(first, min(first + 200, 65530), 10):
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for port in range(start, start + 4):
                probe = stack.enter_context(socket.socket())
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                probe.bind(("127.0.0.1", port))
            return start
    raise SystemExit(f"No four free ports in a row from {first} on; give --port.")
