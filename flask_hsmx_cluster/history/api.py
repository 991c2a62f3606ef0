"""The requests about incidents, graphs and the support file."""

from typing import Annotated, Literal, NotRequired, TypedDict

from ..core.health.events import EventJson, ProbedOutage
from ..core.health.topics import Topic
from ..core.i18n.sentence import Sentence
from ..core.rpc.request import ControlRequest, WebRequest
from ..core.rpc.schema import Description
from ..core.values import between, matches, named, one_of
from .config import INCIDENT_ID, SPANS, SUPPORT_PARTS

SpanName = Annotated[str, one_of(*SPANS)]


class OutageJson(TypedDict):
    """The time in which guests were not served.

    ``until`` names the end of the measurement: the gateway ``node`` saw that the outage had ended, could no longer
    tell, announced the addresses, or decided to take over. In the first two cases, ``began_at`` and ``ended_at`` are
    its limits in seconds since the epoch.
    """

    ms: int
    until: Literal["served", "unknown", "announcement", "decision"]
    node: str
    began_at: NotRequired[float]
    ended_at: NotRequired[float]


@named("Incident")
class IncidentSummary(TypedDict):
    """One outage, failover, split-brain or fault, described by its main event.

    ``more`` counts the nearby incidents that share this incident's marker on the timeline. ``outage`` is the length of
    an outage, or the pause of a failover. ``during_outage`` is true for an outage, and for each failover in it.
    ``lasted_s`` is the length of a fault or split-brain that is over. ``maintenance`` explains a fault. ``drained``
    says that the former active gateway forwarded guests' traffic throughout the failover. ``successor`` names the
    gateway that was seen to take over while only ``node``'s release of the role is recorded; otherwise it is empty.
    ``probed`` is what a rehearsal has measured of this failover in the guest networks.

    ``cause`` is the key of the alarm that the incident names as its cause, if any. A fault that came several ``times``
    has their sum as its length. ``length_unknown`` says that it still lasts, or that nobody has seen all of it.
    ``all_offline`` is true for an outage of all guests.
    """

    id: str
    at: str
    failover: bool
    takeovers: int
    severity: str
    kind: str
    node: str
    successor: NotRequired[str]
    text: str
    outage: OutageJson | None
    lasted_s: NotRequired[int | None]
    length_unknown: NotRequired[bool]
    times: NotRequired[int]
    cause: NotRequired[str]
    all_offline: NotRequired[bool]
    during_outage: NotRequired[bool]
    drained: NotRequired[bool]
    rehearsal: bool
    maintenance: NotRequired[bool]
    probed: NotRequired[ProbedOutage | None]
    user: str
    more: NotRequired[int]


class RolePeriodJson(TypedDict):
    since: str
    until: str
    state: str


class GatewayTimelineJson(TypedDict):
    """The roles of one gateway over time."""

    node_id: str
    name: str
    periods: list[RolePeriodJson]


class NoActiveGatewayPeriodJson(TypedDict):
    """A time without any active gateway. ``until`` is None while it lasts."""

    since: str
    until: str | None
    all_off: bool
    confirmed: bool
    incident: str | None


class IncidentList(TypedDict):
    """One page of incidents. ``before`` is the cursor of the next page, or None on the last page."""

    marks: list[IncidentSummary]
    last_failover: IncidentSummary | None
    incidents: list[IncidentSummary]
    total: int
    before: int | None


class Window(TypedDict):
    """The name of a time span, and its limits."""

    span: str
    since: str
    until: str


class History(IncidentList, Window):
    """Both gateways' roles and incidents. ``problem`` says why records of the peer may be missing."""

    lanes: list[GatewayTimelineJson]
    gaps: list[NoActiveGatewayPeriodJson]
    problem: str


class IncidentEvent(EventJson):
    """One event of an incident.

    ``offset_ms`` is how far the recording gateway's clock was ahead of this gateway's clock. ``lead`` is true for the
    incident's main event.
    """

    offset_ms: int
    node_id: str
    lead: bool


class IncidentDetails(IncidentSummary):
    """An incident with its events.

    ``clock`` names the gateway whose clock all times refer to. ``previous`` and ``next`` are incident ids.
    ``nearby`` has the other incidents that began within two minutes of this one.
    """

    nearby: NotRequired[list[IncidentSummary]]
    events: list[IncidentEvent]
    omitted: int
    gateways: list[str]
    clock: str
    previous: str | None
    next: str | None
    problem: str


class GraphPoint(TypedDict):
    at: str
    mean: float
    max: float


class Graphs(Window):
    """The data of the history graphs. ``series`` has each metric's points, and ``peaks_at`` its peak's time."""

    step_s: int
    peaks_at: NotRequired[dict[str, str]]
    series: dict[str, list[GraphPoint]]


class SupportPart(TypedDict):
    """One part of the support file, with secrets removed.

    ``content`` may be any JSON value, because the other gateway may run another version.
    """

    content: object


class MissingSupportPart(TypedDict):
    gateway: str
    part: str
    why: str


class GatewaySupportData(TypedDict):
    """One gateway's parts of the support file. A part that is missing is None."""

    name: str
    node_id: str
    versions: object
    status: object
    settings: object
    configuration: object
    journal: object
    events: object


class SupportFile(TypedDict):
    format: int
    created_at: str
    created_on: str
    note: str
    agent_error: object
    missing: list[MissingSupportPart]
    gateways: list[GatewaySupportData]
    graphs: object


class GetHistory(ControlRequest[History], name="history", timeout_s=10, rest="GET history"):
    """Roles and incidents of both gateways over a time span."""

    span: SpanName = "day"
    limit: Annotated[int, between(0, 100)] = 50
    before: Annotated[int, between(1, 2**62), Description("The key `before` of the previous answer.")] | None = None


class GetIncident(
    ControlRequest[IncidentDetails], name="incident", timeout_s=15, rest="GET history/incident", slow=True
):
    """One incident with both gateways' events."""

    id: Annotated[str, matches(INCIDENT_ID), Description("Empty: the last failover.")] = ""


class GetGraphs(ControlRequest[Graphs], name="graphs", timeout_s=10, rest="GET history/graphs"):
    """Round trip, loss, replication lag and the changes kept for catching up."""

    span: SpanName = "day"


class GetSupportPart(ControlRequest[SupportPart], name="support_part", changes=True, timeout_s=15, slow=True):
    """One part of the support file, of this gateway or of the other one."""

    part: Annotated[str, one_of(*SUPPORT_PARTS)]
    peer: bool
    after: Annotated[int, between(0, 2**62)] = 0


class GetSupportFile(WebRequest[SupportFile], name="support", changes=True, rest="GET support"):
    """One file for support, from both gateways."""


EVENTS_TOPIC = Topic("events", Sentence("Show the events"), view="events")
