"""Remembers when either gateway last served a guest. The decision core forgets that with each term."""

import math
import threading

from .status import GuestPathStatus

#: A guest who was served within this many seconds was served "just now".
JUST_NOW_S = 10.0


class LastServed:
    """The time of the last answer to a guest on each port, in seconds on the boot clock."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._at: dict[str, float] = {}

    def record(self, path: GuestPathStatus, observed_at: float) -> None:
        """Learn what this gateway or the other one has seen."""
        ages = (path["served_s"] or {}) | path.get("last_served_s", {})
        with self._lock:
            self._at = {
                port: max(self._at.get(port, -math.inf), observed_at - max(0.0, ages.get(port, math.inf)))
                for port in path["ports"]
                if port in ages or port in self._at
            }

    def add_to(self, path: GuestPathStatus, now: float) -> GuestPathStatus:
        """Return a path with these times. They are rounded up, or each exchange could make an answer younger."""
        ages = {port: round(now - at + 0.05, 1) for port, at in self._at.items()}
        return {**path, "last_served_s": ages, "served_just_now": any(age_s < JUST_NOW_S for age_s in ages.values())}
