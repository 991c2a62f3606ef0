"""Gets a message past a receiver that refuses its size or its text, so that it does not block later alarms.

A refused message is halved. A single notice is shortened, then sent without its text, and at last replaced by an alarm
about the refusal. A receiver that refuses even that has another fault, and the notices stay in the queue.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

from ..core.i18n.sentence import Sentence, shorten
from ..core.linux.clock import boot_time_s
from ..core.settings.notify import SEVERITIES
from .delivery import ContentRefused, DeliveryFailed, PartlyDelivered
from .message import Message, Notice

#: Delay between the parts of a message, in seconds. Slack and Google Chat accept one message per second.
PART_INTERVAL_S = 1.1
#: No part is sent after this many seconds, so that the sender can report its result before the agent kills it.
PARTS_TIMEOUT_S = 60
#: Length of a shortened notice, in characters.
SHORT_LENGTH = 160
_REFUSED_KEY = "notify_refused"


class Delivery:
    """Sends one message, in as many parts as its receiver needs.

    :param send: sends a part, and returns the server's reply.
    """

    def __init__(self, send: Callable[[Message], str]) -> None:
        self._send = send
        self.answer = ""  #: the reply to the last part that has arrived
        self.sent: list[str] = []  #: ids of the notices that have arrived
        self.warning = ""
        self.deferred_recipients: list[str] = []

    def run(self, message: Message) -> None:
        """Send all notices, or raise :class:`DeliveryFailed` for the first that does not arrive."""
        waiting = message.news
        size = len(waiting)
        deadline = boot_time_s() + PARTS_TIMEOUT_S
        while waiting:
            if boot_time_s() > deadline:
                raise DeliveryFailed(Sentence("The server took more than %(seconds)s s.", seconds=PARTS_TIMEOUT_S))
            part = replace(message, news=waiting[:size], dropped=0 if self.sent else message.dropped)
            try:
                self._send_part(part)
            except ContentRefused as refusal:
                if len(part.news) > 1:
                    size = len(part.news) // 2
                    waiting = _sort_by_severity(waiting)
                    continue
                self._resend_refused_notice(part, refusal)
            self.sent += [notice.id for notice in part.news]
            waiting = waiting[size:]
            if waiting:
                time.sleep(PART_INTERVAL_S)

    def _send_part(self, part: Message) -> None:
        try:
            self.answer = self._send(part)
        except PartlyDelivered as partly:
            self.answer = partly.message
            self.warning = partly.warning or self.warning
            self.deferred_recipients += [
                recipient for recipient in partly.deferred_recipients if recipient not in self.deferred_recipients
            ]

    def _resend_refused_notice(self, part: Message, refusal: ContentRefused) -> None:
        """Retry a refused notice in reduced forms, until the receiver accepts one."""
        [notice] = part.news
        attempts = [replace(part, news=(shorter,), link="") for shorter in _shorten(notice)]
        if not refusal.permanent:
            time.sleep(PART_INTERVAL_S)
            attempts.insert(0, part)
        for attempt in attempts:
            with suppress(ContentRefused):
                return self._send_part(attempt)
        if notice.kind == "test":
            raise refusal
        self._send_part(replace(part, news=(_build_substitute_notice(notice),), link=""))
        time.sleep(PART_INTERVAL_S)
        try:  # retry once: the refusal may have come from an outage that has just ended
            return self._send_part(part)
        except ContentRefused as error:
            self.warning = Sentence("The notification %(key)s was refused: %(why)s", key=notice.key, why=error.message)


def _shorten(notice: Notice) -> Iterator[Notice]:
    yield replace(notice, text=shorten(notice.text, SHORT_LENGTH), remedy="")
    yield replace(notice, text=Sentence("%(name)s: see the status page.", name=notice.key), remedy="")


def _build_substitute_notice(notice: Notice) -> Notice:
    """Return a generic notice with the severity of a refused notice, but none of its text."""
    severity = "critical" if notice.severity == "critical" and notice.kind != "over" else "warning"
    text = Sentence("A notification was refused. See the status page.")
    return Notice("raised", _REFUSED_KEY, _REFUSED_KEY, notice.gateway, severity, text, at=notice.at).named()


def _sort_by_severity(news: Sequence[Notice]) -> tuple[Notice, ...]:
    """Sort notices so that the most severe alarms come first. The notices about one alarm keep their order."""
    ranks: dict[str, int] = {}
    for notice in news:
        rank = -1 if notice.kind == "over" else SEVERITIES.index(notice.severity)
        ranks[notice.ident] = max(rank, ranks.get(notice.ident, rank))
    return tuple(sorted(news, key=lambda notice: -ranks[notice.ident]))
