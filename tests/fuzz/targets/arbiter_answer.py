"""What a member of the arbiter answers that has proved itself, and was taken: the process that asks it must go on.

An input is a list of JSON bodies, one for each question, or else the answer to each as it comes from the wire.
"""

import json
from collections.abc import Iterator
from contextlib import nullcontext
from itertools import repeat
from types import SimpleNamespace
from typing import Any
from unittest import mock

from flask_hsmx_cluster.arbiter import etcd
from flask_hsmx_cluster.arbiter.config import ArbiterConfig
from flask_hsmx_cluster.arbiter.etcd import MAX_REPLY_BYTES, Etcd
from flask_hsmx_cluster.arbiter.worker import ArbiterWorker
from flask_hsmx_cluster.core.rpc.worker_api import AcquireGrant
from tests.unit.arbiter.examples import HEADER, build_ok_response

from ..target import InvariantViolated, Target, line
from .server import Connection, patch_connections

_CONFIG = ArbiterConfig(("https://10.0.0.7:2379", "https://10.0.0.8:2379"), "", "", "")
_REQUEST = AcquireGrant(turn=1, key="/hsmx-cluster/1", owner="aa", ttl_s=6)
_LEASE = {"ID": "7000", "TTL": "6"}
_OURS: dict[str, Any] = {"succeeded": True, "responses": [{"response_range": {"kvs": [{"lease": "7000"}]}}]}
_TAKEN = {"responses": [{"response_txn": {"succeeded": True, "responses": [{"response_put": HEADER}]}}]}
_THEIRS = {"responses": [{"response_txn": {"responses": [{"response_txn": {"responses": _OURS["responses"]}}]}}]}


class _PlaintextConnection(Connection):
    """The connection before the TLS handshake. Sending on it is a violation."""

    def sendall(self, _data: bytes) -> None:
        raise InvariantViolated("a question goes out in the clear")


class _RecordingSocket:
    """Records the worker's messages to the agent."""

    def __init__(self) -> None:
        self.messages: list[dict[str, Any]] = []

    def write(self, message: dict[str, Any]) -> None:
        self.messages.append(message)


class FuzzTarget(Target):
    name = "arbiter_answer"
    longest = 2 * MAX_REPLY_BYTES
    is_json = True
    words = (
        b"ID",
        b"TTL",
        b"result",
        b"succeeded",
        b"responses",
        b"response_txn",
        b"response_range",
        b"response_put",
        b"kvs",
        b"header",
        b"error",
        b"HTTP/1.1 200 OK\r\n",
        b"HTTP/1.1 100 Continue\r\n\r\n",
        b"Content-Length: ",
        b"Transfer-Encoding: chunked\r\n",
        b"Connection: close\r\n",
        b"\r\n\r\n",
        b"-1\r\n",
    )

    def seeds(self) -> list[bytes]:
        rest = [_OURS, HEADER, HEADER]
        last = build_ok_response(HEADER).replace(b"\r\n", b"\r\nConnection: close\r\n", 1)
        return [
            *(line([_LEASE, transaction, {"result": _LEASE}, *rest]) for transaction in (_TAKEN, _THEIRS)),
            line([_LEASE, _OURS, {"result": {}}, _LEASE, *rest]),
            build_ok_response({**_LEASE, **_OURS, **HEADER, "result": _LEASE}),
            last,
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
            b'HTTP/1.1 503 No\r\nContent-Length: 21\r\n\r\n{"error":"no leader"}',
        ]

    def take(self, data: bytes) -> bool:
        answers = _answers(data)
        self._agent_socket = _RecordingSocket()
        process = ArbiterWorker(self._agent_socket, self._agent_socket)  # type: ignore[arg-type]
        self._etcd = process._etcd = Etcd(_CONFIG)
        trusting: Any = SimpleNamespace(wrap_socket=lambda _plain, server_hostname: Connection(answers))
        self._etcd.context = lambda: trusting  # type: ignore[method-assign]
        # What ends a wait needs a real socket, and a thread for each question.
        with (
            patch_connections(_PlaintextConnection(answers)),
            mock.patch.object(etcd, "limit_time", lambda *_: nullcontext()),
        ):
            process.acquire_grant(_REQUEST)
            process.acquire_grant(_REQUEST)
            process._ask_etcd(Etcd.probe)
            process.release_grant()
        return any(message.get("word") in ("granted", "denied") for message in self._agent_socket.messages)

    def check_bounds(self) -> None:
        if len(self._etcd._lease) > 20 or any(len(line(message)) > 4096 for message in self._agent_socket.messages):
            raise InvariantViolated("an answer is kept, or handed on, at any length")


def _answers(data: bytes) -> Iterator[bytes]:
    try:
        bodies = json.loads(data)
    except ValueError, RecursionError:
        bodies = None
    return map(build_ok_response, bodies) if isinstance(bodies, list) else repeat(data)
