"""Withholds the alarms of probes that have failed because of an outage, from its end until they have run again."""

import math
from collections.abc import Callable, Sequence

from .alarm_events import OUTLIVE_DELAY_S
from .alarm_kinds import identify
from .alarms import Alarm, AlarmRegistry
from .snapshot import Snapshot
from .status import AlarmStatus
from .verdict import find_trouble

#: The alarm of a probe that takes more seconds than this to run again is never withheld, because its fault may last.
MAX_WITHHOLD_S = 20.0


class OutdatedProbeFilter:
    """Keeps the verdict from calling guests offline who are served again. Times are seconds on the boot clock."""

    def __init__(self, registry: AlarmRegistry, take_snapshot: Callable[[], Snapshot]) -> None:
        self._registry = registry
        self._take_snapshot = take_snapshot
        self._began_at = math.inf
        self._ended_at: float | None = -math.inf  # None during an outage

    def select(self, alarms: Sequence[Alarm], now: float) -> Sequence[Alarm]:
        """Return the conditions that may still hold."""
        if not any(alarm.recheck_s for alarm in alarms):  # a snapshot would wake the heartbeat loop
            self._ended_at = -math.inf
            return alarms
        self._follow_outage([alarm for alarm in alarms if not alarm.recheck_s], now)
        return [alarm for alarm in alarms if not self._is_outdated(alarm, now)]

    def _follow_outage(self, alarms: Sequence[Alarm], now: float) -> None:
        snapshot = self._take_snapshot()
        own = snapshot["alarms"] + [self._add_age(alarm, now) for alarm in alarms]
        by_key = {alarm["key"]: alarm for alarm in own if not identify(alarm["key"]).of_peer}
        trouble = find_trouble(by_key, path) if (path := snapshot["guest_path"]) else None
        if trouble and trouble[0] == "offline" and self._ended_at is not None:
            self._began_at, self._ended_at = now - trouble[1]["since_s"], None
        elif trouble is None and self._ended_at is None:
            self._ended_at = now

    def _add_age(self, alarm: Alarm, now: float) -> AlarmStatus:
        age_s = self._registry.age_s(alarm.key, now)
        return AlarmStatus(key=alarm.key, severity=alarm.severity, text=alarm.text, remedy="", since_s=age_s)

    def _is_outdated(self, alarm: Alarm, now: float) -> bool:
        """A probe that failed long before the outage has another cause."""
        if self._ended_at is None or alarm.recheck_s > MAX_WITHHOLD_S:
            return False
        has_come_with_outage = now - self._registry.age_s(alarm.key, now) > self._began_at - OUTLIVE_DELAY_S
        return now - self._ended_at < alarm.recheck_s and has_come_with_outage
