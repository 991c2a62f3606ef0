"""The etcd client, the arbiter worker and the arbiter's status, with valid and malformed replies."""

import contextlib
import json
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography.x509.oid import ExtendedKeyUsageOID as Usage

from flask_hsmx_cluster.arbiter.config import ArbiterConfig
from flask_hsmx_cluster.arbiter.etcd import MAX_REPLY_BYTES, Etcd, NoAnswer
from flask_hsmx_cluster.arbiter.manager import ArbiterManager
from flask_hsmx_cluster.arbiter.process import ArbiterProcess
from flask_hsmx_cluster.arbiter.worker import ArbiterWorker
from flask_hsmx_cluster.core.decision import events
from flask_hsmx_cluster.core.decision.core import Core
from flask_hsmx_cluster.core.decision.model import (
    ArbiterReply,
    ArbiterUse,
    Heartbeat,
    MessageType,
    Phase,
    Plan,
    Role,
    Start,
    Timing,
)
from flask_hsmx_cluster.core.health.alarms import AlarmRegistry
from flask_hsmx_cluster.core.health.data_freshness import DataFreshness
from flask_hsmx_cluster.core.heartbeat.status import alarms, snapshot
from flask_hsmx_cluster.core.heartbeat.worker_clients import ArbiterClient
from flask_hsmx_cluster.errors import ClusterError
from tests.etcd import Authority
from tests.support import own_ca
from tests.support.waiting import within
from tests.support.workers import run_first_in_workers
from tests.unit.heartbeat.statuses import NOW, runtime_of

from .examples import HEADER, build_ok_response

Answer = Callable[[str, dict[str, Any]], bytes | None]


class Server:
    """A TLS server that requires a client certificate and sends the replies that a test defines.

    :param answer: returns the bytes to send for a path and a request body, or None to close the connection.
    :param step_s: pause between any two bytes of an answer, s.
    """

    def __init__(self, authority: Authority, answer: Answer, address: str = "127.0.0.1", step_s: float = 0.0) -> None:
        self.answer = answer
        self.step_s = step_s
        self.requested_paths: list[str] = []
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(*authority.certify("server", address))
        self.context.load_verify_locations(authority.ca)
        self.context.verify_mode = ssl.CERT_REQUIRED
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port = self._server.getsockname()[1]
        self._open: set[socket.socket] = set()
        self._ended = threading.Event()
        self._threads = [threading.Thread(target=self._accept)]
        self._threads[0].start()

    def close(self) -> None:
        self._ended.set()
        self._server.shutdown(socket.SHUT_RDWR)
        self.hang_up()
        for thread in self._threads:
            thread.join()
        self._server.close()

    def hang_up(self) -> None:
        """Close every connection."""
        for connection in list(self._open):
            with contextlib.suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)

    def _accept(self) -> None:
        while not self._ended.is_set():
            try:
                plain, _ = self._server.accept()
            except OSError:
                return
            self._threads.append(threading.Thread(target=self._serve, args=(plain,)))
            self._threads[-1].start()

    def _serve(self, plain: socket.socket) -> None:
        self._open.add(plain)
        with contextlib.suppress(OSError, ValueError), plain, self._wrap_in_tls(plain) as connection:
            self._open.add(connection)
            file = connection.makefile("rb")
            while line := file.readline():
                length = 0
                while (header := file.readline().lower()).strip():
                    if header.startswith(b"content-length:"):
                        length = int(header.split(b":")[1])
                path = line.split()[1].decode()
                self.requested_paths.append(path)
                content = self.answer(path, json.loads(file.read(length)))
                if content is None:
                    return
                for at in range(0, len(content), 1) if self.step_s else (0,):
                    connection.sendall(content[at : at + 1] if self.step_s else content)
                    if self._ended.wait(self.step_s):
                        return

    def _wrap_in_tls(self, plain: socket.socket) -> ssl.SSLSocket:
        return self.context.wrap_socket(plain, server_side=True)


