"""The requests between the gateways about PPPoE connections and their sessions."""

from dataclasses import dataclass
from typing import Annotated

from ..core.rpc.request import PeerRequest
from ..core.settings.pppoe import MAX_CONNECTIONS
from ..core.values import between, matches, max_length
from .api import ConnectionResult

_Mac = Annotated[str, matches("[0-9a-f]{2}(:[0-9a-f]{2}){5}")]


@dataclass(frozen=True)
class Session:
    """What is needed to terminate the session of a connection at the provider."""

    refuses_unknown_keys = True

    name: Annotated[str, max_length(32)]
    session: Annotated[int, between(1, 0xFFFE)]
    concentrator_mac: _Mac
    mac: _Mac


Sessions = Annotated[list[Session], max_length(MAX_CONNECTIONS)]


class PeerSetConnection(PeerRequest[ConnectionResult], name="pppoe"):
    """Have the active gateway dial a connection, or disconnect it."""

    name: str
    connect: bool


class StoreSessions(PeerRequest[None], name="pppoe_sessions", timeout_s=2.0):
    """Give the other gateway the sessions that it must terminate before it dials."""

    sessions: Sessions


@dataclass(frozen=True)
class SessionReport:
    active: bool
    sessions: Sessions


class GetSessions(PeerRequest[SessionReport], name="pppoe_report", timeout_s=2.0, direct=True):
    """Ask the other gateway for its sessions."""
