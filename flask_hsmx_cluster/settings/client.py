"""What pages and commands share when they ask the agent about the settings."""

from __future__ import annotations

from typing import Protocol

from ..core.i18n.sentence import Sentence
from ..core.rpc.request import ControlRequest, Reply
from ..core.settings.json_form import SettingsJson
from ..errors import RequestRefused
from .api import CurrentRevision, CurrentSettings


class Send(Protocol):
    """Sends a request to this gateway's agent."""

    def __call__(self, request: ControlRequest[Reply], /) -> Reply: ...


class ClusterMemberSettings(CurrentRevision):
    """The current settings of a gateway that is in a cluster."""

    settings: SettingsJson


def get_settings_if_clustered(current: CurrentSettings) -> ClusterMemberSettings | None:
    """Return the current settings, or None if the gateway is not in a cluster."""
    return {**current, "settings": current["settings"]} if current["formed"] and current["settings"] else None


def require_cluster_settings(current: CurrentSettings) -> ClusterMemberSettings:
    """Return the current settings.

    :raises RequestRefused: the gateway is not in a cluster.
    """
    if formed := get_settings_if_clustered(current):
        return formed
    raise RequestRefused(Sentence("This gateway is not in a cluster."), Sentence("Create a cluster, or join one."))


def get_peer_id(current: ClusterMemberSettings) -> str:
    """Return the node id of the other gateway; empty if there is none."""
    return next((node["node_id"] for node in current["settings"]["nodes"] if node["node_id"] != current["node_id"]), "")
