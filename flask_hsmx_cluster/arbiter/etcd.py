"""A small client for etcd's JSON API (3.4 or later). It loads TLS, so the agent must not import it.

It uses no redirects or proxies. Replies are limited in size and in total time.
"""

import base64
import http.client
import json
import re
import socket
import ssl
from contextlib import closing, suppress
from typing import Any

from ..core.i18n.sentence import Sentence, join_sentences, replace_unprintable
from ..core.rpc.http_tls import describe_handshake_failure, limit_time, read_body
from ..core.rpc.tls_context import create_client_context
from ..errors import ClusterError, cause_of
from .config import ArbiterConfig, parse_endpoint

#: Connecting, the TLS handshake and the reply may each take this many seconds, for each etcd member.
STEP_TIMEOUT_S = 0.4
#: The maximum size of etcd's reply, in bytes.
MAX_REPLY_BYTES = 64 * 1024
#: The key that the health probe reads. It need not exist.
PROBE_KEY = "/hsmx-cluster/"
#: The extended key usages in DER. The ssl module does not report them.
_SERVER_AUTH = bytes.fromhex("06082b06010505070301")
_CLIENT_AUTH = bytes.fromhex("06082b06010505070302")


class NoAnswer(ClusterError):
    """No etcd member gave a usable reply. The message is worded to be inserted into a longer sentence."""

    code = "arbiter_no_answer"


class Etcd:
    """An etcd client that holds one key under a lease for one owner. Not thread-safe."""

    def __init__(self, config: ArbiterConfig, step_s: float = STEP_TIMEOUT_S) -> None:
        self._config = config
        self._step_s = step_s
        self._member_index = 0  # index of the member that answered last
        self._connection: http.client.HTTPConnection | None = None
        self._lease = ""
        self._server_certificate = b""

    def context(self) -> ssl.SSLContext:
        """Build a TLS context from the certificate files, which may have been renewed.

        :raises OSError: a file is unreadable or invalid.
        """
        context = create_client_context(self._config.ca)
        # never prompt for the key's password.
        context.load_cert_chain(self._config.certificate, self._config.key, password="")
        return context

    def hold(self, key: str, owner: str, ttl_s: int) -> bool:
        """Acquire or renew the key for ``ttl_s``. Return False if it has another owner.

        :raises NoAnswer: the outcome is unknown.
        """
        if not self._lease or not self._renew_lease(ttl_s):
            reply = self._request("/v3/lease/grant", {"TTL": str(ttl_s)})
            if _parse_integer(reply.get("TTL")) < ttl_s:
                raise NoAnswer(Sentence("etcd granted a shorter lease than requested"))
            self._lease = str(_parse_integer(reply.get("ID")))
        name = _encode_base64(key)
        value = _encode_base64(owner)
        is_owner = {"key": name, "target": "VALUE", "result": "EQUAL", "value": value}
        has_lease = {"key": name, "target": "LEASE", "result": "EQUAL", "lease": self._lease}
        is_absent = {"key": name, "target": "CREATE", "result": "EQUAL", "create_revision": "0"}
        put = {"request_put": {"key": name, "value": value, "lease": self._lease}}
        read_key = {"request_range": {"key": name}}
        # The owner keeps the etcd key when the lease is replaced. A key that is up to date is not rewritten.
        acquire = {"compare": [is_absent], "success": [put], "failure": [read_key]}
        renew = {"compare": [is_owner], "success": [put], "failure": [{"request_txn": acquire}]}
        reply = self._request(
            "/v3/kv/txn",
            {
                "compare": [is_owner, has_lease],
                "success": [read_key],
                "failure": [{"request_txn": renew}],
            },
        )
        # Walk down the nested transactions until one has succeeded. If none has, another gateway owns the key.
        for _ in range(3):
            if reply.get("succeeded") is True:
                return True
            answers = reply.get("responses")
            inner = answers[0] if isinstance(answers, list) and len(answers) == 1 else None
            if not isinstance(inner, dict):
                break
            if isinstance(range_reply := inner.get("response_range"), dict):
                if isinstance(kvs := range_reply.get("kvs"), list) and len(kvs) == 1:
                    return False
                break
            reply = inner["response_txn"] if isinstance(inner.get("response_txn"), dict) else {}
        raise NoAnswer(Sentence("etcd's answer does not match the request"))

    def leave(self) -> None:
        """Release the key.

        :raises NoAnswer: the request failed; the key expires with its lease.
        """
        lease = self._lease
        self._lease = ""
        if lease:
            self._request("/v3/lease/revoke", {"ID": lease})

    def probe(self) -> None:
        """Probe etcd with a quorum read.

        :raises NoAnswer: it is unavailable.
        """
        reply = self._request("/v3/kv/range", {"key": _encode_base64(PROBE_KEY), "limit": "1"})
        if not isinstance(reply.get("header"), dict):
            raise NoAnswer(Sentence("the answer is not from etcd"))

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _renew_lease(self, ttl_s: int) -> bool:
        """Renew the lease. Return whether its TTL is at least ``ttl_s``, which a settings change may have raised."""
        reply = self._request("/v3/lease/keepalive", {"ID": self._lease}).get("result")
        if not isinstance(reply, dict):
            raise NoAnswer(Sentence("etcd's answer does not match the request"))
        return _parse_integer(reply.get("TTL", "0")) >= ttl_s  # no TTL: the lease has expired

    def _request(self, path: str, request: dict[str, Any]) -> dict[str, Any]:
        """Send a request to each etcd member in turn until one answers, starting with the member that answered last."""
        problems = []
        for _ in self._config.endpoints:
            try:
                return self._send_request_to_member(path, request)
            except NoAnswer as error:
                self.close()
                member = self._config.endpoints[self._member_index].removeprefix("https://")
                problems.append(Sentence("%(host)s: %(cause)s", host=member, cause=error.message))
                self._member_index = (self._member_index + 1) % len(self._config.endpoints)
        raise NoAnswer(join_sentences(problems, "; "))

    def _send_request_to_member(self, path: str, request: dict[str, Any]) -> dict[str, Any]:
        if self._connection is not None:
            with suppress(ConnectionError):
                return self._post(path, request)
            self.close()  # the server may have closed an idle connection
        try:
            return self._post(path, request)
        except ConnectionError:
            raise NoAnswer(Sentence("the connection was closed unexpectedly")) from None

    def _post(self, path: str, request: dict[str, Any]) -> dict[str, Any]:
        # Reconnect explicitly, because http.client would reconnect without TLS.
        if self._connection is None or self._connection.sock is None:
            self._connection = self._connect()
        connection = self._connection
        try:
            with limit_time(connection.sock, self._step_s):
                connection.request("POST", path, json.dumps(request), {"Content-Type": "application/json"})
                with connection.getresponse() as answer:
                    content = read_body(answer, MAX_REPLY_BYTES + 1)
                    status = answer.status
        except ConnectionError, ssl.SSLEOFError, ssl.SSLZeroReturnError:
            # ConnectionError includes http.client.RemoteDisconnected.
            raise ConnectionError from None
        except http.client.HTTPException:
            raise NoAnswer(Sentence("the answer is not valid HTTP")) from None
        except TimeoutError:
            raise NoAnswer(Sentence("the operation timed out")) from None
        except OSError as error:
            raise NoAnswer(Sentence("the connection failed (%(error)s)", error=_describe_error(error))) from None
        if len(content) > MAX_REPLY_BYTES:
            raise NoAnswer(Sentence("the answer is too long for etcd"))
        if status == 503 and b"etcdserver:" not in content and _is_server_only_certificate(self._server_certificate):
            raise NoAnswer(
                Sentence(
                    "its server certificate lacks the key usage clientAuth, which etcd needs for its JSON interface"
                )
            )
        if status != 200:
            raise NoAnswer(
                Sentence("HTTP status %(status)s%(content)s", status=status, content=_format_error_suffix(content))
            )
        reply = _parse_json_object(content)
        # etcd streams the reply to a lease renewal, so the reply may hold an error despite HTTP status 200.
        if "error" in reply:
            raise NoAnswer(Sentence("etcd reported an error%(content)s", content=_format_error_suffix(content)))
        return reply

    def _connect(self) -> http.client.HTTPConnection:
        """Return an authenticated TLS connection.

        :raises NoAnswer: connecting failed.
        """
        host, port = parse_endpoint(self._config.endpoints[self._member_index])
        try:
            context = self.context()
        except OSError as error:
            raise NoAnswer(
                Sentence("this gateway's certificates cannot be used (%(error)s)", error=_describe_error(error))
            ) from None
        try:
            plain = socket.create_connection((host, port), self._step_s)
        except OSError as error:
            raise NoAnswer(_describe_error(error)) from None
        try:
            with closing(plain):  # after wrap_socket() it no longer owns the connection
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                # The socket's timeout bounds the whole handshake.
                encrypted = context.wrap_socket(plain, server_hostname=host)
        except (ssl.SSLCertVerificationError, TimeoutError) as error:
            raise NoAnswer(cause_of(error)) from None
        except OSError as error:
            raise NoAnswer(describe_handshake_failure(error)) from None
        self._server_certificate = encrypted.getpeercert(binary_form=True) or b""
        connection = http.client.HTTPConnection(host, port)
        connection.sock = encrypted
        return connection


