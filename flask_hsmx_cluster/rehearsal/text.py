"""Texts about rehearsals, for the pages and the command line."""

from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from ..core.health.text import SIGNS
from ..core.i18n.formats import format_milliseconds
from ..core.i18n.simulated import is_simulated
from ..core.i18n.translate import format_time, local_time, ngettext, number
from ..core.i18n.translate import gettext as _
from ..history.text import format_probed_outage
from .api import Plan, RehearsalResult, RehearsalSummary, WeeklyWindowStatus
from .sheet import STEPS, Outage, ServiceResult
from .window import DAYS

#: The symbol of each style. ``info`` mostly marks a running step, and ``plain`` a skipped step.
_SIGNS = SIGNS | {"info": "…", "plain": "–"}


class Line(NamedTuple):
    """A line of text with its style: ``kind`` is ``ok``, ``bad``, ``warn``, ``info`` or ``plain``."""

    kind: str
    text: str
    note: str = ""

    @property
    def sign(self) -> str:
        return _SIGNS[self.kind]


def describe_result(sheet: RehearsalSummary) -> Line:
    return {
        "running": Line("info", _("Under way")),
        "passed": Line("ok", _("Passed")),
        "failed": Line("bad", _("Failed")),
        "stopped": Line("plain", _("Stopped")),
    }[sheet.result]


def describe_headline(sheet: RehearsalSummary) -> str:
    return {
        "running": _("Rehearsal %(number)s is under way", number=sheet.number),
        "passed": _("Rehearsal %(number)s passed", number=sheet.number),
        "failed": _("Rehearsal %(number)s failed", number=sheet.number),
        "stopped": _("Rehearsal %(number)s was stopped", number=sheet.number),
    }[sheet.result]


def describe_initiator(sheet: RehearsalSummary) -> str:
    if sheet.weekly:
        return _("Weekly, allowed by %(name)s", name=sheet.by) if sheet.by else _("Weekly")
    return sheet.by or _("An administrator")


def describe_outage(outage: Outage) -> Line:
    """Return the outage of one address, and how it was measured."""
    if is_simulated():
        return Line("plain", _("Not measured"), _("This pair is simulated."))
    if outage.ms is None:
        return Line("plain", _("Not measured"), _("The passive gateway cannot ask this address."))
    resolution = format_milliseconds(outage.resolution_ms)
    if outage.method == "ping":
        method = _("By ping, resolution %(time)s", time=resolution)
    else:
        method = _("By ARP or neighbour discovery, resolution %(time)s", time=resolution)
    return Line("info" if outage.ended else "bad", format_probed_outage(outage.as_probed()), method)


def _describe_missing_result(sheet: RehearsalSummary, text: str) -> Line:
    return Line("plain", "…" if sheet.result == "running" else text)


def describe_longest_outage(sheet: RehearsalSummary) -> Line:
    return (
        describe_outage(sheet.longest_outage)
        if sheet.longest_outage
        else _describe_missing_result(sheet, _("Not measured"))
    )


def describe_services(sheet: RehearsalResult) -> Line:
    rows = sheet.services
    if not rows:
        if _get_step_state(sheet, "services") != "done":
            return _describe_missing_result(sheet, _("Not checked"))
        return Line("plain", _("None"), _("No service or check follows the role."))
    good = sum(row.state == "good" for row in rows)
    if good == len(rows):
        return Line("ok", _("All work"), ngettext("%(n)s check passed", "%(n)s checks passed", good))
    kind = "plain" if sheet.result == "stopped" else "bad"
    return Line(kind, _("%(good)s of %(all)s work", good=good, all=len(rows)))


def describe_service(row: ServiceResult) -> Line:
    if row.state == "good":
        return Line("ok", _("Works"))
    return Line("bad", _("Failed") if row.state == "bad" else _("Not ready in time"), _(row.problem))


