"""The page *Firewall rules for the other gateway*, and the same as REST."""

from types import SimpleNamespace

from flask import Blueprint, Response, jsonify, request

from ..core.i18n.sentence import Sentence
from ..core.i18n.translate import gettext as _
from ..core.node.api import GetStatus
from ..core.web.access import requires_permission
from ..core.web.navigation import SETTINGS_MENU, MenuEntry, add_menu_entry
from ..core.web.page import PageResponse, page, send
from ..core.web.state import state
from ..errors import AgentUnavailable, ClusterError
from ..files.config import Files
from . import text
from .host_app import build_firewall_report
from .rules import MOST_PEERS

#: Functions that the templates call. Hosts override templates, so these names must not change.
_TEMPLATE_TEXT = SimpleNamespace(
    use=text.describe_port_purpose,
    link=text.describe_rule_link,
    versions=text.describe_firmware,
    table=text.describe_agent_firewall_rules,
    closing=text.build_open_firewall_warning,
)


def register(blueprint: Blueprint) -> None:
    """Register the firewall page and its REST endpoint."""
    blueprint.add_url_rule("/firewall", "firewall", firewall_page)
    blueprint.add_url_rule("/api/firewall", "api_get_firewall", api_get_firewall)
    add_menu_entry(MenuEntry(SETTINGS_MENU, 50, Sentence("Firewall rules"), "firewall"))


@requires_permission("view")
def firewall_page() -> PageResponse:
    """Show the rules, and findings about rules that allow more."""
    status = send(GetStatus())
    peers = _read_peer_addresses_from_query()
    problem = None
    report = None
    try:
        report = build_firewall_report(peers)
    except AgentUnavailable:
        raise
    except ClusterError as error:
        problem = error
    html = page(
        "firewall",
        status=status,
        told=report,
        problem=problem,
        shares_files=bool(state().part(Files).trees),
        named=" ".join(peers),
        say=_TEMPLATE_TEXT,
        texts=[(_("For nftables"), report["nftables"]), (_("For iptables"), report["iptables"])] if report else [],
    )
    return html, 200 if problem is None else 422


@requires_permission("view")
def api_get_firewall() -> Response:
    """Return the firewall rules and findings as JSON."""
    return jsonify(build_firewall_report(_read_peer_addresses_from_query()))


def _read_peer_addresses_from_query() -> list[str]:
    """Return the peer addresses from ``?peer=``, which may be repeated or hold a list."""
    addresses = [address for text in request.args.getlist("peer") for address in text.replace(",", " ").split()]
    return [address[:64] for address in addresses[:MOST_PEERS]]
