"""Waiting for something to come true, with a bound."""

from __future__ import annotations

import time
from collections.abc import Callable

#: A starved machine is given so many times as long: how fast something is, benchmarks tell.
STARVED = 10


def within(seconds: float, condition: Callable[[], object]) -> bool:
    """Return whether a condition came true. It may ask an agent, which answers 50 times a second.

    :param seconds: what it takes at most on a machine that has nothing else to do.
    """
    end = time.monotonic() + seconds * STARVED
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(0.05)
    return True
