"""Spreads power-offs evenly over the heartbeat interval.

The moment of the fault decides up to a whole interval of the outage. With random moments, the medians of two equal
contenders differ by a tenth even after 18 runs.
"""

from __future__ import annotations

import itertools
import time

from sample_app.lab import Gateway


class Phases:
    """Gives 1/2, 1/4, 3/4, 1/8 and so on of an interval (van der Corput's sequence), so any number of runs is even."""

    def __init__(self, heartbeat_ms: int = 100) -> None:
        self._heartbeat_ms = heartbeat_ms
        self._runs = itertools.count(1)

    def wait(self, passive: Gateway) -> None:
        """Wait until the active gateway's last heartbeat has the next of these ages."""
        bits = f"{next(self._runs):b}"
        wanted_ms = self._heartbeat_ms * int(bits[::-1], 2) / 2 ** len(bits)
        time.sleep((wanted_ms - passive.call("status")["peer"]["heard_ms"]) % self._heartbeat_ms / 1000)
