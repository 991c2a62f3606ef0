"""Routes a request about the quarantine or the archives to the right gateway's agent.

An operator may use either gateway. But changes are read where they are stored, and reapplied on the active gateway.
"""

from typing import Any, Final, NoReturn

from ..core.i18n.sentence import Sentence
from ..core.node.part import AgentCore, AgentPart
from ..core.rpc.dispatch import make_method_tag_decorator
from ..core.rpc.request import PeerRequest, get_arguments
from ..errors import RequestRefused
from ..replication.in_agent.process import ReplicatorProcess, build_not_shared_error, require_shared_database
from . import api, peer_api

#: The operator's requests that are passed on unchanged, and the request that each becomes.
_FORWARDED: Final[dict[type, type[PeerRequest[Any]]]] = {
    api.GetChange: peer_api.PeerGetChange,
    api.GetColumnValueChunk: peer_api.PeerGetColumnValueChunk,
    api.DiscardChanges: peer_api.PeerDiscardChanges,
    api.ReapplyChange: peer_api.PeerReapplyChange,
    api.GetBulkAction: peer_api.PeerGetBulkAction,
    api.StopBulkAction: peer_api.PeerStopBulkAction,
    api.DeleteArchive: peer_api.PeerDeleteArchive,
}


class GatewayRouter(AgentPart):
    """Sends a request to the gateway that must serve it. A request for this gateway goes directly to its handler."""

    def __init__(self, core: AgentCore, worker: ReplicatorProcess) -> None:
        super().__init__(core)
        self._worker = worker

    @make_method_tag_decorator(api.GetChange)
    @make_method_tag_decorator(api.GetColumnValueChunk)
    @make_method_tag_decorator(api.DiscardChanges)
    @make_method_tag_decorator(api.ReapplyChange)
    @make_method_tag_decorator(api.GetBulkAction)
    @make_method_tag_decorator(api.StopBulkAction)
    @make_method_tag_decorator(api.DeleteArchive)
    def forward(self, request: api.TargetGatewayArguments) -> object:
        """Pass a request on with all its arguments, because the onward request may have no defaults for them."""
        onward = _FORWARDED[type(request)]
        return self.send_to(request.node, onward(**{name: getattr(request, name) for name in get_arguments(onward)}))

    def send_to[Reply](self, node_id: str, request: PeerRequest[Reply]) -> Reply:
        """Send an operator's request to the gateway with this id; "" means this gateway."""
        require_shared_database(self._worker)
        return self._rpc.handlers.dispatch(request) if self.is_local(node_id) else self._rpc.send(request)

    def send_to_active[Reply](self, request: PeerRequest[Reply]) -> Reply:
        return self._rpc.handlers.dispatch(request) if self._cluster.role() == "active" else self._rpc.send(request)

    def is_local(self, node_id: str) -> bool:
        """Return whether an id means this gateway.

        :raises RequestRefused: it means neither gateway.
        """
        if node_id in ("", self._cluster.node_id):
            return True
        if node_id not in self.gateway_names():
            raise RequestRefused(Sentence("There is no such gateway in the cluster."), Sentence("Reload the list."))
        return False

    def gateway_names(self) -> dict[str, str]:
        """Return the gateways' names by node id."""
        settings = self._cluster.settings()
        return {node.node_id: node.name for node in settings.nodes} if settings else {}


class NoDatabaseRequestHandler:
    """Refuses all quarantine requests on a gateway that runs without a replicator."""

    @make_method_tag_decorator(api.ListChanges)
    @make_method_tag_decorator(api.GetChange)
    @make_method_tag_decorator(api.GetColumnValueChunk)
    @make_method_tag_decorator(api.DiscardChanges)
    @make_method_tag_decorator(api.ReapplyChange)
    @make_method_tag_decorator(api.StartBulkAction)
    @make_method_tag_decorator(api.GetBulkAction)
    @make_method_tag_decorator(api.StopBulkAction)
    @make_method_tag_decorator(api.ListArchives)
    @make_method_tag_decorator(api.DeleteArchive)
    def refuse(self) -> NoReturn:
        raise build_not_shared_error()
