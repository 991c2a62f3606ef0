"""A fake agent for the tests of the OpenAPI document."""

from __future__ import annotations

from flask_hsmx_cluster.core.node import control_server
from flask_hsmx_cluster.core.rpc.request import ControlRequest
from flask_hsmx_cluster.errors import ClusterError
from flask_hsmx_cluster.firewall.manager import _parse_peer_addresses as named_peers

from .fake_agent import (
    OWN_ID,
    PEER_ID,
    FakeAgent,
    Json,
    data_status,
    make_archive,
    make_cluster_settings,
    make_quarantine_row,
)

REQUESTS = {request.wire_name: request for request in ControlRequest.__subclasses__()}


class StrictAgent(FakeAgent):
    """A fake agent that checks arguments as the real one does."""

    def answer(self, line: bytes) -> Json:
        try:
            verb, arguments, _user = control_server._parse_request(line)
            REQUESTS[verb].from_json(arguments)
        except ClusterError as error:
            return {"ok": False, "error": error.as_dict()}
        return super().answer(line)

    def verb_firewall(self, peers: list[str]) -> Json:
        return super().verb_firewall([str(peer.address) for peer in named_peers(peers)])

    def verb_resolve_conflict(self, keep: str) -> Json:
        self.conflict = self.conflict or {"settings": make_cluster_settings()}
        return super().verb_resolve_conflict(keep)

    def verb_aside_delete(self, name: str, node: str = "") -> Json:
        self.aside[self._resolve_node_id(node)] = [{**make_archive(), "name": name}]
        return super().verb_aside_delete(name, node)


def reset_agent(agent: FakeAgent) -> None:
    """Restore the state that requests may have changed."""
    agent.form()
    agent.data = data_status()
    agent.quarantine = {OWN_ID: [make_quarantine_row(1)], PEER_ID: [make_quarantine_row(2)]}
    agent.aside = {OWN_ID: [make_archive()], PEER_ID: []}
    agent.renewing.renewal = None
