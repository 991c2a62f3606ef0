"""The page *Firewall rules for the other gateway*, and the same as REST."""

from __future__ import annotations

from typing import Any

from flask import Blueprint, Response, jsonify, request

from ..errors import ClusterError
from ..sentence import Sentence
from ..translate import gettext as _
from ..web import page as web_page
from ..web.access import needs
from ..web.navigation import SETTINGS_MENU, MenuEntry, add_menu_entry
from ..web.page import Answer, json_error
from . import text as firewall_words
from .host_app import firewall_report
from .rules import MOST_PEERS


def register(blueprint: Blueprint) -> None:
    """Add the page and the request."""
    blueprint.add_url_rule("/firewall", "firewall", page)
    blueprint.add_url_rule("/api/firewall", "api_get_firewall", api)
    add_menu_entry(MenuEntry(SETTINGS_MENU, 50, Sentence("Firewall rules"), "firewall"))


@needs("view")
def page() -> Answer:
    """Show the rules, and findings about rules that allow more."""
    status = web_page.call("status")
    named = _named()
    problem = None
    report = None
    try:
        report = firewall_report(named)
    except ClusterError as error:
        if error.code == "agent_unavailable":
            raise
        problem = error
    shown = web_page.page(
        "firewall",
        status=status,
        told=report,
        problem=problem,
        named=" ".join(named),
        say=firewall_words,
        texts=[(_("For nftables"), report["nftables"]), (_("For iptables"), report["iptables"])] if report else [],
    )
    return shown, 200 if problem is None else 422


@needs("view")
def api() -> Response:
    """Return the same as JSON."""
    try:
        return jsonify(firewall_report(_named()))
    except ClusterError as error:
        return json_error(error)


def _named() -> list[str]:
    """Return the peer addresses from ``?peer=``, which may be repeated or hold a list."""
    found: list[Any] = [address for text in request.args.getlist("peer") for address in text.replace(",", " ").split()]
    return [address[:64] for address in found[:MOST_PEERS]]
