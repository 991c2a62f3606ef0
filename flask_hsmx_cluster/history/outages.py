"""Records when guests were offline, with or without a failover."""

import math
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from operator import itemgetter

from ..core.decision import reasons
from ..core.health.alarms import WEB_APP
from ..core.health.cause_wording import APP_IS_SILENT
from ..core.health.events import EventFacts
from ..core.health.status import Status
from ..core.health.verdict import (
    OBSERVATION_LAG_S,
    OUTAGES,
    get_guest_path,
    is_cause_upstream,
    is_cut_off,
    judge,
    list_alarms_of,
)
from ..core.heartbeat.interface import HeartbeatService
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.linux.clock import boot_time_s
from ..core.node.manager import Manager
from ..core.node.scheduler import Periodic
from ..core.store.store import NodeStore
from ..errors import ClusterError
from .facts import get_facts, parse_time
from .pair_outages import KINDS, MAX_NOTICE_S

JOB = "outages"
#: Seconds between two looks at the verdict: while guests are served, and during an outage.
IDLE_INTERVAL_S = 5.0
OUTAGE_INTERVAL_S = 1.0
#: The same while the other gateway is silent. Nobody else could tell then when this one died.
ALONE_INTERVAL_S = 2.0
#: That ends after this many seconds, because each look then writes to the disk, and a spare can be away for weeks.
MAX_ALONE_S = 3600.0
#: An outage goes on across a restart of the agent if the record has no longer gap than this, in seconds.
MAX_PAUSE_S = 300.0
#: A new agent searches this many events for an outage that has not ended.
_RECENT_EVENTS = 200
#: A network counts as idle if its last answer came more than this many seconds before the fault was noticed.
MAX_SILENCE_S = 60.0
_SUSPICION = Sentence("Guests seemed to get no answer from this gateway.")


@dataclass
class _Outage:
    """An outage that has not ended. Times are seconds on the boot clock.

    :ivar seen_at: when guests were last known to be offline.
    :ivar served_at: when they were first known to be served, if that is after ``seen_at``.
    :ivar awaited: the ports whose guests got no answer when this gateway gave up the role.
    """

    began_at: float
    seen_at: float
    awaited: set[str] = field(default_factory=set)
    served_at: float = -math.inf


