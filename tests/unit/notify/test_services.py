"""Alarms arrive at receivers that are as strict as the services document. All of them are stand-ins on loopback."""

import http.server
import json
import socket
import socketserver
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from email.header import decode_header, make_header
from typing import Any
from urllib.parse import urlsplit

import pytest

from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.notify import __main__ as process
from flask_hsmx_cluster.notify import config, mail, splitting
from flask_hsmx_cluster.notify.delivery import ContentRefused, PartlyDelivered
from flask_hsmx_cluster.notify.message import Message, Notice
from flask_hsmx_cluster.notify.sender import SenderProcess

from .servers import AT, DEAD, HOOK, MAIL, FakeMailServer, run_mail_server, run_server

LINK = "https://10.0.0.100/network/cluster/"
WARNINGS = tuple(
    Notice(
        "raised", f"w{n}@a", f"key_{n}_", "gateway-a", "warning", f"Fault {n}: {'ä' * 300}.", "Mend it.", AT, id=f"{n}"
    )
    for n in range(40)
)
STORM = Message("gateway-a", "c", AT, (*WARNINGS, DEAD), dropped=3, link=LINK)
SINGLE = replace(STORM, news=(DEAD,), dropped=0)
#: In place of a status: the server closes the connection without an answer.
HANG_UP = 0


@pytest.fixture(autouse=True)
def no_part_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(splitting, "PART_INTERVAL_S", 0.0)
    monkeypatch.setattr(socket, "gethostname", lambda: "gateway-a")


@dataclass
class Receiver:
    """A fake webhook server. ``judge`` returns the HTTP status for a request body."""

    judge: Callable[[bytes], int]
    accepted: list[bytes] = field(default_factory=list)
    requests: list[tuple[str, dict[str, str]]] = field(default_factory=list)

    def notices(self) -> list[dict[str, Any]]:
        return [notice for body in self.accepted for notice in json.loads(body)["news"]]

    @contextmanager
    def listen(self, fragment: str = "") -> Iterator[Target]:
        receiver = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                body = self.rfile.read(int(self.headers["Content-Length"]))
                status = receiver.judge(body)
                receiver.requests.append((self.path, dict(self.headers)))
                if status == 200:
                    receiver.accepted.append(body)
                if status != HANG_UP:
                    self.send_response(status)
                    self.end_headers()

            def log_message(self, *_: Any) -> None: ...

        with run_server(http.server.HTTPServer(("127.0.0.1", 0), Handler)) as port:
            yield replace(HOOK, address=f"http://127.0.0.1:{port}/in?a=1{fragment}")


def send(target: Target, message: Message) -> dict[str, Any]:
    return process.answer({"target": target.as_dict(), "message": message.as_dict()})


# Chat services


def is_valid_for_slack(body: bytes) -> bool:
    return 0 < len(json.loads(body)["text"]) <= 4000


def is_valid_for_discord(body: bytes) -> bool:
    return 0 < len(json.loads(body)["content"].encode("utf-16-le")) // 2 <= 2000


def is_valid_for_google_chat(body: bytes) -> bool:
    return json.loads(body).keys() == {"text"} and len(body) <= 32_000


def is_valid_for_teams(body: bytes) -> bool:
    content = json.loads(body)
    [attachment] = content["attachments"]
    kinds = content["type"], attachment["contentType"], attachment["content"]["type"]
    return kinds == ("message", "application/vnd.microsoft.card.adaptive", "AdaptiveCard") and len(body) <= 28_000


def is_valid_for_ntfy(body: bytes) -> bool:
    return body.startswith(b"ALARM") and len(body) < 4096


