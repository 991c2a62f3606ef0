"""The requests about rehearsals."""

from __future__ import annotations

from typing import Annotated, TypedDict

from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import ControlRequest
from ..core.rpc.schema import Description
from ..core.values import matches, max_length, named, one_of
from ..errors import FindingJson
from .sheet import SHEET_ID, Result
from .window import DAYS, MAX_ZONE, TIME_OF_DAY


@named("Outage")
class OutageJson(TypedDict):
    """The JSON form of :class:`.sheet.Outage`."""

    address: str
    port: str
    method: str | None
    ms: float | None
    resolution_ms: float | None
    ended: bool


class FailoverJson(TypedDict):
    to: str
    took_ms: float
    outages: list[OutageJson]


class ServiceResultJson(TypedDict):
    gateway: str
    kind: str
    name: str
    state: str
    problem: str


class ComparisonJson(TypedDict):
    equal: bool
    tables: int
    rows: int
    unsettled: int
    differing: list[str]


class RehearsalResultSummary(TypedDict):
    """The summary of a rehearsal's result. :class:`.sheet.Sheet` documents the fields."""

    id: str
    number: int
    began_at: str
    conductor: str
    first: str
    second: str
    by: str
    weekly: bool
    fail_back: bool
    shared: bool
    revision: int
    result: Result
    step: str
    failed_step: str | None
    cause: str
    remedy: str
    data: ComparisonJson | None
    active: str
    ended_at: str | None
    longest_outage: OutageJson | None


@named("Sheet")
class RehearsalResultJson(RehearsalResultSummary):
    moves: list[FailoverJson]
    services: list[ServiceResultJson]


@named("Window")
class WeeklyWindowStatus(TypedDict):
    """The weekly time window for rehearsals. ``opens_at`` is None if this gateway does not know its time zone."""

    day: str
    time: str
    zone: str
    fail_back: bool
    by: str
    allowed_at: str
    opens_at: str | None


class Plan(TypedDict):
    """The next rehearsal: it fails over from ``first`` to ``second``, and compares the data if ``shared``."""

    first: str
    second: str
    preferred: str
    fail_back: bool
    shared: bool


@named("Rehearsals")
class RehearsalOverview(TypedDict):
    """The state of rehearsals. ``running`` and ``alarm`` are the ids of the running and the failed rehearsal."""

    obstacles: list[FindingJson]
    plan: Plan | None
    running: str | None
    alarm: str | None
    window: WeeklyWindowStatus | None
    sheets: list[RehearsalResultSummary]


class WeeklyWindowChangeResult(TypedDict):
    """The result of changing the weekly window. ``delivered`` says whether the peer has received the change."""

    window: WeeklyWindowStatus | None
    delivered: bool


class AlarmDismissalResult(TypedDict):
    """The result of dismissing an alarm. ``dismissed`` is the id of the failed rehearsal."""

    dismissed: str
    delivered: bool


class GetRehearsals(ControlRequest[RehearsalOverview], name="rehearsal", rest="GET rehearsal"):
    """Whether a rehearsal can begin, the weekly window and the sheets."""


class GetRehearsalResult(ControlRequest[RehearsalResultJson], name="rehearsal_sheet", rest="GET rehearsal/sheet"):
    """The sheet of a rehearsal."""

    id: Annotated[str, matches(f"^({SHEET_ID})?$"), Description("Empty: the newest.")] = ""


class BeginRehearsal(
    ControlRequest[RehearsalResultJson],
    name="rehearsal_begin",
    changes=True,
    timeout_s=45,
    rest="POST rehearsal/begin",
    slow=True,
):
    """Begin a rehearsal; it answers before the failover."""

    fail_back: Annotated[bool, Description("Default: true, unless the preferred gateway is due.")] | None = None


class StopRehearsal(
    ControlRequest[RehearsalResultJson],
    name="rehearsal_stop",
    changes=True,
    timeout_s=10,
    rest="POST rehearsal/stop",
    slow=True,
):
    """Stop the rehearsal."""


class EnableWeeklyRehearsal(
    ControlRequest[WeeklyWindowChangeResult],
    name="rehearsal_allow",
    changes=True,
    timeout_s=20,
    rest="POST rehearsal/allow",
    slow=True,
):
    """Allow a rehearsal each week."""

    day: Annotated[str, one_of(*DAYS)]
    time: Annotated[str, matches(f"^{TIME_OF_DAY}$")]
    zone: Annotated[str, max_length(MAX_ZONE), Description("IANA name.")]
    fail_back: bool = True


class DisableWeeklyRehearsal(
    ControlRequest[WeeklyWindowChangeResult],
    name="rehearsal_disallow",
    changes=True,
    timeout_s=20,
    rest="POST rehearsal/disallow",
    slow=True,
):
    """Withdraw the weekly window."""


class DismissFailure(
    ControlRequest[AlarmDismissalResult],
    name="rehearsal_dismiss",
    changes=True,
    timeout_s=20,
    rest="POST rehearsal/dismiss",
    slow=True,
):
    """End the alarm of a failed rehearsal."""


REHEARSAL_TOPIC = Topic("rehearsal", Sentence("Open the rehearsal"), view="rehearsal", alarms=("rehearsal",))
