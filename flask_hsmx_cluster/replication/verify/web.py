"""The page *Compare the data*."""

from flask import Blueprint, redirect, render_template, url_for

from ...core.i18n.sentence import Sentence
from ...core.node.api import GetStatus
from ...core.web import forms
from ...core.web.access import requires_permission
from ...core.web.masks import register_secret_mask
from ...core.web.navigation import DATA_MENU, MenuEntry, add_menu_entry
from ...core.web.page import PageResponse, may_administer, page, require_valid_form, send, try_send
from ..web import has_database
from . import api, masking, text
from .verdict import get_overall_verdict, get_table_verdict


def register(blueprint: Blueprint) -> None:
    for method, path, endpoint, view in (
        ("GET", "/verify", "verify_page", show_comparison),
        ("POST", "/verify", "verify", start_comparison),
        ("POST", "/verify/repair", "repair_data", start_repair),
        ("GET", "/verify/progress", "verify_progress", show_comparison_progress),
    ):
        blueprint.add_url_rule(path, endpoint, view, methods=[method])
    add_menu_entry(MenuEntry(DATA_MENU, 20, Sentence("Compare the data"), "verify_page", is_offered=has_database))
    register_secret_mask(api.GetComparison, masking.mask_comparison)
    register_secret_mask(GetStatus, masking.mask_status)


@requires_permission("view")
def show_comparison() -> PageResponse:
    """Show the progress of the comparison, or its last result."""
    return page("verify", status=send(GetStatus()), **_build_comparison_context())


@requires_permission("administer")
def start_comparison() -> PageResponse:
    """Begin a comparison."""
    require_valid_form(forms.ActionForm())
    send(api.StartComparison())
    return redirect(url_for(".verify_page"), 303)


@requires_permission("administer")
def start_repair() -> PageResponse:
    """Begin to repair the rows that differ."""
    require_valid_form(forms.ActionForm())
    send(api.StartRepair())
    return redirect(url_for(".verify_page"), 303)


@requires_permission("view")
def show_comparison_progress() -> PageResponse:
    """Return the page fragment with the comparison's progress."""
    return render_template("hsmx_cluster/parts/verify.html", **_build_comparison_context())


def _build_comparison_context() -> dict[str, object]:
    comparison, problem = try_send(api.GetComparison())
    verdict = get_overall_verdict(comparison["result"]) if comparison and comparison["result"] else None
    return {
        "compared": comparison,
        "verdict": verdict,
        "table_verdict": get_table_verdict,
        "differs": verdict == "different" or bool(comparison and comparison.get("differing_tables")),
        "going": text.describe_comparison_progress(comparison) if comparison and comparison["under_way"] else None,
        "problem": problem,
        "say": text.TEMPLATE_NAMES,
        "may": may_administer(),
        "form": forms.ActionForm(formdata=None),
    }
