"""HTTP client to the peer's web app, which hands the bytes to its agent.

The bytes are already encrypted and authenticated, so this module only limits size and time.
"""

import http.client
import select
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from ipaddress import ip_address

from ...errors import PeerUnavailable, RequestRefused, cause_of
from ..i18n.sentence import Sentence, join_sentences
from .client import MAX_MESSAGE
from .http_tls import limit_time, read_body

CONNECT_TIMEOUT_S = 1.0
#: Maximum TCP segment size, in bytes.
#: The size is small, so that requests also pass links that silently drop large packets.
MSS = 536
#: The error text for a refused TCP connection. Never reword the text, because peers of every version compare it.
REFUSED = Sentence("connection refused")

_WHAT_TO_DO = Sentence(
    "Check that the other gateway is on, that its web app is running, and that its firewall allows "
    "the web app's TCP port."
)
_IF_STALLED = Sentence(
    "The other gateway is on and accepted the connection. Its web app may be hung or overloaded, "
    "or the link may be dropping packets. Compare the MTU of both interfaces and of the switches "
    "between them."
)
_IF_RELAYED = Sentence(
    "Check that its agent is running and that its cluster pages are at the same URL as on this gateway."
)
_IF_TURNED_AWAY = Sentence(
    "Check that its web app is running and that its cluster pages are at the same URL as on this gateway. Its web "
    "server and middleware must accept an IP address as the host name, and must not redirect to HTTPS."
)
_TYPE = "application/octet-stream"


class AppRefuses(PeerUnavailable):
    """The peer's web app refuses connections, be it ours or those of the web server in front of it."""


@dataclass(frozen=True)
class PeerRoute:
    """A pair of local and remote address over which the peer can be reached.

    :param local: the source address, or '' to let the kernel choose. After a takeover the kernel may choose the virtual
        IP, which the peer's firewall drops.
    :param remote: the peer's address.
    """

    local: str
    remote: str


Post = Callable[[Sequence[PeerRoute], int, str, bytes, float, bool], bytes]


def post(
    routes: Sequence[PeerRoute],
    port: int,
    path: str,
    body: bytes,
    timeout_s: float,
    repeatable: bool = True,
    stalled: set[PeerRoute] | None = None,
) -> bytes:
    """Send bytes to the peer over the first route that works and return its answer.

    A route gets half of the remaining time. Then the next route is tried in parallel: the link may have stalled, but
    the peer may also be busy.

    :param timeout_s: total timeout for all routes, in seconds.
    :param repeatable: False for a request that must not arrive twice: once it may have been received, no other route is
        tried.
    :param stalled: the routes that accepted a request but were slower than another route. These routes are tried last.
        This function updates the collection.
    :raises PeerUnavailable: no route worked, or the answer cannot be used.
    """
    stalled = set() if stalled is None else stalled
    untried = sorted(routes, key=lambda route: route in stalled)
    deadline = time.monotonic() + timeout_s
    with _RouteAttempts() as attempts:
        while (untried or attempts.waiting) and (left_s := deadline - time.monotonic()) > 0:
            until = deadline - left_s / 2 if repeatable and len(untried) > 1 else deadline
            if untried and not attempts.send(untried.pop(0), port, path, body, until) and repeatable:
                continue
            if answered := attempts.wait(until, deadline):
                route, answer = answered
                stalled.update(attempts.connected[: attempts.connected.index(route)])
                stalled.discard(route)
                return answer
            if attempts.refusal or (attempts.connected and not repeatable):
                untried.clear()
        if attempts.refusal:
            stalled.update(route for route, _ in attempts.waiting.values())
        raise attempts.build_error()


