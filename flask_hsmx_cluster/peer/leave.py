"""Leaving a cluster, going on alone when the peer has left, and replacing one that is dead."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from ..agent.cluster import Cluster, new_key
from ..errors import ClusterError, PeerUnavailable, Replaced, RequestRefused
from ..linux.clock import wall_time
from ..sentence import Sentence
from ..settings import revisions
from ..settings.revisions import RevisionState
from .invitation import Creator, without
from .rpc import PeerRPC, Recipient

log = logging.getLogger(__name__)

#: Timeout of the probe for a virtual IP, s.
PROBE_S = 0.3


class Leaving:
    """Takes a gateway out of the cluster.

    :param creator: shows pairing codes.
    :param hand_over: hands the role over to the peer, or raises.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, creator: Creator, hand_over: Callable[[], object]) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._creator = creator
        self._hand_over = hand_over
        rpc.handle("left", self._on_left)

    def leave(self, force: bool = False) -> dict[str, Any]:
        """Leave the cluster and notify the peer, which continues alone. With ``force``, it may be unreachable.

        The peer is notified last because it then changes the key: a gateway that restarted with the old key would
        become active too. ``force`` also cancels an unfinished join.

        :raises ClusterError: this gateway has not left, and is a member as before.
        """
        cluster = self._cluster
        with cluster.change():
            if not cluster.foreign and cluster.store.joining() is not None:
                return self._give_up_joining(force)
            alone = cluster.replaced or not cluster.has_peer(cluster.require_revision_state())
            other = None if alone else self._take_leave(force)
            try:
                with cluster.state_lock:
                    cluster.dissolve()
            except ClusterError as error:
                raise RequestRefused(
                    Sentence("This gateway could not leave: %(why)s", why=error.message), error.remedy
                ) from None
            informed = other is not None and self._tell(other)
            cluster.store.record(
                "left",
                "info",
                Sentence("This gateway has left the cluster."),
                [] if informed else [Sentence("the other gateway was not notified")],
            )
            return {"left": True, "peer_informed": informed}

    def _give_up_joining(self, force: bool) -> dict[str, Any]:
        if not force:
            raise RequestRefused(
                Sentence("This gateway has not joined yet. It is waiting for the other gateway's final confirmation."),
                Sentence(
                    "It keeps asking automatically. If the other gateway has failed permanently, "
                    "run `flask cluster leave --force`."
                ),
            )
        self._cluster.store.forget_cluster()
        self._cluster.store.record("left", "info", Sentence("Joining the cluster was cancelled."))
        return {"left": True, "peer_informed": False}

    def _take_leave(self, force: bool) -> Recipient | None:
        """Hand the role over. Return the peer, or None if it is unreachable."""
        other = self._rpc.peer()
        try:
            self._rpc.ask("hello", timeout_s=3.0, target=other)
        except Replaced:
            return None  # it goes on alone already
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
        return other

    def _tell(self, other: Recipient) -> bool:
        """Tell the peer that this one has left; return whether it knows."""
        try:
            self._rpc.ask("left", target=other)
        except ClusterError as error:
            log.warning("The other gateway was not notified that this gateway has left: %s", error.message)
            return False
        return True

    def _on_left(self, sender: str, _arguments: dict[str, Any]) -> dict[str, Any]:
        name = self._go_on_alone(sender)
        self._cluster.store.record("left", "info", Sentence("%(name)s has left the cluster.", name=name))
        return {}

    def replace(self) -> dict[str, Any]:
        """Forget the peer, which is dead, and return a pairing code for the one that takes its place.

        :raises RequestRefused: there is no other gateway, or it shows a sign of life.
        """
        cluster = self._cluster
        with cluster.change():
            peer = cluster.require_revision_state().applied.settings.peer_of(cluster.node_id)
            if peer is None:
                raise RequestRefused(
                    Sentence("There is no other gateway in the cluster."), Sentence("Show a pairing code instead.")
                )
            if sign := self._sign_of_life():
                raise RequestRefused(
                    Sentence("%(name)s is still running: %(sign)s.", name=peer.name, sign=sign),
                    Sentence("Switch it off first, or let it leave the cluster."),
                )
            self._go_on_alone(peer.node_id)
            cluster.store.record(
                "replaced",
                "warning",
                Sentence(
                    "%(name)s was removed from the cluster so that another gateway can replace it.", name=peer.name
                ),
                [Sentence("the cluster has a new key, so the removed gateway cannot rejoin automatically")],
            )
            return {**self._creator.new_code(), "replaced": peer.name}

    def _sign_of_life(self) -> str:
        """Return evidence that the peer is alive; empty if there is none."""
        cluster = self._cluster
        snapshot = cluster.heartbeat.snapshot()
        heard = [path["name"] for path in snapshot["paths"] if path["state"] == "up"]
        if heard or (snapshot["peer"] and snapshot["peer"]["role"] != "unknown"):
            return (
                Sentence("its heartbeats arrive on %(heard)s", heard=heard[0])
                if heard
                else Sentence("its heartbeats arrive")
            )
        for vip in cluster.require_revision_state().applied.settings.virtual_ips:
            address = str(vip.address.ip)
            if cluster.heartbeat.probe_address(vip.port, address, PROBE_S):
                return Sentence("another machine answers at %(address)s", address=address)
        try:
            self._rpc.ask("hello", timeout_s=2.0)
        except Replaced:
            pass  # that is an answer, too
        except ClusterError:
            return ""
        return Sentence("its agent answers")

    def _go_on_alone(self, other: str) -> str:
        """Go on without the peer, with a new key: it knows the old one. Return its name."""
        cluster = self._cluster
        with cluster.state_lock:
            revision_state = cluster.require_revision_state()
            gone = revision_state.applied.settings.peer_of(cluster.node_id)
            key = new_key((*cluster.store.keys(), *cluster.store.retired_keys()))
            settings = without(revision_state.applied.settings, other)
            author = cluster.config.node_name
            revision = revisions.draft(revision_state, settings, cluster.node_id, author, wall_time(), key)
            lineage = (revision_state.applied.digest, *revision_state.lineage)[: revisions.MAX_LINEAGE]
            cluster.store.set_peer(None)  # first: the key change must not be left half done
            cluster.store.set_pairing(None)
            cluster.apply_settings(RevisionState(revision, lineage), keys=[key])
        return gone.name if gone else Sentence("The other gateway")