class FakeEtcd:
    """A fake etcd that stores one key."""

    def __init__(self) -> None:
        self.owner: str | None = None
        self.lease = ""
        self.leases: set[str] = set()
        self.ttl = ""

    def __call__(self, path: str, question: dict[str, Any]) -> bytes:
        match path:
            case "/v3/lease/grant":
                self.leases.add(lease := str(7000 + len(self.leases)))
                self.ttl = question["TTL"]
                return build_ok_response({**HEADER, "ID": lease, "TTL": question["TTL"]})
            case "/v3/lease/keepalive":
                alive = {"TTL": self.ttl} if question["ID"] in self.leases else {}
                return build_ok_response({"result": {**HEADER, "ID": question["ID"], **alive}})
            case "/v3/lease/revoke":
                self.leases.discard(question["ID"])
                if self.lease == question["ID"]:
                    self.owner = None
                return build_ok_response(HEADER)
            case "/v3/kv/txn":
                return build_ok_response({**HEADER, **self._txn(question)})
            case _:
                return build_ok_response(HEADER)

    def _txn(self, question: dict[str, Any]) -> dict[str, Any]:
        def is_comparison_true(etcd: dict[str, Any]) -> bool:
            if etcd["target"] == "CREATE":
                return self.owner is None
            is_so = self.lease if etcd["target"] == "LEASE" else self.owner
            return self.owner is not None and is_so == etcd[etcd["target"].lower()]

        met = all(is_comparison_true(etcd) for etcd in question["compare"])
        (what,) = question["success" if met else "failure"]
        result: dict[str, Any] = {"succeeded": True} if met else {}
        if "request_txn" in what:
            return {**result, "responses": [{"response_txn": self._txn(what["request_txn"])}]}
        if "request_put" in what:
            self.owner = what["request_put"]["value"]
            self.lease = what["request_put"]["lease"]
            return {**result, "responses": [{"response_put": HEADER}]}
        kvs = [{"value": self.owner, "lease": self.lease}] if self.owner is not None else []
        return {**result, "responses": [{"response_range": {"kvs": kvs}}]}


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture
def serve(authority: Authority) -> Iterator[Callable[..., Server]]:
    with contextlib.ExitStack() as servers:

        def start(answer: Answer, **options: Any) -> Server:
            server = Server(authority, answer, **options)
            servers.callback(server.close)
            return server

        yield start


def make_config(authority: Authority, *ports: int, ca: Path | None = None, required: bool = False) -> ArbiterConfig:
    certificate, key = authority.certify("gateway")
    endpoints = tuple(f"https://127.0.0.1:{port}" for port in ports)
    return ArbiterConfig(endpoints, str(ca or authority.ca), str(certificate), str(key), required)


@contextlib.contextmanager
def client(result: ArbiterConfig, step_s: float = 5.0) -> Iterator[Etcd]:
    etcd = Etcd(result, step_s)
    try:
        yield etcd
    finally:
        etcd.close()


# The client ------------------------------------------------------------------------------------------------


def test_first_gateway_to_acquire_the_etcd_key_holds_it_until_releasing_it(authority: Authority, serve: Any) -> None:
    model = FakeEtcd()
    result = make_config(authority, serve(model).port)
    with client(result) as etcd, client(result) as other:
        assert etcd.hold("/k", "a", 6)
        assert etcd.hold("/k", "a", 6)
        assert not other.hold("/k", "b", 6)
        etcd.leave()
        assert other.hold("/k", "b", 6)
        assert not etcd.hold("/k", "a", 6)
        assert model.ttl == "6"


def test_restarted_agent_reacquires_its_own_etcd_key(authority: Authority, serve: Any) -> None:
    model = FakeEtcd()
    result = make_config(authority, serve(model).port)
    with client(result) as former, client(result) as present:
        assert former.hold("/k", "a", 6)
        assert present.hold("/k", "a", 6)
        assert model.lease == "7001"


