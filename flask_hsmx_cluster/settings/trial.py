"""Settings on trial: the former settings return unless somebody confirms the new ones in time.

The gateway that saves also drafts and signs the *way back*: the next revision, with the former settings. Both gateways
store it before the new settings apply. When the time is up, either of them can put it in force. They do not need each
other for that, and if both do it, they hold the same revision and have no conflict.

A gateway asks its peer before it reverts, because the confirmation may have been given there. A later revision ends
the trial: its author has evidently reached the gateway.
"""

from __future__ import annotations

import json
import logging
import math
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Annotated

from .. import user
from ..agent.cluster import Cluster
from ..agent.manager import DORMANT_S, Manager
from ..agent.scheduler import Periodic
from ..agent.store.revision_log import Origin
from ..alarms import Alarm
from ..errors import ClusterError, RequestRefused
from ..linux.clock import Moment, boot_time_s
from ..peer.rpc import PeerRPC
from ..sentence import Sentence
from ..values import Json, between, read
from . import differences, revisions
from .model import CONFIRM_WITHIN_S, Settings, to_dict
from .revisions import Revision, RevisionState
from .sync import SettingsSync

log = logging.getLogger(__name__)
JOB = "unconfirmed settings"
#: Period of the job during a trial, s.
INTERVAL_S = 1.0
ASK_TIMEOUT_S = 2.0
#: Added to the time until the settings are in force on both gateways, s: applying them must not use it up.
APPLYING_S = 30
#: The passive gateway reverts this much later, s, so that the two do not both do it.
PASSIVE_LAG_S = 2.0
#: A starting agent tries this long to ask its peer before it reverts alone, s.
STARTING_S = 10.0
#: The status reports a reverted revision for this long, s.
REPORTED_S = 600.0


@dataclass(frozen=True)
class Trial:
    """A revision on trial, as both gateways know it.

    :param way_back: the revision to put in force when the time is up; its parent is the one on trial.
    :param within_s: the time that was granted.
    :param user: who saved.
    """

    way_back: Annotated[Revision, Revision.from_dict]
    within_s: Annotated[int, between(1, CONFIRM_WITHIN_S[2])]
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
class _Held:
    """A trial on this gateway.

    :param on_both: the peer has stored it, too.
    :param closed: its outcome is recorded.
    """

    trial: Trial
    until: Moment
    on_both: bool = False
    closed: bool = False

    def left_s(self) -> float:
        """Return the remaining time. After a reboot it comes from the wall clock, which may have been set back."""
        left_s = self.until.left_s()
        return left_s if left_s <= self.trial.within_s + APPLYING_S else -math.inf


