"""The firewall report of the web app: the agent's report, and findings about the rules that the host declares."""

import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Any

from ..core.values import read
from ..core.web.state import state
from ..errors import ConfigError
from .api import FirewallReport, GetFirewall
from .check import check_allowed, stated
from .rules import Peer, Service

log = logging.getLogger(__name__)
#: A function that returns the rules of the host app's own firewall.
FirewallRules = Callable[[], Iterable[Mapping[str, Any]]]


@dataclass(frozen=True)
class HostFirewall:
    """The host app's firewall. ``rule_functions`` holds at most one function, which returns the host's rules."""

    rule_functions: Sequence[FirewallRules]


def build_firewall_report(peers: Sequence[str] = ()) -> FirewallReport:
    """Return the agent's firewall report, with the findings about the host's own rules first.

    :raises ConfigError: the host's function fails, or returns an invalid rule.
    """
    report = state().send(GetFirewall(peers=list(peers)))
    services = [read(Service, service) for service in report["services"]]
    sources = {rule["source"]: Peer(ip_address(rule["source"])) for rule in report["rules"]}
    findings = [
        finding.as_dict()
        for function in state().part(HostFirewall).rule_functions
        for finding in check_allowed(stated(_read_host_rules(function)), services, list(sources.values()))
    ]
    return {**report, "findings": [*findings, *report["findings"]]}


def _read_host_rules(function: FirewallRules) -> list[object]:
    try:
        return list(function())
    except Exception as error:
        log.exception("The rules of the host's firewall cannot be read")
        raise ConfigError(
            f"The host's firewall rules cannot be read: {type(error).__name__}.", "See the web app's log."
        ) from error
