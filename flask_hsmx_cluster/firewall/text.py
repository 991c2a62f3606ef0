"""Texts about the firewall, for the pages and the command line."""

from ..core.i18n.translate import gettext as _
from .api import FirewallReport
from .rules import RuleJson, ServiceJson


def describe_port_purpose(rule: ServiceJson) -> str:
    """Return what a port is for."""
    return {
        "ssh": _("Files, over ssh"),
        "rsync": _("Files, over an rsync daemon"),
        "settings": _("Settings and pairing"),
        "database": _("Database"),
        "heartbeats": _("Heartbeats"),
        "connections": _("Guests' connections (conntrackd)"),
    }[rule["use"]]


def describe_rule_link(rule: RuleJson) -> str:
    """Return over which link a rule's packets come; empty if that is not known."""
    return {"sync": _("sync link"), "backup": _("backup link"), "service": _("guest network"), "": ""}[rule["link"]]


def describe_firmware(report: FirewallReport) -> str:
    """Return a text that names the firmware versions to which the rules apply."""
    own = report["firmware"]
    peer = report["peer_firmware"]
    ports = {rule["use"]: rule["port"] for rule in report["services"] if rule["use"] in ("ssh", "rsync")}
    if len(ports) > 1:
        text = (
            _("This gateway runs firmware %(own)s, the other gateway %(peer)s.", own=own, peer=peer)
            if peer
            else _("This gateway runs firmware %(own)s.", own=own)
        )
        return (
            text
            + " "
            + _(
                "Files travel over ssh, on TCP port %(ssh)s. Before firmware 5.2.03, they use TCP port %(rsync)s "
                "while ssh cannot connect.",
                **ports,
            )
        )
    if not peer:
        return _("These are the rules for firmware %(own)s on both gateways.", own=own)
    return _("Both gateways use the same ports (firmware %(own)s and %(peer)s).", own=own, peer=peer)


def describe_agent_firewall_rules(report: FirewallReport) -> str:
    """Describe what the agent's own firewall rules do. Return an empty string if they are disabled."""
    return {
        "off": "",
        "kept": _("The agent's own firewall rules close the cluster's ports to everyone except the other gateway."),
        "waits": _(
            "The agent's own firewall rules are not in place: there is no other gateway yet, or the kernel "
            "refused them (see the alarms)."
        ),
    }[report["table"]]


def build_open_firewall_warning(report: FirewallReport) -> str:
    """Return a warning if the kernel's rules block nothing or cannot be read; otherwise empty."""
    if report["closes"] is None:
        return _(
            "This gateway's firewall rules could not be read, so they were not checked. Check that the Debian "
            "package nftables is installed."
        )
    if report["closes"]:
        return ""
    return _(
        "This gateway's firewall blocks nothing, so anyone who can reach it can connect to these ports. Set up a "
        "firewall that drops by default, and add the rules for the other gateway."
    )
