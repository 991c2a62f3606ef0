"""The page *Certificates and upgrades*: both gateways side by side, and the guide through a renewal."""

from types import SimpleNamespace

from flask import Blueprint, redirect, render_template, request, url_for

from ..core.health.status import Status
from ..core.health.text import describe_failover
from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.node.api import FailOver, GetStatus
from ..core.web import forms, handover
from ..core.web.access import requires_permission
from ..core.web.navigation import MenuEntry, MenuSection, add_menu_entry
from ..core.web.page import PageResponse, may_administer, page, require_valid_form, send, show_message
from ..core.web.status_parts import add_status_context
from . import text
from .api import STATUS, BeginRenewal, EndRenewal, ReadCertificates
from .steps import KINDS

#: The functions that the templates call. Host apps override templates, so these names must not change.
_TEMPLATE_TEXT = SimpleNamespace(
    KINDS=KINDS,
    title=text.get_renewal_kind_title,
    purpose=text.explain_renewal_kind,
    headline=text.describe_progress,
    begun=text.describe_renewal_start,
    steps=text.describe_steps,
    lines=text.compare_gateways,
    protocols=text.describe_protocol_compatibility,
)


def register(blueprint: Blueprint) -> None:
    """Add the page and its actions."""
    for path, view, method in (
        ("", renewal, "GET"),
        ("/live", renewal_live, "GET"),
        ("/look", renewal_look, "POST"),
        ("/begin", renewal_begin, "POST"),
        ("/end", renewal_end, "POST"),
        ("/failover", renewal_failover_page, "GET"),
        ("/failover", renewal_failover, "POST"),
    ):
        blueprint.add_url_rule(f"/renewal{path}", view.__name__, view, methods=[method])
    title = Sentence("Certificates and upgrades")
    add_menu_entry(MenuEntry(MenuSection(60, title), 10, title, "renewal"))
    add_status_context(_build_status_context)


def _build_status_context(status: Status) -> dict[str, object]:
    return {"renewal": text.summarize(STATUS.of(status))}


@requires_permission("view")
def renewal() -> PageResponse:
    """Show certificates, versions and the renewal's steps."""
    return page("renewal", **_build_template_context())


@requires_permission("view")
def renewal_live() -> PageResponse:
    """Return the part of the page that refreshes automatically."""
    return render_template("hsmx_cluster/_renewal.html", **_build_template_context())


def _build_template_context() -> dict[str, object]:
    status = send(GetStatus())
    return {"status": status, "told": STATUS.of(status), "say": _TEMPLATE_TEXT, "may": may_administer()}


@requires_permission("administer")
def renewal_look() -> PageResponse:
    """Make both gateways probe their certificates now."""
    require_valid_form(forms.ActionForm())
    is_alone = len(send(ReadCertificates())["gateways"]) == 1
    message = _("The certificate has been checked.") if is_alone else _("Both certificates have been checked.")
    show_message(message, "info")
    return redirect(url_for(".renewal"), 303)


@requires_permission("administer")
def renewal_begin() -> PageResponse:
    """Begin a renewal."""
    require_valid_form(forms.ActionForm())
    send(BeginRenewal.from_json({"kind": request.form.get("kind", "")}))
    return redirect(url_for(".renewal"), 303)


@requires_permission("administer")
def renewal_end() -> PageResponse:
    """End the renewal that is under way."""
    require_valid_form(forms.ActionForm())
    send(EndRenewal())
    show_message(_("The renewal has ended. Nothing else was changed."))
    return redirect(url_for(".renewal"), 303)


@requires_permission("administer")
def renewal_failover_page() -> PageResponse:
    """Show what the failover will do."""
    return page("renewal_failover", status=send(GetStatus()))


@requires_permission("administer")
def renewal_failover() -> PageResponse:
    """Fail over, and return to the renewal page."""
    require_valid_form(forms.ActionForm())
    return handover.run_action_that_may_fail_over(lambda: describe_failover(send(FailOver())), ".renewal")
