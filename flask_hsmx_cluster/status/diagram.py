"""The model of the cluster diagram, derived from the agent's status."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from ..core.health.status import NodeStatus, PathStatus, PeerStatus, Status, VirtualIPStatus
from ..core.health.text import describe_heartbeat_path_state, describe_link, describe_role
from ..core.i18n.formats import strip_prefix_length
from ..core.i18n.translate import gettext as _
from ..core.i18n.translate import ngettext
from . import text as status_text

#: Longest name that fits into a box, in characters.
_MAX_NAME_LENGTH = 15

#: The sign drawn for each state, so that colour is never the only cue.
SIGNS = {"up": "✓", "down": "✕", "unknown": "?"}


class GatewayBox(TypedDict):
    side: str
    name: str
    full_name: str
    role: str
    role_text: str
    condition: str
    condition_text: str


class AddressLabel(TypedDict):
    side: str
    lines: list[str]


class Cable(TypedDict):
    name: str
    state: str


class GuestNetwork(TypedDict):
    state: str
    own_state: str
    peer_state: str
    ports: str


class Diagram(TypedDict):
    here: GatewayBox
    peer: GatewayBox | None
    addresses: list[AddressLabel]
    cables: list[Cable]
    network: GuestNetwork
    signs: dict[str, str]


def draw_diagram(status: Status) -> Diagram:
    """Return gateways, links, addresses and the guest network for the template ``parts/diagram.html``."""
    node = status["node"]
    peer = status["peer"]
    paths = status["paths"]
    # The gateways are ordered by name, so that both draw the same picture.
    swapped = peer is not None and (peer["name"].casefold(), peer["id"]) < (node["name"].casefold(), node["id"])
    own_side = "right" if swapped else "left"
    other_side = "left" if swapped else "right"
    holders = ((own_side, _list_own_addresses(status)), (other_side, _list_peer_addresses(status)))
    return {
        "here": _draw_gateway(node, node["maintenance_left_s"] is not None, own_side),
        "peer": _draw_gateway(peer, peer["maintenance"], other_side) if peer else None,
        "addresses": [{"side": side, "lines": lines} for side, lines in holders if lines],
        "cables": [
            {"name": describe_link(kind), "state": _combine_path_states(of_kind)}
            for kind in ("sync", "backup")
            if (of_kind := [path for path in paths if path["kind"] == kind])
        ],
        "network": _draw_network(status),
        "signs": SIGNS,
    }


def describe_diagram(status: Status) -> str:
    """Return the diagram's text alternative."""
    links = [
        f"{cable['name']}: {describe_heartbeat_path_state(cable['state'])}." for cable in draw_diagram(status)["cables"]
    ]
    return " ".join([*status_text.list_headline_details(status), *links]) or status_text.describe_headline(status)


def _draw_network(status: Status) -> GuestNetwork:
    """Return the state of the guest network, and of each gateway's cable to it."""
    peer = status["peer"]
    virtual_ips = status["virtual_ips"]
    crossing = [path for path in status["paths"] if path["kind"] in ("service", "ethernet")]
    state = _combine_path_states(crossing) if crossing else _derive_network_state_from_probes(virtual_ips)
    own_cut = _is_unplugged(status["node"])
    peer_cut = peer is not None and (
        _is_unplugged(peer) or (peer["role"] == "unknown" and not _list_peer_addresses(status))
    )
    # If a gateway's cable is unplugged, missing heartbeats say nothing about the network itself.
    if own_cut:
        state = "up" if peer is not None and peer["role"] == "active" and not peer_cut else "unknown"
    elif peer is not None and (peer_cut or peer["role"] == "unknown"):
        state = _derive_network_state_from_probes(virtual_ips)
    return {
        "state": state,
        "own_state": "down" if own_cut else state,
        "peer_state": "down" if peer_cut else state,
        "ports": ", ".join(sorted({vip["port"] for vip in virtual_ips})),
    }


def _is_unplugged(gateway: NodeStatus | PeerStatus) -> bool:
    return any(fault.get("key", "").startswith("no_carrier") for fault in gateway["health"])


def _list_own_addresses(status: Status) -> list[str]:
    return [strip_prefix_length(vip["address"]) for vip in status["virtual_ips"] if vip["held"]]


def _list_peer_addresses(status: Status) -> list[str]:
    peer_is_active = status["peer"] is not None and status["peer"]["role"] == "active"
    return [
        strip_prefix_length(vip["address"])
        for vip in status["virtual_ips"]
        if peer_is_active or (not vip["held"] and vip["reading"] == "answered")
    ]


def _draw_gateway(gateway: NodeStatus | PeerStatus, maintenance: bool, side: str) -> GatewayBox:
    name = gateway["name"]
    role = gateway["role"]
    if maintenance:
        condition = "unknown"
        text = _("maintenance")
    elif role == "unknown":
        condition = "down"
        text = _("no heartbeats")
    elif role == "standalone":
        condition = "unknown"
        text = _("not in force")
    elif gateway["health"]:
        condition = "down"
        text = ngettext("1 problem", "%(n)s problems", len(gateway["health"]))
    else:
        condition = "up"
        text = _("healthy")
    return {
        "side": side,
        "name": name if len(name) <= _MAX_NAME_LENGTH else name[: _MAX_NAME_LENGTH - 1] + "…",
        "full_name": name,
        "role": role,
        "role_text": describe_role(role),
        "condition": condition,
        "condition_text": text,
    }


def _combine_path_states(paths: Sequence[PathStatus]) -> str:
    """Return the combined state of several paths: up if any is up, down only if all are down."""
    states = {path["state"] for path in paths}
    if "up" in states:
        return "up"
    return "down" if states == {"down"} else "unknown"


def _derive_network_state_from_probes(virtual_ips: Sequence[VirtualIPStatus]) -> str:
    """Return the service network's state from the virtual IP probes, for when no heartbeats cross it."""
    readings = {vip["reading"] for vip in virtual_ips}
    if readings & {"held", "answered"}:
        return "up"
    return "down" if readings and readings <= {"no_carrier", "silent"} else "unknown"
