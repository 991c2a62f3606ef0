"""The servers that the lab lacks: one for UDP outside, a resolver on each gateway, and the operator's webhook."""

import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler
from socketserver import BaseServer, DatagramRequestHandler, ThreadingTCPServer, UDPServer

from flask_hsmx_cluster.core.settings.notify import Target
from sample_app.lab import Gateway, Lab

#: The port of QUIC.
ECHO_PORT = 443
#: Further addresses of the lab's server. A name behind a content network has several.
SITES = [f"198.51.100.{host}" for host in range(128, 158)]
BIG_SITE = [f"198.51.100.{host}" for host in range(160, 166)]
TV_SERVICE = [f"198.51.100.{host}" for host in range(170, 174)]
LOGIN_PAGE = "198.51.100.180"
#: Nobody answers at these.
GONE = [f"198.51.100.{host}" for host in range(192, 255)]
_ADDRESSES = f"""table ip world {{
    set down {{ type ipv4_addr; elements = {{ {", ".join(GONE)} }}; }}
    chain lose {{ type filter hook prerouting priority raw; ip daddr @down drop; }}
    chain serve {{
        type nat hook prerouting priority dstnat;
        ip daddr 198.51.100.128/26 meta l4proto tcp dnat to {Lab.outside}:80
        ip daddr 198.51.100.128/26 dnat to {Lab.outside}
    }}
}}
"""
_WEBHOOK_ADDRESS = ("10.0.0.50", 8080)
#: A webhook with default options, on the lab's client.
WEBHOOK = Target("night", "webhook", "http://{}:{}/".format(*_WEBHOOK_ADDRESS))
_DNSMASQ = "dnsmasq --keep-in-foreground --conf-file=/dev/null --pid-file= --log-facility=- --no-resolv"


class _Echo(DatagramRequestHandler):
    def handle(self) -> None:
        self.wfile.write(self.rfile.read())


def add_addresses(lab: Lab) -> None:
    lab.router.run("nft", "-f", "-", stdin=_ADDRESSES)


def run_echo(lab: Lab) -> contextlib.AbstractContextManager[None]:
    with lab.router.entered():
        return _serve(UDPServer((lab.outside, ECHO_PORT), _Echo))


def run_webhook(lab: Lab, on_subject: Callable[[str], None]) -> contextlib.AbstractContextManager[None]:
    class Receiver(BaseHTTPRequestHandler):
        timeout = 5  # a gateway may die while it sends

        def do_POST(self) -> None:
            on_subject(json.loads(self.rfile.read(int(self.headers["Content-Length"])))["title"])
            self.send_response_only(204)
            self.end_headers()

    with lab.client.entered():
        return _serve(ThreadingTCPServer(_WEBHOOK_ADDRESS, Receiver))


@contextlib.contextmanager
def run_resolver(gateway: Gateway) -> Iterator[None]:
    """Pass the guests' questions on to the provider's resolver."""
    with gateway.namespace.popen(*_DNSMASQ.split(), f"--server={Lab.outside}", "--dns-forward-max=1000") as resolver:
        try:
            yield
        finally:
            resolver.kill()


@contextlib.contextmanager
def _serve(server: BaseServer) -> Iterator[None]:
    with server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
