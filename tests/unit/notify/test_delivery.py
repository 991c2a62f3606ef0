"""Delivery to real mail, webhook and syslog servers on loopback, and the sender process."""

import datetime
import hashlib
import hmac
import http.server
import json
import os
import smtplib
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from email import message_from_bytes
from email.policy import default as email_policy
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.notify import __main__ as process
from flask_hsmx_cluster.notify import delivery, mail, syslog, webhook
from flask_hsmx_cluster.notify.delivery import DeliveryFailed
from flask_hsmx_cluster.notify.message import SendResult
from flask_hsmx_cluster.notify.sender import SenderProcess
from tests.support import own_ca

from .servers import DEAD, HOOK, MAIL, MESSAGE, FakeMailServer, _Server, run_mail_server, run_server

LOG = Target("log", "syslog", "")


@pytest.fixture(autouse=True)
def short_socket_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (delivery, mail, syslog, webhook):
        monkeypatch.setattr(module, "SOCKET_TIMEOUT_S", 5.0)


@dataclass(frozen=True)
class Certificate:
    context: ssl.SSLContext
    fingerprint: str


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Certificate:
    """A self-signed certificate."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "localhost")])
    start = datetime.datetime(2020, 1, 1)
    made = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(start)
        .not_valid_after(start + datetime.timedelta(days=36500))
        .sign(key, hashes.SHA256())
    )
    path = tmp_path_factory.mktemp("tls") / "server.pem"
    path.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        + made.public_bytes(serialization.Encoding.PEM)
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(path)
    return Certificate(context, made.fingerprint(hashes.SHA256()).hex())


@contextmanager
def run_webhook_server(
    answer: Callable[[http.server.BaseHTTPRequestHandler], None], context: ssl.SSLContext | None = None
) -> Iterator[tuple[Target, list[tuple[str, dict[str, str], bytes]]]]:
    received: list[tuple[str, dict[str, str], bytes]] = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            received.append((self.path, dict(self.headers), body))
            answer(self)

        def do_GET(self) -> None:
            received.append((self.path, {}, b""))

        def log_message(self, *_: Any) -> None: ...

    class Server(_Server):
        def get_request(self) -> Any:
            connection, address = super().get_request()
            return (context.wrap_socket(connection, server_side=True) if context else connection), address

    with run_server(Server(("127.0.0.1", 0), Handler)) as port:
        yield replace(HOOK, address=f"http{'s' if context else ''}://127.0.0.1:{port}/alarms?a=1"), received


def reply(code: int, body: bytes = b"", **headers: str) -> Callable[[http.server.BaseHTTPRequestHandler], None]:
    def answer(handler: http.server.BaseHTTPRequestHandler) -> None:
        handler.send_response(code)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            handler.send_header(name, value)
        handler.end_headers()
        handler.wfile.write(body)

    return answer


# E-mail


def test_a_mail_has_readable_headers_and_body(certificate: Certificate) -> None:
    box = FakeMailServer(certificate.context)
    with run_mail_server(box, user="u", password="geheim", fingerprint=certificate.fingerprint) as target:
        assert "accepted the e-mail" in mail.send(target, MESSAGE)
    (raw,) = box.mails
    read = message_from_bytes(raw, policy=email_policy)
    assert read["Subject"] == "[gateway-a] ALARM: gateway-b is not heard. Äh. (+1)"
    assert box.words[0] == "ehlo example.com", "the sender's domain"
    assert read["To"] == "night@example.com, x@example.com"
    assert read["Auto-Submitted"] == "auto-generated"
    assert "What to do: Check it." in read.get_content()
    assert [word.upper() for word in box.words if word.upper().startswith("RCPT")] == [
        "RCPT TO:<NIGHT@EXAMPLE.COM>",
        "RCPT TO:<X@EXAMPLE.COM>",
    ]


def test_an_untrusted_server_gets_no_password_and_its_fingerprint_is_reported(certificate: Certificate) -> None:
    box = FakeMailServer(certificate.context)
    with run_mail_server(box, user="u", password="geheim") as target, pytest.raises(DeliveryFailed) as refused:
        mail.send(target, MESSAGE)
    assert certificate.fingerprint in refused.value.message
    with (
        run_mail_server(box, user="u", password="geheim", fingerprint="0" * 64) as target,
        pytest.raises(DeliveryFailed, match="does not match"),
    ):
        mail.send(target, MESSAGE)
    assert not box.mails
    assert not any(word.upper().startswith("AUTH") for word in box.words)


@pytest.mark.parametrize(
    ("box", "expected"),
    [
        (FakeMailServer(starttls=False), "STARTTLS"),
        (FakeMailServer(answers={"EHLO": "500 no", "HELO": "500 no"}), "500 no"),
        (FakeMailServer(answers={"STARTTLS": "454 not now"}), "454 not now"),
    ],
)
def test_a_server_without_starttls_gets_no_mail(box: FakeMailServer, expected: str) -> None:
    with run_mail_server(box) as target, pytest.raises(DeliveryFailed, match=expected):
        mail.send(target, MESSAGE)
    assert not box.mails


@pytest.mark.parametrize(
    ("answers", "expected"),
    [
        ({"MAIL": "550 no such sender"}, "rejected the sender gateway@example.com: 550 no such sender"),
        ({"RCPT": "550 5.1.1 unknown"}, "rejected night@example.com: 550 5.1.1 unknown"),
        ({".": "451 scanner down"}, "rejected the e-mail: 451 scanner down"),
        ({"rcpt TO:<x@example.com>": "421 closing"}, "421 closing"),
        ({"DATA": "452 disk full"}, "rejected the e-mail: 452 disk full"),
        ({"MAIL": "550 \x00\x1b[2J" * 300}, "rejected the sender"),
    ],
)
def test_error_for_a_refused_mail_quotes_the_mail_servers_reply(answers: dict[str, str], expected: str) -> None:
    with (
        run_mail_server(FakeMailServer(answers=answers), security="none") as target,
        pytest.raises(DeliveryFailed) as refused,
    ):
        mail.send(target, MESSAGE)
    assert expected in refused.value.message
    assert refused.value.message.isprintable()
    assert len(refused.value.message) < 400


def test_a_wrong_password_is_reported(certificate: Certificate) -> None:
    box = FakeMailServer(certificate.context, password=False)
    with (
        run_mail_server(box, user="u", password="x", fingerprint=certificate.fingerprint) as target,
        pytest.raises(DeliveryFailed, match="rejected the user name or password: 535 who are you"),
    ):
        mail.send(target, MESSAGE)


@pytest.mark.parametrize(
    ("answers", "password", "expected"),
    [({"AUTH": "334 abcde"}, "x", "valid SMTP"), ({}, "schlüssel", "ASCII")],
)
def test_an_unsupported_smtp_login_is_reported(answers: dict[str, str], password: str, expected: str) -> None:
    box = FakeMailServer(answers=answers)
    with (
        run_mail_server(box, security="none", user="u", password=password) as target,
        pytest.raises(DeliveryFailed, match=expected),
    ):
        mail.send(target, MESSAGE)


def test_an_accepted_mail_counts_as_delivered_even_if_quit_fails() -> None:
    """Otherwise the mail would be resent endlessly."""
    box = FakeMailServer(answers={"QUIT": "500 stay"})
    with run_mail_server(box, security="none") as target:
        assert "accepted the e-mail" in mail.send(target, MESSAGE)
    assert len(box.mails) == 1


def run_sender(target: Target) -> dict[str, Any]:
    return process.answer({"target": target.as_dict(), "message": MESSAGE.as_dict()})


@pytest.mark.slow
def test_a_partly_delivered_mail_names_the_refused_recipients() -> None:
    box = FakeMailServer(answers={"rcpt TO:<gone@x.org>": "550 unknown", "rcpt TO:<grey@x.org>": "450 greylisted"})
    with run_mail_server(box, security="none", recipients=("gone@x.org", "here@x.org", "grey@x.org")) as target:
        result = SenderProcess(target, MESSAGE).wait()
    assert result.ok
    assert len(box.mails) == 1
    assert "e-mail for here@x.org." in result.answer
    assert "450 greylisted" in result.answer
    assert result.flaw == "The mail server rejected gone@x.org: 550 unknown. Correct or remove the address."
    assert result.later == ("grey@x.org",)


@pytest.mark.parametrize("last", ["", "hang up"])
@pytest.mark.parametrize("arrived", [True, False])
def test_unconfirmed_mail_is_resent_only_if_the_server_did_not_receive_all_its_data(
    last: str, arrived: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def send(server: smtplib.SMTP, content: str | bytes) -> None:
        smtplib.SMTP.send(server, content)
        if isinstance(content, bytes) and not last:  # shorten the timeout only for the reply that never comes
            monkeypatch.setattr(mail, "REPLY_TIMEOUT_S", 0.01)

    monkeypatch.setattr(mail._SmtpClient, "send", send)
    monkeypatch.setattr(mail, "_has_unacknowledged_data", lambda _: not arrived)
    with run_mail_server(FakeMailServer(answers={".": last}), security="none") as target:
        result = run_sender(target)
    assert result["ok"] is arrived
    assert ("did not confirm" in result.get("flaw", "")) is arrived


def test_mail_over_tls_counts_as_delivered_if_the_server_disconnects_after_receiving_it(
    certificate: Certificate,
) -> None:
    box = FakeMailServer(certificate.context, answers={".": "hang up"})
    with run_mail_server(box, fingerprint=certificate.fingerprint) as target:
        assert "did not confirm" in run_sender(target)["flaw"]
        assert len(box.mails) == 1


def test_unacknowledged_data_is_detected_in_the_send_queue() -> None:
    with socket.create_server(("127.0.0.1", 0)) as deaf, socket.create_connection(deaf.getsockname()) as connection:
        assert not mail._has_unacknowledged_data(connection)
        connection.send(bytes(32 << 20), socket.MSG_DONTWAIT)
        assert mail._has_unacknowledged_data(connection)


def test_mail_server_that_sends_no_greeting_is_reported_as_a_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mail, "REPLY_TIMEOUT_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(DeliveryFailed, match="not answer in time"):
        mail.send(replace(MAIL, address=f"127.0.0.1:{silent.getsockname()[1]}", security="none"), MESSAGE)


def test_message_counts_as_delivered_if_the_timeout_expires_after_the_server_accepted_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(smtplib.SMTP, "quit", lambda _: process._on_timeout(20))
    monkeypatch.setattr(webhook, "read_body", lambda *_: process._on_timeout(20))
    with run_mail_server(FakeMailServer(), security="none") as target, run_webhook_server(reply(200)) as (hook, _):
        assert run_sender(target)["ok"]
        assert run_sender(hook)["ok"]


def test_a_dot_on_a_line_does_not_end_the_mail() -> None:
    box = FakeMailServer()
    with run_mail_server(box, security="none") as target:
        mail.send(target, replace(MESSAGE, news=(replace(DEAD, text="."),)))
    assert b"\r\n..\r\nWhat to do" in box.mails[0]


def test_an_alarm_text_cannot_inject_a_mail_header() -> None:
    with pytest.raises(ValueError, match="Header"):
        mail.build_mail(replace(MAIL, sender="a@b\r\nBcc: c@d"), MESSAGE)


def test_a_malformed_notice_id_does_not_prevent_the_mail() -> None:
    odd = replace(MESSAGE, news=(replace(MESSAGE.news[0], id="é> <x\u2028"),))
    assert mail.build_mail(MAIL, odd)["Message-ID"] == f"<x.{len(odd.news)}@hsmx-cluster.invalid>"


# Webhooks


def test_a_webhook_gets_signed_json() -> None:
    with run_webhook_server(reply(202, b"thank you")) as (target, received):
        assert webhook.send(target, MESSAGE) == "127.0.0.1 answered 202 Accepted: thank you"
    ((path, headers, body),) = received
    signed = headers["X-HSMX-Timestamp"].encode() + b"." + body
    assert headers["X-HSMX-Signature"] == "sha256=" + hmac.new(b"key", signed, hashlib.sha256).hexdigest()
    payload = json.loads(body)
    assert path == "/alarms?a=1"
    assert payload["severity"] == "critical"
    assert payload["gateway"] == "gateway-a"
    assert [(notice["state"], notice["key"], notice["id"]) for notice in payload["news"]] == [
        ("raised", "peer", "n1"),
        ("over", "disk", "n2"),
    ]


def test_a_successful_http_status_counts_as_delivered_despite_a_broken_body() -> None:
    with run_webhook_server(reply(200, b"no chunk", **{"Transfer-Encoding": "chunked"})) as (target, _):
        assert webhook.send(target, MESSAGE) == "127.0.0.1 answered 200 OK"


@pytest.mark.parametrize("quoted", ["Cannot POST /in/Zx81-long-token?k=Qq72", "x" * 190 + " Zx81-long-token", "k=Qq72"])
def test_the_token_is_redacted_from_a_servers_reply(quoted: str) -> None:
    with (
        run_webhook_server(reply(404, quoted.encode())) as (target, _),
        pytest.raises(DeliveryFailed, match="404") as refused,
    ):
        address = target.address.replace("alarms?a=1", "in/Zx81-long-token?k=Qq72")
        webhook.send(replace(target, address=address), MESSAGE)
    assert "[redact" in refused.value.message
    assert not any(part in refused.value.message for part in ("Zx81", "Qq72"))


def test_the_password_is_redacted_from_a_servers_reply() -> None:
    # The password in clear, and encoded as for AUTH LOGIN and AUTH PLAIN.
    box = FakeMailServer(answers={"AUTH": "535 bad: geheim Z2VoZWlt AHUAZ2VoZWlt"})
    with run_mail_server(box, security="none", user="u", password="geheim") as target:
        assert "535 bad: [redacted] [redacted] [redacted] " in run_sender(target)["answer"]


def test_redirects_are_not_followed() -> None:
    with (
        run_webhook_server(reply(200)) as (elsewhere, received),
        run_webhook_server(reply(302, Location=elsewhere.address)) as (target, _),
        pytest.raises(DeliveryFailed) as refused,
    ):
        webhook.send(target, MESSAGE)
    assert received == []
    assert "Redirects are not followed" in refused.value.message


def test_proxy_environment_variables_are_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    with (
        run_webhook_server(reply(200)) as (proxy, proxy_requests),
        run_webhook_server(reply(204)) as (target, received),
    ):
        for name in ("http_proxy", "HTTP_PROXY", "all_proxy"):
            monkeypatch.setenv(name, proxy.address)
        webhook.send(target, MESSAGE)
    assert len(received) == 1
    assert proxy_requests == []


@pytest.mark.parametrize(
    ("answer", "expected"),
    [
        (reply(500, b"broken " * 100000), "500"),
        (reply(403, b"\x1b[2J<script>\x00"), "403"),
        (lambda handler: handler.wfile.write(b"SSH-2.0-x\r\n"), "valid HTTP"),
        (lambda handler: handler.wfile.write(b"HTTP/1.1 200 OK\r\n" + b"x: y\r\n" * 1000 + b"\r\n"), "valid HTTP"),
        (lambda handler: handler.wfile.write(b"HTTP/1.1 200 " + b"x" * 10**6), "valid HTTP"),
        (lambda handler: None, "without an answer"),
    ],
)
def test_failed_webhook_delivery_gives_a_short_error_message(answer: Any, expected: str) -> None:
    with run_webhook_server(answer) as (target, _), pytest.raises(DeliveryFailed) as refused:
        webhook.send(target, MESSAGE)
    assert expected in refused.value.message
    assert refused.value.message.isprintable()
    assert len(refused.value.message) < 400


def test_https_trusts_only_the_pinned_certificate(certificate: Certificate) -> None:
    with run_webhook_server(reply(200), certificate.context) as (target, received):
        with pytest.raises(DeliveryFailed, match=certificate.fingerprint):
            webhook.send(target, MESSAGE)
        with pytest.raises(DeliveryFailed, match="does not match"):
            webhook.send(replace(target, fingerprint="1" * 64), MESSAGE)
        assert received == []
        webhook.send(replace(target, fingerprint=certificate.fingerprint), MESSAGE)
        assert len(received) == 1


@pytest.mark.slow
@pytest.mark.parametrize("place", ["bundle", "directory", "SSL_CERT_FILE", "SSL_CERT_DIR"])
def test_mail_and_webhooks_reach_a_server_behind_the_sites_own_ca(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, place: str
) -> None:
    context = own_ca.make_server_context(tmp_path)
    own_ca.trust(tmp_path / "ca.pem", monkeypatch, place)
    box = FakeMailServer(context)
    with run_mail_server(box) as mailbox, run_webhook_server(reply(200), context) as (hook, received):
        mail.send(mailbox, MESSAGE)
        webhook.send(hook, MESSAGE)
    assert (len(box.mails), len(received)) == (1, 1)


def test_the_systems_store_needs_no_root_above_what_it_has(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    context = own_ca.make_server_context(tmp_path)
    own_ca.trust(tmp_path / "server.pem", monkeypatch)
    with run_webhook_server(reply(200), context) as (hook, received):
        webhook.send(hook, MESSAGE)
    assert len(received) == 1


@pytest.mark.slow
@pytest.mark.parametrize("flaw", own_ca.FLAWS)
def test_mail_and_webhooks_refuse_a_flawed_certificate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flaw: str
) -> None:
    context = own_ca.make_server_context(tmp_path, flaw)
    own_ca.trust(tmp_path / "ca.pem", monkeypatch)
    box = FakeMailServer(context)
    with run_mail_server(box) as mailbox, run_webhook_server(reply(200), context) as (hook, received):
        for send, target in ((mail.send, mailbox), (webhook.send, hook)):
            with pytest.raises(DeliveryFailed, match=own_ca.FLAWS[flaw]):
                send(target, MESSAGE)
    assert (box.mails, received) == ([], [])


def test_a_ca_that_only_pythons_own_store_has_is_not_trusted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The site may have removed it from the system's store."""
    own_ca.make_server_context(tmp_path)
    own_ca.trust(tmp_path / "ca.pem", monkeypatch)
    assert [ca["subject"] for ca in delivery.create_tls_context("").get_ca_certs()] == [((("commonName", "ca"),),)]