class _RouteAttempts(ExitStack):
    """The connections that one request opens over several routes. All are closed when the request ends.

    :ivar waiting: the connections whose answer has not begun, by descriptor.
    :ivar refusal: the error for an unusable answer. It applies to all routes, because they lead to the same web app.
    """

    def __init__(self) -> None:
        super().__init__()
        self.connected: list[PeerRoute] = []
        self.waiting: dict[int, tuple[PeerRoute, http.client.HTTPConnection]] = {}
        self.refusal: PeerUnavailable | None = None
        self._errors: dict[PeerRoute, Exception] = {}
        # An error's traceback refers to this object. Such cycles would pile up for hours while the peer is away.
        self.callback(self._errors.clear)
        self._selector = select.poll()

    def send(self, route: PeerRoute, port: int, path: str, body: bytes, until: float) -> bool:
        """Send the request over one more route. Return False if sending fails."""
        connection = http.client.HTTPConnection(route.remote, port)
        self.callback(connection.close)
        try:
            connection.sock = line = socket.socket(socket.AF_INET6 if ":" in route.remote else socket.AF_INET)
            line.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MSS)
            line.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            line.bind((route.local, 0))
            line.settimeout(min(CONNECT_TIMEOUT_S, _seconds_until_deadline(until)))
            line.connect((route.remote, port))
            self.connected.append(route)
            line.settimeout(_seconds_until_deadline(until))
            connection.request("POST", path, body, {"Content-Type": _TYPE})
        except (OSError, http.client.HTTPException) as error:
            self._errors[route] = error
            return False
        self._errors[route] = TimeoutError()  # the default error, until an answer arrives
        self.waiting[line.fileno()] = route, connection
        self._selector.register(line, select.POLLIN)
        return True

    def wait(self, until: float, deadline: float) -> tuple[PeerRoute, bytes] | None:
        """Return the first good answer that begins before ``until``, and its route."""
        while self.waiting and (ready := self._selector.poll(1000 * _seconds_until_deadline(until))):
            self._selector.unregister(ready[0][0])
            route, connection = self.waiting.pop(ready[0][0])
            # An answer may stall after it has begun, so leave some time for the next route.
            end = (until + deadline) / 2
            try:
                connection.sock.settimeout(_seconds_until_deadline(end))
                with limit_time(connection.sock, max(end - time.monotonic(), 0)), connection.getresponse() as response:
                    return route, _read_response(response)
            except (OSError, http.client.HTTPException) as error:
                self._errors[route] = error
            except PeerUnavailable as error:
                self.refusal = error
        return None

    def build_error(self) -> PeerUnavailable:
        """Return the error that explains why no route has answered."""
        # While another route is waiting, the refusal may concern only a duplicate of the request.
        if self.refusal and not self.waiting:
            return self.refusal
        why = join_sentences(
            (
                Sentence("%(host)s: %(cause)s", host=route.remote, cause=_describe_error(error))
                for route, error in self._errors.items()
            ),
            "; ",
        )
        stalled = any(isinstance(self._errors[route], TimeoutError) for route in self.connected)
        refuses = not self.connected and any(isinstance(each, ConnectionRefusedError) for each in self._errors.values())
        return (AppRefuses if refuses else PeerUnavailable)(
            Sentence("The other gateway did not answer (%(why)s).", why=why or Sentence("there is no link to it")),
            _IF_STALLED if stalled else _WHAT_TO_DO,
        )


def reachable(route: PeerRoute, port: int) -> str:
    """Try a TCP connection to the peer's web app. Return '' on success, or else the reason for the failure."""
    try:
        socket.create_connection((route.remote, port), CONNECT_TIMEOUT_S, (route.local, 0)).close()
    except OSError as error:
        return _describe_error(error)
    return ""


def parse_address(text: str, default_port: int) -> tuple[str, int]:
    """Return address and port of ``192.0.2.1``, ``192.0.2.1:8080``, ``2001:db8::1`` or ``[2001:db8::1]:8080``.

    :raises RequestRefused: the text has another form. Host names are refused: a gateway must not depend on DNS.
    """
    host = text.strip()
    port_text = ""
    if host.startswith("["):
        host, _, port_text = host[1:].partition("]")
        port_text = port_text.removeprefix(":")
    elif host.count(":") == 1:
        host, _, port_text = host.partition(":")
        port_text = port_text or "?"
    try:
        if "%" in host or (port_text and not (port_text.isascii() and port_text.isdigit())):
            raise ValueError(text)
        address = ip_address(host)
        port = int(port_text) if port_text else default_port
        usable = not (address.is_unspecified or address.is_multicast) and 1 <= port <= 65535
    except ValueError:
        usable = False
    if not usable:
        raise RequestRefused(
            Sentence("%(text)s is not a valid gateway address.", text=repr(text[:60])),
            Sentence("Enter an address such as 192.0.2.1 or 192.0.2.1:8080."),
        )
    return str(address), port


def _seconds_until_deadline(until: float) -> float:
    return max(until - time.monotonic(), 0.05)


def _read_response(response: http.client.HTTPResponse) -> bytes:
    if response.status != 200:
        raise (AppRefuses if response.status == http.client.BAD_GATEWAY else PeerUnavailable)(
            Sentence("The other gateway's web app answered with HTTP status %(status)s.", status=response.status),
            _IF_RELAYED if response.getheader("Content-Type") == _TYPE else _IF_TURNED_AWAY,
        )
    body = read_body(response, MAX_MESSAGE + 1)
    if len(body) > MAX_MESSAGE:
        raise PeerUnavailable(Sentence("The other gateway's answer is too long."), _WHAT_TO_DO)
    if response.length:
        raise PeerUnavailable(Sentence("The other gateway's answer was cut off."), _WHAT_TO_DO)
    return body


def _describe_error(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return Sentence("no answer in time")
    if isinstance(error, ConnectionRefusedError):
        return REFUSED
    return cause_of(error) if isinstance(error, OSError) else Sentence("the answer is not valid HTTP")
