"""The benchmark's rows and profiles, as text."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import product
from math import inf, isfinite
from statistics import median

from .cases import CASES, SILENCE_S
from .contenders import DEFAULT_HEARTBEAT_MS, KEEPALIVED, split_contender
from .run import CALLS, FALSE_FAILOVER, Run

BUSY = "busy"
_MEDIANS = ("ping", "later", "stream", "login", "commits", "answers", "boot", "cpu")
_SALES = ("failed", "alone")
_PACKETS = tuple(f"{name}_{direction}" for name in CALLS for direction in ("out", "in"))
_LOSSES = ("sales_lost", "logins_lost", "limits_lost", "connections_lost")
#: How the watch of a silent port can end badly.
_ENDINGS = {"offline": f"STILL OFFLINE after {SILENCE_S} s", "both_active": "BOTH ACTIVE"}
HEADING = (
    "Times are ms, and cpu is the percentage of all processors that was busy: the median, and the worst.\n"
    "A pause that had not ended with the watch is inf.\n"
    "Counts are sums: the lost packets of call and fast (from the guest/to the guest), failed requests, sales "
    "that one gateway confirmed alone, and moves of the role.\n"
    f"{'guests':>6} {'contender':<14}{'case':<9}{'runs':>4}{'refused':>8}"
    + "".join(f"{name:>15}" for name in _MEDIANS)
    + "".join(f"{name:>12}" for name in (*CALLS, *_SALES, "moves"))
    + "  lost: sales, logins, limits, connections"
)


@dataclass
class Row:
    """The runs of one case, and why others gave no figures.

    :param rate: sales a second, if the contender has a portal.
    """

    guests: int
    contender: str
    case: str
    rate: int = 0
    runs: list[Run] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    refusals: list[str] = field(default_factory=list)

    def count_attempts(self) -> int:
        return len(self.runs) + len(self.failures) + len(self.refusals)

    def is_sound(self) -> bool:
        """Return whether every run gave figures and lost nothing."""
        harms = (*_LOSSES, *_ENDINGS, *((*_SALES, *_PACKETS) if self.case in ("request", "spare") else ()))
        return not (self.failures or self.refusals or any(any(self._collect(name)) for name in harms))

    def has_false_failover(self) -> bool:
        """Return whether the role moved without a fault: in the busy minutes, or while the hotel was filled."""
        return FALSE_FAILOVER in self.failures or any(
            run.figures.get("false_failovers") or FALSE_FAILOVER in run.notes for run in self.runs
        )

    def format_attempt(self, text: str) -> str:
        return f"  {self.guests} {self.contender} {self.case} {self.count_attempts()}: {text}"

    def format(self) -> str:
        start = f"{self.guests:>6} {self.contender:<14}{self.case:<9}{len(self.runs):>4}{len(self.refusals):>8}"
        failed = f"  FAILED: {len(self.failures)}" if self.failures else ""
        if self.case == BUSY:
            counts = (
                "  false failovers in {minutes:g} minutes: {false_failovers}".format(**run.figures) for run in self.runs
            )
            return start + "".join(counts) + failed
        packets = [f"{self._format_sum(f'{name}_out')}/{self._format_sum(f'{name}_in')}" for name in CALLS]
        medians = [f"{median(each):.0f} ({max(each):.0f})" if each else "-" for each in map(self._collect, _MEDIANS)]
        endings = [
            f"  {text}: {sum(counts):.0f} of {len(counts)} runs"
            for name, text in _ENDINGS.items()
            if any(counts := self._collect(name))
        ]
        return (
            start
            + "".join(f"{text:>15}" for text in medians)
            + "".join(f"{text:>12}" for text in (*packets, *map(self._format_sum, (*_SALES, "moves"))))
            + f"  {', '.join(map(self._format_sum, _LOSSES))}{''.join(endings)}{failed}"
        )

    def format_profile(self) -> str:
        """Return the steps of the run with the median outage."""
        run = sorted(self.runs, key=lambda run: run.figures["ping"])[len(self.runs) // 2]
        return f"{self.guests} guests, {self.contender}, {self.case}: the median run\n{format_steps(run)}"

    def _format_sum(self, name: str) -> str:
        return f"{sum(counts):.0f}" if (counts := self._collect(name)) else "-"

    def _collect(self, name: str) -> Sequence[float]:
        return [run.figures[name] for run in self.runs if name in run.figures]


def format_shares(table: Sequence[Row]) -> Iterator[str]:
    """Yield each contender's median gap in the ping as a share of keepalived's.

    Each is compared with default settings, and at the shortest heartbeat that had no false failover. An outage that
    did not end has no share.
    """
    gaps = {
        (row.guests, split_contender(row.contender), row.case): median(run.figures["ping"] for run in row.runs)
        for row in table
        if row.runs and row.case != BUSY
    }
    unstable = {row.contender for row in table if row.has_false_failover()}
    tightest: dict[str, int] = {}
    for row in table:
        if row.case == BUSY and row.runs and row.contender not in unstable:
            software, heartbeat_ms = split_contender(row.contender)
            tightest[software] = min(heartbeat_ms, tightest.get(software, heartbeat_ms))
    contenders = dict.fromkeys(split_contender(row.contender)[0] for row in table)
    defaults = dict.fromkeys(contenders, DEFAULT_HEARTBEAT_MS)
    for title, settings in (("default", defaults), ("tightest", tightest)):
        for guests, software in product(sorted({row.guests for row in table}), contenders):
            ours, theirs = ((name, settings.get(name, 0)) for name in (software, KEEPALIVED))
            shares = [
                f"{case} {gaps[guests, ours, case] / gaps[guests, theirs, case]:.2f}"
                for case in CASES
                if all(isfinite(gaps.get((guests, each, case), inf)) for each in (ours, theirs))
            ]
            if shares and software != KEEPALIVED:
                yield f"{guests:>6} {title:<9}{software}@{ours[1]} of {KEEPALIVED}@{theirs[1]}: {', '.join(shares)}"


def format_run(run: Run) -> str:
    return "; ".join([", ".join(f"{name} {value:.0f}" for name, value in run.figures.items()), *run.notes])


def format_steps(run: Run) -> str:
    """Return a line for each step: ms since the fault, ms since the step before, who, and what."""
    before = [0.0, *(ms for ms, _, _ in run.steps)]
    return "\n".join(
        f"{ms:>10.1f} {ms - last:>+8.1f}  {who:<7}{what}"
        for (ms, who, what), last in zip(run.steps, before, strict=False)
    )
