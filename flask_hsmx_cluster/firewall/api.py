"""The requests about the firewall rules and the ports between the gateways."""

from __future__ import annotations

from typing import Annotated

from ..core.rpc.request import Arguments, ControlRequest
from ..values import Json, max_length
from .rules import MOST_PEERS

PeerAddresses = Annotated[list[Annotated[str, max_length(64)]], max_length(MOST_PEERS)]


class FirewallQuery(Arguments):
    peer: PeerAddresses | None = None


class GetFirewall(
    ControlRequest[Json], name="firewall", timeout_s=10, rest="GET firewall", query=FirewallQuery, own_view=True
):
    """The firewall rules for the other gateway."""

    peers: PeerAddresses | None = None
