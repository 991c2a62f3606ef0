"""Waiting for something to come true, with a bound."""

import time
from collections.abc import Callable

#: The timeouts of :func:`within` are multiplied by this factor for overloaded machines. Only benchmarks measure speed.
STARVED = 10
#: The pause between two looks grows, because a condition may query an agent, which allows 50 requests a second.
MIN_PAUSE_S = 0.005
MAX_PAUSE_S = 0.1


def wait_until(condition: Callable[[], object], why: Callable[[], str] = str, timeout_s: float = 120) -> None:
    """Wait for a condition, and fail with the text of ``why`` if it does not come true."""
    assert _poll(condition, timeout_s), f"not within {timeout_s:g} s: {why()}"


def within(seconds: float, condition: Callable[[], object]) -> bool:
    """Wait for a condition, and return whether it came true.

    :param seconds: the timeout on an idle machine.
    """
    return _poll(condition, seconds * STARVED)


def _poll(condition: Callable[[], object], timeout_s: float) -> bool:
    began = time.monotonic()
    while not condition():
        waited_s = time.monotonic() - began
        if waited_s > timeout_s:
            return False
        time.sleep(min(max(waited_s / 4, MIN_PAUSE_S), MAX_PAUSE_S))
    return True
