"""Notices and messages. The wording must suit a reader at night, on a phone, who does not know the cluster."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any
from uuid import uuid4

#: ``raised``, ``reminder``, ``over``: an alarm began, lasts, or was cleared. ``passed``: it was cleared before it could
#: be notified. ``event``: a recorded event. ``test``: an operator's test.
KINDS = ("raised", "over", "passed", "reminder", "event", "test")
SEVERITIES = ("info", "warning", "critical")
#: Longest text of a notice, characters.
LONGEST = 600
#: Longest subject, characters.
MAX_SUBJECT = 150
_SIGNS = {
    "raised": "ALARM", "reminder": "STILL", "over": "OVER", "passed": "CAME AND WENT", "event": "EVENT", "test": "TEST",
}  # fmt: skip


@dataclass(frozen=True)
class Notice:
    """A notice of one alarm or event.

    :param kind: one of :data:`KINDS`.
    :param ident: identifies the alarm or event, equally on both gateways.
    :param key: the alarm's key, or the event's kind.
    :param gateway: name of the reporting gateway.
    :param at: when it happened, ISO wall time.
    :param times: how often an alarm was raised since its last notice.
    :param id: lets a receiver detect duplicates.
    """

    kind: str
    ident: str
    key: str
    gateway: str
    severity: str
    text: str
    remedy: str = ""
    at: str = ""
    times: int = 1
    id: str = ""

    def named(self) -> Notice:
        """Return the notice with an id."""
        return self if self.id else replace(self, id=uuid4().hex)

    def as_dict(self) -> dict[str, Any]:
        return dict(vars(self))

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Notice:
        """Read a notice, ignoring unknown keys.

        :raises KeyError, TypeError, ValueError, AttributeError: it is malformed.
        """
        words = {key: clean(data[key]) for key in vars(cls("", "", "", "", "", "")) if key != "times"}
        if words["kind"] not in KINDS or words["severity"] not in SEVERITIES:
            raise ValueError("no news")
        times = data["times"]
        if type(times) is not int or not 0 < times < 10**6:
            raise ValueError("no news")
        return cls(**words, times=times)


def clean(value: object) -> str:
    """Return a text as one printable line of bounded length.

    :raises TypeError: it is no text.
    """
    if not isinstance(value, str):
        raise TypeError("no text")
    return "".join(sign if sign.isprintable() else " " for sign in value[:LONGEST])


def at_least(severity: str, least: str) -> bool:
    """Return whether a severity is no less than another one."""
    return SEVERITIES.index(severity) >= SEVERITIES.index(least)


@dataclass(frozen=True)
class Message:
    """The notices that are sent together.

    :param gateway: name of the sender.
    :param cluster: id of the cluster.
    :param at: when it is sent, ISO wall time.
    :param dropped: the number of notices that overflowed the queue.
    """

    gateway: str
    cluster: str
    at: str
    news: tuple[Notice, ...]
    dropped: int = 0

    @property
    def severity(self) -> str:
        """The highest severity of the notices. A cleared alarm counts as info."""
        present = [notice.severity for notice in self.news if notice.kind != "over"]
        return max(present, key=SEVERITIES.index, default="info")

    def as_dict(self) -> dict[str, Any]:
        return {**vars(self), "news": [notice.as_dict() for notice in self.news]}

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> Message:
        return cls(**{**data, "news": tuple(Notice.from_dict(notice) for notice in data["news"])})


def subject(message: Message) -> str:
    """Return one line that says the worst first."""
    first = _by_urgency(message.news)[0]
    more = f" (+{len(message.news) - 1})" if len(message.news) > 1 else ""
    text = f"[{message.gateway}] {_SIGNS[first.kind]}: {first.text}"
    room = MAX_SUBJECT - len(more)
    return (text if len(text) <= room else text[: room - 1] + "…") + more


def body(message: Message) -> str:
    """Return the whole text, each alarm with what to do about it."""
    parts = [_paragraph(notice) for notice in _by_urgency(message.news)]
    if message.dropped:
        parts.append(f"{message.dropped} more could not be kept while this message could not be delivered: see the "
                     "events on the page Network / Cluster settings.")  # fmt: skip
    parts.append(f"Sent by {message.gateway} at {_clock(message.at)}.")
    return "\n\n".join(parts) + "\n"


def line(news: Notice) -> str:
    """Return a notice as one log line."""
    times = f" ({news.times} times)" if news.times > 1 else ""
    remedy = f" {news.remedy}" if news.kind in ("raised", "reminder") and news.remedy else ""
    return f"{_SIGNS[news.kind]}: {news.gateway}: {news.text}{times}{remedy}"


def _paragraph(news: Notice) -> str:
    times = f" It came {news.times} times." if news.times > 1 else ""
    lines = [f"{_SIGNS[news.kind]} ({news.severity}), {news.gateway}, {_clock(news.at)}", f"{news.text}{times}"]
    if news.remedy and news.kind in ("raised", "reminder"):
        lines.append(f"What to do: {news.remedy}")
    return "\n".join(lines)


def _by_urgency(news: Sequence[Notice]) -> list[Notice]:
    kinds = list(_SIGNS)
    return sorted(news, key=lambda notice: (
        notice.kind == "over", -SEVERITIES.index(notice.severity), kinds.index(notice.kind), notice.at))  # fmt: skip


def _clock(iso: str) -> str:
    return f"{iso[:10]} {iso[11:19]} UTC"
