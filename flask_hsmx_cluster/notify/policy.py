"""Decides when a target is notified: first notice, repeats, all-clear, batching and retries.

Pure: alarms, events and the time go in, due notices come out. Times are boot time in s.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Annotated, NotRequired, TypedDict

from ..core.backoff import compute_delay_s
from ..core.health.status import VerdictState, VerdictStatus
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.settings.notify import SEVERITIES, Target
from ..core.values import between
from .message import Notice, clean, is_severity_at_least
from .verdicts import VERDICT_KEY, VerdictTracker

#: Notices within this time are batched into one message, in seconds.
BATCH_DELAY_S = 3.0
#: Shortest interval between messages, in seconds. It limits an alarm storm.
MIN_MESSAGE_INTERVAL_S = 30.0
#: The delay after a failed delivery doubles from the first value up to the second, in seconds.
FIRST_RETRY_DELAY_S = 10.0
MAX_RETRY_DELAY_S = 3600.0
#: The maximum number of queued notices. Beyond it, the oldest of the least severe notices is dropped.
MAX_WAITING = 100
#: At most this many notified alarms are remembered. Further alarms are notified only after others have cleared.
MAX_HISTORY = 300
#: For this many seconds after a start, no alarm counts as cleared, because its check may not have run yet.
STARTUP_GRACE_S = 45.0
#: Seconds before each retry for recipients that a mail server has temporarily refused, as in greylisting.
DEFERRAL_DELAYS_S = (60.0, 120.0, 240.0, 480.0, 960.0, 1920.0)
#: Limit on deferred messages. Beyond it the oldest are dropped.
MAX_DEFERRED = 20


class HistoryEntry(TypedDict):
    """An :class:`AlarmHistory` as it is stored and sent to the peer."""

    news: Notice
    age_s: Annotated[float, between(0, 1e9)]
    open: bool
    again: Annotated[int, between(0, 10**6 - 1)]


class StoredDeferredMessage(TypedDict):
    news: tuple[Notice, ...]
    recipients: tuple[str, ...]
    attempts: int


class StoredTarget(TypedDict):
    """The stored form of a notification target's state.

    ``said`` records the alarms already notified. ``flaw`` is a warning about partial delivery, and ``put_off`` has the
    messages to retry. Version 0.1 stores neither of these two. ``verdict`` is that of the newest message. Versions up
    to 0.8 store neither ``incidents`` nor ``unshared``.
    """

    said: list[HistoryEntry]
    waiting: list[Notice]
    dropped: int
    flaw: NotRequired[str]
    put_off: NotRequired[list[StoredDeferredMessage]]
    verdict: NotRequired[VerdictState]
    incidents: NotRequired[list[HistoryEntry]]
    unshared: NotRequired[list[str]]


@dataclass
class AlarmHistory:
    """The last notice about an alarm.

    :param open: whether the last notice reported the alarm as raised, rather than cleared.
    :param recurrences: how often the alarm has recurred since then without a notice.
    """

    notice: Notice
    queued_at: float
    open: bool = True
    recurrences: int = 0

    def to_entry(self, now: float) -> HistoryEntry:
        return {"news": self.notice, "age_s": now - self.queued_at, "open": self.open, "again": self.recurrences}

    @classmethod
    def from_entry(cls, entry: HistoryEntry, now: float) -> AlarmHistory:
        return cls(entry["news"], now - entry["age_s"], entry["open"], entry["again"])


@dataclass(frozen=True)
class DeferredMessage:
    """A message that the mail server has deferred for some recipients.

    :param attempts: the number of retries for these recipients so far.
    """

    news: tuple[Notice, ...]
    recipients: tuple[str, ...]
    next_at: float
    attempts: int


@dataclass
class TargetState:
    """The state of one notification target: the alarms already notified, the queued notices, and delivery failures.

    ``histories`` follows what is queued, and ``incidents`` what is delivered. An incident is an alarm whose start the
    target has, and whose end it lacks. Both gateways keep the incidents, so that either can send that end.
    """

    histories: dict[str, AlarmHistory] = field(default_factory=dict)
    incidents: dict[str, AlarmHistory] = field(default_factory=dict)
    unshared: set[str] = field(default_factory=set)  #: the ids of the incidents that the peer does not have yet
    waiting: list[Notice] = field(default_factory=list)
    present: set[str] = field(default_factory=set)
    dropped: int = 0
    failures: int = 0
    error: str = ""
    waits_since: float = 0.0
    next_at: float = 0.0
    delivered_at: float | None = None
    warning: str = ""  #: why messages that count as delivered may not reach everybody
    deferred: list[DeferredMessage] = field(default_factory=list)
    verdict: VerdictTracker = field(default_factory=VerdictTracker)

    # -- queueing ---------------------------------------------------------------------------------------------

    def hear(
        self,
        alarms: Mapping[str, Notice],
        now: float,
        timestamp: str,
        target: Target,
        *,
        unseen: Collection[str] = (),
        gone: Collection[str] = (),
        grace: bool = False,
    ) -> None:
        """Compare the current alarms with the history, and queue a notice for each raised or cleared alarm.

        :param timestamp: the present wall-clock time, in ISO format.
        :param unseen: the ids of alarms that are not known to be over, and of gateways whose alarms are all unknown.
        :param gone: the ids of gateways that have left, and of alarms that nobody can check without them. Such alarms
            end at once, with a notice that claims no repair.
        :param grace: whether either agent has just started. If so, no alarm counts as cleared yet.
        """
        grace |= self.verdict.holds_good_news(now)
        self._reopen_incidents()
        current = {
            ident: alarm for ident, alarm in alarms.items() if is_severity_at_least(alarm.severity, target.least)
        }
        for ident, alarm in current.items():
            self._on_alarm_present(alarm, now, timestamp, target)
            self.present.add(ident)
        for ident in [ident for ident, history in self.histories.items() if history.open] + list(self.present):
            node = ident.rpartition("@")[2] if "@" in ident else ""
            is_gone = ident in gone or node in gone
            if ident in alarms or (not is_gone and (grace or ident in unseen or node in unseen)):
                continue
            self.present.discard(ident)
            self._on_alarm_ended(ident, now, timestamp, is_gone)
        self._report_flapping_alarm(now, timestamp, target)
        self._trim_queue()

    def add_events(self, events: Iterable[Notice], now: float, target: Target) -> None:
        """Queue the events that are severe enough."""
        for event in events:
            if is_severity_at_least(event.severity, target.least):
                self._enqueue(event, now)
        self._trim_queue()

    def add_verdict(self, verdict: VerdictStatus, now: float, timestamp: str, target: Target, gateway: str) -> None:
        """Queue a notice if no other one brings the present verdict. Whoever got bad news also gets the good."""
        tracker = self.verdict
        is_outdated = False
        if tracker.state != tracker.told:
            self.next_at = min(self.next_at, now + MIN_MESSAGE_INTERVAL_S)  # the target may be reachable again
            is_outdated = any(notice.key == VERDICT_KEY for notice in self.waiting)
            self.waiting = [notice for notice in self.waiting if notice.key != VERDICT_KEY]
        is_wanted = not tracker.has_bad_news or is_severity_at_least(tracker.severity, target.least)
        if is_outdated or (is_wanted and tracker.is_notice_due(now, bool(self.waiting))):
            self._enqueue(tracker.build_notice(verdict, gateway, timestamp), now)

    def _reopen_incidents(self) -> None:
        """Watch each incident that no queued notice will end.

        The peer may have opened it, its alarm may have ended during the delivery, or a full queue has dropped its end.
        """
        if len(self.waiting) >= MAX_WAITING:
            return
        queued = {notice.ident for notice in self.waiting}
        for ident, incident in self.incidents.items():
            history = self.histories.get(ident)
            if ident not in queued and not (history and history.open):
                self.histories[ident] = replace(incident)

    def _on_alarm_present(self, alarm: Notice, now: float, timestamp: str, target: Target) -> None:
        history = self.histories.get(alarm.ident)
        if history is None:
            if self._make_room_in_alarm_history(alarm):
                self._enqueue_alarm("raised", alarm, now, timestamp)
            return

        escalated = history.open and alarm.is_critical and not history.notice.is_critical
        rate_limited = now - history.queued_at < 60 * target.repeat_min and not self.verdict.has_bad_news
        if alarm.ident not in self.present and not history.open:
            history.recurrences += 1
        if escalated or (not history.open and not rate_limited):
            self._enqueue_alarm("raised", alarm, now, timestamp, times=max(1, history.recurrences))
        elif history.open and target.remind_h and now - history.queued_at >= 3600 * target.remind_h:
            self._enqueue_alarm("reminder", alarm, now, timestamp)

    def _on_alarm_ended(self, ident: str, now: float, timestamp: str, is_gone: bool) -> None:
        history = self.histories.get(ident)
        if history is None or not history.open:
            return
        history.open = False
        text = _explain_end_without_repair(history.notice.text) if is_gone else history.notice.text
        for index, notice in enumerate(self.waiting):
            if notice.ident == ident and notice.kind in ("raised", "reminder"):
                if notice.kind == "raised":  # The notice that the alarm was raised is still queued.
                    cleared = Sentence("It was cleared at %(time)s UTC.", time=timestamp[11:19])
                    text = text if is_gone else join_sentences([notice.text, cleared])
                    self.waiting[index] = replace(notice, kind="passed", text=text)
                else:
                    self.waiting[index] = replace(notice, kind="over", text=text, at=timestamp)
                return
        self._enqueue(replace(history.notice, kind="over", text=text, at=timestamp, times=1, id=""), now)

    def _report_flapping_alarm(self, now: float, timestamp: str, target: Target) -> None:
        """Once the repeat interval has passed, report how often an alarm came and went.

        Forget an alarm that stayed away.
        """
        for ident, history in list(self.histories.items()):
            if history.open or ident in self.present or now - history.queued_at < 60 * target.repeat_min:
                continue
            if history.recurrences:
                self._enqueue(
                    replace(history.notice, kind="passed", at=timestamp, times=history.recurrences, id=""), now
                )
                history.recurrences = 0
                history.queued_at = now
            else:
                del self.histories[ident]

    def _enqueue_alarm(self, kind: str, alarm: Notice, now: float, timestamp: str, times: int = 1) -> None:
        new = replace(alarm, kind=kind, at=timestamp, times=times)
        self.histories[alarm.ident] = AlarmHistory(new, now)
        for index, notice in enumerate(self.waiting):
            if notice.ident == alarm.ident and notice.kind == "raised":
                # A notice with a higher severity gets a new id, because the milder notice may already be on its way.
                if not is_severity_at_least(notice.severity, new.severity):
                    self.waiting[index] = new.named()
                return
        self._enqueue(new, now)

    def _enqueue(self, notice: Notice, now: float) -> None:
        if not self.waiting:
            self.waits_since = now
        self.waiting.append(notice.named())
        if notice.is_critical and notice.kind == "raised":  # a critical alarm shortens a long retry delay
            self.next_at = min(self.next_at, now + MIN_MESSAGE_INTERVAL_S)

    def _trim_queue(self) -> None:
        while len(self.waiting) > MAX_WAITING:
            least = min(self.waiting, key=lambda notice: SEVERITIES.index(notice.severity))
            self.waiting.remove(least)
            self.dropped += 1

    def _make_room_in_alarm_history(self, alarm: Notice) -> bool:
        """Return whether another alarm can be remembered, forgetting a cleared alarm if necessary.

        A critical alarm is always accepted.
        """
        if len(self.histories) >= MAX_HISTORY and not alarm.is_critical:
            cleared = (
                ident for ident, history in self.histories.items() if not history.open and ident not in self.present
            )
            if not (evicted := next(cleared, "")):
                return False
            del self.histories[evicted]
        return True

    # -- sending ----------------------------------------------------------------------------------------------

    def due(self, now: float) -> tuple[Notice, ...]:
        """Return the notices that are due to be sent now."""
        has_critical_alarm = any(notice.is_critical and notice.kind == "raised" for notice in self.waiting)
        is_due = now >= max(self.next_at, self.waits_since + BATCH_DELAY_S)
        return tuple(self.waiting) if is_due and not self.verdict.is_settling(now, has_critical_alarm) else ()

    def delivered(self, sent: Sequence[Notice], now: float) -> None:
        """Record that notices were delivered."""
        ids = {notice.id for notice in sent}
        self.waiting = [notice for notice in self.waiting if notice.id not in ids]
        for notice in sent:
            if notice.kind in ("raised", "reminder"):
                self.incidents[notice.ident] = AlarmHistory(notice, now)
                self.unshared.add(notice.ident)
            elif self.incidents.pop(notice.ident, None):
                self.unshared.discard(notice.ident)
        self.failures = 0
        self.error = ""
        self.dropped = 0
        self.delivered_at = now
        self.verdict.delivered = self.verdict.told
        self.next_at = now + MIN_MESSAGE_INTERVAL_S
        self.waits_since = now

    def failed(self, why: str, now: float) -> None:
        """Record a failed delivery, and back off."""
        self.failures += 1
        self.error = why
        self.next_at = now + compute_delay_s(self.failures, FIRST_RETRY_DELAY_S, MAX_RETRY_DELAY_S)

    def defer(
        self, news: tuple[Notice, ...], recipients: tuple[str, ...], why: str, now: float, attempts: int = 0
    ) -> None:
        """Schedule a retry of a message for the recipients who do not have it yet. Give up after too many retries.

        :param attempts: the number of retries made for these recipients so far.
        """
        if attempts < len(DEFERRAL_DELAYS_S):
            self.deferred.append(DeferredMessage(news, recipients, now + DEFERRAL_DELAYS_S[attempts], attempts))
        if attempts >= len(DEFERRAL_DELAYS_S) or len(self.deferred) > MAX_DEFERRED:
            self.warning = why
            self.deferred = self.deferred[-MAX_DEFERRED:]

    # -- the other gateway ------------------------------------------------------------------------------------

    def export_history(self, now: float) -> list[HistoryEntry]:
        """Return the history of delivered notices, for the peer."""
        unsent = {notice.ident for notice in self.waiting}
        histories = {ident: history for ident, history in self.histories.items() if ident not in unsent}
        return [history.to_entry(now) for history in (histories | self.incidents).values()]

    def adopt(self, entries: Sequence[HistoryEntry], now: float) -> None:
        """Replace the record of notified alarms with one that comes from the peer or from the state file."""
        self.histories = _read_entries(entries, now)
        self.incidents = {ident: replace(history) for ident, history in self.histories.items() if history.open}
        self.present = set(self.incidents)
        self.unshared = set()

    def export_unshared_incidents(self, now: float) -> list[HistoryEntry]:
        return [incident.to_entry(now) for ident, incident in self.incidents.items() if ident in self.unshared]

    def add_incidents(self, entries: Sequence[HistoryEntry], now: float) -> None:
        """Take the incidents that the peer has opened, so that they get their end from here."""
        self.incidents = _read_entries([entry for entry in entries if entry["open"]], now) | self.incidents

    def is_ended_here(self, notice: Notice) -> bool:
        """Return whether a notice is the peer's all-clear for an alarm that this gateway ends, or has ended, itself."""
        return notice.kind == "over" and (notice.ident in self.incidents or notice.ident in self.histories)

    def list_notices_to_forward(self) -> list[Notice]:
        """Return the notices to forward to the active gateway.

        Notices of alarms that are still raised are omitted, because the active gateway creates those itself.
        """
        return [notice for notice in self.waiting if notice.kind not in ("raised", "reminder")]

    def drop_forwarded_notices(self, forwarded_ids: Collection[str]) -> None:
        """Drop the notices for which the active gateway is now responsible, and reset the delivery state."""
        self.waiting = [notice for notice in self.list_notices_to_forward() if notice.id not in forwarded_ids]
        self.failures = 0
        self.error = ""
        self.warning = ""
        self.next_at = 0.0

    # -- on disk ----------------------------------------------------------------------------------------------

    def to_stored(self, now: float) -> StoredTarget:
        """Return the stored form. Times become ages, because the clock restarts at boot."""
        return {
            "said": [history.to_entry(now) for history in self.histories.values()],
            "incidents": [incident.to_entry(now) for incident in self.incidents.values()],
            "unshared": sorted(self.unshared),
            "waiting": self.waiting,
            "dropped": self.dropped,
            "flaw": self.warning,
            "verdict": self.verdict.told,
            "put_off": [
                {"news": message.news, "recipients": message.recipients, "attempts": message.attempts}
                for message in self.deferred
            ],
        }

    @classmethod
    def from_stored(cls, stored: StoredTarget, now: float, age_s: float) -> TargetState:
        """Restore a state that was stored ``age_s`` ago."""
        state = cls(waiting=stored["waiting"][:MAX_WAITING], dropped=stored["dropped"], waits_since=now)
        state.warning = stored.get("flaw", "")
        state.verdict.adopt(stored.get("verdict", "protected"))
        for message in stored.get("put_off", ()):
            if message["news"]:
                state.defer(message["news"], message["recipients"], state.warning, now, max(0, message["attempts"]))
        state.adopt(stored["said"], now - age_s)
        if "incidents" in stored:
            state.incidents = _read_entries(stored["incidents"], now - age_s)
            state.unshared = state.incidents.keys() & stored.get("unshared", ())
        else:
            for notice in state.waiting:
                if notice.kind == "raised":  # the target does not have it yet
                    state.incidents.pop(notice.ident, None)
        return state


def _read_entries(entries: Sequence[HistoryEntry], now: float) -> dict[str, AlarmHistory]:
    return {entry["news"].ident: AlarmHistory.from_entry(entry, now) for entry in entries[:MAX_HISTORY]}


def _explain_end_without_repair(text: str) -> str:
    """Put the reason before an alarm's text, because a subject shows only the beginning."""
    reason = Sentence("No repair was seen. This alarm ends because the other gateway has left or was replaced:")
    return clean(join_sentences([reason, text]))
