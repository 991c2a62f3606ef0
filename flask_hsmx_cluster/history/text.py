"""Texts about the history: titles of events, incidents, lanes and graphs."""

from datetime import datetime

from ..core.health.alarm_events import EVENT_PREFIX
from ..core.health.alarm_kinds import LINK_KINDS, identify
from ..core.health.events import EventJson, ProbedOutage
from ..core.health.text import describe_link
from ..core.health.titles import find_event_title
from ..core.health.verdict import HEADLINES
from ..core.i18n.formats import format_duration, format_estimate, format_milliseconds, format_size
from ..core.i18n.sentence import Sentence
from ..core.i18n.simulated import is_simulated
from ..core.i18n.translate import format_time, ngettext, number
from ..core.i18n.translate import gettext as _
from ..services.config import describe_guest_check
from .api import (
    GatewayTimelineJson,
    GraphPoint,
    IncidentDetails,
    IncidentSummary,
    NoActiveGatewayPeriodJson,
    RolePeriodJson,
)
from .facts import get_facts


def get_time_span_labels() -> dict[str, str]:
    return {"hour": _("1 hour"), "day": _("24 hours"), "week": _("7 days"), "month": _("30 days")}


def list_states() -> dict[str, str]:
    return {"active": _("Active"), "passive": _("Passive"), "off": _("Off or unreachable"), "unknown": _("No record")}


def describe_severity(severity: str) -> tuple[str, str, str]:
    """Return the CSS class, symbol and name of a severity."""
    known = {"critical": ("hsmx-bad", "✕", _("Critical")), "warning": ("hsmx-warn", "!", _("Warning"))}
    return known.get(severity, ("hsmx-plain", "i", _("Information")))


def describe_incident_severity(incident: IncidentSummary) -> tuple[str, str, str]:
    if not incident["failover"]:
        return describe_severity(incident["severity"])
    if incident.get("during_outage"):
        return "hsmx-bad", "⇄", _("Failover in an outage")
    return "hsmx-plain", "⇄", _("Failover")


def list_marker_kinds(marks: list[IncidentSummary]) -> list[tuple[str, str, str]]:
    """Return the legend of the timeline's markers."""
    return sorted(set(map(describe_incident_severity, marks)))


def describe_incident(incident: IncidentSummary) -> str:
    if incident.get("maintenance"):
        return _("In maintenance: %(what)s", what=describe_event_kind(incident["kind"]))
    if not incident["failover"]:
        return _("Guests were offline") if incident.get("all_offline") else describe_event_kind(incident["kind"])
    if incident["kind"] == "passive" and not incident.get("successor"):
        move = _("%(name)s became passive", name=incident["node"])
    else:
        move = _("%(name)s took over", name=incident.get("successor") or incident["node"])
    return _("Rehearsal: %(what)s", what=move) if incident.get("rehearsal") else move


def describe_reason(incident: IncidentSummary) -> str:
    """Return the reason for a failover, or the description of another incident."""
    text = incident["text"]
    if incident.get("rehearsal"):
        return _("Reason: %(why)s.", why=_("a rehearsal tested the failover"))
    if incident["failover"] and not incident.get("successor"):  # else the reason's "it" is not the title's gateway
        why = text.values.get("why") if isinstance(text, Sentence) else text.partition(": ")[2]
        return _("Reason: %(why)s.", why=_(why)) if why else _(text)
    if incident["kind"] == "cut_off":
        return _("%(text)s Whether guests were offline is known once the gateways meet again.", text=_(text))
    if incident["kind"] == "guests_offline" and incident["node"] in (text := _strip_headline(text)):
        return _(text)
    return _("%(name)s: %(text)s", name=incident["node"], text=_(text))


def _strip_headline(text: str) -> str:
    """Return an outage's cause without the verdict before it, which the title has."""
    if isinstance(text, Sentence) and text.values.get("p0") == HEADLINES["offline"]:
        return text.values.get("p1", text)
    return text


def describe_figure(incident: IncidentSummary) -> str:
    """Return an incident's figure with its label; empty if it has none."""
    times = incident.get("times", 1)
    if incident.get("length_unknown"):
        return _("Length unknown")
    if lasted_s := incident.get("lasted_s"):
        time = format_estimate(lasted_s)
        if times > 1:
            return _("%(count)s times, about %(time)s in all", count=number(times), time=time)
        return _("Lasted about %(time)s", time=time)
    if times > 1:
        return _("%(count)s times", count=number(times))
    if not (time := format_outage(incident)):
        return ""
    if incident["failover"] and incident.get("during_outage"):  # guests have lost more than this
        return _("Takeover: %(time)s", time=time)
    return _("Outage: %(time)s", time=time)


