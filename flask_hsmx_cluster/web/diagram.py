"""The model of the cluster diagram, derived from the agent's status."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ..text import status as words
from ..translate import gettext as _
from ..translate import ngettext

#: Longest name that fits into a box, characters.
_NAME_MAX = 15

#: The sign drawn for each state, so that colour is never the only cue.
SIGNS = {"up": "✓", "down": "✕", "unknown": "?"}


def diagram(status: dict[str, Any]) -> dict[str, Any]:
    """Return gateways, links, addresses and the guests' network for the template ``parts/diagram.html``."""
    here = status["node"]
    peer = status["peer"]
    paths = status["paths"]
    # By name, so that both gateways draw the same picture.
    swapped = peer is not None and (peer["name"].casefold(), peer["id"]) < (here["name"].casefold(), here["id"])
    own_side, other_side = ("right", "left") if swapped else ("left", "right")
    holders = ((own_side, _held(status)), (other_side, _held_by_peer(status)))
    return {
        "here": _box(here, here["maintenance_left_s"] is not None) | {"side": own_side},
        "peer": peer and _box(peer, peer["maintenance"]) | {"side": other_side},
        "addresses": [{"side": side, "lines": lines} for side, lines in holders if lines],
        "cables": [
            {"name": words.link_name(kind), "state": _together(of_kind)}
            for kind in ("sync", "backup")
            if (of_kind := [path for path in paths if path["kind"] == kind])
        ],
        "network": _network(status),
        "signs": SIGNS,
    }


def describe(status: dict[str, Any]) -> str:
    """Return the diagram's text alternative."""
    links = [f"{cable['name']}: {words.path_state(cable['state'])}." for cable in diagram(status)["cables"]]
    return " ".join([*words.details(status), *links]) or words.headline(status)


def _network(status: dict[str, Any]) -> dict[str, str]:
    """Return the state of the guests' network, and of each gateway's cable to it."""
    peer = status["peer"]
    virtual_ips = status["virtual_ips"]
    crossing = [path for path in status["paths"] if path["kind"] in ("service", "ethernet")]
    state = _together(crossing) if crossing else _seen(virtual_ips)
    own_cut = _is_unplugged(status["node"])
    peer_cut = peer is not None and (_is_unplugged(peer) or (peer["role"] == "unknown" and not _held_by_peer(status)))
    # If one end is cut, missing heartbeats say nothing about the network itself.
    if own_cut:
        state = "up" if peer is not None and peer["role"] == "active" and not peer_cut else "unknown"
    elif peer is not None and (peer_cut or peer["role"] == "unknown"):
        state = _seen(virtual_ips)
    return {
        "state": state,
        "own_state": "down" if own_cut else state,
        "peer_state": "down" if peer_cut else state,
        "ports": ", ".join(sorted({vip["port"] for vip in virtual_ips})),
    }


def _is_unplugged(gateway: dict[str, Any]) -> bool:
    return any(fault.get("key", "").startswith("no_carrier") for fault in gateway["health"])


def _held(status: dict[str, Any]) -> list[str]:
    return [words.bare(vip["address"]) for vip in status["virtual_ips"] if vip["held"]]


def _held_by_peer(status: dict[str, Any]) -> list[str]:
    claims = status["peer"] is not None and status["peer"]["role"] == "active"
    return [
        words.bare(vip["address"])
        for vip in status["virtual_ips"]
        if claims or (not vip["held"] and vip["reading"] == "answered")
    ]


def _box(gateway: dict[str, Any], maintenance: bool) -> dict[str, Any]:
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
        "name": name if len(name) <= _NAME_MAX else name[: _NAME_MAX - 1] + "…",
        "full_name": name,
        "role": role,
        "role_text": words.role(role),
        "condition": condition,
        "condition_text": text,
    }


def _together(paths: Sequence[dict[str, Any]]) -> str:
    """Return the combined state of several paths: up if any is up, down only if all are down."""
    states = {path["state"] for path in paths}
    if "up" in states:
        return "up"
    return "down" if states == {"down"} else "unknown"


def _seen(virtual_ips: Sequence[dict[str, Any]]) -> str:
    """Return the service network's state from the virtual IP probes, for when no heartbeats cross it."""
    readings = {vip["reading"] for vip in virtual_ips}
    if readings & {"held", "answered"}:
        return "up"
    return "down" if readings and readings <= {"no_carrier", "silent"} else "unknown"