def test_a_refused_connection_is_reported() -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{bound.getsockname()[1]}"
        with pytest.raises(DeliveryFailed, match="refuses the connection"):
            webhook.send(replace(HOOK, address=f"http://{address}/"), MESSAGE)
        with pytest.raises(DeliveryFailed, match="refuses the connection"):
            mail.send(replace(MAIL, address=address, security="none"), MESSAGE)
        with pytest.raises(DeliveryFailed, match="refuses the connection"):
            syslog.send(replace(LOG, address=f"tcp://{address}"), MESSAGE)


# Syslog


@pytest.mark.parametrize("transport", ["udp", "unix"])
def test_each_notice_is_one_syslog_datagram(transport: str, tmp_path: Path) -> None:
    with socket.socket(socket.AF_INET if transport == "udp" else socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", 0) if transport == "udp" else str(tmp_path / "log"))
        where = f"udp://127.0.0.1:{listener.getsockname()[1]}" if transport == "udp" else f"unix:{tmp_path}/log"
        syslog.send(replace(LOG, address=where), MESSAGE)
        listener.settimeout(5)
        first = listener.recv(4096)
        second = listener.recv(4096)
    assert first.startswith(b"<26>1 2030-01-02T03:04:05.000+00:00 gateway-a hsmx-cluster ")
    assert first.endswith(" peer - \ufeffALARM: gateway-a: gateway-b is not heard. Äh. Check it.".encode())
    assert second.startswith(b"<30>1 ")
    assert b" disk - " in second


def test_messages_to_the_local_syslog_socket_use_the_libc_syslog_format(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        patch.setenv("TZ", "XYZ-2")  # two hours east of Greenwich
        time.tzset()
        listener.bind(str(tmp_path / "journal"))
        (tmp_path / "log").symlink_to(tmp_path / "journal")  # under systemd, /dev/log is a symlink
        patch.setattr(syslog, "LOCAL_LOG", str(tmp_path / "log"))
        syslog.send(replace(LOG, address=f"unix:{tmp_path}/log"), MESSAGE)
        listener.settimeout(5)
        first = listener.recv(4096)
        second = listener.recv(4096)
    time.tzset()
    process = f"hsmx-cluster[{os.getpid()}]: "
    assert first.decode() == f"<26>Jan  2 05:04:05 {process}ALARM: gateway-a: gateway-b is not heard. Äh. Check it."
    assert second.decode().startswith(f"<30>Jan  2 05:04:05 {process}OVER: ")
    odd = replace(DEAD, text="ä" * 5000, at="- b c")
    assert len(syslog.format_for_local_syslog(odd)) <= syslog.MAX_SIZE


def test_syslog_over_tcp_uses_octet_counting() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        syslog.send(replace(LOG, address=f"tcp://127.0.0.1:{listener.getsockname()[1]}"), MESSAGE)
        with listener.accept()[0] as connection:
            data = b"".join(iter(lambda: connection.recv(65536), b""))
    size, _, rest = data.partition(b" ")
    assert rest[: int(size)].endswith(b"Check it.")
    assert rest[int(size) :].partition(b" ")[2].startswith(b"<30>1 ")


def test_a_syslog_message_is_one_line_of_limited_length() -> None:
    odd = replace(DEAD, gateway="gäte way", key="a b\n", text="ä" * 5000, at="- b c")
    line = syslog.format_rfc5424(odd, odd.gateway)
    text = line.decode()
    assert len(line) <= syslog.MAX_SIZE
    assert b"\n" not in line
    assert text.count(" -_b_c g_te_way hsmx-cluster ") == 1


# The sender process


@pytest.mark.slow
def test_the_sender_process_delivers_and_reports_the_result() -> None:
    with run_webhook_server(reply(200)) as (target, received):
        assert SenderProcess(target, MESSAGE).wait() == SendResult(
            True, "127.0.0.1 answered 200 OK", sent=tuple(notice.id for notice in MESSAGE.news)
        )
        assert len(received) == 1
    result = SenderProcess(target, MESSAGE).wait()
    assert not result.ok
    assert "refuses the connection" in result.answer


def test_a_hanging_sender_process_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setattr("flask_hsmx_cluster.notify.sender.SEND_TIMEOUT_S", 0.1)
        target = replace(HOOK, address=f"http://127.0.0.1:{silent.getsockname()[1]}/")
        assert SenderProcess(target, MESSAGE).wait() == SendResult(False, "Sending timed out.")
