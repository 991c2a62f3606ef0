"""Waiting for something to come true, with a bound."""

from __future__ import annotations

import time
from collections.abc import Callable

#: Timeouts are multiplied by this factor for overloaded machines. Only the benchmarks measure speed.
STARVED = 10


def within(seconds: float, condition: Callable[[], object]) -> bool:
    """Wait for a condition, and return whether it came true.

    It may query an agent, which allows 50 requests a second.

    :param seconds: the timeout on an idle machine.
    """
    end = time.monotonic() + seconds * STARVED
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(0.05)
    return True
