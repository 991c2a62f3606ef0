"""Health checks of both gateways' web apps, without which guests cannot log in.

A dead app on the active gateway raises an alarm. It is reported to the decision core as a fault only if the passive
gateway is ready to take over.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator

from ..decision.model import WEB_APP_DOWN
from ..health.alarms import WEB_APP, Alarm
from ..health.idle_ports import list_proofs_for_guests
from ..health.snapshot import Snapshot
from ..i18n.sentence import Sentence
from ..linux.clock import boot_time_s
from ..settings.model import DIRECT_LINKS
from .app_probe import Pending, Probe, is_own_address
from .manager import Manager
from .part import AgentCore, AgentPart
from .readiness import POLL_INTERVAL_S, ReadinessManager
from .scheduler import Periodic
from .status import StatusReporter

WEB_APP_JOB = "check the web app"
PEER_APP_JOB = "check the spare's web app"
INTERVAL_S = 5.0
#: Seconds between checks while the links to the passive gateway are down, so that its return is noticed quickly.
RETURN_INTERVAL_S = 1.0
#: An app is dead after this many seconds without an answer or a relayed request. A restart is faster.
DEAD_AFTER_S = 30.0
_RESULTS = {True: "it answers", False: "it does not answer", None: "unknown"}


class WebAppMonitor(AgentPart, Manager):
    """Probes each app at its address on a link between the gateways, and tells the decision core.

    The probe can miss a working app: a web server may admit only the peer or strip :data:`.APP_HEADER`, and an app with
    version 0.5.0 does not send that header. So an app that relays the peer's requests counts as alive too.

    An unanswered probe counts against this gateway's app only if the probe has worked at that address before, or if the
    peer's app answers. The latter shows that HTTP passes the link, so a live app would have requests to relay.
    """

    def __init__(self, core: AgentCore, readiness: ReadinessManager, status: StatusReporter, probe: Probe) -> None:
        super().__init__(core)
        self._readiness = readiness
        self._status = status
        self._probe = probe
        self._answers: bool | None = None
        self._answered_on = ""  # the address at which the probe is known to work
        self._pending: defaultdict[str, Pending] = defaultdict(list)
        self._silent_since = math.inf
        self._peer_answers: bool | None = None
        self._awaits_peer = False
        self._lacks_ready_peer = False

    def periodic_jobs(self) -> Periodic:
        return {
            WEB_APP_JOB: (INTERVAL_S, self.check),
            PEER_APP_JOB: (lambda: RETURN_INTERVAL_S if self._awaits_peer else INTERVAL_S, self.check_peer_app),
        }

    def on_role_change(self) -> None:
        self._wake(PEER_APP_JOB)

    def check(self) -> str:
        addresses = [route.local for route in self._rpc.peer().routes] if self._cluster.peer() else []
        # The order of the links changes with their health, and the app may not listen on each.
        address = self._answered_on if self._answered_on in addresses else next(iter(addresses), "")
        self._answers = self._ask_own_app(address) if address and not self._is_migrating() else None
        is_silent = self._answers is False and (address == self._answered_on or self._peer_answers)
        self._silent_since = min(self._silent_since, boot_time_s()) if is_silent else math.inf
        self._report_answers()
        is_dead = self._fails_guests()
        self._lacks_ready_peer = is_dead and not self._is_peer_ready()
        self._heartbeat.report_health(WEB_APP_DOWN, is_dead and not self._lacks_ready_peer)
        return _RESULTS[self._answers]

    def _ask_own_app(self, address: str) -> bool:
        answers = self._probe(address, self._config.http_port, self._config.peer_path, self._pending[address])
        only_relays = self._rpc.relayed_at > self._silent_since + DEAD_AFTER_S
        if answers:
            self._answered_on = address
        elif self._answered_on and (only_relays or not is_own_address(address)):
            self._answered_on = ""  # the probe no longer reaches the app
        return answers

    def check_peer_app(self) -> str:
        self._awaits_peer = False
        self._peer_answers = self._ask_peer_app() if self._heartbeat.role == "active" else None
        self._report_answers()
        return _RESULTS[self._peer_answers]

    def _ask_peer_app(self) -> bool | None:
        snapshot = self._heartbeat.snapshot()
        if snapshot["peer"] is None:
            return None
        if not any(path["kind"] in DIRECT_LINKS and path["state"] == "up" for path in snapshot["paths"]):
            self._awaits_peer = True
            # A silent peer counts as having no app, because it may boot without one. If it is heard on other links, the
            # result is unknown, because a working app need not listen there.
            return False if snapshot["peer"]["role"] == "unknown" else None
        peer = self._rpc.peer()
        answers = self._probe(peer.routes[0].remote, peer.http_port, self._config.peer_path)
        return answers or self._readiness.reach_peer_app()

    def _report_answers(self) -> None:
        """Tell the decision core whether this gateway's app works, and whether only the peer's app is down."""
        has_answered = bool(self._answered_on) or self._rpc.relayed_at > -math.inf
        is_only_app = self._peer_answers is False and has_answered and not self._fails_guests()
        works = bool(self._answers) if self._answered_on else boot_time_s() - self._rpc.relayed_at < DEAD_AFTER_S
        self._heartbeat.report_app(works and not self._is_migrating(), is_peer_down=is_only_app)

    def _is_migrating(self) -> bool:
        return any(manager.is_migrating() for manager in self._managers)

    def _is_peer_ready(self) -> bool:
        return self._readiness.reach_peer_app() and all(
            proof["state"] in ("proven", "untested") for proof in list_proofs_for_guests(self._status.get_core_status())
        )

    def _fails_guests(self) -> bool:
        """Return whether this gateway is active and its app is dead."""
        # If the probe does not work here, the only sign of life is the peer's next request, so allow for its interval.
        alive_until = self._rpc.relayed_at + (0.0 if self._answered_on else POLL_INTERVAL_S)
        dead_s = boot_time_s() - max(self._silent_since, alive_until)
        return dead_s >= DEAD_AFTER_S and self._heartbeat.role == "active"

    def amend_snapshot(self, snapshot: Snapshot) -> None:
        if self._lacks_ready_peer and (peer := snapshot["peer"]) and peer["role"] == "passive":
            why = Sentence("No failover: %(peer)s is not ready to take over.", peer=peer["name"])
            snapshot["node"] = {**snapshot["node"], "why_stays": why}

    def alarms(self) -> Iterator[Alarm]:
        if self._fails_guests():
            text = Sentence("The active gateway's web app does not answer, so guests can neither log in nor buy.")
            yield Alarm(WEB_APP, "critical", text, Sentence("Restart the web app and its web server."))
