"""The warnings that pages and commands fetch from the agents before they save settings."""

from __future__ import annotations

from collections.abc import Callable

from ..values import Json
from .model import from_dict


def virtual_mac_warnings(present: Json, wanted: Json, call: Callable[..., Json]) -> list[Json]:
    """Return what both agents find, if the change affects the shared addresses of a virtual MAC.

    :param call: calls a verb of the agent.
    """
    before, after = (
        (settings.virtual_ips, settings.networks, settings.aliases) for settings in map(from_dict, (present, wanted))
    )
    if before == after or not any(vip.virtual_mac for vip in (*before[0], *after[0])):
        return []
    return [finding for finding in call("preflight", settings=wanted)["findings"] if finding["key"] == "virtual_mac"]
