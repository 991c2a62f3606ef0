"""Services in the agent: runs the worker of everything that follows the role, and reports its state."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

from ..agent.cluster import Cluster
from ..agent.manager import DORMANT_S, START_TIMEOUT_S, WorkerManager, problem_status
from ..agent.scheduler import Periodic
from ..agent.workers import ServicesProcess
from ..alarms import Alarm, AlarmRegistry
from ..core.health.status import Status, provides
from ..decision.model import Cause, CauseKind
from ..errors import ClusterError
from ..heartbeat.worker_clients import BEFORE_ACTIVE, BEFORE_PASSIVE, ServicesClient
from ..linux.clock import boot_time_s
from ..peer.rpc import PeerRPC
from ..readiness import Proof
from ..sentence import Sentence
from . import api
from .guest_monitor import GuestMonitor
from .participant import Stage
from .participant_config import (
    BOUND_LEASES,
    PARTS,
    Part,
    checks_that_move,
    conntrack_has_gone,
    conntrack_is_absent,
    stated_by,
)

SET_UP_JOB = "services: set-up"
LOOK_JOB = "services: look"
SET_UP_INTERVAL_S = 2.0
LOOK_INTERVAL_S = 1.0
#: Replaces both periods while only a missing conntrackd could give them work, s.
ABSENT_INTERVAL_S = 5.0
LOOK_TIMEOUT_S = 3.0
#: A process that runs and does not answer for so long is started again, s: longer than any step takes.
MAX_SILENT_S = 90.0
SET_UP_TIMEOUT_S = 10.0
#: The worker ticks twice a second. Its last tick counts for this long, s.
MAX_TICK_AGE_S = 10.0


class ServicesManager(WorkerManager[ServicesProcess]):
    """Configures the worker from the settings. It runs only if a participant has work."""

    DORMANT_JOBS = (SET_UP_JOB, LOOK_JOB)

    NOT_READY = logging.INFO, "Services and hooks are not ready yet"

    def __init__(
        self,
        cluster: Cluster,
        rpc: PeerRPC,
        worker: ServicesProcess,
        client: ServicesClient,
        started: Callable[[], None] = lambda: None,
    ) -> None:
        super().__init__(worker, started)
        self._cluster = cluster
        self._client = client
        self._conntrack_absent = False
        self._needs_proof = False  # conntrackd alone has a proof of its own
        self._answered_at = boot_time_s()
        self.registry = AlarmRegistry(cluster.store.record)
        self._guests: GuestMonitor | None = None
        if stated_by(self._cluster).guest_checks:
            self._guests = GuestMonitor(self._cluster, rpc, lambda: self.shown("guest_checks").get("checks", []))

    def periodic_jobs(self) -> Periodic:
        return {
            SET_UP_JOB: (lambda: self._period_s(SET_UP_INTERVAL_S), self.set_up),
            LOOK_JOB: (lambda: self._period_s(LOOK_INTERVAL_S), self.look),
            **({"services: guests": (self._guests.every_s, self._guests.look)} if self._guests else {}),
        }

    def needed(self) -> bool:
        """Return whether anything follows the role."""
        return self._client.follow

    def _period_s(self, period_s: float) -> float:
        return period_s if self.needed() else ABSENT_INTERVAL_S if self._conntrack_absent else DORMANT_S

    def _first_set_up(self) -> None:
        self.set_up(tell_loop=False, within_s=START_TIMEOUT_S)

    def set_up(self, tell_loop: bool = True, within_s: float = SET_UP_TIMEOUT_S) -> str:
        """Start the process if it is needed and does not run, and tell it what has changed."""
        with ExitStack() as afterwards, self._setting_up():
            parts = self._parts()
            follow = bool(parts)
            self._needs_proof = bool(parts.keys() - {"conntrack", "passive_internet"})
            self._conntrack_absent = self._cluster.revision_state() is not None and conntrack_is_absent(self._cluster)
            self._client.checks = checks_that_move(self._cluster)
            self._client.awaited = frozenset(
                stage
                for part in parts.values()
                for stage, wanted in ((BEFORE_ACTIVE, part.before_active), (BEFORE_PASSIVE, part.before_passive))
                if wanted
            )
            changed = follow != self._client.follow
            self._client.follow = follow
            if changed and tell_loop:
                afterwards.callback(self._cluster.reapply)  # its failure is not the worker's problem
            if not follow:
                afterwards.callback(self.update_alarms)  # the other job is dormant
            return self._set_up(parts, within_s)

    def _parts(self) -> dict[str, Part]:
        if self._cluster.revision_state() is None:
            return {}  # outside of a cluster there are no roles
        found = {name: part(self._cluster) for name, part in PARTS.items()}
        return {name: part for name, part in found.items() if part is not None}

    def _set_up(self, parts: dict[str, Part], within_s: float) -> str:
        if not parts:
            if self._worker.alive():
                if self._in_force:  # packet rules and the like do not end with the process
                    with suppress(ClusterError):
                        self._configure({**self._in_force, "participants": {}}, within_s)
                self._worker.stop()
            self._in_force = None
            self._shown = {}
            return "nothing follows the role"
        lease_s = self._cluster.require_revision_state().applied.settings.advanced.lease_s
        wanted = {
            "bound_s": BOUND_LEASES * lease_s,
            "participants": {name: dict(part.setup) for name, part in parts.items()},
        }
        if self._ensure_running():
            self._answered_at = boot_time_s()
            self._shown = {**self._shown, "ticked_at": None}  # its predecessor's ticks prove nothing
        if wanted != self._in_force:
            self._configure(wanted, within_s)
        return "set up"

    def look(self) -> str:
        """Fetch the participants' status, and update alarms and health."""
        if self._in_force is None:
            self.update_alarms()
            return "nothing follows the role"
        try:
            self._shown = self._worker.ask("look", LOOK_TIMEOUT_S)
            self._answered_at = boot_time_s()
        except ClusterError as error:
            self._problem = error
            if boot_time_s() - self._answered_at > MAX_SILENT_S:
                with self._lock:
                    self._worker.stop()  # the next set-up starts it
            raise
        finally:
            self.update_alarms()
        self._report_health()
        return str(self._shown["stage"])

    def _report_health(self) -> None:
        """Let the decision core weigh the checks that may move the role."""
        found = {check["name"]: check["state"] for check in self.shown("checks").get("checks", ())}
        for number, name in enumerate(self._client.checks):
            if name in found:
                self._cluster.heartbeat.report_health(Cause(CauseKind.SERVICE, number), found[name] == "bad")

    def command(self, participant: str, **wish: Any) -> None:
        """Pass an operator's command to a participant.

        :raises ClusterError: it is refused.
        """
        self._worker.ask("command", LOOK_TIMEOUT_S, participant=participant, **wish)

    # -- status -------------------------------------------------------------------------------------------------

    def wake_condition(self) -> bool:
        return self.needed()

    def notice_leave(self) -> None:
        self.set_up()

    def declarations(self) -> Iterator[str]:
        firmware = stated_by(self._cluster)
        yield from (Sentence("Service %(name)s", name=service.name) for service in firmware.services)
        yield from (Sentence("Hook %(name)s (%(step)s)", name=hook.name, step=hook.step) for hook in firmware.hooks)

    def amend_status(self, status: Status) -> None:
        status["node"]["health"] += self.health()

    @provides(api.STATUS)
    def status(self) -> dict[str, Any] | None:
        """Return what the verb ``status`` shows; None where nothing follows the role, nor could."""
        if not self._client.follow and not self._conntrack_absent:
            return None
        participants = self._shown.get("participants", {})
        firmware = participants.get("services", {})
        hooks = participants.get("hooks", {})
        checks = participants.get("checks", {})
        return {
            **problem_status(self._problem),
            "stage": self._shown.get("stage", ""),
            "services": firmware.get("services", []),
            "hooks": hooks.get("hooks", []),
            "hooks_ready": hooks.get("ready", True),
            "checks": checks.get("checks", []),
            "guest_checks": self._guests.status() if self._guests else [],
            "conntrack": {"state": "absent"} if self._conntrack_absent else self.shown("conntrack"),
            "passive_internet": self.shown("passive_internet"),
        }

    def health(self) -> list[dict[str, Any]]:
        """Return ill health that moves no role, as the verb ``status`` shows it."""
        return self._guests.health() if self._guests else []

    def shown(self, participant: str) -> dict[str, Any]:
        """Return a participant's last status; empty before the first."""
        return dict(self._shown.get("participants", {}).get(participant, {}))

    def proofs(self) -> list[Proof]:
        if not self._needs_proof or self._cluster.role() != "passive":
            return []
        shown = self._shown
        problem = self._problem
        subject = Sentence("The process for services and hooks")
        if problem:
            return [Proof("services", subject, False, problem.message, boot_time_s())]
        if shown.get("stage") != Stage.PASSIVE or not self._worker.alive():
            return [
                Proof("services", subject, False, Sentence("The passive gateway's services have not reported yet."))
            ]
        text = Sentence("The passive gateway's services follow its role.")
        return [
            Proof("services", subject, True, text, shown.get("ticked_at"), MAX_TICK_AGE_S),
            *(Proof(**proof) for status in shown["participants"].values() for proof in status.get("proofs", ())),
        ]

    def _stalled_alarms(self) -> Iterator[Alarm]:
        """Yield an alarm if evidence has stopped coming, because nothing else would tell."""
        now = boot_time_s()
        for proof in self.proofs():
            if proof.observed_at is not None and now - proof.observed_at > proof.max_age_s:
                yield Alarm(
                    "services_stalled",
                    "warning",
                    Sentence("%(subject)s: the state on this gateway can no longer be checked.", subject=proof.subject),
                    Sentence("See the agent's log (journalctl -u hsmx-cluster-agent)."),
                )
                return

    def alarms(self) -> Iterator[Alarm]:
        yield from self._stalled_alarms()
        problem = self._problem
        if problem and self._client.follow:
            name = self._cluster.config.node_name
            yield Alarm(
                "services",
                "critical",
                Sentence(
                    "Services on %(name)s cannot be started or stopped with its role: %(why)s",
                    name=name,
                    why=problem.message,
                ),
                problem.remedy,
            )
        if self._conntrack_absent and conntrack_has_gone(self._cluster):
            yield Alarm(
                "conntrack",
                "warning",
                Sentence("conntrackd is no longer installed: guests' connections will break at a failover."),
                Sentence("Run `apt-get install conntrackd`. It is then used automatically."),
            )
        if self._guests:
            yield from self._guests.alarms()
        for shown in self._shown.get("participants", {}).values():
            for alarm in shown.get("alarms", ()):
                yield Alarm(alarm["key"], alarm["severity"], alarm["text"], alarm["remedy"])
