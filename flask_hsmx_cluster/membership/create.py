"""Creates a cluster of one gateway, which the other one then joins."""

from contextlib import nullcontext

from ..core.i18n.sentence import Sentence
from ..core.linux.clock import wall_time
from ..core.node.cluster import REPEAT_TIMEOUT_S, generate_cluster_key
from ..core.node.part import AgentCore, AgentPart
from ..core.rpc.dispatch import handles
from ..core.settings import revisions
from ..core.settings.model import from_dict
from ..core.settings.revisions import RevisionState
from ..errors import ChecksFailed, Finding
from ..replication.in_agent.manager import ReplicationManager
from ..settings.sections.notify import check_signing_keys
from ..settings.sync import fill_in_ids_and_passwords
from . import api
from .invitation import InvitationManager
from .preflight import LocalPreflight


class CreateHandler(AgentPart):
    """Handles the request to create a cluster.

    :param replication: the database replication; None if this gateway never shares its database.
    """

    def __init__(
        self,
        core: AgentCore,
        preflight: LocalPreflight,
        invitations: InvitationManager,
        replication: ReplicationManager | None,
    ) -> None:
        super().__init__(core)
        self._preflight = preflight
        self._invitations = invitations
        self._replication = replication

    @handles(api.CreateCluster)
    def create_cluster(self, request: api.CreateCluster) -> api.PairingCode:
        cluster = self._cluster
        with cluster.change(REPEAT_TIMEOUT_S):
            cluster.require_standalone()
            former_id = cluster.node_id
            cluster.reset_cloned_identity()
            settings = from_dict(
                fill_in_ids_and_passwords(request.settings, None, cluster.node_id, self._config.node_name, former_id)
            )
            if [node.node_id for node in settings.nodes] != [cluster.node_id]:
                raise ChecksFailed(
                    [
                        Finding(
                            "node_count",
                            Sentence("A cluster is created with this gateway alone."),
                            Sentence("Leave the other gateway out, and let it join with a pairing code."),
                        )
                    ]
                )
            report = self._preflight.run(settings, None, {})
            if report.blocking:
                raise ChecksFailed(report.findings)
            with self._replication.supervisor.set_up_database_for_new_cluster() if self._replication else nullcontext():
                key = generate_cluster_key()
                self._store.forget_cluster()
                revision = revisions.draft_revision(
                    None, settings, cluster.node_id, self._config.node_name, wall_time(), key
                )
                with cluster.state_lock:
                    cluster.apply_settings(RevisionState(revision), keys=[key], claim=True)
            self._store.record("created", "info", Sentence("A cluster was created on this gateway."))
            reply: api.PairingCode = {**self._invitations.create_pairing_code(), "revision": revision.number}
            if warnings := check_signing_keys(settings, None):
                reply["warnings"] = [warning.as_dict() for warning in warnings]
            return reply
