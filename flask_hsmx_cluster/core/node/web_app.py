"""Watches this gateway's web app, and the spare's. Without it, guests can neither log in nor buy."""

from __future__ import annotations

import http.client
import math
from collections.abc import Callable, Iterator
from contextlib import closing

from ..decision.model import WEB_APP_DOWN
from ..health.alarms import WEB_APP, Alarm
from ..health.idle_ports import list_proofs_for_guests
from ..health.snapshot import Snapshot
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from ..settings.model import DIRECT_LINKS
from .api import APP_HEADER
from .manager import Manager
from .part import AgentCore, AgentPart
from .readiness import ReadinessManager
from .scheduler import Periodic
from .status import StatusReporter

WEB_APP_JOB = "check the web app"
SPARE_JOB = "check the spare's web app"
INTERVAL_S = 5.0
#: A spare that has been out of reach is asked within this many seconds of its return.
RETURN_INTERVAL_S = 1.0
TIMEOUT_S = 2.0
#: An app is dead after this many seconds of refusals. A restart is faster.
DEAD_AFTER_S = 30.0
#: What uWSGI, nginx and Apache answer in place of a dead app.
_STATUSES_WITHOUT_APP = (500, 502, 503)
_RESULTS = {True: "it answers", False: "it does not answer", None: "unknown"}

Probe = Callable[[str, int, str], bool | None]


def probe_web_app(address: str, port: int, path: str) -> bool | None:
    """Return False if the web server refuses or reports a dead app, True for any other answer, and None without one."""
    with closing(http.client.HTTPConnection(address, port, TIMEOUT_S)) as connection:
        try:
            connection.request("HEAD", path)
            with connection.getresponse() as response:
                return APP_HEADER in response.headers or response.status not in _STATUSES_WITHOUT_APP
        except ConnectionRefusedError:
            return False
        except (OSError, http.client.HTTPException):
            return None


class WebAppMonitor(AgentPart, Manager):
    """Asks each app on a link between the gateways, and tells the decision core.

    An app that relays the agents' requests is alive, whatever the probe gets. A firewall may admit only the peer, and
    the maintenance page of an app with version 0.5.0 lacks :data:`.APP_HEADER`.
    """

    def __init__(self, core: AgentCore, readiness: ReadinessManager, status: StatusReporter, probe: Probe) -> None:
        super().__init__(core)
        self._readiness = readiness
        self._status = status
        self._probe = probe
        self._answers: bool | None = None
        self._answered_on = ""
        self._refused_since = math.inf
        self._spare_answers: bool | None = None
        self._awaits_spare = False
        self._lacks_fit_spare = False

    def periodic_jobs(self) -> Periodic:
        return {
            WEB_APP_JOB: (INTERVAL_S, self.check),
            SPARE_JOB: (lambda: RETURN_INTERVAL_S if self._awaits_spare else INTERVAL_S, self.check_spare),
        }

    def on_role_change(self) -> None:
        self._wake(SPARE_JOB)

    def check(self) -> str:
        addresses = [route.local for route in self._rpc.peer().routes] if self._cluster.peer() else []
        # The order of the links changes with their health, and the app may not listen on each.
        address = self._answered_on if self._answered_on in addresses else next(iter(addresses), "")
        can_ask = address and not self._is_migrating()
        self._answers = self._probe(address, self._config.http_port, self._config.peer_path) if can_ask else None
        if self._answers:
            self._answered_on = address
        is_failing = self._answers is False and (address == self._answered_on or self._spare_answers)
        self._refused_since = min(self._refused_since, boot_time_s()) if is_failing else math.inf
        self._report_answers()
        is_dead = self._fails_guests()
        self._lacks_fit_spare = is_dead and not self._is_spare_fit()
        self._heartbeat.report_health(WEB_APP_DOWN, is_dead and not self._lacks_fit_spare)
        return _RESULTS[self._answers]

    def check_spare(self) -> str:
        self._awaits_spare = False
        self._spare_answers = self._ask_spare() if self._heartbeat.role == "active" else None
        self._report_answers()
        return _RESULTS[self._spare_answers]

    def _ask_spare(self) -> bool | None:
        snapshot = self._heartbeat.snapshot()
        if snapshot["peer"] is None:
            return None
        if not any(path["kind"] in DIRECT_LINKS and path["state"] == "up" for path in snapshot["paths"]):
            self._awaits_spare = True
            # A silent spare may boot without its app. On other links, a working app need not listen.
            return False if snapshot["peer"]["role"] == "unknown" else None
        spare = self._rpc.peer()
        answers = self._probe(spare.routes[0].remote, spare.http_port, self._config.peer_path)
        return answers or self._readiness.reach_peer_app()

    def _report_answers(self) -> None:
        has_answered = bool(self._answered_on) or self._readiness.asked_at > -math.inf
        is_only_app = self._spare_answers is False and has_answered and not self._fails_guests()
        self._heartbeat.report_app(bool(self._answers) and not self._is_migrating(), is_peer_down=is_only_app)

    def _is_migrating(self) -> bool:
        return any(manager.is_migrating() for manager in self._managers)

    def _is_spare_fit(self) -> bool:
        return self._readiness.reach_peer_app() and all(
            proof["state"] in ("proven", "untested") for proof in list_proofs_for_guests(self._status.get_core_status())
        )

    def _fails_guests(self) -> bool:
        dead_s = boot_time_s() - max(self._refused_since, self._readiness.asked_at)
        return dead_s >= DEAD_AFTER_S and self._heartbeat.role == "active"

    def amend_snapshot(self, snapshot: Snapshot) -> None:
        if self._lacks_fit_spare and (peer := snapshot["peer"]) and peer["role"] == "passive":
            why = Sentence("No failover: %(peer)s is not ready to take over.", peer=peer["name"])
            snapshot["node"] = {**snapshot["node"], "why_stays": why}

    def alarms(self) -> Iterator[Alarm]:
        if self._fails_guests():
            text = Sentence("The active gateway's web app is not running, so guests can neither log in nor buy.")
            yield Alarm(WEB_APP, "critical", text, Sentence("Start the web app and its web server."))