@pytest.mark.parametrize(
    "accepts",
    [is_valid_for_slack, is_valid_for_discord, is_valid_for_google_chat, is_valid_for_teams, is_valid_for_ntfy],
)
def test_each_chat_service_accepts_every_message_of_an_alarm_storm(accepts: Callable[[bytes], bool]) -> None:
    receiver = Receiver(lambda body: 200 if accepts(body) else 400)
    with receiver.listen(f"#{accepts.__name__.removeprefix('is_valid_for_').replace('_', '-')}") as target:
        assert send(target, STORM)["ok"]
    texts = [body.decode() for body in receiver.accepted]
    assert len(texts) == len(receiver.requests)
    assert [sum(notice.text in text for text in texts) for notice in STORM.news] == [1] * len(STORM.news)
    assert DEAD.text in texts[0], "the critical alarm goes first"
    assert all(LINK in text for text in texts)
    assert {path for path, _ in receiver.requests} == {
        "/in?a=1&wait=true" if accepts is is_valid_for_discord else "/in?a=1"
    }


@pytest.mark.parametrize(
    ("url", "name"),
    [
        ("https://hooks.slack.com/services/T0/B0/x", "slack"),
        ("https://hooks.slack.com/triggers/T0/1/x", "json"),
        ("https://prod-12.westeurope.logic.azure.com:443/workflows/0/triggers/manual/paths/invoke?sig=x", "teams"),
        ("https://d0.00.environment.api.powerplatform.com/powerautomate/automations/direct/workflows/0/x", "teams"),
        ("https://prod-12.westeurope.logic.azure.com/workflows/0/triggers/manual/paths/invoke?sig=x#json", "json"),
        ("https://Discord.com/api/webhooks/1/x?thread_id=2", "discord"),
        ("https://ptb.discordapp.com/api/v10/webhooks/1/x/", "discord"),
        ("https://discord.com/api/webhooks/1/x/slack", "json"),
        ("https://chat.googleapis.com/v1/spaces/A/messages?key=k&token=t", "google-chat"),
        ("https://ntfy.sh/hotel", "ntfy"),
        ("https://push.example.com/hotel#ntfy", "ntfy"),
        ("https://ntfy.sh.example.com/hotel", "json"),
        ("https://monitor.example.com/alarms", "json"),
    ],
)
def test_the_webhook_format_is_detected_from_the_url(url: str, name: str) -> None:
    assert config.detect_webhook_format(urlsplit(url)) == name


@pytest.mark.parametrize(
    ("name", "harmless"),
    [("slack", b"&lt;!channel&gt;"), ("google-chat", b"< users/all>"), ("discord", b'"parse": []')],
)
def test_an_alarm_text_cannot_mention_chat_users(name: str, harmless: bytes) -> None:
    receiver = Receiver(lambda _: 200)
    with receiver.listen(f"#{name}") as target:
        send(target, replace(SINGLE, news=(replace(DEAD, text="<!channel> <users/all> @everyone"),)))
    assert harmless in receiver.accepted[0]


@pytest.mark.parametrize(("password", "authorization"), [("tk_abc", "Bearer tk_abc"), ("signing key", None)])
def test_ntfy_request_has_title_and_priority_and_sends_the_password_only_if_it_is_a_token(
    password: str, authorization: str | None
) -> None:
    receiver = Receiver(lambda _: 200)
    with receiver.listen("#ntfy") as target:
        send(replace(target, password=password), SINGLE)
    [(_, headers)] = receiver.requests
    assert str(make_header(decode_header(headers["Title"]))) == f"[gateway-a] ALARM: {DEAD.text}"
    assert (headers["Priority"], headers["Click"], headers.get("Authorization")) == ("5", LINK, authorization)


# Undocumented limits of receivers


@pytest.mark.parametrize("status", [400, 413, 422, 451, 500, 502, HANG_UP])
def test_splitting_for_a_size_limit_delivers_every_notice_complete_and_once(status: int) -> None:
    receiver = Receiver(lambda body: 200 if len(body) < 30_000 else status)
    with receiver.listen() as target:
        assert send(target, STORM)["ok"]
    assert sorted(notice["text"] for notice in receiver.notices()) == sorted(notice.text for notice in STORM.news)
    assert sum(json.loads(body)["dropped"] for body in receiver.accepted) == 3


@pytest.mark.parametrize("status", [400, 500, HANG_UP])
def test_single_notice_that_exceeds_the_size_limit_is_shortened(status: int) -> None:
    receiver = Receiver(lambda body: 200 if len(json.loads(body)["text"]) <= 300 else status)
    with receiver.listen() as target:
        assert send(target, replace(SINGLE, news=(WARNINGS[0], DEAD)))["ok"]
    assert [notice["text"] for notice in receiver.notices()] == [DEAD.text, WARNINGS[0].text[:159] + "…"]


