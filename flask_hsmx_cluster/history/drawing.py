"""The geometry of the strip and the graphs. Horizontal positions are in percent, so text keeps its size on a phone."""

from datetime import timedelta
from math import ceil, floor, log10
from typing import Literal, NamedTuple

from ..core.i18n.simulated import is_simulated
from ..core.i18n.translate import format_time, local_time
from . import text
from .api import GraphPoint, Graphs, NoActiveGatewayPeriodJson, RolePeriodJson, Window
from .facts import parse_time

#: Minimum width of a bar, in percent, so that a one-minute outage stays visible.
MIN_BAR_WIDTH = 0.25
#: Minimum of each graph's upper limit, so that noise does not look like a fault.
_MIN_SCALE = {"rtt_ms": 1, "loss_percent": 2, "lag_bytes": 1024, "kept_bytes": 1024}


class Tick(NamedTuple):
    """A label of the time axis. ``minor`` labels are hidden on small screens."""

    x: float
    label: str
    minor: bool


class Bar(NamedTuple):
    """A rectangle that shows one period on the role timeline."""

    state: str
    since: str
    until: str | None
    x: float
    width: float


class Axis:
    """The time axis of the role timeline or of the graphs."""

    def __init__(self, reply: Window) -> None:
        self._span = reply["span"]
        self._since = parse_time(reply["since"])
        self._until = parse_time(reply["until"])

    def x(self, at: str | float) -> float:
        seconds = parse_time(at) if isinstance(at, str) else at
        return round(100 * (seconds - self._since) / (self._until - self._since), 2)

    def ticks(self) -> list[Tick]:
        """Return the axis labels, at round times in the user's time zone."""
        start = local_time(self._since).replace(minute=0, second=0, microsecond=0)
        if self._span == "hour":  # Ticks are computed from Unix time, because local times repeat when summer time ends.
            times = [start.timestamp() + 600 * count for count in range(13)]
        else:
            step = {"day": timedelta(hours=3), "week": timedelta(days=1), "month": timedelta(days=4)}[self._span]
            times = [(start.replace(hour=0) + step * count).timestamp() for count in range(18)]
        return [
            Tick(self.x(at), format_time(at, "time" if self._span in ("hour", "day") else "day"), count % 2 == 1)
            for count, at in enumerate(times)
            if 4 < self.x(at) < 96
        ]

    def bars(self, periods: list[RolePeriodJson]) -> list[Bar]:
        """Return the bars of one gateway's timeline row, with the short bars last so that they are drawn on top.

        The current period's bar extends to the end of the axis, so an open page need not reload as time passes.
        """
        ends = [*(period["until"] for period in periods[:-1]), None]
        bars = [
            self._place_bar(period["state"], period["since"], until)
            for period, until in zip(periods, ends, strict=False)
            if period["state"] != "unknown"
        ]
        return sorted(bars, key=lambda bar: -bar.width)

    def bar(self, gap: NoActiveGatewayPeriodJson) -> Bar:
        """Return the timeline bar for a period without any active gateway."""
        return self._place_bar("gap", gap["since"], gap["until"])

    def _place_bar(self, state: str, since: str, until: str | None) -> Bar:
        left = max(0.0, self.x(since))
        width = max(MIN_BAR_WIDTH, round(self.x(until or self._until) - left, 2))
        return Bar(state, since, until, min(left, round(100 - width, 2)), width)


class Graph(NamedTuple):
    """The SVG data of one metric's graph, in a box of 100 by 100.

    :param mean: the SVG path of the line through the mean values.
    :param peaks: the SVG path of the area below the maximum values.
    :param scale: the labels at the top and in the middle of the vertical axis.
    :param summary: the graph's key figures as pairs of label and value. It is empty if there is no sample.
    """

    name: str
    title: str
    hint: str
    mean: str
    peaks: str
    scale: tuple[str, str]
    summary: list[tuple[str, str]]


def draw_graphs(reply: Graphs) -> list[Graph]:
    """Return one graph for each metric."""
    axis = Axis(reply)
    graphs = []
    for name, (title, hint) in text.list_metrics().items():
        if name.endswith("_ms") and is_simulated():
            continue
        points = reply["series"].get(name, [])
        top = _round_up_scale(name, max((point["max"] for point in points), default=0))
        mean = ""
        peaks = ""
        for run in _split_at_gaps(points, reply["step_s"]):
            edges = [parse_time(point["at"]) for point in run]
            xs = [axis.x(at) for at in (*edges, edges[-1] + reply["step_s"])]
            mean += f"M{xs[0]} {_scale_to_y(run[0]['mean'], top)}{_build_step_line_path(run, xs, 'mean', top)}"
            peaks += f"M{xs[0]} 100{_build_step_line_path(run, xs, 'max', top)}V100Z"
        scale = text.format_metric(name, top), text.format_metric(name, top / 2)
        summary = text.summarize_metric(name, points, reply.get("peaks_at", {}).get(name))
        graphs.append(Graph(name, title, hint, mean, peaks, scale, summary))
    return graphs


def _split_at_gaps(points: list[GraphPoint], step_s: int) -> list[list[GraphPoint]]:
    """Split points where samples are missing. No line is drawn across such a gap."""
    runs: list[list[GraphPoint]] = []
    for point in points:
        if not runs or parse_time(point["at"]) - parse_time(runs[-1][-1]["at"]) > step_s:
            runs.append([])
        runs[-1].append(point)
    return runs


def _build_step_line_path(run: list[GraphPoint], xs: list[float], key: Literal["mean", "max"], top: float) -> str:
    return "".join(f"V{_scale_to_y(point[key], top)}H{x}" for point, x in zip(run, xs[1:], strict=True))


def _scale_to_y(value: float, top: float) -> float:
    return round(100 - 100 * value / top, 1)


def _round_up_scale(name: str, highest: float) -> float:
    """Round the highest value up to a round number for the top of the scale."""
    highest = max(highest, _MIN_SCALE[name])
    if name.endswith("bytes"):
        return float(1 << (ceil(highest) - 1).bit_length())
    unit = 10.0 ** floor(log10(highest))
    return next(unit * factor for factor in (1, 2, 4, 6, 10) if unit * factor >= highest)
