"""Picks the failed step that a proof or an alarm names, and whom an alarm blames. :mod:`.findings` words the result."""

from collections.abc import Collection, Sequence
from enum import Enum, auto
from typing import NamedTuple

from .model import Step
from .watch import PathWatch

#: The steps that fail if the provider's line is down.
_LINE_STEPS = (Step.CARRIER, Step.ROUTER)


class Summary(NamedTuple):
    """What the passive gateway's tests show.

    :param holds: whether guests would be served; None if the tests cannot tell.
    :param watch: the path that shows it best.
    :param step: the step that fails there, if any.
    """

    holds: bool | None
    watch: PathWatch
    step: Step | None = None


class Blame(Enum):
    GATEWAY = auto()
    LINE = auto()  #: guests' packets leave, nothing comes back, and no test fails
    LINE_OF_BOTH = auto()  #: nothing comes back, and the other gateway has fared no better


def summarise(watches: Sequence[PathWatch]) -> Summary:
    """Return the first failure of at least one path, or else the least complete test."""
    for watch in watches:
        if step := _find_first(watch.fails_only_here):
            return Summary(False, watch, step)
    for watch in watches:
        may_matter = {*watch.passed_on_peer, *_LINE_STEPS, Step.PEER}
        if step := _find_first(watch.trace.failed & may_matter):
            return Summary(None, watch, step)
    routed = [watch for watch in watches if Step.ROUTE in watch.trace.passed]
    weakest = min(routed or watches, key=lambda watch: Step.REPLY in watch.trace.passed)
    return Summary(Step.REPLY in weakest.trace.passed or None, weakest)


def diagnose_outage(watch: PathWatch) -> tuple[Step | None, Blame]:
    """Return the failed step, if any, that explains why guests get nothing, and who is to blame."""
    step = _find_first(watch.fails_only_here or watch.faults)
    if not watch.blames_line or step not in (None, *_LINE_STEPS):
        return step, Blame.GATEWAY
    has_outlasted_failover = watch.outage and watch.outage.is_inherited and not watch.fails_only_here
    if step in watch.fails_on_both or has_outlasted_failover:
        return step, Blame.LINE_OF_BOTH
    return step, Blame.GATEWAY if step else Blame.LINE


def _find_first(steps: Collection[Step]) -> Step | None:
    return next((step for step in Step if step in steps), None)
