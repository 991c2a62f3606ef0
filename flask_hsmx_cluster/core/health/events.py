"""An event, as the control socket and the REST API carry it."""

from typing import Annotated, Literal, NotRequired, TypedDict

from ..values import between, max_length, named, one_of

#: The latest accepted Unix timestamp, which is in the year 3000.
MAX_TIME = 32_503_680_000
#: A gateway whose clock has started at 0 may date an outage before that.
_Time = Annotated[float, between(-MAX_TIME, MAX_TIME)]


class ProbedOutage(TypedDict):
    """The longest time between two answers to a rehearsal's probes. ``ms`` may only be a bound of it."""

    ms: Annotated[float, between(0, 1e9)]
    bound: Literal["upper", "lower"] | None


class EventFacts(TypedDict, total=False):
    """What an event says, for programs.

    ``reason`` is a code for why the role changed. ``gap_ms`` is the time since the last sign that the other gateway was
    active. ``drained`` says whether that gateway went on forwarding. ``began_at`` and ``ended_at`` are the limits of an
    outage, in seconds since the epoch. It is ``suspected`` if no verdict has named its cause, or if the other gateway
    may have served. A ``routine`` event is
    not notified, because an alarm follows if the trouble lasts. ``upgrade`` marks the takeover of an upgrade.
    ``probed`` is what a rehearsal has measured of a failover.

    ``cause`` is the key of the alarm that caused an outage, ``split_brain`` for the step-down that ends one, or
    ``fault`` if a failover that a fault or newer data had begun did not release the role. An outage is ``total``
    if all guests were offline. The start of an alarm names the alarm that it ``follows`` from, and says whether a
    gateway's ``maintenance`` explained it, or whether it is ``flapping``. Its end says how many ``times`` it came, and
    for how long it was observed in all (``lasted_s``), unless the moment of its end is ``unseen``.
    """

    reason: Annotated[str, max_length(32)]
    gap_ms: Annotated[int, between(0, 1000 * MAX_TIME)]
    drained: bool
    began_at: _Time
    ended_at: _Time
    suspected: bool
    routine: bool
    upgrade: bool
    probed: ProbedOutage
    cause: str
    total: bool
    follows: str
    maintenance: bool
    flapping: bool
    times: Annotated[int, between(1, 2**62)]
    lasted_s: Annotated[float, between(0, MAX_TIME)]
    unseen: bool


@named("Event")
class EventJson(TypedDict):
    """An event as JSON. ``at`` is in ISO 8601, ``node`` is the gateway's name, and ``user`` caused the event."""

    id: int
    at: str
    kind: str
    severity: Annotated[str, one_of("info", "warning", "critical")]
    text: str
    evidence: list[str]
    node: str
    user: str
    facts: NotRequired[EventFacts]
