"""What the page and the commands share: the list of targets in the settings, their checks and their states."""

from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import ngettext
from ..core.settings import model
from ..core.settings import notify as config
from ..core.settings.json_form import (
    NotificationTargetJson,
    SettingsJson,
)
from ..errors import Finding
from ..settings.fields import NamedEntryListEditor
from ..settings.sections import notify
from .api import DeliveryReport, TargetStatus

TARGETS = NamedEntryListEditor[NotificationTargetJson](
    config.KEY,
    config.MAX_TARGETS,
    rows=lambda settings: settings.get("notify", []),
    with_rows=lambda settings, rows: {**settings, "notify": rows},
    missing=lambda name: _("There is no notification target %(name)s.", name=name),
    taken=lambda name: _("A target named %(name)s already exists.", name=name),
)


def check_target(row: NotificationTargetJson, wanted: SettingsJson, present: SettingsJson) -> list[Finding]:
    """Validate a notification target that the operator has entered, and return the findings.

    :param wanted: the new settings, which include the target.
    :param present: the settings that are currently applied.
    """
    path = TARGETS.path(wanted, row["name"])
    if findings := list(notify.check_field_lengths(row, path)):
        return findings
    settings = model.from_dict(wanted)
    findings = notify.check(settings) + notify.check_new_target_addresses(settings, model.from_dict(present))
    return [finding for finding in findings if finding.field.startswith(path)]


def describe_state(row: NotificationTargetJson, state: TargetStatus | None) -> tuple[str, str, str]:
    """Return the symbol, style (``ok``, ``warn``, ``bad`` or empty) and text for a target's state."""
    if not row["enabled"]:
        return "–", "", _("Disabled.")
    if state is None:
        return "…", "", _("Status not known yet.")
    if state["failures"]:
        return (
            "✕",
            "bad",
            ngettext(
                "Delivery failed %(n)s time: %(why)s",
                "Delivery failed %(n)s times in a row: %(why)s",
                state["failures"],
                why=state["error"],
            ),
        )
    if state["error"]:
        return "!", "warn", _("Not everything was delivered: %(why)s", why=state["error"])
    if state["waiting"]:
        return (
            "…",
            "warn",
            ngettext("%(n)s notification is queued.", "%(n)s notifications are queued.", state["waiting"]),
        )
    if not state["speaks"]:
        return "–", "", _("The other gateway is active and sends the notifications.")
    if state["delivered_s"] is None:
        return "–", "", _("Nothing has been delivered since the target was saved or the agent started. Send a test.")
    return "✓", "ok", _("Everything was delivered.")


def describe_test(name: str, report: DeliveryReport) -> str:
    values = {"name": name, "gateway": report["gateway"], "answer": report["answer"]}
    if report["delivered"]:
        return _("Test from %(gateway)s to %(name)s: delivered. %(answer)s", **values)
    if report.get("partly"):
        return _("Test from %(gateway)s to %(name)s: not confirmed for every recipient. %(answer)s", **values)
    return _("Test from %(gateway)s to %(name)s: not delivered. %(answer)s", **values)