def format_outage(incident: IncidentSummary) -> str:
    outage = incident["outage"]
    if outage and outage["until"] == "served":
        return _("about %(time)s", time=format_estimate(outage["ms"] / 1000))
    if outage and outage["until"] == "unknown":
        return _("at least %(time)s", time=format_duration(outage["ms"] / 1000))
    if is_simulated():
        return ""
    if probed := incident.get("probed"):
        return format_probed_outage(probed)
    return format_milliseconds(outage["ms"]) if outage else ""


def format_probed_outage(outage: ProbedOutage) -> str:
    """Return a rehearsal's figure, for its sheet and its incidents."""
    time = format_milliseconds(outage["ms"])
    if outage["bound"] == "upper":
        return _("Up to %(time)s", time=time)
    return _("More than %(time)s", time=time) if outage["bound"] else time


def describe_outage_method(incident: IncidentSummary) -> str:
    """Return what the outage figure measures, and what it leaves out."""
    measured = incident["outage"]
    if incident.get("length_unknown"):
        return _("This gateway could not reach the guests then. The other gateway's record of that time is missing.")
    if measured and measured["until"] in ("served", "unknown"):
        return _(
            "Estimated by %(name)s, from the fault or the guests' last answer until they were served again, or until "
            "it could no longer tell.",
            name=measured["node"],
        )
    if incident.get("probed") and not is_simulated():
        return _("Measured by the rehearsal: the longest time between two answers in a guest network.")
    if incident.get("during_outage"):
        return _("Guests have lost more than this failover took. Their outage has its own line in the history.")
    if incident.get("drained"):
        return _("No outage: the former active gateway forwarded the guests' traffic until the other one took over.")
    if is_simulated():
        return _("No time is measured.")
    if measured is None:
        return _("No outage was measured. A gateway measures it when it takes over from a gateway that it has heard.")
    if measured["until"] == "decision":
        return _(
            "Measured by %(name)s, from the other gateway's last heartbeat until the decision to take over. "
            "Moving the virtual IPs and starting the services took additional time.",
            name=measured["node"],
        )
    return _(
        "Measured by %(name)s, from the last sign that the other gateway was active until the virtual IPs were "
        "announced. Guests may have waited longer if the fault began earlier, or if a service started later.",
        name=measured["node"],
    )


def describe_incident_marker(incident: IncidentSummary) -> str:
    """Return the label of the marker that shows an incident on the timeline."""
    label = _("%(time)s: %(title)s", time=format_time(incident["at"]), title=describe_incident(incident))
    if not incident["more"]:
        return label
    return ngettext(
        "%(label)s, and %(n)s more incident", "%(label)s, and %(n)s more incidents", incident["more"], label=label
    )


def describe_time_in_each_state(periods: list[RolePeriodJson]) -> list[str]:
    """Return how long a gateway was in each state."""
    seconds = dict.fromkeys(list_states(), 0.0)
    for period in periods:
        seconds[period["state"]] += seconds_between(period["since"], period["until"])
    return [
        _("%(state)s: %(time)s", state=list_states()[state], time=format_duration(total))
        for state, total in seconds.items()
        if total
    ]


def describe_gateway_timeline(lane: GatewayTimelineJson) -> str:
    """Return the alt text of a gateway's timeline row. The text changes only when the state does."""
    present = [
        _("%(state)s since %(time)s", state=list_states()[period["state"]], time=format_time(period["since"]))
        for period in lane["periods"][-1:]
    ]
    return "; ".join([*describe_time_in_each_state(lane["periods"][:-1]), *present])


def describe_gap(gap: NoActiveGatewayPeriodJson) -> str:
    """Return the heading for a period without any active gateway."""
    if gap["until"] is None:
        return _("No gateway is active") if gap["confirmed"] else _("No gateway is known to be active")
    length = format_duration(seconds_between(gap["since"], gap["until"]))
    if gap["confirmed"]:
        return _("No gateway was active for up to %(time)s", time=length)
    return _("No gateway is known to have been active for %(time)s", time=length)