def test_expired_etcd_lease_is_replaced(authority: Authority, serve: Any) -> None:
    model = FakeEtcd()
    with client(make_config(authority, serve(model).port)) as etcd:
        assert etcd.hold("/k", "a", 6)
        model.leases.clear()
        model.owner = None
        assert etcd.hold("/k", "a", 6)


def test_etcd_lease_is_replaced_when_the_configured_ttl_grows(authority: Authority, serve: Any) -> None:
    """An operator may lengthen the lease of the addresses while the two do not hear each other."""
    model = FakeEtcd()
    with (
        client(make_config(authority, serve(model).port)) as etcd,
        client(make_config(authority, serve(model).port)) as other,
    ):
        assert etcd.hold("/k", "a", 6)
        assert etcd.hold("/k", "a", 17)
        assert model.ttl == "17"
        assert model.lease == "7001"
        assert etcd.hold("/k", "a", 17)
        assert model.lease == "7001", "and is kept then"
        assert not other.hold("/k", "b", 17)


def reply_with(content: bytes | None) -> Answer:
    return lambda path, question: content


HOSTILE: dict[str, tuple[bytes | None, str]] = {
    "no HTTP": (b"\0\1\2 garbage\r\n\r\n", "not valid HTTP"),
    "no JSON": (build_ok_response(b"<html>welcome</html>"), "not from etcd"),
    "a list": (build_ok_response([1]), "not from etcd"),
    "nothing of etcd": (build_ok_response({}), "not from etcd"),
    "nested": (build_ok_response(b"[" * 50_000), "not from etcd"),
    "huge": (build_ok_response(b" " * (MAX_REPLY_BYTES + 1)), "too long for etcd"),
    "a chunk without an end": (
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n-1\r\n" + b" " * 10 * MAX_REPLY_BYTES,
        "not valid HTTP",
    ),
    "endless headers": (b"HTTP/1.1 200 OK\r\n" + b"X: y\r\n" * 1000 + b"\r\n", "not valid HTTP"),
    "no length": (b"HTTP/1.1 200 OK\r\nContent-Length: many\r\n\r\n", "timed out"),
    "a redirect": (b"HTTP/1.1 307 Go\r\nLocation: https://127.0.0.1:1/\r\nContent-Length: 0\r\n\r\n", "status 307"),
    "an error": (b'HTTP/1.1 503 No\r\nContent-Length: 20\r\n\r\n{"error":"no leader"', "status 503"),
    "closed": (None, "closed unexpectedly"),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", HOSTILE)
def test_malformed_etcd_reply_is_treated_as_no_answer(authority: Authority, serve: Any, case: str) -> None:
    content, expected = HOSTILE[case]
    with client(
        make_config(authority, serve(reply_with(content)).port), 0.3 if expected == "timed out" else 5.0
    ) as etcd:
        with pytest.raises(NoAnswer, match=expected):
            etcd.probe()
        with pytest.raises(NoAnswer):
            etcd.hold("/k", "a", 6)


@pytest.mark.parametrize("status", [200, 503])
@pytest.mark.parametrize("inner", [{"grpc_code": 14, "http_code": 503}, {"code": 14}])
def test_failed_etcd_lease_renewal_reports_its_cause(
    authority: Authority, serve: Any, status: int, inner: dict[str, int]
) -> None:
    server = serve(FakeEtcd())
    with client(make_config(authority, server.port)) as etcd:
        etcd.hold("/k", "a", 6)
        server.answer = reply_with(
            build_ok_response({"error": {**inner, "message": "no leader"}}).replace(b"200", b"%d" % status, 1)
        )
        with pytest.raises(NoAnswer, match=r": no leader$"):
            etcd.hold("/k", "a", 6)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ({"error": "no leader"}, ": no leader"),
        ({"code": 14, "message": "no leader"}, ": no leader"),
        (b"in plain text\n", ": in plain text"),
        ({}, ""),
    ],
)
def test_error_message_of_each_etcd_version_is_reported(
    authority: Authority, serve: Any, body: object, expected: str
) -> None:
    server = serve(reply_with(build_ok_response(body).replace(b"200 OK", b"503 No")))
    with client(make_config(authority, server.port)) as etcd, pytest.raises(NoAnswer, match=f"status 503{expected}$"):
        etcd.probe()


