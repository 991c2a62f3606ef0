"""The requests about rehearsals."""

from __future__ import annotations

from typing import Annotated

from ..core.rpc.request import ControlRequest
from ..core.rpc.schema import Description
from ..values import Json, matches, max_length, one_of
from .sheet import SHEET_ID
from .window import DAYS, MAX_ZONE, TIME_OF_DAY


class GetRehearsals(ControlRequest[Json], name="rehearsal", rest="GET rehearsal"):
    """Whether a rehearsal can begin, the weekly window and the sheets."""


class GetSheet(ControlRequest[Json], name="rehearsal_sheet", rest="GET rehearsal/sheet"):
    """The sheet of a rehearsal."""

    id: Annotated[str, matches(f"^({SHEET_ID})?$"), Description("Empty: the newest.")] = ""


class BeginRehearsal(
    ControlRequest[Json], name="rehearsal_begin", changes=True, timeout_s=45, rest="POST rehearsal/begin", slow=True
):
    """Begin a rehearsal; it answers before the failover."""

    fail_back: Annotated[bool, Description("Default: true, unless the preferred gateway is due.")] | None = None


class StopRehearsal(
    ControlRequest[Json], name="rehearsal_stop", changes=True, timeout_s=10, rest="POST rehearsal/stop", slow=True
):
    """Stop the rehearsal."""


class AllowWindow(
    ControlRequest[Json], name="rehearsal_allow", changes=True, timeout_s=20, rest="POST rehearsal/allow", slow=True
):
    """Allow a rehearsal each week."""

    day: Annotated[str, one_of(*DAYS)]
    time: Annotated[str, matches(f"^{TIME_OF_DAY}$")]
    zone: Annotated[str, max_length(MAX_ZONE), Description("IANA name.")]
    fail_back: bool = True


class DisallowWindow(
    ControlRequest[Json],
    name="rehearsal_disallow",
    changes=True,
    timeout_s=20,
    rest="POST rehearsal/disallow",
    slow=True,
):
    """Withdraw the weekly window."""


class DismissFailure(
    ControlRequest[Json], name="rehearsal_dismiss", changes=True, timeout_s=20, rest="POST rehearsal/dismiss", slow=True
):
    """End the alarm of a failed rehearsal."""