def test_a_notice_refused_by_a_content_filter_does_not_block_other_notices() -> None:
    receiver = Receiver(lambda body: 403 if b"not heard" in body else 200)
    with receiver.listen() as target:
        assert send(target, replace(SINGLE, news=(DEAD, WARNINGS[0])))["ok"]
    assert [notice["text"] for notice in receiver.notices()] == ["peer: see the status page.", WARNINGS[0].text]


@pytest.mark.parametrize("status", [403, 409, 500])
def test_notice_refused_even_when_shortened_is_reported_and_does_not_block_other_notices(status: int) -> None:
    receiver = Receiver(lambda body: status if b'"key": "peer"' in body else 200)
    with receiver.listen() as target:
        result = send(target, replace(SINGLE, news=(DEAD, WARNINGS[0])))
    arrived = [(notice["key"], notice["severity"]) for notice in receiver.notices()]
    assert arrived == [("notify_refused", "critical"), (WARNINGS[0].key, "warning")]
    assert result["ok"]
    assert f"The notification peer was refused: 127.0.0.1 answered {status}" in result["flaw"]


@pytest.mark.parametrize("errors", [1, 4])
def test_a_receiver_outage_loses_no_alarm(errors: int) -> None:
    statuses = iter([500] * errors)
    receiver = Receiver(lambda _: next(statuses, 200))
    with receiver.listen() as target:
        assert "flaw" not in send(target, SINGLE)
    assert receiver.notices()[-1]["remedy"] == DEAD.remedy


def test_a_refused_test_message_is_not_replaced_by_a_generic_alarm() -> None:
    receiver = Receiver(lambda body: 422 if b'"state": "test"' in body else 200)
    with receiver.listen() as target:
        assert not send(target, replace(SINGLE, news=(replace(DEAD, kind="test"),)))["ok"]
    assert receiver.accepted == []


@pytest.mark.parametrize(("status", "requests"), [(400, 9), (500, 10), (401, 1), (404, 1), (429, 1), (503, 1)])
def test_a_receiver_that_refuses_everything_is_not_flooded(status: int, requests: int) -> None:
    receiver = Receiver(lambda _: status)
    with receiver.listen() as target:
        result = send(target, STORM)
    assert (result["ok"], result.get("sent"), len(receiver.requests)) == (False, None, requests)


@pytest.mark.slow
def test_failed_delivery_of_a_split_message_reports_which_notices_had_arrived() -> None:
    statuses = iter([413, 200, 429])
    with Receiver(lambda _: next(statuses)).listen() as target:
        result = SenderProcess(target, replace(SINGLE, news=(WARNINGS[0], DEAD))).wait()
    assert (result.ok, result.sent) == (False, (DEAD.id,))


def test_notice_that_an_alarm_cleared_is_never_sent_before_the_alarm_itself() -> None:
    def accept_single_notice(part: Message) -> str:
        if len(part.news) > 1:
            raise ContentRefused("too long")
        order.append(part.news[0].id)
        raise PartlyDelivered("in part", deferred_recipients=["grey@example.com"])

    order: list[str] = []
    delivery = splitting.Delivery(accept_single_notice)
    delivery.run(replace(SINGLE, news=(WARNINGS[0], replace(DEAD, kind="over", id="over"), DEAD)))
    assert order == ["over", DEAD.id, WARNINGS[0].id]
    assert delivery.deferred_recipients == ["grey@example.com"]


# Mail services