def _is_server_only_certificate(certificate: bytes) -> bool:
    """Return whether a DER certificate is valid for servers only, and not for clients.

    Such a certificate breaks etcd's JSON API, which also uses the server's certificate as a client certificate.
    """
    return _SERVER_AUTH in certificate and _CLIENT_AUTH not in certificate


def _encode_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _parse_json_object(content: bytes) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        reply = json.loads(content)
        if isinstance(reply, dict):
            return reply
    raise NoAnswer(Sentence("the answer is not from etcd"))


def _parse_integer(value: object) -> int:
    """Parse a 64-bit integer, which etcd's JSON encodes as a string."""
    if not isinstance(value, str) or not re.fullmatch("[0-9]{1,20}", value, re.ASCII):
        raise NoAnswer(Sentence("the answer is not from etcd"))
    return int(value)


def _format_error_suffix(content: bytes) -> str:
    """Return etcd's error message prefixed with a colon, or an empty string if the reply has none.

    etcd up to 3.5 puts the message in the field ``error``, and later versions put it in ``message``. A streamed reply
    nests the message one level deeper. A request that never reached the JSON API gets plain text.
    """
    try:
        reply = _parse_json_object(content)
    except NoAnswer:
        reply = {"message": content.decode(errors="replace")}
    if isinstance(reply.get("error"), dict):
        reply = reply["error"]
    reason = _to_short_printable_text(str(reply.get("message") or reply.get("error") or "")).strip()
    return f": {reason}" if reason else ""


def _describe_error(error: OSError) -> str:
    cause = cause_of(error)
    return cause if cause.isprintable() else _to_short_printable_text(cause)


def _to_short_printable_text(text: str) -> str:
    return replace_unprintable(text, " ")[:120]
