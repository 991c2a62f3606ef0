"""Where a sequence goes on after a fail-over. Pure: :mod:`.sequences` reads and moves them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

#: So many numbers are skipped: what was drawn and lost in a fail-over, or waits in quarantine, is not drawn again.
MARGIN: Final = 1000
#: ... and so many where a table cannot be read, because another session has locked it.
LEAP: Final = 100_000
#: Of the numbers that are left, one in so many is skipped at most: where the rows show the last one, and where not.
_ONE_IN_VISIBLE, _ONE_IN_HIDDEN = 1000, 50


@dataclass(frozen=True)
class Numbering:
    """How a sequence counts.

    :param least: with ``most``, the numbers that both the sequence and its columns allow.
    :param visible: indexes show the last number that is in use.
    :param all_shared: no row of this gateway's own has one of its numbers.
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
        """The number towards which it counts."""
        return self.most if self.step > 0 else self.least

    @property
    def slack(self) -> int:
        """By how much the position that the other gateway knows may lag. The margin covers it."""
        plenty = (self.most - self.least) // abs(self.step) >= MARGIN * _ONE_IN_VISIBLE
        return MARGIN // 10 * abs(self.step) if plenty and not self.cycles else 0

    def target(self, own: int | None, used: int | None, told: Sequence[int], leap: bool = False) -> int | None:
        """Return the number after which this gateway is to go on; None if its sequence is well where it is.

        :param own: what it has drawn, or was set to, last.
        :param used: the last number in the rows.
        :param told: the other gateway's positions: the newest last.
        :param leap: the rows could not be read.
        """
        before = self.start - self.step
        if self.cycles:
            return self._around(own, told[-1] if told else before if used is None else used)
        known = [each for each in (*told, used, own if leap else None) if each is not None]
        last = (max if self.step > 0 else min)(known, default=before)
        sure = self.visible and not leap
        if sure and last == before and own is None:
            return None
        left = max(0, (self.end - last) // self.step)
        margin = min(LEAP if leap else MARGIN, left // (_ONE_IN_VISIBLE if sure else _ONE_IN_HIDDEN))
        ahead = -1 if own is None else (own - last) // self.step
        # The other gateway has restarted a sequence whose numbers are scarce.
        restarted = bool(told) and self.all_shared and margin < MARGIN and ahead > 2 * margin
        if ahead * 2 >= margin and not restarted:
            return None
        target = max(self.least, min(self.most, last + margin * self.step))
        return None if target == own else target

    def _around(self, own: int | None, last: int) -> int | None:
        """Return the target of a sequence that begins anew at its end."""
        first = self.least if self.step > 0 else self.most
        size = (self.end - first) // self.step + 1
        margin = min(MARGIN, size // _ONE_IN_HIDDEN)
        farthest = margin if self.all_shared else size // 2  # this gateway may draw for rows of its own
        if own is not None and margin <= (own - last) // self.step % size <= farthest:
            return None
        return first + ((last - first) // self.step + margin) % size * self.step
