"""Leaving a cluster, continuing alone when the peer has left, and replacing one that is dead."""

import logging
from collections.abc import Callable
from contextlib import suppress

from ..core.i18n.sentence import Sentence
from ..core.linux.clock import wall_time
from ..core.node.api import Ping
from ..core.node.cluster import generate_cluster_key
from ..core.node.part import AgentCore, AgentPart
from ..core.node.peer import Recipient
from ..core.rpc.dispatch import handles
from ..core.settings import revisions
from ..core.settings.revisions import RevisionState
from ..errors import ClusterError, PeerUnavailable, Replaced, RequestRefused
from . import api, peer_api
from .invitation import InvitationManager
from .nodes import remove_node_from_settings

log = logging.getLogger(__name__)

#: Timeout of the probe for a virtual IP, in seconds.
PROBE_TIMEOUT_S = 0.3


class LeaveHandler(AgentPart):
    """Takes a gateway out of the cluster.

    :param hand_over: a function that hands the active role to the peer, and raises an error if that fails.
    """

    def __init__(self, core: AgentCore, invitations: InvitationManager, hand_over: Callable[[], object]) -> None:
        super().__init__(core)
        self._invitations = invitations
        self._hand_over = hand_over

    @handles(api.LeaveCluster)
    def leave_cluster(self, request: api.LeaveCluster) -> api.LeaveResult:
        result = self._leave(request.force)
        for manager in self._managers:
            with suppress(ClusterError, OSError):  # Errors are ignored, because the manager's periodic job tries again.
                manager.on_leave()
        return result

    def _leave(self, force: bool) -> api.LeaveResult:
        """Leave the cluster and notify the peer, which continues alone.

        With ``force``, the gateway leaves even if the peer is unreachable, and an unfinished join is cancelled.

        The peer is notified last, because it then changes the cluster key. If this gateway restarted as a member after
        that, it would no longer hear the peer and would become active too.

        :raises ClusterError: this gateway has not left, and is a member as before.
        """
        cluster = self._cluster
        with cluster.change():
            if not cluster.foreign and self._store.joining() is not None:
                return self._cancel_join(force)
            alone = cluster.replaced or not cluster.has_peer(cluster.require_revision_state())
            recipient = None if alone else self._hand_over_before_leaving(force)
            try:
                with cluster.state_lock:
                    cluster.dissolve()
            except ClusterError as error:
                raise RequestRefused(
                    Sentence("This gateway could not leave: %(why)s", why=error.message), error.remedy
                ) from None
            informed = recipient is not None and self._notify_peer(recipient)
            self._store.record(
                "left",
                "info",
                Sentence("This gateway has left the cluster."),
                [] if informed else [Sentence("the other gateway was not notified")],
            )
            return {"left": True, "peer_informed": informed}

    def _cancel_join(self, force: bool) -> api.LeaveResult:
        if not force:
            raise RequestRefused(
                Sentence("This gateway has not joined yet. It is waiting for the other gateway's final confirmation."),
                Sentence(
                    "It keeps asking automatically. If the other gateway has failed permanently, "
                    "run `flask cluster leave --force`."
                ),
            )
        self._store.forget_cluster()
        self._store.record("left", "info", Sentence("Joining the cluster was cancelled."))
        return {"left": True, "peer_informed": False}

    def _hand_over_before_leaving(self, force: bool) -> Recipient | None:
        """Hand the role over. Return the peer, or None if it is unreachable."""
        recipient = self._rpc.peer()
        try:
            self._rpc.send(Ping(), timeout_s=3.0, to=recipient)
        except Replaced:
            return None  # the peer has already removed this gateway
        except ClusterError as error:
            if force:
                return None
            raise PeerUnavailable(
                Sentence(
                    "The other gateway cannot be notified that this gateway is leaving: %(why)s", why=error.message
                ),
                Sentence(
                    "Try again when it is reachable. If it has failed permanently, replace it "
                    "on the status page or with `flask cluster replace`. If you force this "
                    "gateway to leave while the other gateway is off, no gateway serves "
                    "guests."
                ),
            ) from None
        if self._cluster.role() == "active":
            try:
                self._hand_over()
            except RequestRefused as error:
                if not force:
                    raise RequestRefused(
                        Sentence("The other gateway cannot take over: %(why)s", why=error.message),
                        Sentence("Fix the problem, or force this gateway to leave."),
                    ) from None
        return recipient

    def _notify_peer(self, recipient: Recipient) -> bool:
        """Tell the peer that this gateway has left; return whether the peer was reached."""
        try:
            self._rpc.send(peer_api.AnnounceLeave(), to=recipient)
        except ClusterError as error:
            log.warning("The other gateway was not notified that this gateway has left: %s", error.message)
            return False
        return True

    @handles(peer_api.AnnounceLeave)
    def announce_leave(self, request: peer_api.AnnounceLeave) -> None:
        name = self._remove_peer(request.sender)
        self._store.record("left", "info", Sentence("%(name)s has left the cluster.", name=name))

    @handles(api.ReplacePeer)
    def replace_peer(self) -> api.ReplaceResult:
        """Remove the dead peer, and return a pairing code for its replacement.

        :raises RequestRefused: there is no other gateway, or it shows a sign of life.
        """
        with self._cluster.change():
            peer = self._cluster.require_settings().peer_of(self._cluster.node_id)
            if peer is None:
                raise RequestRefused(
                    Sentence("There is no other gateway in the cluster."), Sentence("Show a pairing code instead.")
                )
            if sign := self._find_evidence_peer_is_alive():
                raise RequestRefused(
                    Sentence("%(name)s is still running: %(sign)s.", name=peer.name, sign=sign),
                    Sentence("Switch it off first, or let it leave the cluster."),
                )
            self._remove_peer(peer.node_id)
            self._store.record(
                "replaced",
                "warning",
                Sentence(
                    "%(name)s was removed from the cluster so that another gateway can replace it.", name=peer.name
                ),
                [Sentence("the cluster has a new key, so the removed gateway cannot rejoin automatically")],
            )
            code = self._invitations.create_pairing_code()
            return {"code": code["code"], "expires_in_s": code["expires_in_s"], "replaced": peer.name}

    def _find_evidence_peer_is_alive(self) -> str:
        """Return evidence that the peer is alive; empty if there is none."""
        snapshot = self._heartbeat.snapshot()
        live_paths = [path["name"] for path in snapshot["paths"] if path["state"] == "up"]
        if live_paths or (snapshot["peer"] and snapshot["peer"]["role"] != "unknown"):
            return (
                Sentence("its heartbeats arrive on %(heard)s", heard=live_paths[0])
                if live_paths
                else Sentence("its heartbeats arrive")
            )
        for vip in self._cluster.require_settings().virtual_ips:
            address = str(vip.address.ip)
            if self._heartbeat.probe_address(vip.port, address, PROBE_TIMEOUT_S):
                return Sentence("another machine answers at %(address)s", address=address)
        try:
            self._rpc.send(Ping(), timeout_s=2.0)
        except Replaced:
            pass  # a refusal also proves that the peer is alive
        except ClusterError:
            return ""
        return Sentence("its agent answers")

    def _remove_peer(self, peer_id: str) -> str:
        """Remove the peer from the settings, rotate the cluster key, and return the peer's name."""
        cluster = self._cluster
        with cluster.state_lock:
            revision_state = cluster.require_revision_state()
            peer = revision_state.applied.settings.peer_of(cluster.node_id)
            key = generate_cluster_key((*self._store.keys(), *self._store.retired_keys()))
            settings = remove_node_from_settings(revision_state.applied.settings, peer_id)
            author = self._config.node_name
            revision = revisions.draft_revision(revision_state, settings, cluster.node_id, author, wall_time(), key)
            lineage = (revision_state.applied.digest, *revision_state.lineage)[: revisions.MAX_LINEAGE]
            # Do this before the key is rotated, so that a failure here cannot interrupt the rotation.
            self._store.forget_peer()
            self._store.set_pairing(None)
            cluster.apply_settings(RevisionState(revision, lineage), keys=[key])
        return peer.name if peer else Sentence("The other gateway")
