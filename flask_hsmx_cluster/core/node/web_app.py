"""Watches this gateway's own web app. Without it, guests can neither log in nor buy."""

from __future__ import annotations

import http.client
from collections.abc import Callable, Iterator
from contextlib import closing

from ..decision.model import WEB_APP_DOWN
from ..health.alarms import WEB_APP, Alarm
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from .manager import Manager
from .part import AgentCore, AgentPart
from .readiness import ReadinessManager
from .scheduler import Periodic

WEB_APP_JOB = "check the web app"
INTERVAL_S = 5.0
TIMEOUT_S = 2.0
#: An app is dead after this many seconds of refusals. A restart is faster.
DEAD_AFTER_S = 30.0

Probe = Callable[[str, int, str], bool | None]


def probe_web_app(address: str, port: int, path: str) -> bool | None:
    """Return True for an answer, False for a refusal or a 502, and None for anything else, such as a slow app."""
    with closing(http.client.HTTPConnection(address, port, TIMEOUT_S)) as connection:
        try:
            connection.request("OPTIONS", path)
            with connection.getresponse() as response:
                return response.status != http.client.BAD_GATEWAY
        except ConnectionRefusedError:
            return False
        except (OSError, http.client.HTTPException):
            return None


class WebAppMonitor(AgentPart, Manager):
    """Asks the app where the peer would ask it, and tells the decision core."""

    def __init__(self, core: AgentCore, readiness: ReadinessManager, probe: Probe) -> None:
        super().__init__(core)
        self._readiness = readiness
        self._probe = probe
        self._answered_on: set[str] = set()
        self._refused_since: float | None = None

    def periodic_jobs(self) -> Periodic:
        return {WEB_APP_JOB: (INTERVAL_S, self.check)}

    def check(self) -> str:
        routes = self._rpc.peer().routes if self._cluster.peer() else ()
        addresses = [route.local for route in routes]
        # The order of the links changes with their health, and the app may not listen on each.
        address = next((each for each in addresses if each in self._answered_on), next(iter(addresses), ""))
        is_migrating = any(manager.is_migrating() for manager in self._managers)
        answers = None
        if address and not is_migrating:
            answers = self._probe(address, self._config.http_port, self._config.peer_path)
        if answers:
            self._answered_on = {address}
        if answers is not False or address not in self._answered_on:
            self._refused_since = None
        elif self._refused_since is None:
            self._refused_since = boot_time_s()
        self._heartbeat.report_app(bool(answers))
        self._heartbeat.report_health(WEB_APP_DOWN, self._fails_guests() and self._is_peer_ready())
        return {True: "it answers", False: "it refuses", None: "unknown"}[answers]

    def _is_peer_ready(self) -> bool:
        snapshot = self._heartbeat.snapshot()
        has_app = self._readiness.get_report(snapshot["peer"]) is not None  # its proofs outlive its app
        return self._readiness.watch(snapshot).ready and has_app

    def _fails_guests(self) -> bool:
        since = self._refused_since
        return since is not None and boot_time_s() - since >= DEAD_AFTER_S and self._heartbeat.role == "active"

    def alarms(self) -> Iterator[Alarm]:
        if self._fails_guests():
            text = Sentence("The active gateway's web app is not running, so guests can neither log in nor buy.")
            yield Alarm(WEB_APP, "critical", text, Sentence("Start the web app and its web server."))
