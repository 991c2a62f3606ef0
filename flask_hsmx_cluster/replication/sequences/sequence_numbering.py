"""Computes the value to which a sequence moves, so that it gives out no number that the peer may have used."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

#: How many sequence numbers are skipped at a failover, so that those of lost or quarantined rows are not reused.
SAFETY_MARGIN: Final = 1000
#: How many sequence numbers are skipped if a locked table hides the last number in use.
LOCKED_TABLE_MARGIN: Final = 100_000
#: Numbers in use count as drawn from a sequence up to a gap of more than this many.
MAX_GAP: Final = 100_000
#: At most one in this many of a sequence's remaining numbers is skipped.
#: The first value applies if the rows reveal the last number in use, and the second if they do not.
_ONE_IN_VISIBLE = 1000
_ONE_IN_HIDDEN = 50


@dataclass(frozen=True)
class SequenceNumbering:
    """The range and direction of a sequence.

    :param least: the lowest number that both the sequence and its columns allow.
    :param most: the highest such number.
    :param visible: whether indexes reveal the last number that is in use.
    :param all_shared: whether only shared rows use this sequence.
    """

    start: int
    step: int
    least: int
    most: int
    cycles: bool = False
    visible: bool = True
    all_shared: bool = True

    @property
    def end(self) -> int:
        """The limit towards which the sequence counts."""
        return self.most if self.step > 0 else self.least

    @property
    def slack(self) -> int:
        """How far the sequence may advance beyond the position that the peer knows.

        The safety margin covers this gap.
        """
        plenty = (self.most - self.least) // abs(self.step) >= SAFETY_MARGIN * _ONE_IN_VISIBLE
        return SAFETY_MARGIN // 10 * abs(self.step) if plenty and not self.cycles else 0

    def furthest(self, *numbers: int) -> int:
        """Return the number that the sequence reaches last."""
        return (max if self.step > 0 else min)(numbers)

    def is_beyond_gap(self, number: int, last: int) -> bool:
        """Return whether a number is too far ahead of ``last`` to have been drawn after it."""
        return not self.cycles and (number - last) // self.step > MAX_GAP

    def follow(self, last: int, used: Iterable[int]) -> int:
        """Return the furthest of these numbers that no wide gap parts from ``last``; ``last`` if there is none.

        The numbers beyond such a gap were imported. Whatever moves a sequence past rows asks this how far to go.
        """
        for number in sorted(used, reverse=self.step < 0):
            if (number - last) * self.step > 0 and not self.is_beyond_gap(number, last):
                last = number
        return last

    def target(self, own: int | None, used: int | None, reported: Sequence[int], leap: bool = False) -> int | None:
        """Return the value to set the sequence to, or None if it needs no change.

        :param own: the sequence's last value on this gateway.
        :param used: the last number that the table rows use.
        :param reported: the positions that the peer has reported, with the newest last.
        :param leap: whether a large range must be skipped because the rows could not be read.
        """
        before = self.start - self.step
        if self.cycles:
            return self._compute_cycling_target(own, reported[-1] if reported else before if used is None else used)
        known = [number for number in (*reported, used, own if leap else None) if number is not None]
        last = (max if self.step > 0 else min)(known, default=before)
        sure = self.visible and not leap
        if sure and last == before and own is None:
            return None
        left = max(0, (self.end - last) // self.step)
        margin = min(
            LOCKED_TABLE_MARGIN if leap else SAFETY_MARGIN, left // (_ONE_IN_VISIBLE if sure else _ONE_IN_HIDDEN)
        )
        ahead = -1 if own is None else (own - last) // self.step
        # The peer has restarted a sequence with a small range.
        restarted = bool(reported) and self.all_shared and margin < SAFETY_MARGIN and ahead > 2 * margin
        if ahead * 2 >= margin and not restarted:
            return None
        target = max(self.least, min(self.most, last + margin * self.step))
        return None if target == own else target

    def _compute_cycling_target(self, own: int | None, last: int) -> int | None:
        """Return the target of a cycling sequence."""
        first = self.least if self.step > 0 else self.most
        size = (self.end - first) // self.step + 1
        margin = min(SAFETY_MARGIN, size // _ONE_IN_HIDDEN)
        farthest = margin if self.all_shared else size // 2  # this gateway may use the sequence for its local rows
        if own is not None and margin <= (own - last) // self.step % size <= farthest:
            return None
        return first + ((last - first) // self.step + margin) % size * self.step
