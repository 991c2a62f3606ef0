"""The web app's page *Files*, which shows the status of file replication and the deletions that await approval."""

from flask import Blueprint, redirect, request, url_for

from ..core.health.status import Status
from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import number
from ..core.node.api import GetStatus
from ..core.web import forms
from ..core.web.access import requires_permission
from ..core.web.navigation import DATA_MENU, MenuEntry, add_menu_entry
from ..core.web.page import PageResponse, page, require_valid_form, send, show_message
from ..core.web.state import state
from ..core.web.status_parts import add_status_context, register_polled_status_templates
from . import text
from .api import STATUS, AllowDeletions, SyncFiles
from .config import Files


def register(blueprint: Blueprint) -> None:
    """Add the page and its actions."""
    blueprint.add_url_rule("/files", "files", files, methods=["GET"])
    blueprint.add_url_rule("/files/sync", "sync_files", sync_files, methods=["POST"])
    blueprint.add_url_rule("/files/<name>/allow", "allow_deletions", allow_deletions, methods=["POST"])
    add_menu_entry(MenuEntry(DATA_MENU, 40, Sentence("Files"), "files", is_offered=has_files))
    add_status_context(_build_status_context)
    register_polled_status_templates("files", measured=True)


def _build_status_context(status: Status) -> dict[str, object]:
    return {"files": text.describe(status), "pending_fetch": text.describe_pending_fetch(status)}


def has_files(status: Status | None) -> bool:
    return bool(state().part(Files).trees or (status and STATUS.of(status)))


@requires_permission("view")
def files() -> PageResponse:
    """Show the status of file replication."""
    return page("files", status=send(GetStatus()))


@requires_permission("administer")
def sync_files() -> PageResponse:
    """Start a full pass over the files."""
    require_valid_form(forms.ActionForm())
    send(SyncFiles())
    show_message(_("All files are being compared now."), "info")
    return redirect(url_for(".files"), 303)


@requires_permission("administer")
def allow_deletions(name: str) -> PageResponse:
    """Approve pending deletions."""
    require_valid_form(forms.ActionForm())
    result = send(AllowDeletions(tree=name, seen=request.form.get("seen", "")[:64]))
    show_message(_("Deletions approved: %(n)s.", n=number(result["allowed"])))
    return redirect(url_for(".files"), 303)
