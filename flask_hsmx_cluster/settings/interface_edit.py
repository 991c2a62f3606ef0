"""Edits, fetches and reads back both gateways' own addresses, for the page, REST and the command line.

The functions work on settings in dict form, and do not change their arguments.
The peer's list of ports is untrusted: it may have any names and any length.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from ..core.health.ports import PortJson
from ..core.i18n.sentence import replace_unprintable
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import ngettext
from ..core.settings import interfaces
from ..core.settings.addressing import PORT_NAME
from ..core.settings.json_form import (
    InterfaceJson,
    SettingsJson,
)
from ..errors import ClusterError
from . import fields
from .api import AddressComparison, InterfaceRow, ListPeerPorts
from .client import Send
from .ports import list_static_addresses

#: Maximum number of unmatched ports to report, and maximum displayed length of a port name.
MAX_REPORTED = 20
MAX_NAME_LENGTH = 32
#: Kinds of dial-up devices. The provider assigns their addresses.
_DIAL_UP_KINDS = frozenset({"ppp", "tun"})


@dataclass(frozen=True)
class MatchedPeerAddresses:
    """The peer's addresses, matched with this gateway's ports.

    :param addresses: the peer's own addresses by port name, for ports that both gateways have.
    :param unmatched: messages about ports without a match.
    """

    addresses: Mapping[str, tuple[str, ...]]
    unmatched: tuple[str, ...]


def _list_manageable_addresses(port: PortJson) -> tuple[str, ...]:
    """Return a port's static addresses, unless there are more than the settings can hold.

    Saving only some of the addresses would remove the others from the port.
    """
    configured = list_static_addresses(port)
    return configured if len(configured) <= interfaces.MAX_ADDRESSES else ()


def parse_addresses(text: str) -> list[str]:
    """Read addresses with prefix lengths from a text in which commas, semicolons, blanks or line ends separate them.

    :raises ValueError: the input is invalid. The message is written for the user.
    """
    return fields.parse_address_list(text, fields.parse_address_with_prefix, interfaces.MAX_ADDRESSES)


def list_direct_link_ports(settings: SettingsJson, node_id: str) -> list[str]:
    """Return the ports of a gateway's sync and backup links. The form edits these ports in separate fields."""
    return [
        link["ends"][node_id]["port"]
        for link in settings["links"]
        if link["kind"] != "service" and node_id in link["ends"]
    ]


def build_interface_rows(settings: SettingsJson, node_id: str, ports: Iterable[PortJson]) -> list[InterfaceRow]:
    """Return a row for each port that has a static address on this gateway or an entry in the settings."""
    entries = {item["port"]: item for item in settings.get("interfaces", [])}
    present = {
        port["name"]: _list_manageable_addresses(port) for port in ports if port.get("kind") not in _DIAL_UP_KINDS
    }
    links = list_direct_link_ports(settings, node_id)
    names = [name for name, own in present.items() if (own or name in entries) and name not in links]
    table = []
    for name in [*names, *(name for name in entries if name not in names)]:
        entry = entries.get(name, {"port": name, "addresses": {}})
        mine = tuple(entry["addresses"].get(node_id) or present.get(name, ()))
        other = next((tuple(listed) for node, listed in entry["addresses"].items() if node != node_id), ())
        table.append(InterfaceRow(name, mine, other, entry.get("apart", False), name in entries))
    return table


def list_ports_with_dynamic_addresses(ports: Iterable[PortJson]) -> list[str]:
    """Return the ports whose addresses come from DHCP or a router, and so need no configuration."""
    return [port["name"] for port in ports if port.get("leased") and not list_static_addresses(port)]


def list_ports_over_address_limit(ports: Iterable[PortJson]) -> list[str]:
    """Return the ports with more addresses than the settings can hold. The cluster does not manage them."""
    return [port["name"] for port in ports if list_static_addresses(port) and not _list_manageable_addresses(port)]


def build_interface_entries(
    settings: SettingsJson, node_id: str, peer_id: str, entered: Iterable[InterfaceRow], ports: Iterable[PortJson]
) -> list[InterfaceJson]:
    """Convert the rows of the interfaces table to settings entries. Ports that were not shown keep their entries.

    An unchanged row changes nothing. Addresses that it only shows stay under the local network configuration.
    """
    ports = list(ports)
    present = {port["name"]: _list_manageable_addresses(port) for port in ports}
    configured = {item["port"] for item in settings.get("interfaces", [])}
    shown = {(row.port, row.mine, row.other, row.apart) for row in build_interface_rows(settings, node_id, ports)}
    for row in entered:
        if (row.port, row.mine, row.other, row.apart) in shown:
            continue
        if row.port in configured or row.other or row.mine != present.get(row.port, ()):
            settings = replace_addresses(settings, row.port, {node_id: row.mine, peer_id: row.other}, row.apart)
    return settings.get("interfaces", [])


