"""Suggests a network port for a new cluster: the one through which the page was reached."""

from collections.abc import Sequence
from dataclasses import dataclass

from flask import request

from ..core.health.ports import PortJson
from ..core.i18n.translate import gettext as _
from ..core.web.reached_address import list_request_target_addresses, parse_address
from ..settings.ports import parse_own_addresses


@dataclass(frozen=True)
class PortSuggestion:
    """The network port that a form preselects, and the reason for choosing it."""

    port: str
    why: str


def suggest_port(ports: Sequence[PortJson]) -> PortSuggestion | None:
    """Return the network port through which the current HTTP request came, or None if that is unknown.

    The Host header is tried first, then the socket's local address, then the browser's network. The result only
    preselects a port in a form, so a forged header does no harm.
    """
    own_addresses = [(port["name"], address) for port in ports for address in parse_own_addresses(port)]
    for address in list_request_target_addresses():
        for name, interface in own_addresses:
            if interface.ip == address:
                return PortSuggestion(
                    name,
                    _(
                        "Proposed because you reached this page at %(address)s, which is on %(port)s.",
                        address=address,
                        port=name,
                    ),
                )
    browser = parse_address(request.remote_addr or "")
    if browser is None or browser.is_loopback:
        return None
    for name, interface in own_addresses:
        if browser in interface.network:
            return PortSuggestion(
                name,
                _(
                    "Proposed because your computer, %(address)s, is in the network of %(port)s.",
                    address=browser,
                    port=name,
                ),
            )
    return None
