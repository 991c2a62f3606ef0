"""The page *Files*: replication status, and deletions that await approval."""

from __future__ import annotations

from flask import Blueprint, redirect, url_for

from ..translate import gettext as _
from ..translate import number
from ..web import forms
from ..web.access import needs
from ..web.page import Answer, call, demand, page, show_message


def register(blueprint: Blueprint) -> None:
    """Add the page and its actions."""
    blueprint.add_url_rule("/files", "files", files, methods=["GET"])
    blueprint.add_url_rule("/files/sync", "sync_files", sync_files, methods=["POST"])
    blueprint.add_url_rule("/files/<name>/allow", "allow_deletions", allow_deletions, methods=["POST"])


@needs("view")
def files() -> Answer:
    """Show the status of file replication."""
    return page("files", status=call("status"))


@needs("administer")
def sync_files() -> Answer:
    """Start a full pass over the files."""
    demand(forms.ActionForm())
    call("files_sync")
    show_message(_("All files are being compared now."), "info")
    return redirect(url_for(".files"), 303)


@needs("administer")
def allow_deletions(name: str) -> Answer:
    """Approve pending deletions."""
    demand(forms.ActionForm())
    answer = call("files_allow", tree=name)
    show_message(_("Deletions approved: %(n)s.", n=number(answer["allowed"])))
    return redirect(url_for(".files"), 303)
