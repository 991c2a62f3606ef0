"""Saves settings, delivers them to the other gateway, lists former revisions, and goes back to one."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from ..agent.cluster import Cluster
from ..agent.manager import Manager
from ..agent.scheduler import Periodic
from ..alarms import Alarm
from ..core.health.status import Status
from ..core.node.membership import RETRIED
from ..core.rpc.dispatch import handles
from ..errors import ChecksFailed, PeerUnavailable, RequestRefused
from ..linux.clock import boot_time_s
from ..notify import rules as notify_rules
from ..peer.rpc import PeerRPC
from ..preflight import checks
from ..readiness import Proof
from ..sentence import Sentence, joined
from ..values import Json
from . import api, differences
from .credentials import without_passwords
from .model import Settings, can_lock_out, from_dict, to_dict
from .revisions import Revision, conflict_is_mine
from .sync import SettingsSync, filled
from .trial import Trials

DELIVER_INTERVAL_S = 5.0


class SettingsManager(Manager):
    """Saves settings for good, on trial, or as a dry run.

    :param soon: runs a job now.
    """

    def __init__(self, cluster: Cluster, rpc: PeerRPC, sync: SettingsSync, soon: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._sync = sync
        self.trials = Trials(cluster, rpc, sync, soon)

    def periodic_jobs(self) -> Periodic:
        return {"deliver settings": (DELIVER_INTERVAL_S, self._sync.deliver)}

    def alarms(self) -> Iterator[Alarm]:
        revision_state = self._cluster.revision_state()
        unfit = self._sync.unfit
        undelivered = self._sync.undelivered
        if unfit is not None:
            yield Alarm(
                "settings_unfit",
                "critical",
                Sentence(
                    "The two gateways have different settings: the latest do not fit one of them. %(why)s",
                    why=unfit.message,
                ),
                joined([unfit.remedy, Sentence("Or change the settings."), RETRIED]),
            )
        if revision_state is not None and revision_state.conflict is not None:
            yield Alarm(
                "settings_conflict",
                "warning",
                Sentence("Both gateways were edited while they could not reach each other."),
                Sentence("Compare the two versions of the settings and choose one, or run `flask cluster settings`."),
            )
        if undelivered is not None:
            yield Alarm("settings_undelivered", "critical", undelivered.message, joined([undelivered.remedy, RETRIED]))

    def proofs(self) -> Iterator[Proof]:
        if self._sync.unfit or self._sync.undelivered:
            text = Sentence("The two gateways have different settings.")
            yield Proof("settings", Sentence("Settings"), False, text, boot_time_s())

    def check_handover(self) -> None:
        """Refuse if the peer has older settings: it would not serve new addresses."""
        if (unfit := self._sync.unfit) is not None:
            raise RequestRefused(
                Sentence("The other gateway has other settings. %(why)s", why=unfit.message), unfit.remedy
            )
        if (undelivered := self._sync.undelivered) is not None and self._cluster.require_revision_state().pending:
            raise RequestRefused(undelivered.message, undelivered.remedy)

    def amend_status(self, status: Status) -> None:
        if (revision_state := self._cluster.revision_state()) is None:
            return
        trial = self.trials.status()
        status["cluster"] = {
            "id": revision_state.applied.settings.cluster_id,
            "revision": revision_state.applied.number,
            "pending": self._sync.pending(revision_state),
            "conflict": revision_state.conflict is not None,
            "takeovers": sum(self._cluster.store.takeovers.counts().values()),
            "unconfirmed": trial["unconfirmed"],
            "reverted": trial["reverted"],
        }

    @handles(api.GetSettings)
    def get_settings(self) -> Json:
        revision_state = self._cluster.revision_state()
        applied = revision_state.applied if revision_state else None
        return {
            "formed": revision_state is not None,
            "node_id": self._cluster.node_id,
            "settings": without_passwords(to_dict(applied.settings)) if applied else None,
            "revision": applied.number if applied else 0,
            "author": applied.author_name if applied else "",
            "changed_at": applied.changed_at if applied else "",
            "user": self._cluster.store.revisions.origin(applied.digest).user if applied else "",
            "unconfirmed": self.trials.status()["unconfirmed"],
            "pending": revision_state is not None and self._sync.pending(revision_state),
            "conflict": None
            if revision_state is None or revision_state.conflict is None
            else {
                "revision": revision_state.conflict.number,
                "author": revision_state.conflict.author_name,
                "changed_at": revision_state.conflict.changed_at,
                "settings": without_passwords(to_dict(revision_state.conflict.settings)),
                "mine": conflict_is_mine(revision_state, self._cluster.node_id),
            },
        }

    @handles(api.ListPeerPorts)
    def list_peer_ports(self) -> api.PeerPortList:
        reply = self._rpc.ask("ports")
        try:
            ports = list(checks.ports_from(reply.get("ports")))
        except ValueError:
            raise PeerUnavailable(
                Sentence("The other gateway's list of interfaces cannot be read."),
                Sentence("Install the same version on both gateways."),
            ) from None
        peer = self._cluster.peer()
        return {"ports": ports, "node_name": peer.name if peer else ""}

    @handles(api.GetTrial)
    def get_trial(self) -> Json:
        return self.trials.status()

    @handles(api.ConfirmSettings)
    def confirm_settings(self, request: api.ConfirmSettings) -> Json:
        return self.trials.confirm(request.revision)

    @handles(api.RevertSettings)
    def revert_settings(self, request: api.RevertSettings) -> Json:
        return self.trials.revert(request.revision)

    @handles(api.ResolveConflict)
    def resolve_conflict(self, request: api.ResolveConflict) -> api.ResolvedConflict:
        return {"revision": self._sync.resolve(request.keep)["revision"]}

    @handles(api.SaveSettings)
    def save_settings(self, request: api.SaveSettings) -> Json:
        cluster = self._cluster
        wanted = from_dict(
            filled(request.settings, cluster.require_settings(), cluster.node_id, cluster.config.node_name)
        )
        return self.save(wanted, request.base_revision, request.confirm_within_s, request.dry_run)

    @handles(api.RestoreRevision)
    def restore_revision(self, request: api.RestoreRevision) -> Json:
        return self.restore(request.revision, request.base_revision, request.confirm_within_s, request.dry_run)

    @handles(api.ListRevisions)
    def list_revisions(self, request: api.ListRevisions) -> Json:
        return self.revisions(request.limit, request.before)

    def save(self, settings: Settings, base_revision: int, confirm_within_s: int | None, dry_run: bool) -> Json:
        """Put settings in force. A dry run only checks them, and returns what would change."""
        if typos := notify_rules.check_new(settings, self._cluster.require_revision_state().applied.settings):
            raise ChecksFailed(typos)
        return self._save(settings, base_revision, confirm_within_s, dry_run)

    def _save(self, settings: Settings, base_revision: int, confirm_within_s: int | None, dry_run: bool) -> Json:
        if not dry_run:
            return self.trials.propose(settings, base_revision, confirm_within_s)
        revision_state = self._cluster.require_revision_state()
        ports = self._sync.demand_valid(revision_state, settings, base_revision, probe=False)
        after = to_dict(settings)
        before = differences.as_they_are(to_dict(revision_state.applied.settings), after, ports)
        return {
            "revision": base_revision,
            "delivered": not self._sync.pending(revision_state),
            "unprobed": 0,
            "dry_run": True,
            **differences.summary(before, after),
            "moves": differences.moves(before, after),
            "can_lock_out": can_lock_out(revision_state.applied.settings, settings),
        }

    def restore(self, number: int, base_revision: int | None, confirm_within_s: int | None, dry_run: bool) -> Json:
        """Save the settings of a former revision as a new one, with their passwords."""
        present = self._cluster.require_revision_state().applied
        kept = self._kept()
        if number not in kept:
            raise RequestRefused(
                Sentence("This gateway does not have revision %(n)s.", n=number),
                Sentence("Choose one from the list of revisions."),
            )
        wanted = self._cluster.store.revisions.revision(kept[number])
        if obstacle := _obstacle(wanted, present):
            raise RequestRefused(obstacle, Sentence("Choose a later revision, or enter its values in the settings."))
        return self._save(
            wanted.settings, present.number if base_revision is None else base_revision, confirm_within_s, dry_run
        )

    def revisions(self, limit: int, before: int | None) -> Json:
        """Return revisions, newest first, each with its differences from the one before it.

        A gateway lacks the revisions that came and went while it was away; ``compared_with`` shows such a gap.
        """
        present = self._cluster.require_revision_state().applied
        kept = self._kept()
        store = self._cluster.store
        numbers = sorted((number for number in kept if before is None or number < before), reverse=True)
        found = [store.revisions.revision(kept[number]) for number in numbers[: limit + 1]]
        listed = []
        for revision, older in zip(found[:limit], [*found[1:], None], strict=False):
            listed.append(
                {
                    "revision": revision.number,
                    "author": revision.author_name,
                    "changed_at": revision.changed_at,
                    **vars(store.revisions.origin(revision.digest)),
                    "in_force": revision.digest == present.digest,
                    "same_as_in_force": revision.settings == present.settings,
                    "obstacle": _obstacle(revision, present),
                    "compared_with": older.number if older else None,
                    **differences.summary(to_dict((older or revision).settings), to_dict(revision.settings)),
                }
            )
        return {"revisions": listed, "more": len(numbers) > limit}

    def _kept(self) -> dict[int, str]:
        revision_state = self._cluster.require_revision_state()
        return self._cluster.store.revisions.kept_revisions((revision_state.applied.digest, *revision_state.lineage))


def _obstacle(wanted: Revision, present: Revision) -> str:
    """Return why a revision cannot be restored; empty if it can."""
    then, now = ({node.node_id: node.name for node in revision.settings.nodes} for revision in (wanted, present))
    if gone := then.keys() - now.keys():
        return Sentence(
            "Revision %(n)s cannot be restored: it names the gateway %(name)s, which has since been "
            "replaced or has left the cluster.",
            n=wanted.number,
            name=then[min(gone)],
        )
    if new := now.keys() - then.keys():
        return Sentence(
            "Revision %(n)s cannot be restored: it is from before %(name)s joined the cluster.",
            n=wanted.number,
            name=now[min(new)],
        )
    return ""
