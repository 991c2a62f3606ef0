"""When a target is told what: once, again, that it is over; how much in one message; and what if it does not answer.

Pure: alarms, events and the time go in, news that is due comes out. Times are boot time in s.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from .message import Notice, at_least

#: What comes within this time, s, is told in one message.
SETTLE_S = 3.0
#: From one message to the next, s: a storm is told in few.
BETWEEN_S = 30.0
#: After a failure: the first wait, and the longest, s.
RETRY_S = (10.0, 3600.0)
#: News that may wait; of more the least severe, oldest first, are dropped and counted.
MOST_WAITING = 100
#: Alarms of which is remembered what was said. More are told when others are over: none is told again and again.
MOST_SAID = 300
#: After a start an alarm that is not seen is not over yet: it may just not have been looked at, s.
GRACE_S = 45.0
#: Waits before each further attempt for recipients whom a mail server has put off, s; greylisting takes minutes.
PUT_OFF_S = (60.0, 120.0, 240.0, 480.0, 960.0, 1920.0)
#: Messages that may wait for that; of more the oldest are given up.
MOST_PUT_OFF = 20


@dataclass(frozen=True)
class Limits:
    """What a target is told.

    :param least: the least severity.
    :param repeat_s: the same alarm again at the earliest after, s.
    :param remind_s: a reminder while it lasts after, s; 0: none.
    """

    least: str
    repeat_s: float
    remind_s: float


@dataclass
class AlarmHistory:
    """What was said of an alarm.

    :param at: when, the last time.
    :param open: the last word was that it is there.
    :param again: how often it has come since without a word.
    """

    news: Notice
    at: float
    open: bool = True
    again: int = 0


@dataclass(frozen=True)
class PutOff:
    """A message that some recipients have, and that the mail server wants later for these.

    :param attempts: made for these alone.
    """

    news: tuple[Notice, ...]
    recipients: tuple[str, ...]
    next_at: float
    attempts: int


@dataclass
class TargetState:
    """One target's part: what it was told, what waits for it, and how it answers."""

    said: dict[str, AlarmHistory] = field(default_factory=dict)
    waiting: list[Notice] = field(default_factory=list)
    present: set[str] = field(default_factory=set)
    dropped: int = 0
    failures: int = 0
    error: str = ""
    waits_since: float = 0.0
    next_at: float = 0.0
    delivered_at: float | None = None
    flaw: str = ""  #: why messages that count as delivered may not reach everybody
    put_off: list[PutOff] = field(default_factory=list)

    # -- listening --------------------------------------------------------------------------------------------

    def hear(
        self, alarms: Mapping[str, Notice], now: float, wall: str, limits: Limits, *,
        unseen: Collection[str] = (), gone: Collection[str] = (), grace: bool = False,
    ) -> None:  # fmt: skip
        """Take note of the alarms that there are.

        :param wall: the present wall time, ISO.
        :param unseen: ids of gateways of whose alarms nothing is known at present: they are not over.
        :param gone: ids of gateways that have left: nobody is told of their alarms any more.
        :param grace: this gateway has just started: nothing is over yet.
        """
        heard = {ident: one for ident, one in alarms.items() if at_least(one.severity, limits.least)}
        for ident, alarm in heard.items():
            self._there(alarm, now, wall, limits)
            self.present.add(ident)
        for ident in [ident for ident, said in self.said.items() if said.open] + list(self.present):
            node = ident.rpartition("@")[2] if "@" in ident else ""
            if ident in heard or node in unseen or (grace and node not in gone):
                continue
            self.present.discard(ident)
            self._over(ident, now, wall, silently=node in gone)
        self._after_the_quiet(now, wall, limits)
        self._bound(now)

    def tell(self, events: Iterable[Notice], now: float, limits: Limits) -> None:
        """Have events told that are severe enough."""
        for one in events:
            if at_least(one.severity, limits.least):
                self._wait(one, now)
        self._bound(now)

    def _there(self, alarm: Notice, now: float, wall: str, limits: Limits) -> None:
        said, ident = self.said.get(alarm.ident), alarm.ident
        if said is None:
            return self._say("raised", alarm, now, wall) if self._has_room(alarm) else None
        worse = said.open and alarm.severity == "critical" != said.news.severity
        quiet = now - said.at < limits.repeat_s
        if ident not in self.present and not said.open:
            said.again += 1
        if worse or (not said.open and not quiet):
            return self._say("raised", alarm, now, wall, times=max(1, said.again))
        if said.open and limits.remind_s and now - said.at >= limits.remind_s:
            return self._say("reminder", alarm, now, wall)
        return None

    def _over(self, ident: str, now: float, wall: str, silently: bool) -> None:
        said = self.said.get(ident)
        if said is None or not said.open:
            return
        said.open = False
        for at, one in enumerate(self.waiting):
            if one.ident == ident and one.kind in ("raised", "reminder"):
                if one.kind == "raised":  # nobody knows yet that it was there
                    self.waiting[at] = replace(one, kind="passed", text=f"{one.text} It was over at {wall[11:19]} UTC.")
                else:
                    self.waiting[at] = replace(one, kind="over", at=wall)
                return
        if not silently:
            self._wait(replace(said.news, kind="over", at=wall, times=1, id=""), now)

    def _after_the_quiet(self, now: float, wall: str, limits: Limits) -> None:
        """Say how often an alarm came and went meanwhile, and forget those that nobody needs to know of any more."""
        for ident, said in list(self.said.items()):
            if said.open or ident in self.present or now - said.at < limits.repeat_s:
                continue
            if said.again:
                self._wait(replace(said.news, kind="passed", at=wall, times=said.again, id=""), now)
                said.again, said.at = 0, now
            else:
                del self.said[ident]

    def _say(self, kind: str, alarm: Notice, now: float, wall: str, times: int = 1) -> None:
        news = replace(alarm, kind=kind, at=wall, times=times)
        self.said[alarm.ident] = AlarmHistory(news, now)
        for at, one in enumerate(self.waiting):
            if one.ident == alarm.ident and one.kind == "raised":
                if not at_least(one.severity, news.severity):  # with another id: the milder one may be on its way
                    self.waiting[at] = news.named()
                return
        self._wait(news, now)

    def _wait(self, news: Notice, now: float) -> None:
        if not self.waiting:
            self.waits_since = now
        self.waiting.append(news.named())

    def _bound(self, now: float) -> None:
        while len(self.waiting) > MOST_WAITING:
            least = min(self.waiting, key=lambda one: ("info", "warning", "critical").index(one.severity))
            self.waiting.remove(least)
            self.dropped += 1

    def _has_room(self, alarm: Notice) -> bool:
        """Return whether one more alarm can be remembered; the first that is over makes room, a critical one has it."""
        if len(self.said) >= MOST_SAID and alarm.severity != "critical":
            past = next((ident for ident, said in self.said.items() if not said.open and ident not in self.present), "")
            if not past:
                return False
            del self.said[past]
        return True

    # -- sending ----------------------------------------------------------------------------------------------

    def due(self, now: float) -> tuple[Notice, ...]:
        """Return what is to be sent now, in one message; empty: nothing."""
        ripe = self.waiting and now >= self.next_at and now - self.waits_since >= SETTLE_S
        return tuple(self.waiting) if ripe else ()

    def delivered(self, sent: Sequence[Notice], now: float, wall: str = "") -> None:
        """Take note that a message has arrived. Of an alarm that ended while it was on its way the end is still due.

        :param wall: the present wall time, ISO.
        """
        told = {one.id: one for one in sent}
        self.waiting = [
            replace(told[one.id], kind="over", at=wall or one.at, times=1, id="").named() if one.id in told else one
            for one in self.waiting if one != told.get(one.id)
        ]  # fmt: skip
        self.failures, self.error, self.dropped = 0, "", 0
        self.delivered_at, self.next_at, self.waits_since = now, now + BETWEEN_S, now

    def failed(self, why: str, now: float) -> None:
        """Take note that it has not: the next attempt comes later each time."""
        self.failures += 1
        self.error = why
        first, longest = RETRY_S
        self.next_at = now + min(longest, first * 2.0 ** min(self.failures - 1, 20))

    def try_later(self, news: tuple[Notice, ...], to: tuple[str, ...], why: str, now: float, attempts: int = 0) -> None:
        """Keep a message for the recipients who do not have it yet, or give them up.

        :param attempts: made for them alone so far.
        """
        if attempts < len(PUT_OFF_S):
            self.put_off.append(PutOff(news, to, now + PUT_OFF_S[attempts], attempts))
        if attempts >= len(PUT_OFF_S) or len(self.put_off) > MOST_PUT_OFF:
            self.flaw, self.put_off = why, self.put_off[-MOST_PUT_OFF:]

    # -- the other gateway ------------------------------------------------------------------------------------

    def ledger(self, now: float) -> list[dict[str, Any]]:
        """Return what the target was told and has got, for the gateway that may go on with it."""
        unsent = {one.ident for one in self.waiting}
        return [
            {"news": said.news.as_dict(), "age_s": now - said.at, "open": said.open, "again": said.again}
            for ident, said in self.said.items() if ident not in unsent
        ]  # fmt: skip

    def adopt(self, ledger: Iterable[Mapping[str, Any]], now: float) -> None:
        """Take over what the target was told by the other gateway, in place of what is known here.

        :raises KeyError, TypeError, ValueError, AttributeError: it is no ledger.
        """
        self.said = dict(map(lambda row: _said(row, now), list(ledger)[:MOST_SAID]))
        self.present = {ident for ident, said in self.said.items() if said.open}

    def hand_over(self) -> list[Notice]:
        """Return what the other gateway is to tell instead of this one; what lasts it sees for itself."""
        return [one for one in self.waiting if one.kind not in ("raised", "reminder")]

    def forget_waiting(self, handed: Collection[str]) -> None:
        """Drop what the other gateway has taken over, and what it sees for itself. It sends from now on.

        :param handed: ids.
        """
        self.waiting = [
            one for one in self.waiting if one.id not in handed and one.kind not in ("raised", "reminder")
        ]  # fmt: skip
        self.failures, self.error, self.flaw, self.next_at = 0, "", "", 0.0

    # -- on disk ----------------------------------------------------------------------------------------------

    def to_dict(self, now: float) -> dict[str, Any]:
        """Return the form in which it survives the agent. Times become ages: after a boot the clock begins anew."""
        return {
            "said": [
                {"news": said.news.as_dict(), "age_s": now - said.at, "open": said.open, "again": said.again}
                for said in self.said.values()
            ],
            "waiting": [one.as_dict() for one in self.waiting],
            "dropped": self.dropped,
            "flaw": self.flaw,
            "put_off": [
                {"news": [news.as_dict() for news in one.news], "recipients": one.recipients, "attempts": one.attempts}
                for one in self.put_off
            ],
        }

    @classmethod
    def from_dict(cls, data: Mapping[str, Any], now: float, passed_s: float) -> TargetState:
        """Return what was kept.

        :param passed_s: since then, s.
        :raises KeyError, TypeError, ValueError, AttributeError: it cannot be read.
        """
        voice = cls(waiting=[Notice.from_dict(one) for one in data["waiting"]][:MOST_WAITING], waits_since=now)
        voice.dropped = int(data["dropped"])
        voice.flaw = str(data.get("flaw", ""))  # version 0.1 keeps neither
        for one in data.get("put_off", ()):
            news, to = tuple(map(Notice.from_dict, one["news"])), tuple(map(str, one["recipients"]))
            if news:
                voice.try_later(news, to, voice.flaw, now, max(0, int(one["attempts"])))
        voice.adopt(data["said"], now - passed_s)
        return voice


def _said(row: Mapping[str, Any], now: float) -> tuple[str, AlarmHistory]:
    news, age_s, again = Notice.from_dict(row["news"]), float(row["age_s"]), int(row["again"])
    if not 0 <= age_s < 1e9 or not 0 <= again < 10**6:
        raise ValueError("no ledger")
    return news.ident, AlarmHistory(news, now - age_s, row["open"] is True, again)
