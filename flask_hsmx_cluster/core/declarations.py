"""Lets a process put off loading what the features declare: their kinds of alarm, topics and titles of events.

Most runs of a command never look one up. So each lookup calls :func:`complete` first.
"""

from collections.abc import Callable

_deferred: list[Callable[[], object]] = []


def defer(load: Callable[[], object]) -> None:
    _deferred.append(load)


def complete() -> None:
    while _deferred:
        _deferred.pop(0)()