@pytest.mark.parametrize(
    ("usages", "reason", "named"),
    [
        ([Usage.SERVER_AUTH], "connection closed", True),
        ([Usage.SERVER_AUTH], "etcdserver: no leader", False),
        ([Usage.SERVER_AUTH, Usage.CLIENT_AUTH], "connection closed", False),
    ],
)
def test_error_names_a_server_only_certificate_as_the_cause(
    authority: Authority, serve: Any, usages: list[Any], reason: str, named: bool
) -> None:
    server = serve(reply_with(build_ok_response({"error": reason}).replace(b"200 OK", b"503 No")))
    server.context.load_cert_chain(*authority.certify("server", "127.0.0.1", usages=usages))
    with client(make_config(authority, server.port)) as etcd, pytest.raises(NoAnswer) as raised:
        etcd.probe()
    assert ("clientAuth" in raised.value.message) is named


def reply_with_changed_fields(path: str, **parts: Any) -> Answer:
    """Return a handler that replies like the fake etcd, but replaces some fields on one path."""
    model = FakeEtcd()

    def answer(request_path: str, question: dict[str, Any]) -> bytes:
        content = model(request_path, question)
        return (
            build_ok_response({**json.loads(content.split(b"\r\n\r\n")[1]), **parts})
            if request_path == path
            else content
        )

    return answer


@pytest.mark.parametrize(
    "answer",
    [
        reply_with_changed_fields("/v3/lease/grant", TTL="5"),
        reply_with_changed_fields("/v3/lease/grant", TTL=6),
        reply_with_changed_fields("/v3/lease/grant", ID="-1"),
        reply_with_changed_fields("/v3/lease/grant", ID="9" * 40),
        reply_with_changed_fields("/v3/lease/grant", ID=None),
        reply_with_changed_fields("/v3/kv/txn", succeeded="true", responses=[]),
        reply_with_changed_fields("/v3/kv/txn", responses={}),
        reply_with_changed_fields("/v3/kv/txn", responses=[{"response_txn": []}]),
        reply_with_changed_fields("/v3/kv/txn", responses=[{"response_range": {"kvs": []}}]),
        reply_with_changed_fields(
            "/v3/kv/txn", responses=[{"response_txn": {"responses": [{"response_txn": {"responses": [{}]}}]}}]
        ),
    ],
)
def test_etcd_reply_with_invalid_fields_does_not_grant_the_key(
    authority: Authority, serve: Any, answer: Answer
) -> None:
    with client(make_config(authority, serve(answer).port)) as etcd, pytest.raises(NoAnswer):
        etcd.hold("/k", "a", 6)


@pytest.mark.slow
def test_slowly_sent_etcd_reply_times_out(authority: Authority, serve: Any) -> None:
    server = serve(reply_with(build_ok_response(HEADER)), step_s=0.05)
    with client(make_config(authority, server.port), 0.3) as etcd, pytest.raises(NoAnswer, match="timed out"):
        etcd.probe()


@pytest.mark.slow
def test_request_to_an_etcd_server_that_never_answers_times_out(authority: Authority) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        client(make_config(authority, silent.getsockname()[1]), 0.2) as etcd,
        pytest.raises(NoAnswer, match="timed out"),
    ):
        etcd.probe()


def test_no_request_is_sent_to_an_etcd_server_without_tls(authority: Authority) -> None:
    received: list[bytes] = []
    with socket.create_server(("127.0.0.1", 0)) as plain:

        def answer() -> None:
            connection, _ = plain.accept()
            with connection:
                received.append(connection.recv(3))
                connection.sendall(build_ok_response(HEADER))

        thread = threading.Thread(target=answer)
        thread.start()
        with client(make_config(authority, plain.getsockname()[1])) as etcd, pytest.raises(NoAnswer, match="TLS"):
            etcd.probe()
        thread.join()
    assert received[0][:1] == b"\x16"  # the first byte starts a TLS handshake, not an HTTP request


