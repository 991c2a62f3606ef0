"""Answers the operator's requests that change the membership."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import nullcontext, suppress

from ..agent.cluster import Cluster, new_key
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..alarms import Alarm
from ..core.health.status import provides
from ..core.node.api import RelayedMessage
from ..core.node.handlers import answer_relayed
from ..core.rpc.dispatch import handles
from ..errors import ChecksFailed, ClusterError, Finding
from ..linux.clock import wall_time
from ..preflight.runner import LocalPreflight
from ..replication.manager import ReplicationManager
from ..sentence import Sentence
from ..settings import revisions
from ..settings.api import RunPreflight
from ..settings.model import from_dict
from ..settings.revisions import RevisionState
from ..settings.sync import filled
from ..values import Json
from . import api
from .invitation import Creator, ends_from
from .join import Joining
from .leave import Leaving
from .path_mtu import PathMtu

FINISH_INTERVAL_S = 10.0
EXPIRY_INTERVAL_S = 60.0


class MembershipChanges(Manager):
    def __init__(
        self,
        cluster: Cluster,
        preflight: LocalPreflight,
        creator: Creator,
        joining: Joining,
        leaving: Leaving,
        path_mtu: PathMtu,
        replication: ReplicationManager | None,
        managers: Sequence[Manager],
    ) -> None:
        self._cluster = cluster
        self._preflight = preflight
        self._creator = creator
        self._joining = joining
        self._leaving = leaving
        self._path_mtu = path_mtu
        self._replication = replication
        self._managers = managers

    def periodic_jobs(self) -> Periodic:
        return {
            "finish joining": (FINISH_INTERVAL_S, self._joining.finish),
            "expire the pairing code": (EXPIRY_INTERVAL_S, self._creator.expire),
        }

    def alarms(self) -> Iterator[Alarm]:
        cluster = self._cluster
        if cluster.revision_state() is None and not cluster.foreign and cluster.store.joining() is not None:
            yield Alarm(
                "joining",
                "warning",
                Sentence("The other gateway has not confirmed that this gateway has joined."),
                Sentence(
                    "The agent retries automatically. Check that the other gateway is reachable. If it is gone "
                    "for good, choose “Cancel joining” or run `flask cluster leave --force`."
                ),
            )

    @provides(api.STATUS)
    def pairing_status(self) -> Json | None:
        return self._creator.status()

    @handles(RunPreflight)
    def run_preflight(self, request: RunPreflight) -> Json:
        cluster = self._cluster
        settings = cluster.settings()
        if request.settings is not None:
            settings = from_dict(filled(request.settings, settings, cluster.node_id, cluster.config.node_name))
        return self._preflight.run(settings, cluster.revision_state()).as_dict()

    @handles(api.CreateCluster)
    def create_cluster(self, request: api.CreateCluster) -> Json:
        cluster = self._cluster
        with cluster.change():
            cluster.require_unformed()
            former_id = cluster.node_id
            cluster.become_own_machine()
            wanted = from_dict(filled(request.settings, None, cluster.node_id, cluster.config.node_name, former_id))
            if [node.node_id for node in wanted.nodes] != [cluster.node_id]:
                raise ChecksFailed(
                    [
                        Finding(
                            "node_count",
                            Sentence("A cluster is created with this gateway alone."),
                            Sentence("Leave the other gateway out, and let it join with a pairing code."),
                        )
                    ]
                )
            report = self._preflight.run(wanted, None)
            if report.blocking:
                raise ChecksFailed(report.findings)
            with self._replication.ready_alone() if self._replication else nullcontext():
                key = new_key()
                cluster.store.forget_cluster()
                first = revisions.draft(None, wanted, cluster.node_id, cluster.config.node_name, wall_time(), key)
                with cluster.state_lock:
                    cluster.apply_settings(RevisionState(first), keys=[key], claim=True)
            cluster.store.record("created", "info", Sentence("A cluster was created on this gateway."))
            return {**self._creator.new_code(), "revision": first.number}

    @handles(api.CreatePairingCode)
    def create_pairing_code(self) -> Json:
        return self._creator.new_code()

    @handles(api.PreviewJoin)
    def preview_join(self, request: api.PreviewJoin) -> Json:
        return self._joining.preview(request.address, request.code, ends_from(request.ends))

    @handles(api.JoinCluster)
    def join_cluster(self, request: api.JoinCluster) -> Json:
        joined = self._joining.join(request.address, request.code, ends_from(request.ends))
        joined["findings"] += [finding.as_dict() for finding in self._path_mtu.findings()]
        if self._replication is not None:
            joined["findings"] += [finding.as_dict() for finding in self._replication.first_steps()]
        return joined

    @handles(api.LeaveCluster)
    def leave_cluster(self, request: api.LeaveCluster) -> Json:
        left = self._leaving.leave(request.force)
        for manager in self._managers:
            with suppress(ClusterError, OSError):  # its job tries again
                manager.notice_leave()
        return left

    @handles(api.ReplacePeer)
    def replace_peer(self) -> Json:
        return self._leaving.replace()

    @handles(api.RelayPairingMessage)
    def relay_pairing_message(self, request: api.RelayPairingMessage) -> RelayedMessage:
        return answer_relayed(request.message, self._creator.receive)