class OutageRecorder(Manager):
    """Records the start and the end of each outage that begins while this gateway is active.

    A gateway that is cut off can't tell whether the other one serves. It records only that, and the history decides
    from both gateways' records whether it was an outage.

    :param get_status: returns the core's part of the status. With True, it asks the peer for its report first.
    :param wake: a function that runs a periodic job immediately.
    :param get_last_sample_time: returns when this gateway last stored a sample, in seconds since the epoch.
    :param measure_app_outage_s: returns for how long this gateway's web app has served nobody, or 0.
    :param note_alive: stores that this gateway still runs.
    """

    def __init__(
        self,
        store: NodeStore,
        heartbeat: HeartbeatService,
        get_status: Callable[[bool], Status],
        wake: Callable[[str], None],
        get_last_sample_time: Callable[[], float],
        measure_app_outage_s: Callable[[], float],
        note_alive: Callable[[], None],
    ) -> None:
        self._store = store
        self._heartbeat = heartbeat
        self._get_status = get_status
        self._wake = wake
        self._get_last_sample_time = get_last_sample_time
        self._measure_app_outage_s = measure_app_outage_s
        self._note_alive = note_alive
        self._active_since = -math.inf
        self._resumed_at = -math.inf
        self._earliest_start = -math.inf  # of the next outage
        self._was_active = False
        self._is_alone = False
        self._is_recovering = False
        self._cut_off_seen_at: float | None = None
        self._outage: _Outage | None = None

    def start(self) -> None:
        """Continue the outage that the previous agent has left open. Only the wall clock outlasts a reboot."""
        with suppress(ClusterError):  # a failing disk has its own alarm
            last = next((each for each in self._store.events(_RECENT_EVENTS) if each["kind"] in KINDS), None)
            if last and last["kind"] == "guests_offline" and not self._outage:
                noticed = parse_time(last["at"])
                seen = max(noticed, self._get_last_sample_time())
                pause_s = max(0.0, time.time() - seen)
                self._resumed_at = boot_time_s()
                seen_at = self._resumed_at - pause_s
                self._outage = _Outage(seen_at - (seen - get_facts(last).get("began_at", noticed)), seen_at)
                if pause_s > MAX_PAUSE_S:
                    self._end(self._outage)

    def periodic_jobs(self) -> Periodic:
        return {JOB: (self._get_interval_s, self.observe)}

    def _get_interval_s(self) -> float:
        if self._outage or self._is_recovering or self._cut_off_seen_at is not None:
            return OUTAGE_INTERVAL_S
        return ALONE_INTERVAL_S if self._is_alone else IDLE_INTERVAL_S

    def on_role_change(self) -> None:
        self._wake(JOB)

    def observe(self) -> str:
        was_active = self._was_active
        is_active = self._was_active = self._heartbeat.role == "active"
        if was_active and not is_active:
            self._is_alone = False
            self._end_cut_off()
            self._follow_handover()
        elif is_active and not was_active:
            self._active_since = boot_time_s()
        if not (is_active or self._outage):
            self._is_recovering = False
            return "the active gateway records them"
        status = self._get_status(not is_active)
        if not self._outage and status["node"]["role"] != "active":
            return "the role has just moved"  # The peer has yet to report its takeover, which looks like an outage.
        if is_active:
            self._watch_own_reach(status)
        verdict = judge(self._drop_alarms_in_recovery(status))
        if verdict["state"] in OUTAGES:
            # In a partial outage, such as a wait, guests may go on browsing.
            headline = verdict["text"] if verdict["state"] == "offline" else ""
            text = join_sentences([headline, verdict["cause"]], ": ")
            facts = EventFacts(cause=verdict["alarm"] or "", total=bool(headline))
            (self._outage or self._begin(text, verdict["since_s"] or 0.0, facts)).seen_at = boot_time_s()
        elif self._outage and not (verdict["state"] == "unknown" and is_cause_upstream(verdict)):
            # While the test of the uplink fails, the guests may only have given up.
            self._end_if_over(self._outage, status, is_known=verdict["state"] != "unknown")
        return "an outage" if self._outage else "no outage"

    def _drop_alarms_in_recovery(self, status: Status) -> Status:
        """An alarm outlasts its fault by some seconds. They are no outage, but may be the first news of a short one."""
        if not (self._outage or self._is_recovering):
            return status
        passed = self._heartbeat.snapshot()["passed_checks"]
        alarms = [alarm for alarm in status["alarms"] if alarm["key"] not in passed]
        self._is_recovering = len(alarms) < len(status["alarms"])
        if self._is_recovering and not self._outage:  # if the fault returns, its alarm still has the first one's age
            self._earliest_start = max(self._earliest_start, boot_time_s())
        return status | {"alarms": alarms}

    def _watch_own_reach(self, status: Status) -> None:
        peer = status["peer"]
        self._is_alone = peer is not None and peer["role"] == "unknown" and _measure_alone_s(status) < MAX_ALONE_S
        if self._is_alone:
            self._note_alive()
        if not is_cut_off(status):
            self._end_cut_off()
            return
        if self._cut_off_seen_at is None:
            self._record_cut_off(status)
        self._cut_off_seen_at = boot_time_s()

    def _record_cut_off(self, status: Status) -> None:
        alarms = list_alarms_of(status, own=True)
        last = min((alarms[f"carrier_{port}"] for port in get_guest_path(status)["ports"]), key=itemgetter("since_s"))
        unplugged_s = last["since_s"]
        # The other gateway is likely to be dead only if it fell silent while the guests' cable was still there.
        is_suspicion = _measure_alone_s(status) < unplugged_s + OBSERVATION_LAG_S
        began_at = max(boot_time_s() - min(unplugged_s, status["node"]["since_s"]), self._earliest_start)
        facts = EventFacts(began_at=_to_wall_time(began_at), suspected=is_suspicion, cause=last["key"])
        text = Sentence(
            "%(name)s has no carrier towards the guests, and does not hear the other gateway.",
            name=status["node"]["name"],
        )
        self._store.record("cut_off", "info", text, facts=facts)

    def _end_cut_off(self) -> None:
        """An outage that follows at once continues the cut-off, but must not reach back into it."""
        if self._cut_off_seen_at is not None:
            self._store.record("cut_off_ended", "info", Sentence("This gateway is no longer cut off."))
            self._earliest_start, self._cut_off_seen_at = self._cut_off_seen_at, None

    def _follow_handover(self) -> None:
        """Wait for the guests who got no answer here. A handover can cure a fault before any verdict names it."""
        if self._measure_app_outage_s():
            (self._outage or self._begin(APP_IS_SILENT, 0.0, {"cause": WEB_APP})).seen_at = boot_time_s()
        snapshot = self._heartbeat.snapshot()
        if snapshot["unanswered_s"] and (self._outage or reasons.get_code(snapshot["node"]["why"]) == reasons.FAULT):
            outage = self._outage or self._begin(_SUSPICION, 0.0, {"suspected": True})
            outage.seen_at = boot_time_s()
            outage.awaited = set(snapshot["unanswered_s"])

    def _begin(self, text: str, noticed_s: float, facts: EventFacts) -> _Outage:
        """Date an outage from the guests' last answer. In a network that was idle, that says nothing of the fault."""
        snapshot, now = self._heartbeat.snapshot(), boot_time_s()
        ages = (age_s for age_s in snapshot["unanswered_s"].values() if age_s < noticed_s + MAX_SILENCE_S)
        failing_s = max(self._measure_app_outage_s(), snapshot["failing_s"].get(facts.get("cause", ""), 0.0))
        age_s = max([noticed_s, min(failing_s, now - self._active_since), *ages])
        age_s = max(0.0, min(age_s, now - self._earliest_start))
        self._outage = _Outage(now - age_s, now)
        evidence = Sentence("It began about %(seconds)s s earlier.", seconds=round(age_s))
        facts = EventFacts(began_at=_to_wall_time(now - age_s), suspected=False, total=False) | facts
        self._store.record("guests_offline", "critical", text, [evidence], facts)
        return self._outage

    def _end_if_over(self, outage: _Outage, status: Status, is_known: bool) -> None:
        is_awaiting = bool(outage.awaited) and outage.awaited.isdisjoint(get_guest_path(status)["served_s"] or ())
        now = boot_time_s()
        is_served = is_known and not is_awaiting and outage.seen_at > self._resumed_at
        if is_served and outage.served_at < outage.seen_at:
            outage.served_at = now
        # A new agent needs a moment to find the fault again. After a failover, the news takes a moment too.
        if now - self._resumed_at >= MAX_NOTICE_S and (is_served or now - outage.seen_at >= MAX_NOTICE_S):
            self._end(outage)

    def _end(self, outage: _Outage) -> None:
        is_served = outage.served_at >= outage.seen_at
        ended_at = max(outage.served_at, outage.seen_at)
        # An alarm can outlast this outage. Guests are then served for at least one look before the next one.
        self._earliest_start = max(self._earliest_start, ended_at + OUTAGE_INTERVAL_S)
        # The text gives no length, because this record may be only a part of the pair's outage.
        text = Sentence("The outage is over.") if is_served else Sentence("This gateway did not see the outage end.")
        facts = EventFacts(began_at=_to_wall_time(outage.began_at), ended_at=_to_wall_time(ended_at))
        self._store.record("guests_served" if is_served else "guests_unknown", "info", text, facts=facts)
        self._outage = None


def _measure_alone_s(status: Status) -> float:
    """Return for how long an active gateway has held its role without hearing the other one."""
    heard_ms = status["peer"]["heard_ms"] if status["peer"] else None
    return min(status["node"]["since_s"], math.inf if heard_ms is None else heard_ms / 1000)


def _to_wall_time(at: float) -> float:
    return round(time.time() - (boot_time_s() - at), 3)
