"""Raises an alarm if no process runs the app's scheduled jobs, because the wrong one has won its election lock.

Many apps choose the one worker that runs their scheduler by a file lock or a port, which each tries to take at start.
The extension's commands load the app too. If such a copy of the app takes the lock first, the web workers lose and
never try again, even after the copy has released it.

So each copy reports the locks that it has won, and the agent asks the web app whether anybody holds them now. The agent
cannot look for itself: the app's systemd unit may have a private ``/tmp``, or files that the agent may not see.
"""

import math
from collections.abc import Iterator, Sequence

from ..health.alarms import Alarm
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from ..rpc.dispatch import handles
from . import api
from .app_probe import Probe
from .manager import Manager
from .part import AgentCore, AgentPart
from .scheduler import Periodic
from .web_app import INTERVAL_S

JOB = "check the app's election"
IDLE_INTERVAL_S = 86400.0
#: While every lock is held, the interval between checks is this fraction of the time since a copy won them.
BACKOFF = 0.1
#: A lock must be reported as unheld for this many seconds, because the web server may be replacing a worker.
UNHELD_AFTER_S = 9.0
MAX_REPORT_AGE_S = 30.0


class ElectionMonitor(AgentPart, Manager):
    """Watches each election lock until a web worker holds it. Any other holder may be a command that soon exits."""

    def __init__(self, core: AgentCore, probe: Probe) -> None:
        super().__init__(core)
        self._probe = probe
        self._locks: Sequence[str] = ()
        #: Locks that even a restarted web app does not hold, such as a start-up job's. They are not election locks.
        self._ignored: set[str] = set()
        self._won_at = -math.inf
        self._unheld_since = math.inf
        self._reported_at = -math.inf

    def periodic_jobs(self) -> Periodic:
        return {JOB: (self._choose_interval_s, self.ask_web_app)}

    def _choose_interval_s(self) -> float:
        if not self._locks:
            return IDLE_INTERVAL_S
        quiet_s = boot_time_s() - self._won_at if self._unheld_since == math.inf else 0.0
        return max(INTERVAL_S, BACKOFF * quiet_s)

    def watch(self, locks: Sequence[str]) -> None:
        """Watch these locks instead of the former ones: the latest copy of the app has won all that were unheld."""
        if wanted := [lock for lock in locks if lock not in self._ignored]:
            self._locks, self._won_at = wanted, boot_time_s()
            self._wake(JOB)

    def ask_web_app(self) -> str:
        """Prompt the web app, on one address after another, until its report has arrived in :meth:`note_report`."""
        began = boot_time_s()
        links = [route.local for route in self._rpc.peer().routes] if self._locks and self._cluster.peer() else []
        for address in (*links, "127.0.0.1"):
            if self._locks and self._reported_at < began:
                self._probe(address, self._config.http_port, f"{self._config.peer_path}?{api.ELECTION_QUERY}")
        return "asked" if self._locks else "nothing to watch"

    @handles(api.WatchSeats)
    def watch_locks(self, request: api.WatchSeats) -> api.WatchedSeats:
        self.watch(request.won)
        return {"seats": list(self._locks)}

    @handles(api.ReportSeats)
    def note_report(self, request: api.ReportSeats) -> None:
        self._locks = [lock for lock in self._locks if lock not in request.own]
        self._reported_at = boot_time_s()
        self._unheld_since = min(self._unheld_since, self._reported_at) if request.has_vacancy else math.inf
        if request.loaded_at > max(self._won_at, self._unheld_since + UNHELD_AFTER_S):
            self._ignored.update(self._locks)
            self._locks, self._unheld_since = (), math.inf

    def alarms(self) -> Iterator[Alarm]:
        if self._reported_at >= max(self._unheld_since + UNHELD_AFTER_S, boot_time_s() - MAX_REPORT_AGE_S):
            yield Alarm(
                "scheduler",
                "warning",
                Sentence(
                    "No scheduled job of the app runs on %(name)s. The cluster's copy of the app won the election of "
                    "its scheduler, and nobody holds it now (%(seats)s).",
                    name=self._config.node_name,
                    seats=", ".join(self._locks),
                ),
                Sentence(
                    "Restart the web app. To prevent this, put the app's election under `%(line)s`.",
                    line=api.ELECTION_GUARD,
                ),
            )
