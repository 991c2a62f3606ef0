"""Warns if the app has no scheduler, because one of the extension's copies of the app has won its election.

A copy reports the seats that it has won. The web app tells whether anybody holds them now: its unit may have a
``/tmp`` of its own, and the agent may not see its files.
"""

from __future__ import annotations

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
#: While nothing is vacant, the interval is this share of the time since a copy has won.
BACKOFF = 0.1
#: The reports of a vacancy must span this many seconds, because the web server may be replacing a worker.
VACANT_AFTER_S = 9.0
MAX_REPORT_AGE_S = 30.0


class ElectionMonitor(AgentPart, Manager):
    """Watches each seat until a web worker says that it holds it. Another holder may be a short command."""

    def __init__(self, core: AgentCore, probe: Probe) -> None:
        super().__init__(core)
        self._probe = probe
        self._seats: Sequence[str] = ()
        #: Seats that a restarted web app has left vacant, such as a start-up job's lock. They elect nobody.
        self._unwanted: set[str] = set()
        self._won_at = -math.inf
        self._vacant_since = math.inf
        self._reported_at = -math.inf

    def periodic_jobs(self) -> Periodic:
        return {JOB: (self._choose_interval_s, self.ask_web_app)}

    def _choose_interval_s(self) -> float:
        if not self._seats:
            return IDLE_INTERVAL_S
        quiet_s = boot_time_s() - self._won_at if self._vacant_since == math.inf else 0.0
        return max(INTERVAL_S, BACKOFF * quiet_s)

    def watch(self, seats: Sequence[str]) -> None:
        """The newest winner's seats replace the former ones, because it has won all that were vacant."""
        if wanted := [seat for seat in seats if seat not in self._unwanted]:
            self._seats, self._won_at = wanted, boot_time_s()
            self._wake(JOB)

    def ask_web_app(self) -> str:
        began = boot_time_s()
        links = [route.local for route in self._rpc.peer().routes] if self._seats and self._cluster.peer() else []
        for address in (*links, "127.0.0.1"):
            if self._seats and self._reported_at < began:
                self._probe(address, self._config.http_port, f"{self._config.peer_path}?{api.SEATS_QUERY}")
        return "asked" if self._seats else "nothing to watch"

    @handles(api.WatchSeats)
    def watch_seats(self, request: api.WatchSeats) -> api.WatchedSeats:
        self.watch(request.won)
        return {"seats": list(self._seats)}

    @handles(api.ReportSeats)
    def note_report(self, request: api.ReportSeats) -> None:
        self._seats = [seat for seat in self._seats if seat not in request.own]
        self._reported_at = boot_time_s()
        self._vacant_since = min(self._vacant_since, self._reported_at) if request.has_vacancy else math.inf
        if request.loaded_at > max(self._won_at, self._vacant_since + VACANT_AFTER_S):
            self._unwanted.update(self._seats)
            self._seats, self._vacant_since = (), math.inf

    def alarms(self) -> Iterator[Alarm]:
        if self._reported_at >= max(self._vacant_since + VACANT_AFTER_S, boot_time_s() - MAX_REPORT_AGE_S):
            yield Alarm(
                "scheduler",
                "warning",
                Sentence(
                    "No scheduled job of the app runs on %(name)s. The cluster's copy of the app won the election of "
                    "its scheduler, and nobody holds it now (%(seats)s).",
                    name=self._config.node_name,
                    seats=", ".join(self._seats),
                ),
                Sentence(
                    "Restart the web app. To prevent this, put the app's election under `%(line)s`.",
                    line=api.ELECTION_GUARD,
                ),
            )
