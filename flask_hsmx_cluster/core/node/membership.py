"""Applies the stored membership when the agent starts, and retries while that fails.

A member stays out of its cluster, with an alarm, if its settings cannot be applied, if its disk comes from another
machine, or if another gateway has replaced it. An operator can let a new machine adopt the disk.
Joining and leaving are in the feature ``membership/``.
"""

from collections.abc import Iterator

from ...errors import ClusterError, Replaced, RequestRefused
from ..health.alarms import Alarm
from ..i18n.sentence import Sentence, join_sentences
from ..linux.clock import boot_time_s
from .cluster import REPEAT_TIMEOUT_S
from .manager import Manager
from .part import AgentCore, AgentPart
from .scheduler import Periodic

APPLY_INTERVAL_S = 5.0
RETRIED = Sentence("The agent retries automatically every few seconds.")


class MembershipManager(AgentPart, Manager):
    """Resumes the cluster membership at start, and reports why this gateway is excluded from its cluster."""

    IS_LISTED_FIRST = True

    def __init__(self, core: AgentCore) -> None:
        super().__init__(core)
        self._woken_for: list[object] = []
        self._apply_error: ClusterError | None = None
        self.started_at = boot_time_s()

    def periodic_jobs(self) -> Periodic:
        return {"put settings in force": (APPLY_INTERVAL_S, self._retry_start)}

    def resume(self) -> None:
        """Check this machine's identity, start the managers, and resume the stored cluster membership."""
        self._cluster.identify()
        self._start_managers()
        try:
            self._cluster.reapply()
        except ClusterError as error:
            self._apply_error = error
            self._store.store_event(  # Store the event without logging it, because the alarm is logged.
                "apply_failed", "critical", Sentence("The cluster settings cannot be applied."), [error.message]
            )

    def _start_managers(self) -> None:
        self._cluster.resume()
        self._cluster.restore_own_addresses()  # the addresses must exist before sockets bind to them
        for manager in self._managers:
            manager.start()

    def _retry_start(self) -> str:
        """Retry a failed start: network cards and ports may come up later than the agent."""
        self._wake_dormant_jobs()
        cluster = self._cluster
        if cluster.replaced:
            return "stays out: this gateway was replaced"
        if not cluster.foreign and not self._apply_error:
            return "in force"
        with cluster.change():  # the lock prevents a change of identity meanwhile
            was_foreign = cluster.foreign
            cluster.identify()
            if cluster.foreign:
                return "stays out: this is not the machine that the node store knows, or its network cards are late"
            if was_foreign:
                self._start_managers()
        with cluster.state_lock:
            if (membership := cluster.membership()) is not None:
                try:
                    self._heartbeat.apply(membership)
                except ClusterError as error:
                    self._apply_error = error
                    return f"waits: {error.message}"
                self._store.record("applied", "info", Sentence("The cluster settings were applied."), [])
            self._apply_error = None
        return "in force"

    def adopt_disk(self, operator: str) -> None:
        """Let this machine continue as the gateway whose disk it has, which then starts as after a boot.

        A moved disk looks like a copy. So the operator vouches for the former machine, and no gateway may be heard.

        :raises ClusterError: nothing was changed.
        """
        cluster = self._cluster
        with cluster.change(REPEAT_TIMEOUT_S):
            if not cluster.foreign:
                return  # its cards have appeared, or the same request has just been served
            membership = cluster.membership(self._store.revision_state() or cluster.require_revision_state())
            if membership is None:
                raise Replaced
            if sign := self._heartbeat.find_running_gateway(membership):
                raise RequestRefused(
                    sign,
                    Sentence(
                        "Nothing was changed. If a gateway serves, run `flask cluster replace` there, and join this "
                        "machine. If this disk is to serve instead, switch the other machines off, and try again."
                    ),
                )
            cluster.adopt_identity()
            self._store.record(
                "disk_adopted",
                "warning",
                Sentence("%(by)s confirmed that this machine replaces the one whose disk it has.", by=operator),
                [Sentence("no gateway was heard, and no shared address answered")],
            )
        self._retry_start()

    def _wake_dormant_jobs(self) -> None:
        conditions = [self._cluster.revision_state(), *(manager.wake_condition() for manager in self._managers)]
        if conditions != self._woken_for:
            self._woken_for = conditions
            for manager in self._managers:
                for job in manager.DORMANT_JOBS:
                    self._wake(job)

    def exclusion(self, role: str) -> ClusterError | None:
        """Return why this gateway is excluded from its cluster. Return None if it takes part, or is standalone."""
        if role != "standalone" or self._cluster.revision_state() is None:
            return None
        return Replaced() if self._cluster.replaced else self._apply_error

    def alarms(self) -> Iterator[Alarm]:
        exclusion = self.exclusion(self._heartbeat.role)
        if isinstance(exclusion, Replaced):
            yield Alarm("replaced", "critical", exclusion.message, exclusion.remedy)
        elif exclusion is not None:
            yield Alarm(
                "settings_not_in_force",
                "critical",
                Sentence("The cluster settings are not in force on this gateway: %(why)s", why=exclusion.message),
                join_sentences([exclusion.remedy, RETRIED]),
            )
        if self._cluster.foreign:
            yield Alarm(
                "foreign_machine",
                "critical",
                Sentence("The node store was written on another machine. This gateway stays out of the cluster."),
                Sentence(
                    "If the disk was moved here and no gateway serves, run `flask cluster take-over`. If it is a copy, "
                    "join the cluster again here. The original is not affected. If this machine's network cards are "
                    "only late, it rejoins automatically when one appears."
                ),
            )
