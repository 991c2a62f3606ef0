"""The benchmark's rows and profiles, as text."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from statistics import median

from .run import Run

_TIMES = ("ping", "stream", "login", "writes")
_LOSSES = ("logins_lost", "limits_lost", "connections_lost")
HEADING = (
    "Times are ms: the median, and the worst. Losses are sums.\n"
    f"{'guests':>6} {'contender':<11}{'case':<9}{'runs':>4}"
    + "".join(f"{name:>15}" for name in _TIMES)
    + "  lost: logins, limits, connections"
)


@dataclass
class Row:
    """The runs of one case, and why others gave no figures."""

    guests: int
    contender: str
    case: str
    runs: list[Run] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)

    def count_attempts(self) -> int:
        return len(self.runs) + len(self.failures)

    def is_sound(self) -> bool:
        """Return whether every run gave figures and lost nothing."""
        return not self.failures and not any(run.figures.get(name) for run in self.runs for name in _LOSSES)

    def format(self) -> str:
        times = [f"{median(each):.0f} ({max(each):.0f})" if each else "-" for each in map(self._collect, _TIMES)]
        losses = [f"{sum(each):.0f}" if each else "-" for each in map(self._collect, _LOSSES)]
        return (
            f"{self.guests:>6} {self.contender:<11}{self.case:<9}{len(self.runs):>4}"
            + "".join(f"{text:>15}" for text in times)
            + f"  {', '.join(losses)}"
            + (f"  FAILED: {len(self.failures)}" if self.failures else "")
        )

    def format_profile(self) -> str:
        """Return the steps of the run with the median outage."""
        run = sorted(self.runs, key=lambda run: run.figures["ping"])[len(self.runs) // 2]
        return f"{self.guests} guests, {self.contender}, {self.case}: the median run\n{format_steps(run)}"

    def _collect(self, name: str) -> Sequence[float]:
        return [run.figures[name] for run in self.runs if name in run.figures]


def format_run(run: Run) -> str:
    return "; ".join([", ".join(f"{name} {value:.0f}" for name, value in run.figures.items()), *run.notes])


def format_steps(run: Run) -> str:
    """Return a line for each step: ms since the fault, ms since the step before, who, and what."""
    before = [0.0, *(ms for ms, _, _ in run.steps)]
    return "\n".join(
        f"{ms:>10.1f} {ms - last:>+8.1f}  {who:<7}{what}"
        for (ms, who, what), last in zip(run.steps, before, strict=False)
    )