def explain_gap(gap: NoActiveGatewayPeriodJson) -> str:
    if not gap["confirmed"]:
        return _("The other gateway's record of this time is missing. It may have served guests.")
    if gap["all_off"]:
        return _("No agent was running. The time counts from the last record, which can be a minute earlier.")
    return _("A gateway was running, but it stayed passive.")


def list_clock_corrections(incident: IncidentDetails) -> list[str]:
    """Return a sentence for each gateway whose times were corrected."""
    offsets = {event["node"]: event["offset_ms"] for event in incident["events"] if event["offset_ms"]}
    return [
        _("The clock of %(name)s was %(time)s ahead. Its times are corrected.", name=name, time=format_milliseconds(ms))
        if ms > 0
        else _(
            "The clock of %(name)s was %(time)s behind. Its times are corrected.",
            name=name,
            time=format_milliseconds(-ms),
        )
        for name, ms in offsets.items()
    ]


def format_time_since_main_event(event: EventJson, incident: IncidentSummary) -> str:
    """Format the time between an event and the incident's main event."""
    if is_simulated():
        return ""
    seconds = seconds_between(incident["at"], event["at"])
    return f"{'−' if seconds < 0 else '+'}{format_milliseconds(round(abs(seconds) * 1000))}"


def seconds_between(since: str, until: str) -> float:
    return (datetime.fromisoformat(until) - datetime.fromisoformat(since)).total_seconds()


def list_metrics() -> dict[str, tuple[str, str]]:
    """Return title and explanation of each metric."""
    return {
        "rtt_ms": (_("Round trip"), _("Of the heartbeats on the slowest link that works.")),
        "loss_percent": (_("Heartbeat loss"), _("On the worst link. A link that is down loses all heartbeats.")),
        "lag_bytes": (_("Replication lag"), _("Changes that the passive gateway has not confirmed yet.")),
        "kept_bytes": (
            _("Changes kept for catching up"),
            _("Disk space for the database changes that the passive gateway may still need."),
        ),
    }


def format_metric(metric: str, amount: float) -> str:
    if metric.endswith("bytes"):
        return format_size(round(amount))
    digits = 0 if amount >= 10 or amount == int(amount) else 1 if round(amount, 2) == round(amount, 1) else 2
    return f"{number(amount, digits)} {'ms' if metric == 'rtt_ms' else '%'}"


def summarize_metric(metric: str, points: list[GraphPoint], peak_at: str | None) -> list[tuple[str, str]]:
    """Return a graph's key figures as label and value, for use as its alt text."""
    if not points:
        return []
    peak = max(point["max"] for point in points)
    highest = format_metric(metric, peak)
    return [
        (_("Latest"), format_metric(metric, points[-1]["mean"])),
        (_("Average"), format_metric(metric, sum(point["mean"] for point in points) / len(points))),
        (_("Highest"), f"{highest} ({format_time(peak_at)})" if peak and peak_at else highest),
    ]


def describe_event(event: EventJson) -> str:
    """Return the title of an event, distinguishing a raised alarm from a cleared alarm."""
    if event["kind"].startswith(EVENT_PREFIX) and event["severity"] == "info":
        return _("Alarm cleared: %(what)s", what=_describe_alarm(event["kind"].removeprefix(EVENT_PREFIX)))
    if get_facts(event).get("total"):
        return _("Guests were offline")
    return describe_event_kind(event["kind"])


def describe_event_kind(kind: str) -> str:
    """Return the title of an event kind. For an unknown kind, derive the title from its key."""
    if kind.startswith(EVENT_PREFIX):
        return _("Alarm: %(what)s", what=_describe_alarm(kind.removeprefix(EVENT_PREFIX)))
    title = find_event_title(kind)
    return _(title) if title else kind.replace("_", " ").strip().capitalize() or _("Event")


def _describe_alarm(key: str) -> str:
    kind, subject, of_peer = identify(key)
    title = kind.title
    if subject and isinstance(title, Sentence):
        if kind.name in LINK_KINDS:
            subject = describe_link(subject)
        elif kind.name in ("guests_*", "standby_*"):
            subject = describe_guest_check(subject, subject.partition(" on ")[2])
        title = Sentence(title.key, name=subject)
    return _("other gateway, %(what)s", what=_(title)) if of_peer else _(title)