class Trials(Manager):
    """Saves settings on trial, and confirms or reverts them together with the peer.

    :param soon: runs a job now.
    """

    URGENT_JOBS = (JOB,)

    def __init__(self, cluster: Cluster, rpc: PeerRPC, sync: SettingsSync, soon: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._rpc = rpc
        self._sync = sync
        self._soon = soon
        self._lock = threading.RLock()  # never held while the peer is asked
        self._started_at = boot_time_s()
        self._shared: Trial | None = None  # the trial as the peer knows it
        self._failure: ClusterError | None = None  # why the way back could not be taken
        self._moves: tuple[str, dict[str, str]] = "", {}
        self._held: dict[str, _Held] = {}  # by digest; replaced, never changed, once threads run
        for text in cluster.store.revisions.trials():
            try:
                data = json.loads(text)
                held = _Held(read(Trial, data["trial"]), Moment(**data["until"]), data["on_both"], data["closed"])
                held.left_s()
                self._held[held.trial.digest] = held
            except (ClusterError, ValueError, KeyError, TypeError):
                log.error("Stored unconfirmed settings cannot be read: this gateway does not revert them")
        sync.is_way_back = lambda revision: any(held.trial.way_back == revision for held in self._held.values())
        rpc.handle("trial", self._on_trial)

    def periodic_jobs(self) -> Periodic:
        # A failed attempt may have moved the addresses back and forth, so it is not repeated every second.
        return {JOB: (lambda: INTERVAL_S if self._unsettled() and not self._failure else DORMANT_S, self._look)}

    def alarms(self) -> Iterator[Alarm]:
        if (failure := self._failure) and self._open():
            text = Sentence("The unconfirmed settings cannot be undone: %(why)s", why=failure.message)
            yield Alarm("settings_not_reverted", "critical", text, failure.remedy)

    def status(self) -> Json:
        """Return the revision that waits for its confirmation, and the one that has just been reverted."""
        found: Json = {"unconfirmed": None, "reverted": None}
        revision_state = self._cluster.revision_state()
        for held in self._held.values():
            trial = held.trial
            numbers = {"revision": trial.number, "returns_to": trial.number - 1, "user": trial.user}
            if revision_state and held is self._open():
                left_s = round(min(max(held.left_s(), 0.0), trial.within_s), 1)
                on_both = held.on_both or not self._cluster.has_peer(revision_state)
                found["unconfirmed"] = {
                    **numbers,
                    "left_s": left_s,
                    "within_s": trial.within_s,
                    "on_both": on_both,
                    "moves_back": self._moves_back(revision_state, trial),
                }
            elif (
                revision_state
                and revision_state.applied.digest == trial.way_back.digest
                and held.left_s() > -REPORTED_S
            ):
                found["reverted"] = numbers
        return found

    def _moves_back(self, revision_state: RevisionState, trial: Trial) -> dict[str, str]:
        """Return the addresses that go if the trial is reverted. Every poll asks, and there may be many aliases."""
        if self._moves[0] != trial.digest:
            back = differences.moves(to_dict(revision_state.applied.settings), to_dict(trial.way_back.settings))
            self._moves = trial.digest, back
        return self._moves[1]

    # -- operators --------------------------------------------------------------------------------------------

    def propose(self, settings: Settings, base_revision: int, within_s: int | None) -> Json:
        """Save settings on trial, or for good if ``within_s`` is None."""
        if within_s is None:
            answer = self._sync.propose(settings, base_revision)
            if self._open():  # the same settings as those on trial
                self.confirm()
            return answer
        answer = self._sync.propose(settings, base_revision, partial(self._begin, within_s))
        if answer["revision"] != base_revision and (held := self._open()):
            self._tell(self._update(held.trial, within_s))
        return {**answer, "unconfirmed": self.status()["unconfirmed"]}

    def confirm(self, number: int | None = None) -> Json:
        """Keep the settings on trial. Repeating it changes nothing, and neither does it for settings saved for good.

        :param number: the revision that the operator means; None: the one in force.
        """
        with self._lock:
            revision_state = self._cluster.require_revision_state()
            held = self._held.get(revision_state.applied.digest)
            if held is None and number in (None, revision_state.applied.number) and not self._is_undone(revision_state):
                return {"revision": revision_state.applied.number, "delivered": self._peer_agrees(revision_state)}
            if held is None or number not in (None, held.trial.number) or (held is self._open() and held.left_s() <= 0):
                raise self._not_waiting(number)
            held = self._update(replace(held.trial, confirmed=True, confirmed_by=user.current()))
        return {"revision": held.trial.number, "delivered": self._tell(held) is not None or not held.on_both}

    def _is_undone(self, revision_state: RevisionState) -> bool:
        """Return whether the revision in force has undone a trial. Who confirms then must hear that it is too late."""
        applied = revision_state.applied
        former = self._held.get(applied.parent)
        by_hand = former and not former.trial.confirmed and former.trial.way_back.settings == applied.settings
        return bool(by_hand) or self._cluster.store.revisions.origin(applied.digest).automatic

    def _peer_agrees(self, revision_state: RevisionState) -> bool:
        """Return whether the peer has the revision in force, and thus no later one on trial."""
        if not self._cluster.has_peer(revision_state):
            return True
        return not revision_state.pending and self._cluster.heartbeat.peer_revision() in (
            None,
            revision_state.applied.number,
        )

    def revert(self, number: int | None = None) -> Json:
        """Put the former settings back now, as an ordinary revision."""
        held = self._open()
        if held is None or number not in (None, held.trial.number):
            raise self._not_waiting(number)
        return self._sync.propose(held.trial.way_back.settings, held.trial.number)

    def _not_waiting(self, number: int | None) -> RequestRefused:
        status = self.status()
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

    def _open(self) -> _Held | None:
        """Return the trial of the settings in force, unless they are confirmed."""
        revision_state = self._cluster.revision_state() if self._held else None
        held = self._held.get(revision_state.applied.digest) if revision_state else None
        return held if held and not held.closed else None

    def _unsettled(self) -> bool:
        return any(
            not held.closed or (held.trial != self._shared and held.left_s() > 0) for held in self._held.values()
        )

    def _begin(self, within_s: int, revision: Revision, former: Settings) -> None:
        due = (datetime.now(UTC) + timedelta(seconds=within_s)).isoformat(timespec="milliseconds")
        way_back = revisions.draft(
            RevisionState(revision), former, revision.author, revision.author_name, due, self._cluster.signing_key()
        )
        self._tell(self._update(Trial(way_back, within_s, user.current()), within_s + APPLYING_S))

    def _update(self, trial: Trial, left_s: float | None = None, on_both: bool = False) -> _Held:
        """Merge news about a trial. Its time only ever gets shorter, and a confirmation is final."""
        with self._lock:
            before = self._held.get(trial.digest)
            held = before or _Held(replace(trial, confirmed=False), Moment.after(left_s or 0.0))
            if left_s is not None and left_s < held.left_s() - INTERVAL_S / 10:
                held = replace(held, until=Moment.after(left_s))
            confirms = trial.confirmed and not held.closed
            held = replace(held, trial=trial, closed=True) if confirms else held
            held = replace(held, on_both=held.on_both or on_both)
            if held != before:
                self._keep(held)
                self._soon(JOB)
        if confirms:
            with user.acting(trial.confirmed_by):
                self._cluster.store.record(
                    "settings_confirmed", "info", Sentence("Settings revision %(n)s was confirmed.", n=trial.number)
                )
        return held

    def _keep(self, held: _Held) -> None:
        """Store a trial. A new one drops all others but that of the settings in force: it may yet be refused."""
        with self._lock:
            applied = self._cluster.require_revision_state().applied.digest
            known = held.trial.digest in self._held
            kept = {key: entry for key, entry in self._held.items() if known or key == applied}
            kept[held.trial.digest] = held
            self._cluster.store.revisions.set_trials(
                [
                    json.dumps({**vars(entry), "trial": entry.trial.to_dict(), "until": vars(entry.until)})
                    for entry in kept.values()
                ]
            )
            self._held = kept

    # -- the peer ---------------------------------------------------------------------------------------------

    def _tell(self, held: _Held) -> Json | None:
        """Exchange the state of a trial with the peer. Return its answer; None if it is absent, or too old."""
        try:
            answer = self._rpc.ask("trial", ASK_TIMEOUT_S, trial=held.trial.to_dict(), left_s=max(held.left_s(), 0.0))
        except ClusterError:
            return None
        self._shared = trial = held.trial
        if answer.get("confirmed") is True and not trial.confirmed:
            self._shared = trial = replace(trial, confirmed=True, confirmed_by=user.cleaned(answer.get("confirmed_by")))
        self._update(trial, on_both=True)
        return answer

    def _on_trial(self, _sender: str, arguments: Json) -> Json:
        try:
            trial = read(Trial, arguments["trial"])
            left_s = min(max(float(arguments["left_s"]), 0.0), trial.within_s + APPLYING_S - 1)
        except (ValueError, KeyError, TypeError):
            raise RequestRefused(Sentence("The other gateway's unconfirmed settings cannot be read.")) from None
        trial.way_back.verify(self._cluster.store.keys())
        revision_state = self._cluster.require_revision_state()
        if trial.digest in revision_state.lineage:
            return {"ended": True, "reverted": revision_state.knows(trial.way_back.digest)}
        trial = replace(trial, user=user.cleaned(trial.user), confirmed_by=user.cleaned(trial.confirmed_by))
        self._shared = trial = self._update(trial, left_s, on_both=True).trial
        return {"confirmed": trial.confirmed, "confirmed_by": trial.confirmed_by}

    # -- the job ----------------------------------------------------------------------------------------------

    def _look(self) -> str:
        try:
            result = self._settle()
        except ClusterError as error:
            self._failure = error
            raise
        self._failure = None
        return result

    def _settle(self) -> str:
        if self._cluster.revision_state() is None or self._cluster.replaced:
            self._held = self._held if self._cluster.foreign else {}
            return "not in a cluster"
        for held in self._held.values():
            if held.left_s() > 0 and held.trial != self._shared:
                self._tell(held)
        if (due := self._open()) and due.left_s() <= (0 if self._cluster.role() == "active" else -PASSIVE_LAG_S):
            self._expire(due)
        for held in self._held.values():
            self._close(held)
        return "settings wait for their confirmation" if self._open() else "nothing waits"

    def _expire(self, held: _Held) -> None:
        answer = self._tell(held)
        if answer is None and held.on_both and self._peer_decides(held.trial):
            return
        if answer and answer.get("ended") and not answer.get("reverted"):
            self._keep(replace(held, closed=True))  # the peer has a later revision, which is on its way
        elif self._open():
            self._sync.take_way_back(held.trial.way_back, alone=answer is None and held.on_both)

    def _peer_decides(self, trial: Trial) -> bool:
        """Return whether to wait for a peer that cannot be asked, and may have the confirmation."""
        peer = self._cluster.heartbeat.snapshot()["peer"]
        if peer and peer["role"] == "active" and self._cluster.role() != "active":
            return bool(peer["revision"] == trial.number)  # its heartbeats show it when it reverts
        return boot_time_s() - self._started_at < STARTING_S

    def _close(self, held: _Held) -> None:
        """Record the outcome of a trial whose revision is no longer in force, or has never been."""
        revision_state = self._cluster.require_revision_state()
        trial = held.trial
        store = self._cluster.store
        reverted = revision_state.knows(trial.way_back.digest)
        ended = trial.digest in revision_state.lineage or (
            revision_state.applied.digest != trial.digest and held.left_s() <= 0
        )
        if reverted:
            store.revisions.note_origin(trial.way_back.digest, Origin(automatic=True))
        if held.closed or not ended:
            return
        self._keep(replace(held, closed=True))
        if reverted:
            store.record(
                "settings_reverted",
                "warning",
                Sentence(
                    "Settings revision %(n)s was not confirmed within %(seconds)s s. The former settings are back.",
                    n=trial.number,
                    seconds=trial.within_s,
                ),
            )