def test_reconnect_after_a_closed_connection_uses_tls(
    authority: Authority, serve: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """By default ``http.client`` reconnects without TLS, and would trust any server at that address."""
    monkeypatch.setattr("http.client.HTTPConnection.connect", lambda _self: pytest.fail("it asks in the clear"))
    server = serve(reply_with(build_ok_response(HEADER).replace(b"\r\n", b"\r\nConnection: close\r\n", 1)))
    with client(make_config(authority, server.port)) as etcd:
        etcd.probe()
        etcd.probe()
    assert len(server.requested_paths) == 2


def test_tls_fails_with_a_wrong_ca_a_wrong_address_or_no_certificate(
    authority: Authority, serve: Any, tmp_path: Path
) -> None:
    other = Authority(tmp_path)
    for server, result in (
        (serve(FakeEtcd()), lambda port: make_config(authority, port, ca=other.ca)),
        (serve(FakeEtcd(), address="127.0.0.9"), lambda port: make_config(authority, port)),
    ):
        with client(result(server.port)) as etcd, pytest.raises(NoAnswer, match="certificate was rejected"):
            etcd.probe()
        assert server.requested_paths == []
    server = serve(FakeEtcd())
    with client(make_config(other, server.port, ca=authority.ca)) as etcd, pytest.raises(NoAnswer):
        etcd.probe()
    assert server.requested_paths == []


@pytest.mark.slow
@pytest.mark.parametrize("flaw", ["", *own_ca.FLAWS])
def test_only_a_valid_certificate_from_the_configured_ca_is_accepted(
    authority: Authority, serve: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flaw: str
) -> None:
    server = serve(FakeEtcd())
    server.context = own_ca.make_server_context(tmp_path, flaw)
    own_ca.trust(tmp_path / "other.pem", monkeypatch)  # the system's store does not count
    outcome = pytest.raises(NoAnswer, match=own_ca.FLAWS[flaw]) if flaw else contextlib.nullcontext()
    with client(make_config(authority, server.port, ca=tmp_path / "ca.pem")) as etcd, outcome:
        etcd.probe()
    assert len(server.requested_paths) == (0 if flaw else 1)


def test_unusable_certificate_files_are_reported(authority: Authority, tmp_path: Path) -> None:
    (tmp_path / "broken.pem").write_text("no certificate")
    for path in (tmp_path / "missing.pem", tmp_path / "broken.pem"):
        with (
            client(make_config(authority, 1, ca=path)) as etcd,
            pytest.raises(NoAnswer, match="certificates cannot be used"),
        ):
            etcd.probe()


def test_client_falls_back_to_the_next_etcd_member_and_remembers_it(authority: Authority, serve: Any) -> None:
    server = serve(FakeEtcd())
    with socket.create_server(("127.0.0.1", 0)) as closed:
        port = closed.getsockname()[1]
    with client(make_config(authority, port, server.port)) as etcd:
        etcd.probe()
        assert etcd.hold("/k", "a", 6)
        assert etcd._member_index == 1


def test_closed_idle_connection_is_reopened(authority: Authority, serve: Any) -> None:
    server = serve(FakeEtcd())
    with client(make_config(authority, server.port)) as etcd:
        etcd.probe()
        server.hang_up()
        etcd.probe()
        assert server.requested_paths == ["/v3/kv/range"] * 2


# The process, and the agent's hand on it -------------------------------------------------------------------


@pytest.fixture
def arbiter_client(
    authority: Authority, serve: Any, monkeypatch: pytest.MonkeyPatch
) -> Iterator[tuple[ArbiterClient, ArbiterManager, FakeEtcd, Server]]:
    run_first_in_workers(
        monkeypatch,
        "import functools; from flask_hsmx_cluster.arbiter import worker\n"
        "worker.Etcd.__init__ = functools.partialmethod(worker.Etcd.__init__, step_s=60)",
    )
    model = FakeEtcd()
    server = serve(model)
    arbiter_client = ArbiterClient(ArbiterProcess(), required=True)
    manager = ArbiterManager(make_config(authority, server.port, required=True), arbiter_client)
    manager.set_up(20)
    yield arbiter_client, manager, model, server
    arbiter_client.link.stop()


def receive_events(arbiter_client: ArbiterClient, count: int = 1) -> list[events.Event]:
    result: list[events.Event] = []

    def has_enough_events() -> bool:
        result.extend(arbiter_client.receive() or ())
        return len(result) >= count

    assert within(20, has_enough_events)
    return result


def test_arbiters_answer_includes_the_time_at_which_it_was_requested(arbiter_client: Any) -> None:
    arbiter, _manager, model, _server = arbiter_client
    timing = Timing()
    assert arbiter.use is ArbiterUse.REQUIRED
    assert arbiter.ask(1, "c1", "a", timing)
    (first,) = receive_events(arbiter)
    assert (first.request_id, first.reply) == (1, ArbiterReply.GRANTED)
    assert model.ttl == "7"  # 4.25 s rounded up, plus 2 s
    model.owner = "Yg=="
    assert arbiter.ask(2, "c1", "a", timing)
    (second,) = receive_events(arbiter)
    assert (second.request_id, second.reply) == (2, ArbiterReply.DENIED)
    assert first.at < second.at
    model.owner = "YQ=="
    model.lease = "7000"
    arbiter.leave()
    assert within(20, lambda: model.owner is None)


def test_status_and_alarm_follow_the_arbiters_reachability(arbiter_client: Any) -> None:
    arbiter, manager, _model, server = arbiter_client
    assert within(20, lambda: arbiter.receive() == [] and arbiter.answers)
    manager.set_up()
    assert manager.status({"arbiter": None}) == {
        **manager.status({"arbiter": None}),
        "required": True,
        "answers": True,
        "text": "",
        "port": "lo",
        "word": None,
    }
    assert list(manager.preflight()) == list(manager.alarms()) == []
    server.answer = reply_with(build_ok_response([]))
    arbiter.ask(1, "c1", "a", Timing())
    (answer,) = receive_events(arbiter)
    assert answer.reply is ArbiterReply.SILENT
    assert within(20, lambda: arbiter.receive() == [] and not arbiter.answers)
    assert "not from etcd" in manager.status({"arbiter": "silent"})["text"]
    (finding,) = manager.preflight()
    assert not finding.blocking
    (alarm,) = manager.alarms()
    assert (alarm.key, alarm.severity, alarm.delay_s) == ("arbiter", "critical", 15)


def test_releasing_the_etcd_key_does_not_change_the_arbiters_reported_reachability(authority: Authority) -> None:
    """Without a lease, the release sends no request to etcd."""
    messages: list[dict[str, Any]] = []
    line: Any = SimpleNamespace(write=messages.append)
    process = ArbiterWorker(line, line)
    process._etcd = Etcd(make_config(authority, 1))
    process._ask_etcd(Etcd.probe)
    process.release_grant()
    assert [etcd["answers"] for etcd in messages] == [False]


@pytest.mark.slow
def test_dead_worker_is_restarted(arbiter_client: Any) -> None:
    arbiter, manager, _model, _server = arbiter_client
    arbiter.link._process.kill()
    assert within(20, lambda: arbiter.receive() is None)
    assert arbiter.answers is None
    assert not arbiter.ask(1, "c1", "a", Timing())
    manager.set_up(20)
    assert arbiter.ask(2, "c1", "a", Timing())
    (answer,) = receive_events(arbiter)
    assert answer.reply is ArbiterReply.GRANTED


@pytest.mark.slow
def test_unusable_certificates_are_reported_at_set_up(authority: Authority, tmp_path: Path) -> None:
    arbiter_client = ArbiterClient(ArbiterProcess())
    manager = ArbiterManager(make_config(authority, 1, ca=tmp_path / "missing.pem"), arbiter_client)
    try:
        with pytest.raises(ClusterError, match="certificates for the arbiter"):
            manager.set_up(20)
        (finding,) = manager.preflight()
        assert "HSMX_CLUSTER_ARBITER_CA" in finding.remedy
    finally:
        arbiter_client.link.stop()


ANSWERED = {"event": "answer", "turn": 1, "word": "granted", "at": 1.0}


@pytest.mark.parametrize(
    "expected",
    [
        {},
        {"event": 5},
        {"event": "seen"},
        {**ANSWERED, "word": []},
        {**ANSWERED, "word": "yes"},
        {**ANSWERED, "at": None},
        {**ANSWERED, "at": 1e300},
        {**ANSWERED, "at": float("nan")},
        {**ANSWERED, "at": 10**400},
        {"event": "answer", "word": "granted", "at": 1.0},
    ],
)
def test_malformed_worker_message_ends_the_worker_but_not_the_agent(expected: dict[str, Any]) -> None:
    """The worker talks to the network and could be compromised. The heartbeat loop must keep running."""
    link = ArbiterProcess()
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    link._fast = ours
    arbiter_client = ArbiterClient(link, required=True)
    with ours, theirs:
        theirs.sendall(json.dumps(ANSWERED).encode() + b"\n")
        assert arbiter_client.receive() == [events.ArbiterAnswered(1, ArbiterReply.GRANTED, 1.0)]
        theirs.sendall(json.dumps(expected).encode() + b"\n")
        assert arbiter_client.receive() is None
        assert not link.alive()
        assert link.fileno() is None
        assert arbiter_client.answers is not True


def test_no_request_is_sent_without_an_arbiter() -> None:
    arbiter_client = ArbiterClient(None)
    assert arbiter_client.use is ArbiterUse.NONE
    assert arbiter_client.fileno() is None
    assert not arbiter_client.ask(1, "c", "a", Timing())
    arbiter_client.leave()


# What is shown ---------------------------------------------------------------------------------------------


def cluster_core(use: ArbiterUse, theirs: ArbiterUse) -> Core:
    plan = Plan("a" * 32, "b" * 32, "gw-b", (), ("lan0",), ("10.0.0.100",), Timing(), arbiter=use)
    core = Core(plan, Start(hold_s=3), NOW)
    core.peer = Heartbeat(MessageType.BEAT, Role.ACTIVE, arbiter=theirs)
    core.peer_at = NOW
    return core


@pytest.mark.parametrize("theirs", ArbiterUse)
@pytest.mark.parametrize("ours", ArbiterUse)
def test_gateways_with_different_arbiter_settings_raise_an_alarm(ours: ArbiterUse, theirs: ArbiterUse) -> None:
    showing = {alarm.key: alarm for alarm in alarms(runtime_of(cluster_core(ours, theirs)), NOW, DataFreshness())}
    assert ("arbiter_differs" in showing) is (ours is not theirs)


@pytest.mark.parametrize(
    ("word", "expected"),
    [
        (ArbiterReply.DENIED, "the arbiter lets gw-b serve"),
        (ArbiterReply.SILENT, "which is required, does not answer"),
        (None, "cannot tell"),
    ],
)
def test_gateway_waiting_to_become_active_shows_the_arbiters_answer_in_its_status(
    word: ArbiterReply | None, expected: str
) -> None:
    core = cluster_core(ArbiterUse.REQUIRED, ArbiterUse.REQUIRED)
    core.phase = Phase.WAITING
    core.arbiter.reply = word
    status = snapshot(runtime_of(core), AlarmRegistry(), None, 0, DataFreshness())
    assert expected in status["node"]["phase_text"]
    assert status["arbiter"] == (word.name.lower() if word else None)
