"""E-mails are in the configured language, whichever way their notices took. Syslog and webhooks stay English."""

import json
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from flask_hsmx_cluster.core.i18n.sentence import Sentence
from flask_hsmx_cluster.core.i18n.translations import catalog
from flask_hsmx_cluster.core.settings.notify import Target
from flask_hsmx_cluster.core.values import read, write
from flask_hsmx_cluster.notify import mail, syslog, webhook
from flask_hsmx_cluster.notify.manager import collect_events
from flask_hsmx_cluster.notify.message import Message, Notice
from flask_hsmx_cluster.notify.policy import TargetState
from flask_hsmx_cluster.notify.state import StateFile

from .pair import Pair, pair  # noqa: F401 - a fixture

AT = "2030-01-02T03:04:05.000+00:00"
MAIL = Target("night", "mail", "", sender="gateway@example.com", recipients=("night@example.com",))
TEXT = Sentence("%(name)s fails: %(why)s", name="100% {DNS}", why=Sentence("the disk is full"))
ALARM = Notice("raised", "disk@a", "disk", "gateway-a", "critical", TEXT, Sentence("Free some disk space."), AT, id="1")
GERMAN = {
    "%(name)s fails: %(why)s": "%(name)s schlägt fehl: %(why)s",
    "the disk is full": "die Platte ist voll",
    "Free some disk space.": "Platz schaffen.",
    "What to do: %(remedy)s": "Abhilfe: %(remedy)s",
    "critical": "kritisch",
    "User: %(user)s": "Benutzer: %(user)s",
}
IN_GERMAN = "100% {DNS} schlägt fehl: die Platte ist voll"


@pytest.fixture(autouse=True)
def german_locale(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    known = {"de": {key: (text,) for key, text in GERMAN.items()}}
    monkeypatch.setattr(catalog, "messages", lambda language: known.get(language, {}))
    with monkeypatch.context() as zone:
        zone.setenv("TZ", "CET-1")
        time.tzset()
        yield
    time.tzset()


def round_trip_message(*news: Notice) -> Message:
    """Return a message as the sending process reads it."""
    return Message.from_dict(json.loads(json.dumps(Message("gateway-a", "c", AT, news, language="de").as_dict())))


def body(*news: Notice) -> str:
    return str(mail.build_mail(MAIL, round_trip_message(*news)).get_content())


def test_an_e_mail_is_translated_and_names_its_time_zone() -> None:
    written = mail.build_mail(MAIL, round_trip_message(ALARM))
    assert written["Subject"] == f"[gateway-a] ALARM: {IN_GERMAN}"
    assert written["Content-Language"] == "de"
    assert written.get_content().splitlines()[:3] == [
        "ALARM (kritisch), gateway-a, 2. Jan. 2030, 04:04:05 CET",
        IN_GERMAN,
        "Abhilfe: Platz schaffen.",
    ]
    assert written.as_bytes().isascii()


def test_syslog_and_webhooks_stay_english() -> None:
    message = round_trip_message(replace(ALARM, kind="reminder", user="anna"))
    assert (
        syslog.format_rfc5424(message.news[0], "a").decode().endswith(f"STILL: gateway-a: {TEXT} Free some disk space.")
    )
    assert webhook.content(message)["text"].splitlines()[:4] == [
        "STILL (critical), gateway-a, 2030-01-02 03:04:05 UTC",
        TEXT,
        "What to do: Free some disk space.",
        "",
    ]


def test_e_mail_about_an_event_names_the_user_who_caused_it() -> None:
    row = {"id": 1, "kind": "maintenance", "severity": "info", "text": TEXT, "at": AT}
    assert f"{IN_GERMAN}\nBenutzer: anna  Bcc: x\n" in body(*collect_events([{**row, "user": "anna\r\nBcc: x"}], "a"))
    assert "Benutzer" not in body(*collect_events([row, {**row, "user": None}], "a"))


def test_notice_created_by_version_0_1_is_sent_untranslated() -> None:
    old = {key: value for key, value in json.loads(json.dumps(write(ALARM))).items() if key != "user"}
    written = body(read(Notice, {**old, "at": "yesterday"}))
    assert TEXT in written
    assert "yesterday" in written


def test_queued_notices_are_translated_after_a_restart(tmp_path: Path) -> None:
    memory = StateFile.load(str(tmp_path))
    memory.targets["night"] = TargetState(waiting=[ALARM])
    memory.targets["night"].defer((ALARM,), MAIL.recipients, "", 0.0)
    memory.save()
    state = StateFile.load(str(tmp_path)).targets["night"]
    assert IN_GERMAN in body(*state.waiting)
    assert IN_GERMAN in body(*state.deferred[0].news)


@pytest.mark.slow
def test_the_passive_gateways_alarm_is_translated(pair: Pair) -> None:  # noqa: F811
    def send(target: Target, message: Message) -> Any:
        sent.append(message)
        return pair.post.by("A")(target, message)

    sent: list[Message] = []
    alarm = {"key": "disk", "severity": "critical", "text": TEXT, "remedy": ""}
    pair.notifiers["A"]._config = replace(pair.world.a.config, language="de")
    pair.notifiers["A"]._send = send
    pair.notifiers["B"]._get_summary = lambda: {**pair.status("B"), "alarms": [alarm]}
    assert pair.run(60) == ["A: raised disk"]
    assert sent[0].language == "de"
    assert IN_GERMAN in body(*sent[0].news)
