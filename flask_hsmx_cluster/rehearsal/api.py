"""The requests about rehearsals."""

from dataclasses import dataclass
from typing import Annotated

from ..core.health.alarm_kinds import (
    AlarmKind,
    declare_alarms,
)
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import ControlRequest
from ..core.rpc.schema import Description
from ..core.values import matches, max_length, named, one_of
from ..errors import FindingJson
from .sheet import SHEET_ID, Failover, Outage, ServiceResult, Sheet, SheetHead, find_longest_outage
from .window import DAYS, MAX_ZONE, TIME_OF_DAY, Window


@dataclass(frozen=True)
class RehearsalSummary(SheetHead):
    longest_outage: Outage | None = None


@named("Sheet")
@dataclass(frozen=True)
class RehearsalResult(RehearsalSummary):
    """A whole sheet. ``longest_outage`` leaves out the addresses on the ``uplinks``, which no guest asks for."""

    moves: tuple[Failover, ...] = ()
    services: tuple[ServiceResult, ...] = ()
    uplinks: tuple[str, ...] = ()

    @classmethod
    def of(cls, sheet: Sheet, uplinks: tuple[str, ...]) -> RehearsalResult:
        return cls(**vars(sheet), longest_outage=find_longest_outage(sheet.moves, uplinks), uplinks=uplinks)


@named("Window")
@dataclass(frozen=True)
class WeeklyWindowStatus(Window):
    """The weekly time window for rehearsals. ``opens_at`` is None if this gateway does not know its time zone."""

    opens_at: str | None


@dataclass(frozen=True)
class Plan:
    """The next rehearsal: it fails over from ``first`` to ``second``, and compares the data if ``shared``."""

    first: str
    second: str
    preferred: str
    fail_back: bool
    shared: bool


@named("Rehearsals")
@dataclass(frozen=True)
class RehearsalOverview:
    """The state of rehearsals. ``running`` and ``alarm`` are the ids of the running and the failed rehearsal."""

    obstacles: list[FindingJson]
    plan: Plan | None
    running: str | None
    alarm: str | None
    window: WeeklyWindowStatus | None
    sheets: list[RehearsalSummary]


@dataclass(frozen=True)
class WeeklyWindowChangeResult:
    """The result of changing the weekly window. ``delivered`` says whether the peer has received the change."""

    window: WeeklyWindowStatus | None
    delivered: bool


@dataclass(frozen=True)
class AlarmDismissalResult:
    """The result of dismissing an alarm. ``dismissed`` is the id of the failed rehearsal."""

    dismissed: str
    delivered: bool


class GetRehearsals(ControlRequest[RehearsalOverview], name="rehearsal", rest="GET rehearsal"):
    """Whether a rehearsal can begin, the weekly window and the sheets."""


class GetRehearsalResult(ControlRequest[RehearsalResult], name="rehearsal_sheet", rest="GET rehearsal/sheet"):
    """The sheet of a rehearsal."""

    id: Annotated[str, matches(f"^({SHEET_ID})?$"), Description("Empty: the newest.")] = ""


class BeginRehearsal(
    ControlRequest[RehearsalResult],
    name="rehearsal_begin",
    changes=True,
    timeout_s=45,
    rest="POST rehearsal/begin",
    slow=True,
):
    """Begin a rehearsal; it answers before the failover."""

    fail_back: Annotated[bool, Description("Default: true, unless the preferred gateway is due.")] | None = None


class StopRehearsal(
    ControlRequest[RehearsalResult],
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


REHEARSAL_TOPIC = Topic("rehearsal", Sentence("Open the rehearsal"), view="rehearsal")
declare_alarms(
    REHEARSAL_TOPIC.name,
    #: A rehearsal failed. Fix: Mend the cause on its sheet and rehearse again, or dismiss the alarm.
    AlarmKind("rehearsal", Sentence("rehearsal failed"), risk=None, is_shared=True, is_threat=True),
)
