"""Webhooks: a signed HTTP POST of JSON or of a chat service's format, without redirects or proxies."""

import hashlib
import hmac
import http.client
import json
import ssl
import time
from contextlib import closing

from ..core.i18n.sentence import Sentence
from ..core.redaction import find_secrets
from ..core.rpc.http_tls import read_body
from ..core.settings.notify import Target, parse_webhook_url
from ..core.values import Json
from ..errors import cause_of
from .chat import BUILDERS, Request
from .config import detect_webhook_format
from .delivery import (
    REPLY_TIMEOUT_S,
    SOCKET_TIMEOUT_S,
    ContentRefused,
    DeliveryFailed,
    connect_and_verify_certificate,
    failure,
    shorten_reply,
)
from .message import Layout, Message

#: Maximum number of response bytes to read.
MAX_REPLY_BYTES = 4096
#: HTTP statuses that indicate a wrong URL, login, rate limit or outage. Any other error may be due to the content.
_RECEIVER_STATUSES = (401, 404, 405, 407, 408, 410, 429, 503, 504)
_SEE_LOG = Sentence("See the receiver's log.")


def send(target: Target, message: Message) -> str:
    """Send a message and return the server's reply.

    :raises DeliveryFailed: it was not accepted.
    """
    url = parse_webhook_url(target)
    secrets = find_secrets(target.as_dict())
    host = url.hostname or ""
    port = url.port or (443 if url.scheme == "https" else 80)
    request = _build_request(detect_webhook_format(url), target, message)
    query = "&".join(filter(None, (url.query, request.query)))
    path = (url.path or "/") + (f"?{query}" if query else "")
    try:
        with closing(_connect(target, url.scheme, host, port)) as connection:
            signed = build_headers(target, request.body, int(time.time()))
            connection.request("POST", path, request.body, {**signed, **request.headers})
            connection.sock.settimeout(REPLY_TIMEOUT_S)
            with connection.getresponse() as answer:
                text = _read_reply_text(answer, secrets)
    except BrokenPipeError, ConnectionResetError, ssl.SSLEOFError:  # a server may hang up on a large body
        raise ContentRefused(
            Sentence("%(host)s closed the connection without an answer.", host=host), _SEE_LOG, permanent=False
        ) from None
    except http.client.HTTPException as error:
        raise DeliveryFailed(
            Sentence(
                "%(host)s does not answer with valid HTTP: %(error)s",
                host=host,
                error=shorten_reply(cause_of(error), secrets),
            ),
            Sentence("Check the port."),
        ) from None
    except OSError as error:
        raise failure(error, host, port) from None
    status = f"{answer.status} {shorten_reply(answer.reason, secrets)}"
    if 300 <= answer.status < 400:
        raise DeliveryFailed(
            Sentence(
                "%(host)s answered with a redirect (%(status)s). Redirects are not followed.", host=host, status=status
            ),
            Sentence("Enter the final address."),
        )
    reply = Sentence("%(host)s answered %(reply)s", host=host, reply=f"{status}: {text}" if text else status)
    if 200 <= answer.status < 300:
        return reply
    if answer.status in _RECEIVER_STATUSES:
        raise DeliveryFailed(reply, _SEE_LOG)
    raise ContentRefused(reply, _SEE_LOG, permanent=answer.status < 500)


def _build_request(format_name: str, target: Target, message: Message) -> Request:
    """Return the request, or raise :class:`ContentRefused` if its service would refuse or cut it."""
    if format_name not in BUILDERS:
        return Request(json.dumps(content(message)).encode())
    request = BUILDERS[format_name](target, message)
    if request.max_size is not None and len(request.body) > request.max_size:
        raise ContentRefused(Sentence("The message is too long for %(name)s.", name=target.name))
    return request


def content(message: Message) -> Json:
    """Return the payload of the format ``json``."""
    return {
        "version": 1,
        "cluster": message.cluster,
        "gateway": message.gateway,
        "sent_at": message.at,
        "severity": message.severity,
        "title": Layout(message).subject(),
        "text": Layout(message).body(),
        "dropped": message.dropped,
        "news": [
            {
                "id": notice.id,
                "state": notice.kind,
                "key": notice.key,
                "alarm": notice.ident,
                "gateway": notice.gateway,
                "severity": notice.severity,
                "text": notice.text,
                "remedy": notice.remedy,
                "at": notice.at,
                "times": notice.times,
            }
            for notice in message.news
        ],
    }


def build_headers(target: Target, payload: bytes, now: int) -> dict[str, str]:
    """Return the headers. The Unix time ``now`` is signed too, so that a receiver can reject replays."""
    headers = {"Content-Type": "application/json", "User-Agent": "hsmx-cluster", "X-HSMX-Timestamp": str(now)}
    if target.password:
        signature = hmac.new(target.password.encode(), f"{now}.".encode() + payload, hashlib.sha256).hexdigest()
        headers["X-HSMX-Signature"] = f"sha256={signature}"
    return headers


def _read_reply_text(answer: http.client.HTTPResponse, secrets: set[str]) -> str:
    """Return the body, or "" on errors: only the status decides whether delivery succeeded."""
    try:
        return shorten_reply(read_body(answer, MAX_REPLY_BYTES), secrets)
    except OSError, http.client.HTTPException, DeliveryFailed:
        # DeliveryFailed is raised here when the sender's total timeout expires.
        return ""


def _connect(target: Target, scheme: str, host: str, port: int) -> http.client.HTTPConnection:
    if scheme == "http":
        return http.client.HTTPConnection(host, port, timeout=SOCKET_TIMEOUT_S)

    def connect(context: ssl.SSLContext) -> http.client.HTTPSConnection:
        connection = http.client.HTTPSConnection(host, port, timeout=SOCKET_TIMEOUT_S, context=context)
        connection.connect()  # a failed handshake closes the socket
        return connection

    return connect_and_verify_certificate(connect, target.fingerprint, host)
