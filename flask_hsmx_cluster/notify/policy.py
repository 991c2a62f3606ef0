"""Decides when a target is notified: first notice, repeats, all-clear, batching and retries.

Pure: alarms, events and the time go in, due notices come out. Times are boot time in s.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from ..sentence import Sentence, joined
from .config import SEVERITIES
from .message import Notice, at_least

#: Notices within this time are batched into one message, s.
SETTLE_S = 3.0
#: Shortest interval between messages, s. It limits an alarm storm.
BETWEEN_S = 30.0
#: After a failure: the first wait, and the longest, s.
RETRY_S = (10.0, 3600.0)
#: Limit on waiting notices. Beyond it the least severe, oldest first, are dropped and counted.
MAX_WAITING = 100
#: Limit on alarm histories. Further alarms wait for others to clear, so that none is notified repeatedly.
MAX_HISTORY = 300
#: After a start a missing alarm does not count as cleared for this long, s. Its check may not have run yet.
GRACE_S = 45.0
#: Waits before each further attempt for recipients whom a mail server has deferred, s; greylisting takes minutes.
PUT_OFF_S = (60.0, 120.0, 240.0, 480.0, 960.0, 1920.0)
#: Messages that may wait for that; of more the oldest are given up.
MAX_PUT_OFF = 20


@dataclass(frozen=True)
class Limits:
    """A target's threshold and rate limits.

    :param least: the least severity.
    :param repeat_s: the same alarm again at the earliest after, s.
    :param remind_s: a reminder while it lasts after, s; 0: none.
    """

    least: str
    repeat_s: float
    remind_s: float


@dataclass
class AlarmHistory:
    """The last notice about an alarm.

    :param at: when it was queued.
    :param open: it reported the alarm as raised.
    :param again: how often the alarm has recurred since then without a notice.
    """

    notice: Notice
    at: float
    open: bool = True
    again: int = 0


@dataclass(frozen=True)
class PutOff:
    """A message that the mail server has deferred for some recipients.

    :param attempts: made for these alone.
    """

    news: tuple[Notice, ...]
    recipients: tuple[str, ...]
    next_at: float
    attempts: int


@dataclass
class TargetState:
    """A target's history, queue and delivery state."""

    histories: dict[str, AlarmHistory] = field(default_factory=dict)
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
        self,
        alarms: Mapping[str, Notice],
        now: float,
        wall: str,
        limits: Limits,
        *,
        unseen: Collection[str] = (),
        gone: Collection[str] = (),
        grace: bool = False,
    ) -> None:
        """Queue notices for alarms that were raised or cleared.

        :param wall: the present wall time, ISO.
        :param unseen: ids of gateways whose alarms are unknown at present; these are not cleared.
        :param gone: ids of gateways that have left; their alarms end without a notice.
        :param grace: this gateway has just started, so nothing is cleared yet.
        """
        heard = {ident: alarm for ident, alarm in alarms.items() if at_least(alarm.severity, limits.least)}
        for ident, alarm in heard.items():
            self._there(alarm, now, wall, limits)
            self.present.add(ident)
        for ident in [ident for ident, last in self.histories.items() if last.open] + list(self.present):
            node = ident.rpartition("@")[2] if "@" in ident else ""
            if ident in heard or node in unseen or (grace and node not in gone):
                continue
            self.present.discard(ident)
            self._over(ident, now, wall, silently=node in gone)
        self._after_the_quiet(now, wall, limits)
        self._bound(now)

    def tell(self, events: Iterable[Notice], now: float, limits: Limits) -> None:
        """Queue the events that are severe enough."""
        for event in events:
            if at_least(event.severity, limits.least):
                self._wait(event, now)
        self._bound(now)

    def _there(self, alarm: Notice, now: float, wall: str, limits: Limits) -> None:
        last = self.histories.get(alarm.ident)
        ident = alarm.ident
        if last is None:
            return self._notify("raised", alarm, now, wall) if self._fits(alarm) else None
        worse = last.open and alarm.severity == "critical" != last.notice.severity
        quiet = now - last.at < limits.repeat_s
        if ident not in self.present and not last.open:
            last.again += 1
        if worse or (not last.open and not quiet):
            return self._notify("raised", alarm, now, wall, times=max(1, last.again))
        if last.open and limits.remind_s and now - last.at >= limits.remind_s:
            return self._notify("reminder", alarm, now, wall)
        return None

    def _over(self, ident: str, now: float, wall: str, silently: bool) -> None:
        last = self.histories.get(ident)
        if last is None or not last.open:
            return
        last.open = False
        for at, notice in enumerate(self.waiting):
            if notice.ident == ident and notice.kind in ("raised", "reminder"):
                if notice.kind == "raised":  # nobody knows yet that it was there
                    text = joined([notice.text, Sentence("It was cleared at %(time)s UTC.", time=wall[11:19])])
                    self.waiting[at] = replace(notice, kind="passed", text=text)
                else:
                    self.waiting[at] = replace(notice, kind="over", at=wall)
                return
        if not silently:
            self._wait(replace(last.notice, kind="over", at=wall, times=1, id=""), now)

    def _after_the_quiet(self, now: float, wall: str, limits: Limits) -> None:
        """After the repeat interval, report how often an alarm flapped, or forget it."""
        for ident, last in list(self.histories.items()):
            if last.open or ident in self.present or now - last.at < limits.repeat_s:
                continue
            if last.again:
                self._wait(replace(last.notice, kind="passed", at=wall, times=last.again, id=""), now)
                last.again = 0
                last.at = now
            else:
                del self.histories[ident]

    def _notify(self, kind: str, alarm: Notice, now: float, wall: str, times: int = 1) -> None:
        new = replace(alarm, kind=kind, at=wall, times=times)
        self.histories[alarm.ident] = AlarmHistory(new, now)
        for at, notice in enumerate(self.waiting):
            if notice.ident == alarm.ident and notice.kind == "raised":
                if not at_least(notice.severity, new.severity):  # with another id: the milder one may be on its way
                    self.waiting[at] = new.named()
                return
        self._wait(new, now)

    def _wait(self, notice: Notice, now: float) -> None:
        if not self.waiting:
            self.waits_since = now
        self.waiting.append(notice.named())
        if notice.severity == "critical" and notice.kind == "raised":  # it does not wait out an hour of back-off
            self.next_at = min(self.next_at, now + BETWEEN_S)

    def _bound(self, now: float) -> None:
        while len(self.waiting) > MAX_WAITING:
            least = min(self.waiting, key=lambda notice: SEVERITIES.index(notice.severity))
            self.waiting.remove(least)
            self.dropped += 1

    def _fits(self, alarm: Notice) -> bool:
        """Return whether the history can take an alarm, evicting a cleared one. A critical alarm always fits."""
        if len(self.histories) >= MAX_HISTORY and alarm.severity != "critical":
            cleared = (ident for ident, last in self.histories.items() if not last.open and ident not in self.present)
            if not (past := next(cleared, "")):
                return False
            del self.histories[past]
        return True

    # -- sending ----------------------------------------------------------------------------------------------

    def due(self, now: float) -> tuple[Notice, ...]:
        """Return what is to be sent now; empty: nothing."""
        ripe = self.waiting and now >= self.next_at and now - self.waits_since >= SETTLE_S
        return tuple(self.waiting) if ripe else ()

    def delivered(self, sent: Sequence[Notice], now: float, wall: str = "") -> None:
        """Record a delivery. An alarm that was cleared during it still needs its all-clear.

        :param wall: the present wall time, ISO.
        """
        by_id = {notice.id: notice for notice in sent}
        self.waiting = [
            replace(by_id[notice.id], kind="over", at=wall or notice.at, times=1, id="").named()
            if notice.id in by_id
            else notice
            for notice in self.waiting
            if notice != by_id.get(notice.id)
        ]
        self.failures = 0
        self.error = ""
        self.dropped = 0
        self.delivered_at = now
        self.next_at = now + BETWEEN_S
        self.waits_since = now

    def failed(self, why: str, now: float) -> None:
        """Record a failed delivery, and back off."""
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
        if attempts >= len(PUT_OFF_S) or len(self.put_off) > MAX_PUT_OFF:
            self.flaw = why
            self.put_off = self.put_off[-MAX_PUT_OFF:]

    # -- the other gateway ------------------------------------------------------------------------------------

    def history(self, now: float) -> list[dict[str, Any]]:
        """Return the history of delivered notices, for the peer."""
        unsent = {notice.ident for notice in self.waiting}
        return [
            {"news": last.notice.as_dict(), "age_s": now - last.at, "open": last.open, "again": last.again}
            for ident, last in self.histories.items()
            if ident not in unsent
        ]

    def adopt(self, history: Iterable[Mapping[str, Any]], now: float) -> None:
        """Replace the history with the peer's.

        :raises KeyError, TypeError, ValueError, AttributeError: it is malformed.
        """
        self.histories = dict(map(lambda row: _history_from(row, now), list(history)[:MAX_HISTORY]))
        self.present = {ident for ident, last in self.histories.items() if last.open}

    def hand_over(self) -> list[Notice]:
        """Return the notices to forward. The peer derives those of raised alarms itself."""
        return [notice for notice in self.waiting if notice.kind not in ("raised", "reminder")]

    def forget_waiting(self, handed: Collection[str]) -> None:
        """Drop what the other gateway has taken over, and what it sees for itself. It sends from now on.

        :param handed: ids.
        """
        self.waiting = [
            notice for notice in self.waiting if notice.id not in handed and notice.kind not in ("raised", "reminder")
        ]
        self.failures = 0
        self.error = ""
        self.flaw = ""
        self.next_at = 0.0

    # -- on disk ----------------------------------------------------------------------------------------------

    def to_dict(self, now: float) -> dict[str, Any]:
        """Return the stored form. Times become ages, because the clock restarts at boot."""
        return {
            "said": [
                {"news": last.notice.as_dict(), "age_s": now - last.at, "open": last.open, "again": last.again}
                for last in self.histories.values()
            ],
            "waiting": [notice.as_dict() for notice in self.waiting],
            "dropped": self.dropped,
            "flaw": self.flaw,
            "put_off": [
                {
                    "news": [notice.as_dict() for notice in deferred.news],
                    "recipients": deferred.recipients,
                    "attempts": deferred.attempts,
                }
                for deferred in self.put_off
            ],
        }

    @classmethod
    def from_dict(cls, data: Mapping[str, Any], now: float, passed_s: float) -> TargetState:
        """Restore the stored form.

        :param passed_s: since then, s.
        :raises KeyError, TypeError, ValueError, AttributeError: it cannot be read.
        """
        state = cls(waiting=[Notice.from_dict(row) for row in data["waiting"]][:MAX_WAITING], waits_since=now)
        state.dropped = int(data["dropped"])
        state.flaw = str(data.get("flaw", ""))  # version 0.1 keeps neither
        for row in data.get("put_off", ()):
            news = tuple(map(Notice.from_dict, row["news"]))
            to = tuple(map(str, row["recipients"]))
            if news:
                state.try_later(news, to, state.flaw, now, max(0, int(row["attempts"])))
        state.adopt(data["said"], now - passed_s)
        return state


def _history_from(row: Mapping[str, Any], now: float) -> tuple[str, AlarmHistory]:
    notice = Notice.from_dict(row["news"])
    age_s = float(row["age_s"])
    again = int(row["again"])
    if not 0 <= age_s < 1e9 or not 0 <= again < 10**6:
        raise ValueError("invalid history")
    return notice.ident, AlarmHistory(notice, now - age_s, row["open"] is True, again)
