"""Settings on trial: the former settings return unless somebody confirms the new ones in time.

The gateway that saves also drafts and signs the *rollback*: the next revision, with the former settings. Both gateways
store it before the new settings apply. When the time is up, either of them can put it in force. They do not need each
other for that, and if both do it, they hold the same revision and have no conflict.

A gateway asks its peer before it reverts, because the confirmation may have been given there. A later revision ends
the trial: its author has evidently reached the gateway.
"""

import json
import logging
import math
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Annotated

from ..core.health.alarms import Alarm
from ..core.health.status import TrialRevision
from ..core.i18n.sentence import Sentence
from ..core.linux.clock import Moment, boot_time_s
from ..core.node.manager import DORMANT_INTERVAL_S, Manager
from ..core.node.part import AgentCore, AgentPart
from ..core.node.scheduler import Periodic
from ..core.rpc import user
from ..core.rpc.dispatch import handles
from ..core.settings import revisions
from ..core.settings.model import CONFIRM_WITHIN_S, Settings, to_dict
from ..core.settings.revisions import Revision, RevisionState
from ..core.store.revision_log import Origin
from ..core.values import Json, between, read
from ..errors import ClusterError, RequestRefused
from . import api, differences
from .peer_api import SyncUnconfirmedRevision, UnconfirmedRevisionReply
from .sync import SettingsSync

log = logging.getLogger(__name__)
JOB = "unconfirmed settings"
#: Interval of the periodic job while settings await confirmation, in seconds.
INTERVAL_S = 1.0
#: Extra seconds for applying the settings on both gateways, so that applying does not shorten the time to confirm.
APPLY_GRACE_S = 30
#: The passive gateway delays its rollback by this time, in seconds, so that only one gateway rolls back.
PASSIVE_DELAY_S = 2.0
#: Seconds for which a starting agent tries to reach its peer before it reverts unconfirmed settings alone.
STARTUP_GRACE_S = 10.0
#: The status reports a reverted revision for this long, in seconds.
MAX_REPORT_AGE_S = 600.0
#: A new trial leaves this many earlier ones stored whose revisions may still be applied: one for each gateway.
MAX_UPCOMING_TRIALS = 2


@dataclass(frozen=True)
class Trial:
    """A revision on trial: both gateways roll it back unless it is confirmed in time.

    :param way_back: the revision that undoes the unconfirmed revision. It is applied at the deadline.
    :param within_s: the time to confirm, in seconds.
    :param user: the user who saved the settings.
    """

    way_back: Annotated[Revision, Revision.from_dict]
    within_s: Annotated[int, between(1, CONFIRM_WITHIN_S.highest)]
    user: str = ""
    confirmed: bool = False
    confirmed_by: str = ""

    @property
    def digest(self) -> str:
        return self.way_back.parent

    @property
    def number(self) -> int:
        return self.way_back.number - 1

    def to_dict(self) -> Json:
        return {**vars(self), "way_back": self.way_back.to_dict()}


@dataclass(frozen=True)
class _SettingsTrialState:
    """This gateway's state of one settings revision that needs confirmation.

    :param on_both: whether the peer has stored the trial too.
    :param closed: whether the trial's outcome has been recorded.
    """

    trial: Trial
    until: Moment
    on_both: bool = False
    closed: bool = False

    def left_s(self) -> float:
        """Return the seconds left to confirm the settings.

        After a reboot, the time is computed from the wall clock, which may have been set back.
        """
        left_s = self.until.left_s()
        return left_s if left_s <= self.trial.within_s + APPLY_GRACE_S else -math.inf