def replace_addresses(
    settings: SettingsJson, port: str, by_node: Mapping[str, Sequence[str]], apart: bool | None = None
) -> SettingsJson:
    """Return the settings with the gateways' own addresses on one port replaced.

    :param by_node: the new addresses, by node id. An empty list stops managing that gateway's port. Gateways without an
        entry keep their addresses.
    :param apart: whether the gateways may be in different subnets; None keeps the current value.
    """
    before = settings.get("interfaces", [])
    empty: InterfaceJson = {"port": port, "addresses": {}}
    entry = next((item for item in before if item["port"] == port), empty)
    both = {node: list(listed) for node, listed in {**entry["addresses"], **by_node}.items() if listed}
    rest = [item for item in before if item["port"] != port]
    if both:
        is_apart = entry.get("apart", False) if apart is None else apart
        rest.append({"port": port, "addresses": dict(sorted(both.items())), "apart": is_apart})
    return {**settings, "interfaces": sorted(rest, key=lambda item: item["port"])}


def match_peer_addresses(
    settings: SettingsJson, peer_id: str, names: Sequence[str], ports: Iterable[PortJson]
) -> MatchedPeerAddresses:
    """Match the peer's ports with the rows of the interfaces table, by identical names only.

    :param names: the port names of the table's rows.
    :param ports: the peer's ports.
    """
    by_name: dict[str, list[PortJson]] = {}
    for port in ports:
        by_name.setdefault(port["name"], []).append(port)
    links = list_direct_link_ports(settings, peer_id)
    matched: dict[str, tuple[str, ...]] = {}
    unmatched = []
    for name in names:
        why = _describe_why_peer_port_does_not_match(name, by_name.get(name, []), links)
        if why:
            unmatched.append(why)
        else:
            matched[name] = _list_manageable_addresses(by_name[name][0])
    only_on_peer = [
        name
        for name, same in by_name.items()
        if name not in names and name not in links and any(list_static_addresses(port) for port in same)
    ]
    unmatched += [_describe_peer_only_port(name) for name in only_on_peer[: MAX_REPORTED + 1]]
    messages = [*unmatched[:MAX_REPORTED]]
    if (more := len(names) - len(matched) + len(only_on_peer) - len(messages)) > 0:
        messages.append(ngettext("%(n)s more interface has no match.", "%(n)s more interfaces have no match.", more))
    return MatchedPeerAddresses(matched, tuple(messages))


def _describe_why_peer_port_does_not_match(name: str, namesakes: Sequence[PortJson], links: Sequence[str]) -> str:
    if not namesakes:
        return _("%(port)s is only on this gateway.", port=name)
    if len(namesakes) > 1:
        return _("%(port)s is ambiguous: the other gateway lists it several times.", port=name)
    if name in links:
        return _("%(port)s is a sync or backup link on the other gateway.", port=name)
    if _list_manageable_addresses(namesakes[0]):
        return ""
    if list_static_addresses(namesakes[0]):
        return _(
            "%(port)s has more than %(n)s addresses on the other gateway. Enter the addresses to keep.",
            port=name,
            n=interfaces.MAX_ADDRESSES,
        )
    if namesakes[0].get("leased"):
        return _("%(port)s has its address from DHCP or a router on the other gateway: nothing to enter.", port=name)
    return _("%(port)s has no address on the other gateway.", port=name)


def _describe_peer_only_port(name: str) -> str:
    if PORT_NAME.fullmatch(name):
        return _("%(port)s is only on the other gateway, or has no address here.", port=name)
    safe_name = replace_unprintable(name[:MAX_NAME_LENGTH], "\N{REPLACEMENT CHARACTER}")
    return _(
        "“%(name)s” on the other gateway is not a valid interface name.",
        name=safe_name + ("…" if len(name) > MAX_NAME_LENGTH else ""),
    )


def compare_configured_with_actual_addresses(
    settings: SettingsJson, node_id: str, ports: Sequence[PortJson], peer_ports: Sequence[PortJson] | None
) -> list[AddressComparison]:
    """Compare the configured addresses with those in both kernels.

    :param peer_ports: the other gateway's network ports, or None if it has not answered.
    """
    results = []
    for entry in settings.get("interfaces", []):
        for node in settings["nodes"]:
            wanted = tuple(entry["addresses"].get(node["node_id"], ()))
            if wanted:
                node_ports = ports if node["node_id"] == node_id else peer_ports
                results.append(_compare_addresses(entry["port"], node["name"], wanted, node_ports))
    return results


def _compare_addresses(
    port: str, gateway: str, wanted: tuple[str, ...], ports: Sequence[PortJson] | None
) -> AddressComparison:
    if ports is None:
        return AddressComparison(port, gateway, wanted, None, False, _("did not answer"))
    match = next((candidate for candidate in ports if candidate["name"] == port), None)
    if match is None:
        return AddressComparison(port, gateway, wanted, None, False, _("has no such interface"))
    present = list_static_addresses(match)
    missing = [address for address in wanted if address not in present]
    extra = [address for address in present if address not in wanted]
    parts = [_("has %(addresses)s", addresses=", ".join(present) or _("no address"))]
    if missing:
        parts.append(_("%(addresses)s is missing", addresses=", ".join(missing)))
    if extra:
        parts.append(_("%(addresses)s is not in these settings", addresses=", ".join(extra)))
    return AddressComparison(port, gateway, wanted, present, not missing and not extra, "; ".join(parts))


def fetch_peer_ports(send: Send) -> tuple[list[PortJson] | None, ClusterError | None]:
    """Return the peer's ports, or the error if it does not answer."""
    try:
        return send(ListPeerPorts())["ports"], None
    except ClusterError as error:
        return None, error
