"""Works out, in the agent, where the peer's database is and how to log in to it. :mod:`.supervisor` passes that on."""

import hashlib
import hmac
import logging

from ...core.linux.clock import boot_time_s
from ...core.logs import FailureLog
from ...core.node.part import AgentCore, AgentPart
from ...errors import ClusterError
from .. import peer_api
from ..config import PeerDatabase
from ..peer_api import PeerDatabaseInfo
from .links import DataLinkSelector, list_link_addresses

log = logging.getLogger(__name__)
#: Timeouts in seconds of the first request for the peer's database details, and of the retries.
PEER_INFO_TIMEOUT_S = 3.0
PEER_INFO_RETRY_TIMEOUT_S = 15.0


class PeerDatabaseLocator(AgentPart):
    """Combines the settings with what the peer has said about its database."""

    def __init__(self, core: AgentCore) -> None:
        super().__init__(core)
        self.info: PeerDatabaseInfo | None = None
        self._peer_info_id = ""  # the id of the node that the cached peer info describes
        self._links = DataLinkSelector()
        self._peer_unknown = FailureLog(log, "The other gateway's database is known")
        self._peer_info_timeout_s = PEER_INFO_TIMEOUT_S

    def describe(self) -> PeerDatabase | None:
        """Return the connection details of the peer's database."""
        cluster = self._cluster
        revision_state = cluster.require_revision_state()
        settings = revision_state.applied.settings
        peer = settings.peer_of(cluster.node_id)
        if peer is None:
            self.info = None
            return None
        info = self._fetch_peer_info(peer.node_id)
        addresses = list_link_addresses(settings, peer.node_id)
        former = list_link_addresses(revision_state.there.settings, peer.node_id) if revision_state.there else []
        return PeerDatabase(
            node_id=peer.node_id,
            name=peer.name,
            addresses=tuple(addresses),
            former=tuple(self._links.former_addresses(peer.node_id, addresses, former, boot_time_s())),
            port=info["port"] if info else 5432,
            database=info["database"] if info else "",
            certificate=info["certificate"] if info else "",
            system=info["system"] if info else "",
            password=self._derive_peer_role_password(peer.node_id),
            own_password=self._derive_peer_role_password(cluster.node_id),
        )

    def order_addresses(self, peer: PeerDatabase) -> list[str]:
        paths = self._heartbeat.snapshot()["paths"]
        states = {path["remote"]: path["state"] for path in paths}
        avoided = {path["remote"] for path in paths if path["kind"] in self._cluster.avoided}
        addresses = sorted(peer.addresses, key=lambda address: address in avoided)
        return self._links.order(addresses, {address: states.get(address, "") for address in addresses}, boot_time_s())

    def refresh(self, info: PeerDatabaseInfo) -> None:
        """Replace the peer's details, if they are known already."""
        if self.info is not None:
            self.info = info

    def forget(self) -> None:
        self.info = None

    def _fetch_peer_info(self, peer_id: str) -> PeerDatabaseInfo | None:
        if self.info is None or self._peer_info_id != peer_id:
            try:
                self.info = self._rpc.send(peer_api.GetDatabaseInfo(), self._peer_info_timeout_s)
                self._peer_info_id = peer_id
            except ClusterError as error:
                self._peer_unknown.failed(f"The other gateway's database is not known yet: {error.message}")
                self.info = None
                self._peer_info_timeout_s = PEER_INFO_RETRY_TIMEOUT_S
            else:
                self._peer_unknown.over()
                self._peer_info_timeout_s = PEER_INFO_TIMEOUT_S
        return self.info

    def _derive_peer_role_password(self, server: str) -> str:
        """Derive the peer role's password for a server. Both gateways can derive it, so it is never transmitted."""
        key = self._cluster.signing_key()
        return hmac.digest(key.secret, b"postgresql " + server.encode(), hashlib.sha256).hex()
