"""The page *Certificates and upgrades*: both gateways side by side, and the guide through a renewal."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, redirect, render_template, request, url_for

from ..core.health.status import Status
from ..core.web.state import state
from ..core.web.status_parts import add_status_context
from ..sentence import Sentence
from ..text import status as words
from ..translate import gettext as _
from ..web import forms, handover
from ..web.access import needs
from ..web.navigation import MenuEntry, MenuSection, add_menu_entry
from ..web.page import Answer, call, demand, page, show_message
from . import text as renewal_words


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
    add_status_context(_status_context)


def _status_context(status: Status) -> dict[str, object]:
    return {"renewal": renewal_words.summary(status["renewal"])}


@needs("view")
def renewal() -> Answer:
    """Show certificates, versions and the guide."""
    return page("renewal", **_context())


@needs("view")
def renewal_live() -> Answer:
    """Return the part of the page that refreshes automatically."""
    return render_template("hsmx_cluster/_renewal.html", **_context())


def _context() -> dict[str, Any]:
    status = call("status")
    return {"status": status, "told": status["renewal"], "say": renewal_words, "may": state().allows("administer")}


@needs("administer")
def renewal_look() -> Answer:
    """Make both gateways probe their certificates now."""
    demand(forms.ActionForm())
    call("renewal_look")
    show_message(_("Both certificates have been checked."), "info")
    return redirect(url_for(".renewal"), 303)


@needs("administer")
def renewal_begin() -> Answer:
    """Begin a renewal."""
    demand(forms.ActionForm())
    call("renewal_begin", kind=request.form.get("kind", ""))
    return redirect(url_for(".renewal"), 303)


@needs("administer")
def renewal_end() -> Answer:
    """End the renewal that is under way."""
    demand(forms.ActionForm())
    call("renewal_end")
    show_message(_("The renewal has ended. Nothing else was changed."))
    return redirect(url_for(".renewal"), 303)


@needs("administer")
def renewal_failover_page() -> Answer:
    """Show what the failover will do."""
    return page("renewal_failover", status=call("status"))


@needs("administer")
def renewal_failover() -> Answer:
    """Fail over, and go on with the guide."""
    demand(forms.ActionForm())
    return handover.perform(lambda: words.failed_over(call("failover")), ".renewal")
