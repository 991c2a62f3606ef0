"""Compares what each gateway tells the operator with what guests get."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Literal

from .harms import DEAD_DATABASE, DEATH, FACT, HEALTHY, Trait
from .record import Blow, Finding

#: A headline has this long to be right after a fault or a repair.
HEADLINE_S = 30.0

#: Which guests get what they try. None: nobody tries.
Served = Literal["all", "some", "none"] | None
OFFLINE = {"offline", "partly_offline"}
_ONLINE = {"protected", "unprotected"}
_TRUE: Mapping[Served, set[str]] = {"all": _ONLINE, "some": {"partly_offline"}, "none": {"offline"}, None: _ONLINE}


@dataclass(frozen=True)
class Sight:
    """One look at the guests and at the pages.

    :param states: the verdict of each gateway that answers.
    :param evidence: their causes and alarms, for the logs.
    :param reasons: the cause and remedy below each headline.
    :param formerly_served: how many of the guests who get nothing were served since they woke.
    """

    served: Served
    states: Mapping[str, str]
    evidence: str = ""
    reasons: Mapping[str, str] = field(default_factory=dict)
    formerly_served: int = 0

    def describe(self, gateway: str) -> str:
        guests = f"{self.served} of the guests are served" if self.served else "no guest tries"
        return f"{gateway} says {self.states[gateway]}, and {guests}"


def list_wrong_headlines(sight: Sight, faults: list[Blow], holder: str, at: float) -> Iterator[Finding]:
    """Yield the verdicts that do not say what could be seen while these faults last."""
    during = ", ".join(f"{fault.kind} on {fault.gateway or 'both'}" for fault in faults) or "no fault"
    faults = [fault for fault in faults if fault.harm not in HEALTHY]
    for gateway, state in sight.states.items():
        text = f"at {at:.1f} s, {sight.describe(gateway)}; {during}"
        if state not in _list_right_states(sight, faults, gateway == holder):
            excuse = next((f"no headline shows {fault.kind}" for fault in faults if not fault.harm.visible), "")
            yield Finding(excuse or "wrong headline", text, apart=bool(excuse))
        elif state == "offline" and _is_upstream(faults) and "provider" not in sight.reasons[gateway]:
            yield Finding("provider not named", f"{text}; {sight.reasons[gateway]}")


def _list_right_states(sight: Sight, faults: list[Blow], is_holder: bool) -> set[str]:
    states = set(_TRUE[sight.served])
    if any(fault.harm in (FACT, DEATH, DEAD_DATABASE) for fault in faults):
        states.discard("protected")
        if sight.served is None:  # a fact needs no guest
            states |= OFFLINE
    is_silent = any(Trait.SILENCES in fault.traits for fault in faults)
    is_guess = any(fault.harm.moves == "trial" for fault in faults) and (is_silent or sight.formerly_served < 2)
    if (faults and not is_holder) or (is_guess and sight.served != "all"):
        states.add("unknown")
    return states


def _is_upstream(faults: list[Blow]) -> bool:
    """Return whether nothing but the provider fails, so that both gateways can find that out."""
    return bool(faults) and all(Trait.UPSTREAM in fault.traits for fault in faults)
