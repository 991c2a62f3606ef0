"""Saves settings, delivers them to the other gateway, lists former revisions, and goes back to one."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import islice

from ..core.health.alarms import Alarm
from ..core.health.proofs import Proof
from ..core.health.status import Status
from ..core.i18n.sentence import Sentence, join_sentences
from ..core.linux.clock import boot_time_s
from ..core.node.manager import Manager
from ..core.node.membership import RETRIED
from ..core.node.part import AgentCore, AgentPart
from ..core.node.peer import UnreadableReply
from ..core.node.scheduler import Periodic
from ..core.rpc.client import MAX_FINDINGS
from ..core.rpc.dispatch import handles
from ..core.settings.model import Settings, can_lock_out, from_dict, to_dict
from ..core.settings.revisions import Revision, is_conflicting_revision_local
from ..errors import ChecksFailed, ClusterError, PeerUnavailable, RequestRefused
from . import api, differences, rules
from .credentials import strip_passwords
from .sections import notify as notify_rules
from .sync import SettingsSync, fill_in_ids_and_passwords
from .trial import SettingsTrialManager

DELIVER_INTERVAL_S = 5.0
NAME_INTERVAL_S = 60.0
#: This many events are searched for the gateway's former name.
_RECENT_EVENTS = 100


class SettingsManager(AgentPart, Manager):
    """Reads and saves settings: permanently, on trial (reverted unless confirmed), or as a dry run."""

    IS_LISTED_FIRST = True

    def __init__(self, core: AgentCore, sync: SettingsSync, trials: SettingsTrialManager) -> None:
        super().__init__(core)
        self._sync = sync
        self._trials = trials

    def periodic_jobs(self) -> Periodic:
        return {
            "deliver settings": (DELIVER_INTERVAL_S, self._sync.deliver),
            "name": (NAME_INTERVAL_S, self._follow_own_name),
        }

    def _follow_own_name(self) -> str:
        """Replace a name that this gateway has borne before. Any other one was chosen in the settings, and stays."""
        state = self._cluster.revision_state()
        name, own_id = self._config.node_name, self._cluster.node_id
        if state is None or (saved := state.applied.settings.node_names[own_id]) == name:
            return "unchanged"
        if all(event["node"] != saved for event in self._store.events(_RECENT_EVENTS)):
            return "chosen in the settings"
        if state.conflict or self._sync.pending(state) or self._trials.get_trial()["unconfirmed"]:
            return "waiting for another change"
        settings = state.applied.settings
        nodes = tuple(replace(node, name=name) if node.node_id == own_id else node for node in settings.nodes)
        try:
            if self._cluster.has_peer(state):
                self._rpc.send(api.ReportPorts())  # a revision that it doesn't get at once could cause a conflict
            self._sync.propose(replace(settings, nodes=nodes), state.applied.number)
        except ClusterError as error:
            return error.message
        return "saved"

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
                join_sentences([unfit.remedy, Sentence("Or change the settings."), RETRIED]),
            )
        if revision_state is not None and revision_state.conflict is not None:
            yield Alarm(
                "settings_conflict",
                "warning",
                Sentence("Both gateways were edited while they could not reach each other."),
                Sentence("Compare the two versions of the settings and choose one, or run `flask cluster settings`."),
            )
        if undelivered is not None:
            yield Alarm(
                "settings_undelivered", "critical", undelivered.message, join_sentences([undelivered.remedy, RETRIED])
            )

    def proofs(self) -> Iterator[Proof]:
        if self._sync.unfit or self._sync.undelivered:
            text = Sentence("The two gateways have different settings.")
            yield Proof("settings", Sentence("Settings"), False, text, boot_time_s())

    def check_handover(self) -> None:
        """Refuse a handover if the peer has older settings: the peer would not serve the new addresses."""
        if (unfit := self._sync.unfit) is not None:
            raise RequestRefused(
                Sentence("The other gateway has other settings. %(why)s", why=unfit.message), unfit.remedy
            )
        if (undelivered := self._sync.undelivered) is not None and self._cluster.require_revision_state().pending:
            raise RequestRefused(undelivered.message, undelivered.remedy)

    def amend_status(self, status: Status) -> None:
        if (revision_state := self._cluster.revision_state()) is None:
            return
        trial = self._trials.get_trial()
        status["cluster"] = {
            "id": revision_state.applied.settings.cluster_id,
            "revision": revision_state.applied.number,
            "pending": self._sync.pending(revision_state),
            "conflict": revision_state.conflict is not None,
            "takeovers": sum(self._store.takeovers.counts().values()),
            "unconfirmed": trial["unconfirmed"],
            "reverted": trial["reverted"],
        }

    @handles(api.GetSettings)
    def get_settings(self) -> api.CurrentSettings:
        revision_state = self._cluster.revision_state()
        applied = revision_state.applied if revision_state else None
        return {
            "formed": revision_state is not None,
            "node_id": self._cluster.node_id,
            "settings": strip_passwords(to_dict(applied.settings)) if applied else None,
            "revision": applied.number if applied else 0,
            "author": applied.author_name if applied else "",
            "changed_at": applied.changed_at if applied else "",
            "user": self._store.revisions.origin(applied.digest).user if applied else "",
            "unconfirmed": self._trials.get_trial()["unconfirmed"],
            "pending": revision_state is not None and self._sync.pending(revision_state),
            "conflict": None
            if revision_state is None or revision_state.conflict is None
            else {
                "revision": revision_state.conflict.number,
                "author": revision_state.conflict.author_name,
                "changed_at": revision_state.conflict.changed_at,
                "settings": strip_passwords(to_dict(revision_state.conflict.settings)),
                "mine": is_conflicting_revision_local(revision_state, self._cluster.node_id),
            },
        }

    @handles(api.GetFormerSettings)
    def get_former_settings(self) -> api.FormerSettings:
        former = self._find_revision(self._cluster.require_revision_state().applied.number - 1)
        return {"settings": strip_passwords(to_dict(former.settings)) if former else None}

    @handles(api.ListPeerPorts)
    def list_peer_ports(self) -> api.PeerPortList:
        try:
            ports = list(self._rpc.send(api.ReportPorts())["ports"])
        except UnreadableReply:
            raise PeerUnavailable(
                Sentence("The other gateway's list of interfaces cannot be read."),
                Sentence("Install the same version on both gateways."),
            ) from None
        peer = self._cluster.peer()
        return {"ports": ports, "node_name": peer.name if peer else ""}

    @handles(api.SaveSettings)
    def save_settings(self, request: api.SaveSettings) -> api.SaveResult:
        current = self._cluster.require_settings()
        settings = from_dict(
            fill_in_ids_and_passwords(request.settings, current, self._cluster.node_id, self._config.node_name)
        )
        if typos := notify_rules.check_new_target_addresses(settings, current):
            raise ChecksFailed(typos)
        result = self._save(settings, request.base_revision, request)
        for warning in notify_rules.check_signing_keys(settings, current):
            result.setdefault("warnings", []).append(warning.as_dict())
        return result

    def _save(self, settings: Settings, base_revision: int, options: api.SaveOptions) -> api.SaveResult:
        """Apply settings. A dry run only checks them, and returns what would change."""
        if not options.dry_run:
            return self._trials.propose(settings, base_revision, options.confirm_within_s)
        revision_state = self._cluster.require_revision_state()
        ports = self._sync.validate(revision_state, settings, base_revision)
        after = to_dict(settings)
        before = differences.add_replaced_addresses(to_dict(revision_state.applied.settings), after, ports)
        summary = differences.summarise_differences(before, after)
        return {
            "revision": base_revision,
            "delivered": not self._sync.pending(revision_state),
            "unprobed": 0,
            "dry_run": True,
            "differences": summary["differences"],
            "more_differences": summary["more_differences"],
            "moves": differences.map_removed_to_new_addresses(before, after),
            "warnings": [finding.as_dict() for finding in rules.check(settings, ports)[:MAX_FINDINGS]],
            "can_lock_out": can_lock_out(revision_state.applied.settings, settings),
        }

    @handles(api.RestoreRevision)
    def restore_revision(self, request: api.RestoreRevision) -> api.SaveResult:
        """Save the settings of an earlier revision, including its passwords, as a new revision."""
        present = self._cluster.require_revision_state().applied
        wanted = self._find_revision(request.revision)
        if wanted is None:
            raise RequestRefused(
                Sentence("This gateway does not have revision %(n)s.", n=request.revision),
                Sentence("Choose one from the list of revisions."),
            )
        if obstacle := _describe_why_not_restorable(wanted, present):
            raise RequestRefused(obstacle, Sentence("Choose a later revision, or enter its values in the settings."))
        base_revision = present.number if request.base_revision is None else request.base_revision
        return self._save(wanted.settings, base_revision, request)

    @handles(api.ListRevisions)
    def list_revisions(self, request: api.ListRevisions) -> api.RevisionList:
        """Return the revisions, newest first, each with its differences from the previous stored revision.

        A gateway that was offline may have missed revisions, so ``compared_with`` names the revision that was used.
        """
        present = self._cluster.require_revision_state().applied
        digests = self._read_stored_revision_digests()
        numbers = sorted(
            (number for number in digests if request.before is None or number < request.before), reverse=True
        )
        newest = list(islice(self._store.revisions.readable(digests[number] for number in numbers), request.limit + 1))
        as_json = {revision.digest: to_dict(revision.settings) for revision in newest}
        summaries: list[api.RevisionSummary] = []
        for revision, older in zip(newest[: request.limit], [*newest[1:], None], strict=False):
            origin = self._store.revisions.origin(revision.digest)
            summaries.append(
                {
                    "revision": revision.number,
                    "author": revision.author_name,
                    "changed_at": revision.changed_at,
                    "user": origin.user,
                    "automatic": origin.automatic,
                    "in_force": revision.digest == present.digest,
                    "same_as_in_force": revision.settings == present.settings,
                    "obstacle": _describe_why_not_restorable(revision, present),
                    "compared_with": older.number if older else None,
                    **differences.summarise_differences(as_json[(older or revision).digest], as_json[revision.digest]),
                }
            )
        return {"revisions": summaries, "more": len(newest) > request.limit}

    def _find_revision(self, number: int) -> Revision | None:
        digest = self._read_stored_revision_digests().get(number)
        return next(self._store.revisions.readable([digest]), None) if digest else None

    def _read_stored_revision_digests(self) -> dict[int, str]:
        revision_state = self._cluster.require_revision_state()
        return self._store.revisions.list_stored_revisions((revision_state.applied.digest, *revision_state.lineage))


def _describe_why_not_restorable(wanted: Revision, present: Revision) -> str:
    """Return why a revision cannot be restored; empty if it can."""
    former_names = wanted.settings.node_names
    current_names = present.settings.node_names
    if removed := former_names.keys() - current_names.keys():
        return Sentence(
            "Revision %(n)s cannot be restored: it names the gateway %(name)s, which has since been "
            "replaced or has left the cluster.",
            n=wanted.number,
            name=former_names[min(removed)],
        )
    if new := current_names.keys() - former_names.keys():
        return Sentence(
            "Revision %(n)s cannot be restored: it is from before %(name)s joined the cluster.",
            n=wanted.number,
            name=current_names[min(new)],
        )
    return ""
