"""The texts that say why a role changed. The event log, the history and the failover rehearsals recognise them.

A planned reason carries a stable code, so that nobody has to match translated text. Reasons are shown long after the
event, so they are in the past tense.
"""

from collections.abc import Sequence

from ..i18n.sentence import Sentence
from .model import HandoverReason

#: The code of every reason that is not planned. Events store the codes, so they never change.
FAULT = "fault"
#: The cause of the step-down that ends a split-brain.
SPLIT_BRAIN = "split_brain"


class PlannedReason(Sentence):
    """A reason that is no sign of a fault."""

    code: str


def _plan(code: str, text: Sentence) -> PlannedReason:
    reason = PlannedReason(text.key, **text.values)
    reason.code = code
    return reason


def get_code(why: str) -> str:
    return why.code if isinstance(why, PlannedReason) else FAULT


CREATED = _plan("created", Sentence("it created the cluster"))
ALONE = _plan("alone", Sentence("it was the only gateway in the cluster"))
#: The reason shown when only the agent was down, and the kernel kept the virtual IPs meanwhile.
RESUMED = _plan("resumed", Sentence("its agent was restarted while its lease was still valid"))
REQUESTED = _plan("request", Sentence("an operator requested a failover"))
RETURNED = Sentence("guests got no answer from it after the failover")
TRIED = Sentence("guests seemed to get no answer, so the role moved as a trial")
#: Why a gateway handed its role over.
GRANTED = {
    HandoverReason.REQUEST: REQUESTED,
    HandoverReason.HEALTH: Sentence("the other gateway was healthier"),
    HandoverReason.STOP: _plan("stop", Sentence("its agent was stopped")),
    HandoverReason.MAINTENANCE: _plan("maintenance", Sentence("it went into maintenance")),
    HandoverReason.PREFERRED: _plan("preferred", Sentence("the preferred gateway had been healthy for long enough")),
    HandoverReason.RESTART: _plan("restart", Sentence("its agent was restarted")),
    HandoverReason.DATA: _plan("data", Sentence("the other gateway had newer data")),
}


class MeasuredTrial(Sentence):
    """The reason of a trial failover that rests on the hosts' answers."""


def is_trial(why: str) -> bool:
    return why is TRIED or isinstance(why, MeasuredTrial)


def describe_trial(ports: Sequence[str], peer: str, has_answer: bool) -> Sentence:
    """Return the reason of a trial failover.

    :param ports: the suspected ports on which only one gateway got a host's answer. With none, the trial is a guess.
    :param has_answer: this gateway is that one.
    """
    if not ports:
        return TRIED
    names = ", ".join(ports)
    text = (
        Sentence("a device on %(port)s answered it, and none answered %(peer)s", port=names, peer=peer)
        if has_answer
        else Sentence("a device on %(port)s answered %(peer)s, and none answered it", port=names, peer=peer)
    )
    return MeasuredTrial(text.key, **text.values)


def received(peer: str) -> dict[HandoverReason, Sentence]:
    """Return why a gateway was handed the role."""
    return {
        HandoverReason.REQUEST: REQUESTED,
        HandoverReason.HEALTH: Sentence("it was healthier than %(peer)s", peer=peer),
        HandoverReason.STOP: _plan("stop", Sentence("%(peer)s's agent was stopped", peer=peer)),
        HandoverReason.MAINTENANCE: _plan("maintenance", Sentence("%(peer)s went into maintenance", peer=peer)),
        HandoverReason.PREFERRED: _plan(
            "preferred", Sentence("it was the preferred gateway and had been healthy for long enough")
        ),
        HandoverReason.RESTART: _plan("restart", Sentence("%(peer)s's agent was restarted", peer=peer)),
        HandoverReason.DATA: _plan("data", Sentence("it had newer data than %(peer)s", peer=peer)),
    }