def describe_service_kind(row: ServiceResult) -> str:
    return {
        "service": _("Service"),
        "check": _("Health check"),
        "guest_check": _("Guest check"),
        "hook": _("Hook"),
        "pppoe": "PPPoE",
    }[row.kind]


def describe_comparison(sheet: RehearsalSummary) -> Line:
    comparison = sheet.data
    if not sheet.shared:
        return Line("plain", _("Not shared"))
    if comparison is None:
        return _describe_missing_result(sheet, _("Not compared"))
    if not comparison.equal:
        return Line("bad", _("Differs"), ", ".join(comparison.differing))
    note = _("Tables: %(tables)s, rows: %(rows)s", tables=number(comparison.tables), rows=number(comparison.rows))
    if comparison.unsettled:
        note = _(
            "Tables: %(tables)s, rows: %(rows)s, changing too fast to compare: %(unsettled)s",
            tables=number(comparison.tables),
            rows=number(comparison.rows),
            unsettled=number(comparison.unsettled),
        )
    return Line("ok", _("Equal"), note)


def list_results(sheet: RehearsalResult) -> list[tuple[str, Line]]:
    """Return a rehearsal's results for the outage, the services and the data, each with its label."""
    return [
        (_("Longest outage"), describe_longest_outage(sheet)),
        (_("Services"), describe_services(sheet)),
        (_("Data"), describe_comparison(sheet)),
    ]


def list_step_titles(plan: Plan | RehearsalSummary) -> dict[str, str]:
    """Return the title of each step of a past, running or planned rehearsal."""
    titles = {
        "check": _("Check that a failover would work"),
        "failover": _("Fail over to %(name)s and measure the outage", name=plan.second),
        "services": _("Check the services on %(name)s", name=plan.second),
        "data": _("Compare the data of both gateways"),
        "failback": _("Fail back to %(name)s and measure again", name=plan.first),
    }
    return {step: title for step, title in titles.items() if step != "data" or plan.shared}


def describe_steps(sheet: RehearsalSummary) -> list[tuple[str, Line]]:
    """Return the state (``done``, ``now``, ``next``, ``failed`` or ``skipped``) and the text of each rehearsal step."""
    marks = {
        "done": ("ok", _("done")),
        "now": ("info", _("under way")),
        "next": ("plain", ""),
        "failed": ("bad", _("failed")),
        "skipped": ("plain", _("skipped")),
    }
    titles = list_step_titles(sheet)
    if sheet.step == "failback" and sheet.failed_step not in (None, "failback"):
        titles["failback"] = _("Give the role back to %(name)s", name=sheet.first)
    elif not sheet.fail_back:
        del titles["failback"]
    return [
        (state := _get_step_state(sheet, step), Line(marks[state][0], title, marks[state][1]))
        for step, title in titles.items()
    ]


def _get_step_state(sheet: RehearsalSummary, step: str) -> str:
    running = sheet.result == "running"
    failed = sheet.failed_step
    if step == failed:
        return "failed" if sheet.cause else "skipped"
    if step == sheet.step:
        return "now" if running else "failed" if failed and sheet.active != sheet.first else "done"
    if STEPS.index(step) < STEPS.index(failed or sheet.step):
        return "done"
    return "next" if running and not failed else "skipped"


def format_weekday(day: str) -> str:
    now = local_time(datetime.now(UTC)).replace(hour=12)
    return format_time(now + timedelta(days=DAYS.index(day) - now.weekday()), "weekday")


def describe_window(window: WeeklyWindowStatus) -> str:
    values = {"day": format_weekday(window.day), "time": window.time, "zone": window.zone}
    if window.fail_back:
        return _("Every %(day)s at %(time)s (%(zone)s), with failback.", **values)
    return _("Every %(day)s at %(time)s (%(zone)s), without failback.", **values)


def describe_change_not_sent_to_peer() -> str:
    return _("The other gateway does not have this change yet. It gets it automatically.")
