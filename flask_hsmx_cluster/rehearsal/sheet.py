"""The sheet of a rehearsal, as it is stored, sent to the other gateway and shown. The hints bound every field."""

import math
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from datetime import datetime
from operator import attrgetter
from typing import Annotated, Literal, get_args

from ..core.health.events import ProbedOutage
from ..core.values import Constraint, Count, Text, between, matches, max_length, named

#: These constants limit the size of one rehearsal result.
MAX_ADDRESSES = 8
MAX_SERVICES = 40
MAX_TABLES = 10
MAX_TEXT = 400
SHEET_ID = "[0-9a-f]{8}"


def _is_valid_iso_timestamp(text: str) -> bool:
    try:
        return len(text) <= 40 and (when := datetime.fromisoformat(text)).tzinfo is not None and 1 < when.year < 9999
    except ValueError:
        return False


Time = Annotated[str, Constraint(_is_valid_iso_timestamp, "a time with its zone")]
SheetId = Annotated[str, matches(SHEET_ID)]
LongText = Annotated[str, max_length(MAX_TEXT)]
Milliseconds = Annotated[float, between(0, 1e9)]
Rows = Annotated[int, between(0, 2**62)]
Step = Literal["check", "failover", "services", "data", "failback"]
STEPS: tuple[Step, ...] = get_args(Step)
Result = Literal["running", "passed", "failed", "stopped"]
ServiceKind = Literal["service", "check", "guest_check", "hook", "pppoe"]
#: How an address is probed. ``neighbour`` is ARP or neighbour discovery.
Method = Literal["ping", "neighbour"]


@named("Outage")
@dataclass(frozen=True)
class Outage:
    """The longest time without an answer from one address.

    :param method: how the address was probed, or None if its outage was not measured.
    :param resolution_ms: the uncertainty of the measurement, caused by the probe interval and by clock differences.
    :param ended: False if the address still gave no answer when the measurement ended.
    """

    address: Text
    port: Text
    method: Method | None = None
    ms: Milliseconds | None = None
    resolution_ms: Milliseconds | None = None
    ended: bool = True

    def as_probed(self) -> ProbedOutage:
        """Return the figure of a measured outage. ARP and neighbour discovery ask too seldom for an exact one."""
        if not self.ended:
            return {"ms": self.ms or 0.0, "bound": "lower"}
        if self.resolution_ms and (self.ms or 0.0) < self.resolution_ms:  # too short to be measured
            return {"ms": math.ceil((self.ms or 0.0) + self.resolution_ms), "bound": "upper"}
        return {"ms": self.ms or 0.0, "bound": None if self.method == "ping" else "upper"}


@dataclass(frozen=True)
class Failover:
    """A failover to the gateway named ``to``. ``took_ms`` is its duration as the agents measured it."""

    to: Text
    took_ms: Milliseconds
    outages: Annotated[tuple[Outage, ...], max_length(MAX_ADDRESSES)] = ()


@dataclass(frozen=True)
class ServiceResult:
    """The state of a service, check, hook or PPPoE connection on the newly active gateway."""

    gateway: Text
    kind: ServiceKind
    name: Text
    state: Literal["good", "bad", "pending"]
    problem: LongText = ""


@dataclass(frozen=True)
class ComparisonSummary:
    """The comparison of the shared data.

    :param unsettled: rows that could not be compared, because they kept changing.
    """

    equal: bool
    tables: Count
    rows: Rows
    unsettled: Rows = 0
    differing: Annotated[tuple[LongText, ...], max_length(MAX_TABLES)] = ()


@dataclass(frozen=True)
class SheetHead:
    """A rehearsal's sheet without its lists. The gateway that is active at the start runs the rehearsal.

    :param number: the rehearsal's serial number, which orders rehearsals without relying on a clock.
    :param conductor: the node id of the gateway that runs the rehearsal.
    :param first: the name of that gateway.
    :param second: the name of the other gateway.
    :param by: the user who started the rehearsal or enabled the weekly window. It is empty if the user is unknown.
    :param revision: a number that increases with each update, and so identifies the newer of two copies.
    :param step: the step that is under way, or the last one.
    :param failed_step: the step at which it failed or was stopped.
    :param data: the result of the database comparison, or None if there was no comparison.
    :param shared: whether the gateways share a database.
    :param active: the name of the active gateway at the end; empty if it is not known.
    """

    id: SheetId
    number: Count
    began_at: Time
    conductor: Text
    first: Text
    second: Text
    by: Text
    weekly: bool
    fail_back: bool
    shared: bool
    revision: Count = 0
    result: Result = "running"
    step: Step = "check"
    failed_step: Step | None = None
    cause: LongText = ""
    remedy: LongText = ""
    data: ComparisonSummary | None = None
    active: Text = ""
    ended_at: Time | None = None


@dataclass(frozen=True)
class Sheet(SheetHead):
    """The result sheet of one rehearsal."""

    moves: Annotated[tuple[Failover, ...], max_length(2)] = ()
    services: Annotated[tuple[ServiceResult, ...], max_length(MAX_SERVICES)] = ()


def find_longest_outage(moves: Iterable[Failover], uplinks: Collection[str]) -> Outage | None:
    """Return the longest measured outage outside the uplinks, whose addresses no guest asks for."""
    outages = (outage for move in moves for outage in move.outages if outage.port not in uplinks)
    return max((outage for outage in outages if outage.ms is not None), key=attrgetter("ms"), default=None)
