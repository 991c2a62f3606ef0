"""The page *Rehearsal*, and the sheet of each rehearsal. Both gateways serve the same pages."""

import re
from types import SimpleNamespace
from zoneinfo import available_timezones

from flask import Blueprint, abort, redirect, render_template, request, url_for
from wtforms import BooleanField, Field, StringField, ValidationError

from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import zone_name
from ..core.web import forms
from ..core.web.access import requires_permission
from ..core.web.form_fields import ChoiceField, clean
from ..core.web.navigation import MenuEntry, MenuSection, add_menu_entry
from ..core.web.page import PageResponse, may_administer, page, require_valid_form, send, show_message
from ..errors import ChecksFailed, RequestRefused
from . import text
from .api import (
    AlarmDismissalResult,
    BeginRehearsal,
    DisableWeeklyRehearsal,
    DismissFailure,
    EnableWeeklyRehearsal,
    GetRehearsalResult,
    GetRehearsals,
    StopRehearsal,
    WeeklyWindowChangeResult,
)
from .sheet import SHEET_ID
from .window import DAYS, TIME_OF_DAY, load_zone, normalise_time, normalise_zone

#: The functions that the templates call. Host apps override templates, so these names must not change.
_TEMPLATE_TEXT = SimpleNamespace(
    result=text.describe_result,
    headline=text.describe_headline,
    who=text.describe_initiator,
    outage=text.describe_outage,
    longest_outage=text.describe_longest_outage,
    services=text.describe_services,
    service=text.describe_service,
    service_kind=text.describe_service_kind,
    data=text.describe_comparison,
    figures=text.list_results,
    step_titles=text.list_step_titles,
    steps=text.describe_steps,
    window=text.describe_window,
)


class WeeklyWindowForm(forms.ClusterForm):
    """The form that sets the weekly time window for automatic rehearsals."""

    day = ChoiceField(default="tuesday")
    time = StringField(default="04:00", filters=[clean, normalise_time])
    zone = StringField(filters=[clean, normalise_zone])
    fail_back = BooleanField(default=True)

    def validate_day(self, field: Field) -> None:
        if field.data not in DAYS:
            raise ValidationError(_("Choose a day."))

    def validate_time(self, field: Field) -> None:
        if not re.fullmatch(TIME_OF_DAY, field.data):
            raise ValidationError(_("Enter a time such as 04:00."))

    def validate_zone(self, field: Field) -> None:
        try:
            load_zone(field.data)
        except RequestRefused as error:
            raise ValidationError(_(error.remedy)) from None


def register(blueprint: Blueprint) -> None:
    """Add the rehearsal routes to a blueprint."""
    for path, view, method in (
        ("", rehearsal, "GET"),
        ("/begin", rehearsal_begin, "POST"),
        ("/stop", rehearsal_stop, "POST"),
        ("/dismiss", rehearsal_dismiss, "POST"),
        ("/window", rehearsal_window, "GET"),
        ("/window", rehearsal_allow, "POST"),
        ("/window/off", rehearsal_disallow, "POST"),
        ("/sheets/<sheet_id>", rehearsal_sheet, "GET"),
        ("/sheets/<sheet_id>/live", rehearsal_live, "GET"),
    ):
        blueprint.add_url_rule(f"/rehearsal{path}", view.__name__, view, methods=[method])
    add_menu_entry(MenuEntry(MenuSection(40, Sentence("Rehearsal")), 10, Sentence("Rehearsal"), "rehearsal"))


@requires_permission("view")
def rehearsal() -> PageResponse:
    """Show whether a rehearsal can begin, the weekly schedule, and the results of past rehearsals."""
    return page("rehearsal", overview=send(GetRehearsals()), say=_TEMPLATE_TEXT)


@requires_permission("view")
def rehearsal_sheet(sheet_id: str) -> PageResponse:
    """Show a rehearsal's result, or its progress while it runs."""
    return page("rehearsal_sheet", **_build_result_page_context(sheet_id))


@requires_permission("view")
def rehearsal_live(sheet_id: str) -> PageResponse:
    """Return the fragment of a rehearsal's result page that refreshes automatically."""
    return render_template("hsmx_cluster/parts/rehearsal_sheet.html", **_build_result_page_context(sheet_id))


def _build_result_page_context(sheet_id: str) -> dict[str, object]:
    if not re.fullmatch(SHEET_ID, sheet_id):
        abort(404)
    return {"sheet": send(GetRehearsalResult(id=sheet_id)), "say": _TEMPLATE_TEXT, "may": may_administer()}


@requires_permission("administer")
def rehearsal_begin() -> PageResponse:
    """Begin a rehearsal. The agent answers before the virtual IP moves."""
    require_valid_form(forms.ActionForm())
    try:
        sheet = send(BeginRehearsal(fail_back="fail_back" in request.form))
    except ChecksFailed as error:
        if running := send(GetRehearsals()).running:  # as after a double click
            return redirect(url_for(".rehearsal_sheet", sheet_id=running), 303)
        show_message(_(error.message), "bad")
        return redirect(url_for(".rehearsal"), 303)
    return redirect(url_for(".rehearsal_sheet", sheet_id=sheet.id), 303)


@requires_permission("administer")
def rehearsal_stop() -> PageResponse:
    """Stop the rehearsal that is under way."""
    require_valid_form(forms.ActionForm())
    return redirect(url_for(".rehearsal_sheet", sheet_id=send(StopRehearsal()).id), 303)


@requires_permission("administer")
def rehearsal_dismiss() -> PageResponse:
    """End the alarm of a failed rehearsal."""
    require_valid_form(forms.ActionForm())
    return _confirm_and_redirect(send(DismissFailure()), _("The alarm is dismissed. The sheet is kept."))


@requires_permission("administer")
def rehearsal_window() -> PageResponse:
    """Show the form that schedules the weekly rehearsal."""
    window = send(GetRehearsals()).window
    return _render_window_page(
        WeeklyWindowForm(data=vars(window) if window else {"zone": zone_name() if "/" in zone_name() else "UTC"})
    )


@requires_permission("administer")
def rehearsal_allow() -> PageResponse:
    """Allow a rehearsal each week."""
    form = WeeklyWindowForm()
    if not form.validate_on_submit():
        return _render_window_page(form), 422
    window = EnableWeeklyRehearsal(**{name: form[name].data for name in ("day", "time", "zone", "fail_back")})
    return _confirm_and_redirect(send(window), _("The weekly rehearsal is allowed."))


def _render_window_page(form: WeeklyWindowForm) -> str:
    form.day.choices = [(day, text.format_weekday(day)) for day in DAYS]
    return page("rehearsal_window", form=form, zones=sorted(available_timezones()))


@requires_permission("administer")
def rehearsal_disallow() -> PageResponse:
    """Switch the weekly rehearsal off."""
    require_valid_form(forms.ActionForm())
    return _confirm_and_redirect(send(DisableWeeklyRehearsal()), _("The weekly rehearsal is switched off."))


def _confirm_and_redirect(reply: WeeklyWindowChangeResult | AlarmDismissalResult, message: str) -> PageResponse:
    show_message(message)
    if not reply.delivered:
        show_message(text.describe_change_not_sent_to_peer(), "warn")
    return redirect(url_for(".rehearsal"), 303)
