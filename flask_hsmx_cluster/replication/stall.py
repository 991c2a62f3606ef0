"""An apply worker that fails at the same change again and again. Pure.

PostgreSQL cannot apply some changes that were valid where they were made: a TRUNCATE that cascades to a table of
another stream, for example. Their outcome can be stored all the same, so a rejoin replaces the rows from a snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from .channel import Stream

#: Fewer errors at one position are lost connections.
ERRORS: Final = 3
#: A replacement that has not helped is repeated after this time, s; then after twice as long, up to the second.
AGAIN_S, AGAIN_MOST_S = 60.0, 900.0


@dataclass
class _Position:
    """Where a stream stands, and how many errors it had when it got there."""

    lsn: str
    errors: int
    not_before: float = 0.0
    pause_s: float = AGAIN_S


class Stalls:
    """Finds the streams whose rows are to be replaced."""

    def __init__(self) -> None:
        self._positions: dict[str, _Position] = {}
        self._due: dict[str, int] = {}

    def look(self, streams: Iterable[Stream], now: float) -> bool:
        """Take note of the streams, about once a second; return whether one is due.

        :param now: boot time, s.
        """
        self._due = {}
        for stream in streams:
            at = self._positions.get(stream.name)
            if at is None or at.lsn != stream.origin_lsn or at.errors > stream.apply_errors:
                self._positions[stream.name] = _Position(stream.origin_lsn, stream.apply_errors)
            elif stream.enabled and stream.apply_errors - at.errors >= ERRORS and now >= at.not_before:
                self._due[stream.name] = stream.apply_errors
        return bool(self._due)

    def take(self, now: float) -> frozenset[str]:
        """Return the streams that are due, and count that as an attempt."""
        due, self._due = self._due, {}
        for name, errors in due.items():
            at = self._positions[name]
            at.errors, at.not_before, at.pause_s = errors, now + at.pause_s, min(2 * at.pause_s, AGAIN_MOST_S)
        return frozenset(due)