@pytest.mark.parametrize(
    ("sender", "answers", "greetings"),
    [
        ("g@hotel.example", {}, ["hotel.example"]),
        ("g@hotel.example", {"ehlo hotel.example": "421 4.7.0 Try again later"}, ["hotel.example", "[127.0.0.1]"]),
        ("root@localhost.localdomain", {}, ["[127.0.0.1]"]),
        ("root@localhost", {"ehlo [127.0.0.1]": "421 4.7.0 Try again later"}, ["[127.0.0.1]", "gateway-a"]),
    ],
)
def test_the_ehlo_name_is_the_senders_domain_or_else_the_local_address(
    sender: str, answers: dict[str, str], greetings: list[str]
) -> None:
    box = FakeMailServer(answers=answers)
    with run_mail_server(box, security="none", sender=sender) as target:
        assert send(target, SINGLE)["ok"]
    assert [line.split()[1] for line in box.words if line.startswith("ehlo")] == greetings
    assert len(box.mails) == 1


def test_the_next_ehlo_name_is_tried_after_the_server_refuses_and_hangs_up() -> None:
    class StrictGreetingHandler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            self.wfile.write(b"220 relay\r\n")
            greetings.append(self.rfile.readline().split()[1].decode())
            self.wfile.write(b"501 5.5.4 Invalid argument, closing connection.\r\n")

    greetings: list[str] = []
    with run_server(socketserver.TCPServer(("127.0.0.1", 0), StrictGreetingHandler)) as port:
        target = replace(MAIL, address=f"127.0.0.1:{port}", security="none", user="", sender="g@hotel.example")
        assert "501 5.5.4 Invalid argument" in send(target, SINGLE)["answer"]
    assert greetings == ["hotel.example", "[127.0.0.1]", "gateway-a"]


def test_an_ehlo_name_refused_at_rcpt_is_named_in_the_error() -> None:
    box = FakeMailServer(answers={"RCPT": "554 5.7.1 Helo command rejected"})
    with run_mail_server(box, security="none") as target:
        assert "a domain that this server knows" in send(target, SINGLE)["answer"]
    assert "ehlo [127.0.0.1]" in box.words


@pytest.mark.parametrize(
    ("answers", "remedy"),
    [
        ({"AUTH": "550 5.7.30 Basic authentication is not supported for Client Submission."}, "connector"),
        ({"AUTH": "535 5.7.139 Authentication unsuccessful, SmtpClientAuthentication is disabled"}, "connector"),
        ({"MAIL": "530 5.7.57 Client not authenticated to send mail."}, "connector"),
        ({"EHLO": "250-x.outlook.office365.com Hello\r\n250 AUTH XOAUTH2"}, "connector"),
        ({"EHLO": "250-mx\r\n250 SIZE"}, "Leave the user name empty"),
        ({"AUTH": "534-5.7.9 Application-specific password required.\r\n534 5.7.9 x - gsmtp"}, "app password"),
        ({"AUTH": "535 5.7.3 Authentication unsuccessful [AM0.eurprd01.prod.outlook.com]"}, "connector"),
        ({"RCPT": "550 5.7.68 TenantInboundAttribution; Direct Send not allowed"}, "inbound connector"),
        ({"MAIL": "550-5.7.1 Invalid credentials for relay [192.0.2.7].\r\n550 5.7.1 (HELO or EHLO)"}, "relay service"),
        ({"AUTH": "535 5.7.8 Authentication failed"}, "Enter them again"),
    ],
)
def test_a_known_providers_refusal_gets_a_specific_remedy(answers: dict[str, str], remedy: str) -> None:
    with run_mail_server(FakeMailServer(answers=answers), security="none", user="u", password="right") as target:
        assert remedy in send(target, SINGLE)["answer"]


def test_a_mail_that_is_too_large_is_split() -> None:
    class SizeLimitedReplies(dict[str, str]):
        def get(self, key: str, default: Any = None) -> Any:
            return "552 5.3.4 too big" if len(box.mails[-1]) > 30_000 else default

    box = FakeMailServer(answers=SizeLimitedReplies())
    with run_mail_server(box, security="none") as target:
        assert send(target, STORM)["ok"]
    assert sum(content.count(b"Key: ") for content in box.mails if len(content) <= 30_000) == len(STORM.news)


def test_alarm_mail_contains_the_alarms_key_and_a_link_to_the_status_page() -> None:
    lines = mail.build_mail(MAIL, SINGLE).get_content().splitlines()
    assert "Key: peer" in lines
    assert lines[-1] == f"Status page: {LINK}"
