"""Compares what each gateway tells the operator with what guests get."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Literal

from .harms import DEAD_DATABASE, DEATH, FACT
from .record import Blow, Finding

#: A headline has this long to be right after a fault or a repair.
HEADLINE_S = 30.0

#: Which guests get what they try.
Served = Literal["all", "some", "none"]
_TRUE: Mapping[Served, set[str]] = {
    "all": {"protected", "unprotected"},
    "some": {"partly_offline"},
    "none": {"offline"},
}


@dataclass(frozen=True)
class Sight:
    """One look at the guests and at the pages.

    :param states: the verdict of each gateway that answers.
    :param evidence: their causes and alarms, for the logs.
    """

    served: Served
    states: Mapping[str, str]
    evidence: str = ""


def list_wrong_headlines(sight: Sight, faults: list[Blow], holder: str, at: float) -> Iterator[Finding]:
    """Yield the verdicts that are not true while these faults last.

    Only a gateway without the virtual IP may say that it cannot know, and only during a fault.
    """
    true = _TRUE[sight.served]
    if any(fault.harm in (FACT, DEATH, DEAD_DATABASE) for fault in faults):
        true = true - {"protected"}
    for gateway, state in sight.states.items():
        if state in true or (state == "unknown" and faults and gateway != holder):
            continue
        during = ", ".join(f"{fault.kind} on {fault.gateway or 'both'}" for fault in faults) or "no fault"
        text = f"{gateway} says {state} at {at:.1f} s, and {sight.served} of the guests are served; {during}"
        unseen = next((fault for fault in faults if not fault.harm.visible), None)
        yield Finding(f"no headline shows {unseen.kind}", text, True) if unseen else Finding("wrong headline", text)
