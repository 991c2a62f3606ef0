"""Plays an episode on a new pair, and shrinks one that has failed."""

import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from sample_app.lab.privileges import REPOSITORY

from .deeds import Operator, Violated
from .guests import Guests
from .hotel import open_hotel
from .site import TIMEOUT_S, TROUBLE, open_site
from .steps import is_possible, take

#: A pair gets this long to settle after a step, in seconds.
PATIENCE_S = 120.0
NOT_JUDGED = "not judged"


@dataclass
class Outcome:
    """The steps that were taken. After a violation, the last one has shown it."""

    steps: list[str] = field(default_factory=list)
    violation: str = ""
    text: str = ""


def play(
    choose: Callable[[Operator], Iterable[str]], logs: Path, source: Path = REPOSITORY, patience_s: float = PATIENCE_S
) -> Outcome:
    """Take the chosen steps until one ends in a violation. Those that are not possible are left out.

    :param logs: a directory, which is made for the gateways' logs after a violation.
    """
    hotel, outcome, lines = open_hotel(), Outcome(), []

    def tell(line: str) -> None:
        lines.append(f"{time.strftime('%X')} {line}")
        print(lines[-1], flush=True)

    with open_site(hotel, source) as site:
        guests = Guests(site, hotel)
        operator = Operator(site, hotel, guests, patience_s, lambda line: tell(f"    {line}"))
        try:
            for gateway in site.lab.gateways:
                gateway.start()
            for gateway in site.lab.gateways:
                gateway.wait_until_ready(TIMEOUT_S)
            site.form(site.lab.a)
            with guests.buying():
                operator.settle()
                for step in choose(operator):
                    if is_possible(operator, step):
                        outcome.steps.append(step)
                        tell(f"{len(outcome.steps):3} {step} ({_describe(operator, site.find('active').name)})")
                        take(operator, step)
        except Violated as violated:
            outcome.violation, outcome.text = violated.name, str(violated)
        except (*TROUBLE, OSError, subprocess.SubprocessError) as error:
            outcome.violation, outcome.text = NOT_JUDGED, f"{NOT_JUDGED}: {type(error).__name__}: {error}"
        tell(outcome.text or "no violation")
        if outcome.violation:
            logs.mkdir(parents=True, exist_ok=True)
            for name, text in (("steps.log", "\n".join(lines)), *site.read_logs()):
                (logs / name).write_text(text)
    return outcome


def _describe(operator: Operator, active: str) -> str:
    sight = operator.sight
    kinds = {"shared": sight.published, "disputed": sight.disputed, "undecided": sight.undecided}
    return "; ".join([f"{active} is active", *(f"{kind} {' '.join(sorted(of))}" for kind, of in kinds.items() if of)])


def shrink(failure: Outcome, replay: Callable[[Sequence[str]], Outcome]) -> Outcome:
    """Leave out ever smaller runs of steps, and then sudden faults, while the same violation remains."""

    def shortens_to(steps: Sequence[str]) -> bool:
        nonlocal failure
        outcome = replay(steps)
        if outcome.violation == failure.violation:
            failure = outcome
        return failure is outcome

    size = len(failure.steps)
    while size > 1:
        size, start = (size + 1) // 2, 0
        while start < len(failure.steps) - 1:
            *before, last = failure.steps
            if not shortens_to([*before[:start], *before[start + size :], last]):
                start += size
    for place in reversed(range(len(failure.steps))):
        steps = failure.steps
        if place < len(steps) and "+" in steps[place]:
            shortens_to([*steps[:place], steps[place].partition("+")[0], *steps[place + 1 :]])
    return failure