class SettingsTrialManager(AgentPart, Manager):
    """Saves settings that are reverted on both gateways unless an operator confirms them in time."""

    URGENT_JOBS = (JOB,)

    def __init__(self, core: AgentCore, sync: SettingsSync) -> None:
        super().__init__(core)
        self._sync = sync
        self._lock = threading.RLock()  # this lock is never held during a request to the peer
        self._started_at = boot_time_s()
        self._peer_trial: Trial | None = None  # the trial in force, as the peer knows it
        self._failure: ClusterError | None = None  # why the rollback failed
        self._cached_moves: tuple[str, dict[str, str]] = "", {}
        # The keys are revision digests. Once threads run, the dict is replaced and never mutated.
        self._states: dict[str, _SettingsTrialState] = {}
        for text in self._store.revisions.trials():
            try:
                data = json.loads(text)
                state = _SettingsTrialState(
                    read(Trial, data["trial"]), Moment(**data["until"]), data["on_both"], data["closed"]
                )
                state.left_s()
                self._states[state.trial.digest] = state
            except ClusterError, ValueError, KeyError, TypeError:
                log.error("Stored unconfirmed settings cannot be read: this gateway does not revert them")
        sync.is_rollback = lambda revision: any(state.trial.way_back == revision for state in self._states.values())

    def periodic_jobs(self) -> Periodic:
        # A failed rollback is retried slowly, because each attempt may move the addresses back and forth.
        return {
            JOB: (
                lambda: INTERVAL_S if self._has_open_or_unsynced_trial() and not self._failure else DORMANT_INTERVAL_S,
                self._run_job,
            )
        }

    def alarms(self) -> Iterator[Alarm]:
        if (failure := self._failure) and self._get_unconfirmed_trial():
            text = Sentence("The unconfirmed settings cannot be undone: %(why)s", why=failure.message)
            yield Alarm("settings_not_reverted", "critical", text, failure.remedy)

    @handles(api.GetUnconfirmedSettings)
    def get_trial(self) -> api.UnconfirmedSettingsStatus:
        """Return the revision that awaits confirmation, and the revision that was recently reverted."""
        status: api.UnconfirmedSettingsStatus = {"unconfirmed": None, "reverted": None}
        revision_state = self._cluster.revision_state()
        for state in self._states.values():
            trial = state.trial
            numbers: TrialRevision = {"revision": trial.number, "returns_to": trial.number - 1, "user": trial.user}
            if revision_state and revision_state.applied.digest == trial.digest and not state.closed:
                left_s = round(min(max(state.left_s(), 0.0), trial.within_s), 1)
                on_both = state.on_both or not self._cluster.has_peer(revision_state)
                status["unconfirmed"] = {
                    **numbers,
                    "left_s": left_s,
                    "within_s": trial.within_s,
                    "on_both": on_both,
                    "moves_back": self._get_rollback_address_changes(revision_state, trial),
                }
            elif (
                revision_state
                and revision_state.applied.digest == trial.way_back.digest
                and state.left_s() > -MAX_REPORT_AGE_S
            ):
                status["reverted"] = numbers
        return status

    def _get_rollback_address_changes(self, revision_state: RevisionState, trial: Trial) -> dict[str, str]:
        """Return the addresses that a rollback would remove.

        The result is cached, because every status poll needs it.
        """
        if self._cached_moves[0] != trial.digest:
            moves = differences.map_removed_to_new_addresses(
                to_dict(revision_state.applied.settings), to_dict(trial.way_back.settings)
            )
            self._cached_moves = trial.digest, moves
        return self._cached_moves[1]

    # -- operators --------------------------------------------------------------------------------------------

    def propose(self, settings: Settings, base_revision: int, within_s: int | None) -> api.SaveResult:
        """Save settings that must be confirmed within ``within_s`` seconds. With None, save them permanently."""
        if within_s is None:
            result = self._sync.propose(settings, base_revision)
            if self._get_unconfirmed_trial():  # saving the same settings again does not confirm them
                self.confirm_settings(api.ConfirmSettings())
            return result
        result = self._sync.propose(settings, base_revision, partial(self._start_trial, within_s))
        if result["revision"] != base_revision and (state := self._get_unconfirmed_trial()):
            self._sync_with_peer(self._merge_trial_update(state.trial, within_s))
        return {**result, "unconfirmed": self.get_trial()["unconfirmed"]}

    @handles(api.ConfirmSettings)
    def confirm_settings(self, request: api.ConfirmSettings) -> api.SaveResult:
        """Confirm the settings on trial. Nothing changes if they are already confirmed or permanent."""
        with self._lock:
            revision_state = self._cluster.require_revision_state()
            state = self._states.get(revision_state.applied.digest)
            if (
                state is None
                and request.revision in (None, revision_state.applied.number)
                and not self._is_trial_reverted(revision_state)
            ):
                return {
                    "revision": revision_state.applied.number,
                    "delivered": self._peer_has_current_revision(revision_state),
                }
            if (
                state is None
                or request.revision not in (None, state.trial.number)
                or (state is self._get_unconfirmed_trial() and state.left_s() <= 0)
            ):
                raise self._build_no_unconfirmed_settings_error(request.revision)
            state = self._merge_trial_update(replace(state.trial, confirmed=True, confirmed_by=user.current()))
        return {
            "revision": state.trial.number,
            "delivered": self._sync_with_peer(state) is not None or not state.on_both,
        }

    def _is_trial_reverted(self, revision_state: RevisionState) -> bool:
        """Return whether the current revision is the rollback of unconfirmed settings. Confirming is then too late."""
        applied = revision_state.applied
        former = self._states.get(applied.parent)
        reverted_manually = former and not former.trial.confirmed and former.trial.way_back.settings == applied.settings
        return bool(reverted_manually) or self._store.revisions.origin(applied.digest).automatic

    def _peer_has_current_revision(self, revision_state: RevisionState) -> bool:
        """Return whether the peer has the same revision as this gateway, and thus no later unconfirmed revision."""
        if not self._cluster.has_peer(revision_state):
            return True
        return not revision_state.pending and self._heartbeat.peer_revision() in (
            None,
            revision_state.applied.number,
        )

    @handles(api.RevertSettings)
    def revert_settings(self, request: api.RevertSettings) -> api.SaveResult:
        """Restore the former settings now, as an ordinary revision."""
        state = self._get_unconfirmed_trial()
        if state is None or request.revision not in (None, state.trial.number):
            raise self._build_no_unconfirmed_settings_error(request.revision)
        return self._sync.propose(state.trial.way_back.settings, state.trial.number)

    def _build_no_unconfirmed_settings_error(self, number: int | None) -> RequestRefused:
        status = self.get_trial()
        late = status["reverted"] or status["unconfirmed"]
        if late and number in (None, late["revision"]):
            return RequestRefused(
                Sentence("The time to confirm revision %(n)s is up: the former settings return.", n=late["revision"]),
                Sentence("Save the change again, and confirm it in time."),
            )
        return RequestRefused(
            Sentence("No settings are waiting for confirmation.")
            if number is None
            else Sentence("Revision %(n)s is not waiting for confirmation.", n=number),
            Sentence("The list of revisions shows which settings are in force."),
        )

    # -- state ------------------------------------------------------------------------------------------------

    def _get_unconfirmed_trial(self) -> _SettingsTrialState | None:
        """Return the trial of the settings in force, unless they are confirmed."""
        revision_state = self._cluster.revision_state() if self._states else None
        state = self._states.get(revision_state.applied.digest) if revision_state else None
        return state if state and not state.closed else None

    def _has_open_or_unsynced_trial(self) -> bool:
        return any(not state.closed or self._is_unsynced(state) for state in self._states.values())

    def _is_unsynced(self, state: _SettingsTrialState) -> bool:
        return state.left_s() > 0 and state.trial != self._peer_trial and self._is_in_force(state.trial)

    def _is_in_force(self, trial: Trial) -> bool:
        revision_state = self._cluster.revision_state()
        return revision_state is not None and revision_state.applied.digest == trial.digest

    def _start_trial(self, within_s: int, revision: Revision, former: Settings) -> None:
        due = (datetime.now(UTC) + timedelta(seconds=within_s)).isoformat(timespec="milliseconds")
        way_back = revisions.draft_revision(
            RevisionState(revision), former, revision.author, revision.author_name, due, self._cluster.signing_key()
        )
        self._sync_with_peer(
            self._merge_trial_update(Trial(way_back, within_s, user.current()), within_s + APPLY_GRACE_S)
        )

    def _merge_trial_update(
        self, trial: Trial, left_s: float | None = None, on_both: bool = False
    ) -> _SettingsTrialState:
        """Merge an update about unconfirmed settings.

        The deadline can only move earlier, and a confirmation is final.
        """
        with self._lock:
            before = self._states.get(trial.digest)
            state = before or _SettingsTrialState(replace(trial, confirmed=False), Moment.after(left_s or 0.0))
            if left_s is not None and left_s < state.left_s() - INTERVAL_S / 10:
                state = replace(state, until=Moment.after(left_s))
            confirms = trial.confirmed and not state.closed
            state = replace(state, trial=trial, closed=True) if confirms else state
            state = replace(state, on_both=state.on_both or on_both)
            if state != before:
                self._save_state(state)
                self._wake(JOB)
        if confirms:
            with user.act_as(trial.confirmed_by):
                self._store.record(
                    "settings_confirmed", "info", Sentence("Settings revision %(n)s was confirmed.", n=trial.number)
                )
        return state

    def _close_trial(self, trial: Trial) -> None:
        with self._lock:
            if state := self._states.get(trial.digest):
                self._save_state(replace(state, closed=True))

    def _save_state(self, state: _SettingsTrialState) -> None:
        """Store the state of a settings trial. A new trial displaces those that no longer matter."""
        with self._lock:
            retained = dict(self._states) if state.trial.digest in self._states else self._select_live_trials()
            retained[state.trial.digest] = state
            self._store.revisions.set_trial_revisions(
                [
                    json.dumps({**vars(entry), "trial": entry.trial.to_dict(), "until": vars(entry.until)})
                    for entry in retained.values()
                ]
            )
            self._states = retained

    def _select_live_trials(self) -> dict[str, _SettingsTrialState]:
        """Return the trials of the revision in force, and of the revisions that may be about to replace it."""
        applied = self._cluster.require_revision_state().applied
        upcoming = [key for key, state in self._states.items() if state.trial.number > applied.number]
        live = {applied.digest, *upcoming[-MAX_UPCOMING_TRIALS:]}
        return {key: state for key, state in self._states.items() if key in live}

    # -- the peer ---------------------------------------------------------------------------------------------

    def _sync_with_peer(self, state: _SettingsTrialState) -> UnconfirmedRevisionReply | None:
        """Exchange the state of unconfirmed settings with the peer.

        Return the peer's answer, or None if the peer is unreachable or its version does not support the request.
        """
        try:
            outcome = self._rpc.send(
                SyncUnconfirmedRevision(trial=state.trial.to_dict(), left_s=max(state.left_s(), 0.0))
            )
        except ClusterError:
            return None
        trial = state.trial
        if outcome.get("confirmed") and not trial.confirmed:
            trial = replace(trial, confirmed=True, confirmed_by=outcome.get("confirmed_by", ""))
        with self._lock:
            if trial.digest in self._states:  # A late reply must not bring back a trial that was dropped meanwhile.
                self._merge_trial_update(trial, on_both=True)
                self._note_peer_trial(trial)
        return outcome

    @handles(SyncUnconfirmedRevision)
    def sync_trial(self, request: SyncUnconfirmedRevision) -> UnconfirmedRevisionReply:
        try:
            trial = read(Trial, request.trial)
        except ValueError:
            raise RequestRefused(Sentence("The other gateway's unconfirmed settings cannot be read.")) from None
        left_s = min(max(request.left_s, 0.0), trial.within_s + APPLY_GRACE_S - 1)
        trial.way_back.verify(self._store.keys())
        revision_state = self._cluster.require_revision_state()
        if trial.digest in revision_state.lineage:
            return {"ended": True, "reverted": revision_state.knows(trial.way_back.digest)}
        trial = replace(trial, user=user.sanitise_name(trial.user), confirmed_by=user.sanitise_name(trial.confirmed_by))
        trial = self._merge_trial_update(trial, left_s, on_both=True).trial
        self._note_peer_trial(trial)
        return {"confirmed": trial.confirmed, "confirmed_by": trial.confirmed_by}

    def _note_peer_trial(self, trial: Trial) -> None:
        if self._is_in_force(trial):  # Before that, the peer may still drop it.
            self._peer_trial = trial

    # -- the job ----------------------------------------------------------------------------------------------

    def _run_job(self) -> str:
        try:
            result = self._process_open_settings_trials()
        except ClusterError as error:
            self._failure = error
            raise
        self._failure = None
        return result

    def _process_open_settings_trials(self) -> str:
        if self._cluster.revision_state() is None or self._cluster.replaced:
            self._states = self._states if self._cluster.foreign else {}
            return "not in a cluster"
        for state in self._states.values():
            if self._is_unsynced(state):
                self._sync_with_peer(state)
        if (due := self._get_unconfirmed_trial()) and due.left_s() <= (
            0 if self._cluster.role() == "active" else -PASSIVE_DELAY_S
        ):
            self._roll_back_expired_trial(due)
        for state in self._states.values():
            self._record_trial_outcome(state)
        return "settings wait for their confirmation" if self._get_unconfirmed_trial() else "nothing waits"

    def _roll_back_expired_trial(self, state: _SettingsTrialState) -> None:
        outcome = self._sync_with_peer(state)
        if outcome is None and state.on_both and self._should_delay_rollback_for_peer(state.trial):
            return
        if outcome and outcome.get("ended") and not outcome.get("reverted"):
            self._close_trial(state.trial)  # the peer will deliver a later revision
        elif self._get_unconfirmed_trial():
            self._sync.roll_back(state.trial.way_back, alone=outcome is None and state.on_both)

    def _should_delay_rollback_for_peer(self, trial: Trial) -> bool:
        """Return whether to delay the rollback, because the unreachable peer may have received the confirmation."""
        peer = self._heartbeat.snapshot()["peer"]
        if peer and peer["role"] == "active" and self._cluster.role() != "active":
            return bool(peer["revision"] == trial.number)  # wait until the peer's heartbeats show its rollback
        return boot_time_s() - self._started_at < STARTUP_GRACE_S

    def _record_trial_outcome(self, state: _SettingsTrialState) -> None:
        """Record how a settings trial ended, after its revision was replaced or was never applied."""
        revision_state = self._cluster.require_revision_state()
        trial = state.trial
        reverted = revision_state.knows(trial.way_back.digest)
        ended = trial.digest in revision_state.lineage or (
            revision_state.applied.digest != trial.digest and state.left_s() <= 0
        )
        if reverted:
            self._store.revisions.store_revision_origin(trial.way_back.digest, Origin(automatic=True))
        if state.closed or not ended:
            return
        self._close_trial(trial)
        if reverted:
            self._store.record(
                "settings_reverted",
                "warning",
                Sentence(
                    "Settings revision %(n)s was not confirmed within %(seconds)s s. The former settings are back.",
                    n=trial.number,
                    seconds=trial.within_s,
                ),
            )
