"""The geometry of the strip and the graphs. Horizontal positions are in percent, so text keeps its size on a phone."""

from __future__ import annotations

from datetime import datetime, timedelta
from math import ceil, floor, log10
from typing import NamedTuple

from ..translate import format_time, local_time
from ..values import Json
from . import text

#: The narrowest period that is drawn, percent. A gateway that was off for a minute must not vanish.
THINNEST = 0.25
#: The lowest top of each graph's scale, so that noise does not look like trouble.
_LOWEST_TOP = {"rtt_ms": 1, "loss_percent": 2, "lag_bytes": 1024, "kept_bytes": 1024}


class Tick(NamedTuple):
    """A label of the time axis. A ``minor`` one is hidden on a phone."""

    x: float
    label: str
    minor: bool


class Axis:
    """The time axis of an answer to ``history`` or ``graphs``."""

    def __init__(self, answer: Json) -> None:
        self._span = answer["span"]
        self._since = _seconds(answer["since"])
        self._until = _seconds(answer["until"])

    def x(self, at: str | float) -> float:
        seconds = _seconds(at) if isinstance(at, str) else at
        return round(100 * (seconds - self._since) / (self._until - self._since), 2)

    def ticks(self) -> list[Tick]:
        """Return round times of the reader's zone."""
        start = local_time(self._since).replace(minute=0, second=0, microsecond=0)
        if self._span == "hour":  # counted in seconds, because local times repeat when summer time ends
            times = [start.timestamp() + 600 * count for count in range(13)]
        else:
            step = {"day": timedelta(hours=3), "week": timedelta(days=1), "month": timedelta(days=4)}[self._span]
            times = [(start.replace(hour=0) + step * count).timestamp() for count in range(18)]
        return [
            Tick(self.x(at), format_time(at, "time" if self._span in ("hour", "day") else "day"), count % 2 == 1)
            for count, at in enumerate(times)
            if 4 < self.x(at) < 96
        ]

    def bars(self, periods: list[Json]) -> list[Json]:
        """Return a lane's periods with ``x`` and ``width``, the short ones last so that they are on top.

        The present one reaches the edge, so that an open page has nothing new to load as it grows.
        """
        periods = [*periods[:-1], *({**period, "until": None} for period in periods[-1:])]
        bars = [self.bar(period) for period in periods if period["state"] != "unknown"]
        return sorted(bars, key=lambda bar: -bar["width"])

    def bar(self, period: Json) -> Json:
        """Return a period or a gap with ``x`` and ``width``."""
        left = max(0.0, self.x(period["since"]))
        width = max(THINNEST, round(self.x(period["until"] or self._until) - left, 2))
        return {**period, "x": min(left, round(100 - width, 2)), "width": width}


class Graph(NamedTuple):
    """One metric. The paths are in a box of 100 by 100.

    :param mean: the path of the line; ``peaks``: the path of the area up to each step's maximum.
    :param scale: the labels of the top and of the middle.
    :param summary: its figures as label and value; empty if there is no sample.
    """

    name: str
    title: str
    hint: str
    mean: str
    peaks: str
    scale: tuple[str, str]
    summary: list[tuple[str, str]]


def graphs(answer: Json) -> list[Graph]:
    """Return the graphs of an answer to the verb ``graphs``."""
    axis = Axis(answer)
    found = []
    for name, (title, hint) in text.metrics().items():
        points = answer["series"].get(name, [])
        top = _top(name, max((point["max"] for point in points), default=0))
        mean = ""
        peaks = ""
        for run in _runs(points, answer["step_s"]):
            edges = [_seconds(point["at"]) for point in run]
            xs = [axis.x(at) for at in (*edges, edges[-1] + answer["step_s"])]
            mean += f"M{xs[0]} {_y(run[0]['mean'], top)}{_steps(run, xs, 'mean', top)}"
            peaks += f"M{xs[0]} 100{_steps(run, xs, 'max', top)}V100Z"
        scale = text.value(name, top), text.value(name, top / 2)
        found.append(Graph(name, title, hint, mean, peaks, scale, text.summary(name, points)))
    return found


def _runs(points: list[Json], step_s: int) -> list[list[Json]]:
    """Split points where samples are missing. No line is drawn across such a gap."""
    runs: list[list[Json]] = []
    for point in points:
        if not runs or _seconds(point["at"]) - _seconds(runs[-1][-1]["at"]) > step_s:
            runs.append([])
        runs[-1].append(point)
    return runs


def _steps(run: list[Json], xs: list[float], key: str, top: float) -> str:
    return "".join(f"V{_y(point[key], top)}H{x}" for point, x in zip(run, xs[1:], strict=True))


def _y(value: float, top: float) -> float:
    return round(100 - 100 * value / top, 1)


def _top(name: str, highest: float) -> float:
    """Return a round value that is at least the highest one."""
    highest = max(highest, _LOWEST_TOP[name])
    if name.endswith("bytes"):
        return float(1 << (ceil(highest) - 1).bit_length())
    unit = 10.0 ** floor(log10(highest))
    return next(unit * factor for factor in (1, 2, 4, 6, 10) if unit * factor >= highest)


def _seconds(at: str) -> float:
    return datetime.fromisoformat(at).timestamp()
