"""Where a visitor can try a refused write again. These are plain links, so no POST is repeated."""

from contextlib import suppress
from ipaddress import ip_address, ip_interface
from typing import NamedTuple
from urllib.parse import quote, unquote, urlsplit

from flask import current_app, request

from ..core.health.status import Status
from ..core.health.verdict import get_guest_path
from ..core.web.handover import is_any_address_shared
from ..core.web.reached_address import list_connected_addresses
from ..errors import ClusterError


class RetryLinks(NamedTuple):
    """The links on the page of a refused write.

    :param form: the way back to the form; empty at the passive gateway's own address, where it would fail again.
    :param elsewhere: the URLs of the virtual IPs; empty if the visitor has used a shared address already.
    """

    form: str
    elsewhere: list[str]


def find_retry_links(status: Status | None, is_guest: bool) -> RetryLinks:
    """Return the links for the present request. If a proxy hides the address that was used, there are both kinds."""
    if status and status["node"]["role"] != "active":
        reached = list_connected_addresses()
        with suppress(ClusterError):  # the agent has just stopped
            if not is_any_address_shared(status, reached) and (
                addresses := _list_virtual_ips(status, reached, is_guest)
            ):
                return RetryLinks("" if reached else _find_form(), [build_http_url(address) for address in addresses])
    return RetryLinks(_find_form(), [])


def build_http_url(address: str) -> str:
    ip = ip_interface(address).ip
    return f"http://[{ip}]/" if ip.version == 6 else f"http://{ip}/"


def _list_virtual_ips(status: Status, reached: set[str], is_guest: bool) -> list[str]:
    """Return the virtual IPs to offer. A guest gets those in his network, or else those that are on no uplink."""
    ports = {vip["address"]: vip["port"] for vip in status["virtual_ips"]}
    if not is_guest:
        return list(ports)
    near = [vip for vip in ports if any(ip_address(address) in ip_interface(vip).network for address in reached)]
    return near or [vip for vip, port in ports.items() if port not in get_guest_path(status)["uplinks"]]


def _find_form() -> str:
    """Return the page of this site from which the visitor came, or else the view's own page, or else the first page."""
    with suppress(ValueError):  # the header is no URL
        source = urlsplit(request.referrer or "")
        # The scheme may differ from the request's, if a proxy ends TLS.
        is_this_site = source.scheme in ("http", "https") and source.netloc.lower() == request.host.lower()
        if is_this_site and _allows_get(unquote(source.path).removeprefix(request.script_root)):
            return source.geturl()
    if not _allows_get(request.path):
        return quote(request.script_root) + "/"
    own = urlsplit(request.url)
    return f"/{own.path.lstrip('/')}?{own.query}".removesuffix("?")  # two slashes would name another site


def _allows_get(path: str) -> bool:
    """Return whether a link can open a path. One that the app does not know may be the web server's."""
    routes = current_app.create_url_adapter(request)
    methods = list(routes.allowed_methods(path)) if routes else []
    return not methods or "GET" in methods
