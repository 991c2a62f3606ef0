"""Notices and messages. The wording must suit a reader at night, on a phone, who does not know the cluster."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated
from uuid import uuid4

from ..core.i18n.sentence import (
    Sentence,
    add_translation_keys,
    join_sentences,
    replace_unprintable,
    restore_translatable_texts,
    shorten,
)
from ..core.settings.notify import SEVERITIES
from ..core.values import OMIT_DEFAULT, REQUIRED, Json, between, one_of, read, write

#: The kinds ``raised``, ``reminder`` and ``over`` say that an alarm has begun, still lasts, or was cleared.
#: The kind ``passed`` is for an alarm that was cleared before its notice could be sent.
#: The kind ``event`` is for a recorded event, and ``test`` is for an operator's test message.
KINDS = ("raised", "over", "passed", "reminder", "event", "test")
#: Longest text of a notice, in characters.
MAX_TEXT_LENGTH = 600
#: Longest subject, in characters.
MAX_SUBJECT_LENGTH = 150
#: Do not change these labels, because other programs search for them in syslog and webhook messages.
_LABELS = {
    "raised": "ALARM",
    "reminder": "STILL",
    "over": "OVER",
    "passed": "CAME AND WENT",
    "event": "EVENT",
    "test": "TEST",
}
_SEVERITY_NAMES = {"info": Sentence("info"), "warning": Sentence("warning"), "critical": Sentence("critical")}


def clean(value: object) -> str:
    """Return a text as one printable line of bounded length.

    :raises ValueError: it is no text.
    """
    if not isinstance(value, str):
        raise ValueError("expected a text")
    if len(value) <= MAX_TEXT_LENGTH and value.isprintable():
        return value  # Return the original object, because a Sentence object can still be translated.
    return replace_unprintable(value[:MAX_TEXT_LENGTH], " ")


#: A text from another process, which is reduced to one printable line when it is parsed.
Line = Annotated[str, clean]


@dataclass(frozen=True)
class Notice:
    """A notice of one alarm or event.

    :param kind: one of :data:`KINDS`.
    :param ident: the id of the alarm or event, which is the same on both gateways.
    :param key: the alarm's key, or the event's kind.
    :param gateway: name of the reporting gateway.
    :param at: when it happened, in ISO format.
    :param times: how often an alarm was raised since its last notice.
    :param id: a unique id of this notice, with which a receiver can detect duplicates.
    :param user: who caused the event, if that is known. Version 0.1 did not store it.
    """

    kind: Annotated[str, one_of(*KINDS)]
    ident: Line
    key: Line
    gateway: Line
    severity: Annotated[str, one_of(*SEVERITIES)]
    text: Line
    remedy: Annotated[Line, REQUIRED] = ""
    at: Annotated[Line, REQUIRED] = ""
    times: Annotated[int, between(1, 10**6 - 1), REQUIRED] = 1
    id: Annotated[Line, REQUIRED] = ""
    user: Line = ""

    @property
    def is_critical(self) -> bool:
        return self.severity == "critical"

    def named(self) -> Notice:
        """Return the notice with a unique id, generating one if it has none."""
        return self if self.id else replace(self, id=uuid4().hex)


def is_severity_at_least(severity: str, least: str) -> bool:
    """Return whether a severity reaches a minimum severity."""
    return SEVERITIES.index(severity) >= SEVERITIES.index(least)


@dataclass(frozen=True)
class Message:
    """The notices that are sent together.

    :param gateway: name of the sender.
    :param cluster: id of the cluster.
    :param at: when it is sent, in ISO format.
    :param dropped: the number of notices that overflowed the queue.
    :param language: the language of e-mails and chat messages.
    :param link: URL of the status page.
    :param verdict: whether guests are online as the message is sent.
    """

    gateway: str
    cluster: str
    at: str
    news: tuple[Notice, ...]
    dropped: int = 0
    language: str = "en"
    link: str = ""
    verdict: str = ""

    @property
    def severity(self) -> str:
        """The highest severity of the notices. A cleared alarm counts as info."""
        present = [notice.severity for notice in self.news if notice.kind != "over"]
        return max(present, key=SEVERITIES.index, default="info")

    def as_dict(self) -> Json:
        """Return the message as JSON data, with the translation keys of its texts."""
        return dict(add_translation_keys(write(self)))

    @classmethod
    def from_dict(cls, data: Json) -> Message:
        return read(cls, restore_translatable_texts(data, data.get("sentences")))


@dataclass(frozen=True)
class SendResult:
    """What became of a message.

    :param ok: it must not be sent again.
    :param answer: the server's reply, or the error.
    :param flaw: why some recipients may not get it, and what to do about that.
    :param later: the recipients that the server has deferred.
    :param sent: the ids of the notices that were delivered, which matters after a failure.
    """

    ok: bool
    answer: Line
    flaw: Annotated[Line, OMIT_DEFAULT] = ""
    later: Annotated[tuple[str, ...], OMIT_DEFAULT] = ()
    sent: Annotated[tuple[str, ...], OMIT_DEFAULT] = ()


class Layout:
    """Subject and body of a message, in English and UTC, as webhooks get them."""

    labels: Mapping[str, str] = _LABELS

    def __init__(self, message: Message) -> None:
        self.message = message

    def subject(self) -> str:
        """Return one line with the verdict and the most urgent notice."""
        first, *others = _sort_by_urgency(self.message.news)
        more = f" (+{len(others)})" if others else ""
        label = self.translate(self.labels[first.kind])
        verdict = f" ({self.translate(self.message.verdict)})" if self.message.verdict else ""
        text = f"[{self.message.gateway}] {label}{verdict}: {self.translate(first.text)}"
        return shorten(text, MAX_SUBJECT_LENGTH - len(more)) + more

    def body(self) -> str:
        """Return the whole text, each alarm with its remedy."""
        parts = [self.paragraph(notice) for notice in _sort_by_urgency(self.message.news)]
        if self.message.dropped:
            parts.append(
                [
                    Sentence(
                        "Notifications dropped while delivery was failing: %(n)s. See the cluster's events.",
                        n=self.message.dropped,
                    )
                ]
            )
        parts.append(self.footer())
        return "\n\n".join("\n".join(map(self.translate, lines)) for lines in parts) + "\n"

    def paragraph(self, notice: Notice) -> list[str]:
        """Return the lines of one notice."""
        head = Sentence(
            "%(label)s (%(severity)s), %(gateway)s, %(time)s",
            label=self.labels[notice.kind],
            severity=_SEVERITY_NAMES[notice.severity],
            gateway=notice.gateway,
            time=self.time(notice.at),
        )
        times = Sentence("It was raised %(n)s times.", n=notice.times) if notice.times > 1 else ""
        lines: list[str] = [head, join_sentences([notice.text, times])]
        if notice.remedy and notice.kind in ("raised", "reminder"):
            lines.append(Sentence("What to do: %(remedy)s", remedy=notice.remedy))
        return lines

    def footer(self) -> list[str]:
        message = self.message
        return [Sentence("Sent by %(gateway)s at %(time)s.", gateway=message.gateway, time=self.time(message.at))]

    def translate(self, text: str) -> str:
        return text

    def time(self, iso: str) -> str:
        return f"{iso[:10]} {iso[11:19]} UTC"


def format_log_line(notice: Notice) -> str:
    """Return a notice as one log line."""
    times = f" ({notice.times} times)" if notice.times > 1 else ""
    remedy = f" {notice.remedy}" if notice.kind in ("raised", "reminder") and notice.remedy else ""
    return f"{_LABELS[notice.kind]}: {notice.gateway}: {notice.text}{times}{remedy}"


def _sort_by_urgency(news: Sequence[Notice]) -> list[Notice]:
    """Sort by severity. But an alarm that still needs somebody comes before all that has already happened."""
    kinds = list(_LABELS)
    return sorted(
        news,
        key=lambda notice: (
            notice.kind == "over",
            notice.kind not in ("raised", "reminder"),
            -SEVERITIES.index(notice.severity),
            kinds.index(notice.kind),
            notice.at,
        ),
    )
