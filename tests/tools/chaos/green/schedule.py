"""Draws episodes from a seed."""

from __future__ import annotations

import itertools
import random
from collections.abc import Collection, Iterator

from .changes import KINDS
from .machine import SIDES, WANS
from .verdict import Episode, Side, Wan


def draw_episodes(
    seed: int,
    count: int | None = None,
    kinds: Collection[str] = (),
    sides: Collection[Side] = SIDES,
    wans: Collection[Wan] = WANS,
) -> list[Episode]:
    """Return episodes in rounds. A round has every kind once on each of its sides.

    :param count: None: one round.
    :param kinds: empty: all.
    """
    cases = [
        (name, target, possible)
        for name in sorted(kinds or KINDS)
        for target in KINDS[name].sides
        if target in sides and (possible := [wan for wan in KINDS[name].wans if wan in wans])
    ]
    if not cases:
        return []
    return list(itertools.islice(_rounds(random.Random(seed), cases), len(cases) if count is None else count))


def _rounds(dice: random.Random, cases: list[tuple[str, Side, list[Wan]]]) -> Iterator[Episode]:
    numbers = itertools.count(1)
    # A kind's two sides get different WANs, and the next round swaps them.
    for turn in itertools.count(dice.randrange(len(WANS))):
        for place in dice.sample(range(len(cases)), len(cases)):
            name, target, wans = cases[place]
            yield Episode(next(numbers), name, target, wans[(place + turn) % len(wans)])
