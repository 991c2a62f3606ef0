"""What lies behind the lab's router: a web site, a DNS server, and a RADIUS server that keeps the accounts."""

import contextlib
import secrets
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socketserver import DatagramRequestHandler, TCPServer, UDPServer

from ..portal import radius
from .topology import Lab

SITE = "www.lake.example"


@dataclass(frozen=True)
class Record:
    """An accounting request, and when it came (monotonic seconds)."""

    at: float
    nas: tuple[str, str]
    user: str
    session: str
    status: str
    seconds: int
    received_bytes: int


class _Pages(BaseHTTPRequestHandler):
    """``/1000`` is a page of 1000 bytes. What is posted is thrown away."""

    timeout = 30

    def do_GET(self) -> None:
        with contextlib.suppress(OSError):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(bytes(int(self.path[1:] or 0)))

    do_POST = do_GET

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            super().handle()

    def log_message(self, format: str, *args: object) -> None:
        """Log nothing."""


class _Site(ThreadingHTTPServer):
    server_bind = TCPServer.server_bind  # skip the lookup of the server's own host name
    request_queue_size = 128  # with the default of 5, many guests at once would lose connections


class Internet:
    """A simulated internet with a web server and a RADIUS accounting server. It runs until ``close``."""

    def __init__(self, lab: Lab) -> None:
        self.secret = secrets.token_hex(8)
        self.records: list[Record] = []
        account = self._account

        class Accounts(DatagramRequestHandler):
            def handle(self) -> None:
                self.wfile.write(account(self.rfile.read(), self.client_address[0]))

        # The router is in the guests' network too. Its answers must not take that short cut past the gateways.
        lab.router.ip(f"rule add from {lab.outside} to {lab.virtual_ip}/24 blackhole")
        with lab.router.entered():
            self._servers = _Site((lab.outside, 80), _Pages), UDPServer((lab.outside, radius.PORT), Accounts)
        for server in self._servers:
            threading.Thread(target=server.serve_forever, args=(0.2,), daemon=True).start()
        self.resolver = lab.router.popen(
            "dnsmasq",
            "--keep-in-foreground",
            "--conf-file=/dev/null",
            "--pid-file=",
            "--log-facility=-",
            "--no-resolv",
            "--no-hosts",
            f"--address=/{SITE}/{lab.outside}",
        )

    def close(self) -> None:
        self.resolver.kill()
        self.resolver.wait()
        for server in self._servers:
            server.shutdown()
            server.server_close()

    def _account(self, request: bytes, sender: str) -> bytes:
        body = request[20:]
        attributes = {}
        if request != radius.build_packet(radius.REQUEST, request[1], bytes(16), body, self.secret):
            return b""
        while body:
            attributes[body[0]] = body[2 : body[1]]
            body = body[body[1] :]
        status = {number: word for word, number in radius.STATUS.items()}[attributes[radius.STATUS_TYPE][-1]]
        self.records.append(
            Record(
                time.monotonic(),
                (sender, attributes[radius.NAS_IDENTIFIER].decode()),
                attributes[radius.USER_NAME].decode(),
                attributes[radius.SESSION_ID].decode(),
                status,
                int.from_bytes(attributes.get(radius.SESSION_TIME, b"")),
                int.from_bytes(
                    attributes.get(radius.OUTPUT_GIGAWORDS, b"") + attributes.get(radius.OUTPUT_OCTETS, b"")
                ),
            )
        )
        return radius.build_packet(radius.RESPONSE, request[1], request[4:20], b"", self.secret)
