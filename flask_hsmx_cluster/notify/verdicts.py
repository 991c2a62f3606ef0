"""Decides when the verdict itself needs a message, so that a target's newest message has the present one.

Pure, like :mod:`.policy`. Times are boot time in s.
"""

import math
from collections import Counter
from collections.abc import Collection

from ..core.health.alarm_events import SAME_FAULT_S
from ..core.health.alarm_kinds import PEER_PREFIX, identify
from ..core.health.status import VerdictState, VerdictStatus
from ..core.health.verdict import HEADLINES, NOT_FULLY_PROTECTED, is_cause_upstream
from ..core.i18n.sentence import Sentence, join_sentences
from .message import Notice, clean

#: The key of the notice about a new verdict.
VERDICT_KEY = "verdict"
#: A new verdict waits this many seconds for an alarm that carries it. A missing spare has its alarm after a minute.
CHANGE_DELAY_S = 6.0
NO_SPARE_DELAY_S = 70.0
#: Messages wait this many seconds for a trial and its return, or for the proofs and the tables of a new spare.
SETTLE_S = 15.0
#: The verdict flaps once a state was lost this often, with no calm of a repeat interval in between.
FLAPPING_LOSSES = 4
_CAUSES_OF_TRIALS = ("uplink_*", "unseen_*", "silence_*", "guests_*")
_ONLINE = ("protected", "unprotected")


class VerdictTracker:
    """Compares the present verdict with the one that a target has."""

    def __init__(self) -> None:
        #: The state in the newest message, or in the one that is queued.
        self.told: VerdictState = "protected"
        #: The state in the newest delivered message. The peer gets this one, because a failover drops queued alarms.
        self.delivered: VerdictState = "protected"
        self.state: VerdictState = "protected"
        self._lacks_proofs = False
        self._only_differs_since: float | None = None
        self._is_mild_doubt = False
        self._trial_ends_at = -math.inf
        self._changed_at = -math.inf
        self._doubted_at = -math.inf
        self._told_at = -math.inf
        self._repeat_s = 0.0
        self._losses: Counter[VerdictState] = Counter()  # how often each good state was lost since the last calm
        self._relapses = 0  # how often the trouble has returned while its all-clear was waiting

    def observe(
        self, verdict: VerdictStatus, now: float, repeat_s: float, critical: Collection[str], role_s: float
    ) -> None:
        """Note the present verdict.

        :param repeat_s: the target's repeat interval.
        :param critical: the keys of both gateways' critical alarms.
        :param role_s: for how many seconds this gateway has had its role.
        """
        state = verdict["state"]
        self._repeat_s = repeat_s
        key = (verdict["alarm"] or "").removeprefix(PEER_PREFIX)
        self._is_mild_doubt = state == "unknown" and bool(key) and key not in critical
        self._lacks_proofs = state == "unprotected" and not verdict["alarm"]
        if state != "unprotected" or verdict["text"] != NOT_FULLY_PROTECTED:
            self._only_differs_since = None
        elif self._only_differs_since is None:
            self._only_differs_since = now
        if state not in _ONLINE and identify(verdict["alarm"] or "").kind.name in _CAUSES_OF_TRIALS:
            # A dead line shows long before its trial. Other outages upstream get theirs before a message is due.
            is_known = state == "offline" and is_cause_upstream(verdict) and role_s > SETTLE_S
            if now - self._doubted_at >= SAME_FAULT_S and not is_known:
                self._trial_ends_at = now + SETTLE_S
            self._doubted_at = now
        if state == self.state:
            return
        if now - self._changed_at >= repeat_s:
            self._losses.clear()
        if _is_worse(state, self.state):
            if self.holds_good_news(now):
                self._relapses += 1
            self._losses[self.state] += 1
        self.state = state
        self._changed_at = now

    def is_settling(self, now: float, has_critical_alarm: bool = False) -> bool:
        """Return whether messages wait, because a second one would soon have to correct the verdict.

        :param has_critical_alarm: one is queued. It awaits no proofs, because its end gets a second message anyway.
        """
        # After a release, alarms about the tables outlast the spare's return by some seconds, and get no message.
        since = (
            self._changed_at if self._lacks_proofs and self._only_differs_since is None else self._only_differs_since
        )
        awaits_spare = since is not None and not has_critical_alarm and now - since < SETTLE_S
        return now < self._trial_ends_at or awaits_spare

    @property
    def has_bad_news(self) -> bool:
        return _is_worse(self.state, self.told)

    def holds_good_news(self, now: float) -> bool:
        """Return whether an all-clear must wait, because the verdict flaps."""
        is_flapping = self._losses[self.state] >= FLAPPING_LOSSES and now - self._changed_at < SAME_FAULT_S
        return is_flapping and _is_worse(self.told, self.state)

    def is_notice_due(self, now: float, has_message: bool) -> bool:
        """Return whether the verdict needs a notice of its own.

        :param has_message: other notices are queued, whose message will have the verdict.
        """
        if self._relapses and (has_message or now - self._told_at >= self._repeat_s):
            return True
        if has_message or self.state == self.told or self.holds_good_news(now):
            return False
        has_lost_spare = self.state in _ONLINE and self.has_bad_news
        return now - self._changed_at >= (NO_SPARE_DELAY_S if has_lost_spare else CHANGE_DELAY_S)

    @property
    def severity(self) -> str:
        if self.state not in _ONLINE:
            return "warning" if self._is_mild_doubt else "critical"
        return "warning" if self.has_bad_news else "info"

    def build_notice(self, verdict: VerdictStatus, gateway: str, timestamp: str) -> Notice:
        """Return the notice about the present verdict. Its text has the headline, because syslog has no subject."""
        summary = Sentence("Returns of the fault since the last message: %(n)s.", n=self._relapses)
        headline = join_sentences([verdict["text"], "."], "")
        text = join_sentences([headline, verdict["cause"], verdict["remedy"], summary if self._relapses else ""])
        return Notice("event", VERDICT_KEY, VERDICT_KEY, gateway, self.severity, clean(text), at=timestamp)

    def adopt(self, state: VerdictState) -> None:
        """Note the state of a message that the peer or an earlier agent has sent."""
        self.told = self.delivered = state

    def mark_told(self, now: float) -> None:
        self.told = self.state
        self._told_at = now
        self._relapses = 0


def _is_worse(state: VerdictState, other: VerdictState) -> bool:
    worst_first = list(HEADLINES)
    return worst_first.index(state) < worst_first.index(other)
